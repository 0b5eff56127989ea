//! The task of a state on disk and its readers take turns. So no reader holds up a thread while a
//! long command is applied.

use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use event_listener::Event;

use crate::sync::wait_until;

#[derive(Default)]
pub(super) struct Turns {
    /// The task has its turn, or waits for the current readers to finish.
    is_taken: AtomicBool,
    reading: AtomicUsize,
    nobody_reads: Event,
    given_back: Event,
    /// Readers that arrived during the task's turn, and still wait for theirs.
    waiting: AtomicUsize,
    nobody_waits: Event,
}

/// A read guard. The task waits until it is dropped, so do not hold it across an `await`.
pub(super) struct Reading(Arc<Turns>);

impl Drop for Reading {
    fn drop(&mut self) {
        if self.0.reading.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.nobody_reads.notify(usize::MAX);
        }
    }
}

async fn until_zero(count: &AtomicUsize, is_zero: &Event) {
    let check = || (count.load(Ordering::SeqCst) == 0).then_some(());
    wait_until(is_zero, check).await;
}

impl Turns {
    pub(super) async fn read(self: &Arc<Self>) -> Reading {
        let mut waiting = None;
        loop {
            let given_back = self.given_back.listen();
            self.reading.fetch_add(1, Ordering::SeqCst);
            let reading = Reading(self.clone());
            if !self.is_taken.load(Ordering::SeqCst) {
                return reading;
            }
            waiting.get_or_insert_with(|| {
                self.waiting.fetch_add(1, Ordering::SeqCst);
                DropGuard::new(self, |turns| {
                    if turns.waiting.fetch_sub(1, Ordering::SeqCst) == 1 {
                        turns.nobody_waits.notify(usize::MAX);
                    }
                })
            });
            drop(reading);
            given_back.await;
        }
    }

    pub(super) async fn take(&self) {
        self.is_taken.store(true, Ordering::SeqCst);
        until_zero(&self.reading, &self.nobody_reads).await;
    }

    /// Completes when each waiting reader has started to read, or is dropped.
    pub(super) async fn until_nobody_waits(&self) {
        until_zero(&self.waiting, &self.nobody_waits).await;
    }

    /// Ends the task's turn. Returns whether readers were waiting.
    pub(super) fn give_back(&self) -> bool {
        self.is_taken.store(false, Ordering::SeqCst);
        self.given_back.notify(usize::MAX) > 0
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_lite::future::{block_on, poll_once};

    use super::*;

    #[test]
    fn task_and_readers_wait_for_each_other_without_a_thread() {
        block_on(async {
            let turns = Arc::new(Turns::default());
            turns.take().await;
            let mut reading = pin!(turns.read());
            assert!(poll_once(&mut reading).await.is_none());
            assert!(turns.give_back(), "a reader has waited");
            let mut served = pin!(turns.until_nobody_waits());
            assert!(poll_once(&mut served).await.is_none());
            let reading = reading.await;
            assert!(poll_once(&mut served).await.is_some());
            let mut taking = pin!(turns.take());
            assert!(poll_once(&mut taking).await.is_none());
            drop(reading);
            taking.await;
            assert!(!turns.give_back());
        });
    }
}
