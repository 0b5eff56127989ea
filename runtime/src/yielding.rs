//! Keeps a task that always finds work from starving the node, which may share its thread.
//!
//! Example: 30 000 messages wait, and the host needs 200 µs for each. If `next` never returned
//! `Pending`, a node on smol's one thread would send no heartbeat for 6 s, and be declared dead.

use std::future::poll_fn;
use std::mem::replace;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use quorate_core::time::Time;

use crate::runtime::Runtime;

/// A task yields after this many messages, reads or writes.
const YIELD_AFTER: usize = 64;
/// It does so at most this often: a yield costs as much as hundreds of small messages.
pub(crate) const YIELD_INTERVAL: Duration = Duration::from_millis(1);

/// [`Runtime::wake_later`], for types that are not generic over the runtime.
pub(crate) type WakeLater = fn(&mut Context<'_>);

/// Counts operations since the last yield. Threads that share it may miscount, which is harmless.
#[derive(Debug)]
pub(crate) struct YieldCounter {
    count: AtomicUsize,
    /// The earliest time of the next yield.
    due: AtomicU64,
    pub(crate) wake_later: WakeLater,
}

impl YieldCounter {
    pub(crate) fn new(wake_later: WakeLater) -> YieldCounter {
        let count = AtomicUsize::new(0);
        YieldCounter {
            count,
            due: AtomicU64::new(0),
            wake_later,
        }
    }

    pub(crate) fn add(&self, operations: usize) {
        let count = self.count.load(Relaxed) + operations;
        self.count.store(count, Relaxed);
    }

    /// Counts an operation that is about to begin. After [`YIELD_AFTER`] of them it yields, if
    /// `clock` has advanced by [`YIELD_INTERVAL`] since the last yield.
    pub(crate) fn poll_proceed(
        &self,
        cx: &mut Context<'_>,
        clock: impl FnOnce() -> Time,
    ) -> Poll<()> {
        if self.count.load(Relaxed) < YIELD_AFTER {
            self.add(1);
            return Poll::Ready(());
        }
        self.count.store(0, Relaxed);
        let now = clock();
        if now < Time(self.due.load(Relaxed)) {
            return Poll::Ready(());
        }
        self.due.store((now + YIELD_INTERVAL).as_nanos(), Relaxed);
        (self.wake_later)(cx);
        Poll::Pending
    }
}

/// Lets other tasks, timers and sockets have their turn.
pub(crate) async fn yield_now<S: Runtime>() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        S::wake_later(cx);
        Poll::Pending
    })
    .await;
}

/// Yields before a refusal. The caller may retry at once, and only other tasks can make room.
pub(crate) async fn yield_on_error<S: Runtime, T, E>(result: Result<T, E>) -> Result<T, E> {
    if result.is_err() {
        yield_now::<S>().await;
    }
    result
}
