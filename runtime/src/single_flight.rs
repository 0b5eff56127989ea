//! Lets concurrent callers share one attempt and its result, like Go's `singleflight`.
//!
//! Of 1000 sends to an unconnected node, the first starts a task that dials. All 1000 wait for the
//! result of that task, so dropping one of them does not affect the others.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use async_channel::{Receiver, Sender};

use crate::sync::Mutex;

/// At most one running attempt for each key.
pub(crate) struct SingleFlight<K, T> {
    attempts: Mutex<BTreeMap<K, Attempt<T>>>,
}

/// The waiting side of an attempt.
#[derive(Clone)]
pub(crate) struct Attempt<T> {
    result: Arc<OnceLock<T>>,
    /// Closes when the attempt ends.
    done: Receiver<!>,
}

/// The working side of an attempt. Dropping it ends the attempt without a result.
pub(crate) struct Completer<T> {
    result: Arc<OnceLock<T>>,
    _done: Sender<!>,
}

impl<K: Ord, T: Clone> SingleFlight<K, T> {
    pub(crate) fn new() -> Self {
        let attempts = Mutex::default();
        SingleFlight { attempts }
    }

    pub(crate) fn running(&self, key: &K) -> Option<Attempt<T>> {
        let attempt = self.attempts.lock().get(key).cloned();
        attempt.filter(|it| !it.done.is_closed())
    }

    /// Returns the running attempt for `key`. If there is none, calls `start` to begin one.
    pub(crate) fn join(&self, key: K, start: impl FnOnce(Completer<T>)) -> Attempt<T> {
        let mut attempts = self.attempts.lock();
        if let Some(running) = attempts.get(&key).filter(|it| !it.done.is_closed()) {
            return running.clone();
        }
        attempts.retain(|_, attempt| !attempt.done.is_closed());
        let (_done, done) = async_channel::bounded(1);
        let attempt = Attempt {
            result: Arc::default(),
            done,
        };
        attempts.insert(key, attempt.clone());
        drop(attempts);
        let result = attempt.result.clone();
        start(Completer { result, _done });
        attempt
    }
}

impl<T: Clone> Attempt<T> {
    /// Waits for the result. Returns `None` if the [`Completer`] was dropped.
    pub(crate) async fn result(self) -> Option<T> {
        let _closed = self.done.recv().await;
        self.result.get().cloned()
    }
}

impl<T> Completer<T> {
    /// Ends the attempt and wakes its waiters. The next caller starts a new attempt.
    pub(crate) fn complete(self, result: T) {
        let _only_once = self.result.set(result);
    }
}
