//! The wakers of the senders that wait for room in a class, in the order of their turns.
//!
//! Each write to the socket makes room for a few messages, while thousands of senders may wait. So
//! it wakes only the first few, and each sender that leaves the line wakes one more. That continues
//! until the room is used up. The first senders may have messages that do not fit, or may no longer
//! be polled, so a timer of `Traffic` also wakes all senders.

use std::collections::BTreeMap;
use std::iter::from_fn;
use std::task::Waker;

use quorate_core::transport::{Priority, WaiterKey};

use crate::sync::Mutex;

type Classes = [BTreeMap<WaiterKey, Waker>; Priority::ALL.len()];

/// Wakers run and drop without the lock: either may drop a task, and with it a sender.
#[derive(Default)]
pub(super) struct SenderWakers(Mutex<Classes>);

impl SenderWakers {
    /// A sender calls this before each attempt, so that it misses no room.
    pub(super) fn register(&self, key: WaiterKey, waker: &Waker) {
        let _replaced = self.0.lock()[key.priority().index()].insert(key, waker.clone());
    }

    /// A sender leaves the line, and wakes the first one that sleeps in its class.
    pub(super) fn leave(&self, key: WaiterKey) {
        let (_own, first) = {
            let class = &mut self.0.lock()[key.priority().index()];
            (class.remove(&key), class.pop_first())
        };
        if let Some((_, waker)) = first {
            waker.wake();
        }
    }

    /// Wakes the first `count` senders of each class.
    pub(super) fn wake(&self, count: usize) {
        let mut woken = Vec::new();
        for class in self.0.lock().iter_mut() {
            woken.extend(from_fn(|| class.pop_first()).take(count));
        }
        woken.into_iter().for_each(|(_, waker)| waker.wake());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};
    use std::task::Wake;

    use quorate_core::transport::{Config, Traffic};

    use super::*;

    struct Numbered(usize, mpsc::Sender<usize>);

    impl Wake for Numbered {
        fn wake(self: Arc<Self>) {
            self.1.send(self.0).unwrap();
        }
    }

    #[test]
    fn first_senders_of_each_class_wake_and_each_that_leaves_wakes_the_next() {
        let (wakers, (sender, woken)) = (SenderWakers::default(), mpsc::channel());
        let mut traffic = Traffic::<()>::new(Config::LAN);
        let classes = [Priority::High, Priority::Low].repeat(5);
        let keys = Vec::from_iter(classes.iter().map(|it| traffic.enqueue_waiter(*it, 1)));
        for (nth, key) in keys.iter().enumerate().rev() {
            wakers.register(*key, &Arc::new(Numbered(nth, sender.clone())).into());
        }
        wakers.wake(2);
        assert_eq!(Vec::from_iter(woken.try_iter()), [0, 2, 1, 3]);
        wakers.leave(keys[1]);
        wakers.leave(keys[4]);
        assert_eq!(Vec::from_iter(woken.try_iter()), [5, 6]);
    }
}
