//! Keeps a task that always finds work from starving the node, which may share its thread.
//!
//! Example: 30 000 messages wait, and the host needs 200 µs for each. If `next` never returned
//! `Pending`, a node on smol's one thread would send no heartbeat for 6 s, and be declared dead.

use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};

use crate::error::Error;
use crate::runtime::Runtime;

/// A task yields after this many messages, reads or writes.
const YIELD_AFTER: usize = 64;

/// [`Runtime::poll_yield`], for types that are not generic over the runtime.
pub(crate) type PollYield = fn(&mut Context<'_>) -> Poll<()>;

/// Counts operations since the last yield. Threads that share it may miscount, which is harmless.
#[derive(Debug)]
pub(crate) struct YieldCounter {
    count: AtomicUsize,
    pub(crate) poll_yield: PollYield,
}

impl YieldCounter {
    pub(crate) fn new(poll_yield: PollYield) -> YieldCounter {
        let count = AtomicUsize::new(0);
        YieldCounter { count, poll_yield }
    }

    pub(crate) fn add(&self, operations: usize) {
        let count = self.count.load(Relaxed) + operations;
        self.count.store(count, Relaxed);
    }

    /// Counts an operation that is about to begin, or yields once after [`YIELD_AFTER`] of them.
    pub(crate) fn poll_proceed(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.count.load(Relaxed) < YIELD_AFTER {
            self.add(1);
            return Poll::Ready(());
        }
        self.count.store(0, Relaxed);
        (self.poll_yield)(cx)
    }
}

/// Lets other tasks, timers and sockets have their turn.
pub(crate) async fn yield_now<S: Runtime>() {
    let counter = YieldCounter::new(S::poll_yield);
    counter.add(YIELD_AFTER);
    poll_fn(|cx| counter.poll_proceed(cx)).await;
}

/// Yields before a refusal. The caller may retry at once, and only other tasks can make room.
pub(crate) async fn yield_on_error<S: Runtime, T>(result: Result<T, Error>) -> Result<T, Error> {
    if result.is_err() {
        yield_now::<S>().await;
    }
    result
}
