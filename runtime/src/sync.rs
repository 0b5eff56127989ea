//! Locks that ignore poisoning, and a wait for a condition.
//!
//! A panic in a task halts the node. The other tasks and the host must still be able to take the
//! locks, to stop and to report why.

use std::sync::{self, MutexGuard, PoisonError, RwLockReadGuard, RwLockWriteGuard};

use event_listener::Event;

#[derive(Debug, Default)]
pub(crate) struct Mutex<T>(sync::Mutex<T>);

impl<T> Mutex<T> {
    pub(crate) fn new(value: T) -> Mutex<T> {
        Mutex(sync::Mutex::new(value))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug, Default)]
pub(crate) struct RwLock<T>(sync::RwLock<T>);

impl<T> RwLock<T> {
    pub(crate) fn new(value: T) -> RwLock<T> {
        RwLock(sync::RwLock::new(value))
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, T> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, T> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Calls `check` now and after each notification, until it returns a value. It listens before it
/// checks, so it misses no change in between.
pub(crate) async fn wait_until<T>(changed: &Event, mut check: impl FnMut() -> Option<T>) -> T {
    loop {
        let listener = changed.listen();
        if let Some(found) = check() {
            return found;
        }
        listener.await;
    }
}
