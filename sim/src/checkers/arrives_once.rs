//! A send arrives intact, once, and in order within its kind and class, across any number of
//! connections and sessions. An acknowledged send has arrived, and a send reported as undelivered
//! never arrives.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_core::transport::Priority;

use super::{Channel, Direction, Verdict};

/// A sequence of sends that must arrive in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Flow {
    /// Messages and requests of a class.
    Plain(Priority),
    /// Replies of a class.
    Replies(Priority),
    /// The streams of one number, one after the other.
    Stream(u16),
}

/// A stream as its writer knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// The number of the send.
    pub id: u64,
    /// The total length in bytes.
    pub len: usize,
}

/// All hosts' sends. They are numbered as they are made.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    /// The sends without an outcome, and whether they have arrived.
    open: BTreeMap<u64, bool>,
    /// The sends that were reported to their senders as undelivered.
    undelivered: BTreeSet<u64>,
    /// The last send that arrived in each flow.
    last: BTreeMap<(Channel, Flow), u64>,
    /// Streams that were opened, but not yet seen by their receiver.
    opened: BTreeMap<(Direction, u16), VecDeque<Written>>,
}

impl Checker {
    /// A host begins a send.
    pub fn sent(&mut self, id: u64) {
        self.open.insert(id, false);
    }

    /// The sender has learned the outcome of a send.
    pub fn settled(&mut self, id: u64) {
        self.open.remove(&id);
    }

    /// A stream was opened in one direction of a session.
    pub fn opened(&mut self, direction: Direction, stream: u16, written: Written) {
        let opened = self.opened.entry((direction, stream)).or_default();
        opened.push_back(written);
    }

    /// Returns the oldest opened stream with that number, when the receiver learns of it.
    pub fn take_opened(&mut self, direction: Direction, stream: u16) -> Option<Written> {
        let key = (direction, stream);
        let opened = self.opened.get_mut(&key)?;
        let oldest = opened.pop_front();
        if opened.is_empty() {
            self.opened.remove(&key);
        }
        oldest
    }

    /// Forgets the opened streams of a channel whose sessions were lost.
    pub fn lost(&mut self, channel: Channel) {
        self.opened.retain(|((of, _), _), _| *of != channel);
    }

    /// A send has arrived completely.
    ///
    /// # Errors
    /// It is damaged, repeated or out of order, or was reported as undelivered.
    pub fn arrived(&mut self, id: u64, channel: Channel, flow: Flow, is_whole: bool) -> Verdict {
        must!(is_whole, "send {id} ({flow:?}) arrives corrupted")?;
        must!(
            !self.undelivered.contains(&id),
            "send {id} arrives after it was reported as undelivered"
        )?;
        let last = self.last.entry((channel, flow)).or_default();
        must!(
            id > *last,
            "send {id} ({flow:?}) arrives twice or out of order, after send {last}"
        )?;
        *last = id;
        if let Some(has_arrived) = self.open.get_mut(&id) {
            *has_arrived = true;
        }
        Ok(())
    }

    /// The sender gets an acknowledgement of a send.
    ///
    /// # Errors
    /// The send has not arrived.
    pub fn acknowledged(&self, id: u64) -> Verdict {
        let has_arrived = self.open.get(&id) != Some(&false);
        must!(has_arrived, "send {id} is acknowledged before it arrives")
    }

    /// A send is reported to its sender as undelivered.
    ///
    /// # Errors
    /// It has arrived.
    pub fn undelivered(&mut self, id: u64) -> Verdict {
        self.undelivered.insert(id);
        must!(
            self.open.get(&id) != Some(&true),
            "send {id} has arrived, but is reported as undelivered"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHANNEL: Channel = (0, 1, 2);
    const PLAIN: Flow = Flow::Plain(Priority::Low);

    #[test]
    fn complete_sends_in_order_are_accepted() {
        let mut checker = Checker::default();
        (1..=4).for_each(|id| checker.sent(id));
        assert_eq!(checker.arrived(2, CHANNEL, PLAIN, true), Ok(()));
        assert_eq!(
            checker.arrived(1, CHANNEL, Flow::Replies(Priority::Low), true),
            Ok(())
        );
        assert_eq!(checker.arrived(4, CHANNEL, PLAIN, true), Ok(()));
        assert_eq!(checker.acknowledged(2), Ok(()));
        checker.settled(3);
        assert_eq!(checker.acknowledged(3), Ok(()), "nobody waits for it");
    }

    #[test]
    fn repeated_reordered_damaged_and_missing_sends_are_rejected() {
        let mut checker = Checker::default();
        (1..=3).for_each(|id| checker.sent(id));
        assert!(checker.acknowledged(1).is_err());
        assert!(checker.arrived(1, CHANNEL, PLAIN, false).is_err());
        assert_eq!(checker.arrived(2, CHANNEL, PLAIN, true), Ok(()));
        assert!(checker.arrived(2, CHANNEL, PLAIN, true).is_err());
        assert!(checker.arrived(1, CHANNEL, PLAIN, true).is_err());
        assert_eq!(checker.undelivered(3), Ok(()));
        assert!(checker.arrived(3, CHANNEL, PLAIN, true).is_err());
        assert!(checker.undelivered(2).is_err());
    }

    #[test]
    fn streams_with_one_number_are_distinguished_by_their_session() {
        let (mut checker, direction) = (Checker::default(), (CHANNEL, 7));
        let written = |id| Written { id, len: 9 };
        checker.opened(direction, 1, written(5));
        checker.opened(direction, 1, written(6));
        assert_eq!(checker.take_opened(direction, 1), Some(written(5)));
        assert_eq!(checker.take_opened((CHANNEL, 8), 1), None);
        checker.lost(CHANNEL);
        assert_eq!(checker.take_opened(direction, 1), None);
    }
}
