//! A session delivers each host message once, in order within its class and before it acknowledges
//! it, across any number of connections. Of messages queued together, the most urgent goes first,
//! unless `Low` is due its share. A connection never reports a protocol error against an honest
//! peer.

use std::collections::VecDeque;
use std::mem;

use quorate_core::transport::Priority;

use super::Verdict;

/// One segment of `Low` may go first after this many bytes have passed it.
const DEFERRED_BYTES_MAX: usize = 240 * 1024;

/// A message that was submitted and is not yet delivered.
#[derive(Clone, Copy, Debug)]
struct Sent {
    /// Messages of one batch were queued together; `None` after a reconnect.
    batch: Option<u64>,
    priority: Priority,
    number: u64,
}

/// One direction of one session.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    in_flight: VecDeque<Sent>,
    /// Bytes sent while the next message of `Low` waited.
    deferred_bytes: usize,
    /// How many of the `Low` messages in flight were due their share when they left.
    shares: usize,
}

impl Checker {
    /// The host has submitted a message. Messages of one batch are queued together.
    pub fn submitted(&mut self, batch: Option<u64>, priority: Priority, number: u64) {
        self.in_flight.push_back(Sent {
            batch,
            priority,
            number,
        });
    }

    /// `len` bytes were sent while `Low` waited, among them `low_messages` of that class.
    pub fn sent_while_low_waited(&mut self, len: usize, low_messages: usize) {
        self.deferred_bytes += len;
        if low_messages > 0 && mem::replace(&mut self.deferred_bytes, len) >= DEFERRED_BYTES_MAX {
            self.shares += low_messages;
        }
    }

    /// The session resumed on a new connection; messages from the old one may still interleave.
    pub fn resumed(&mut self) {
        for sent in &mut self.in_flight {
            sent.batch = None;
        }
    }

    /// The receiving host got a message.
    ///
    /// # Errors
    /// Another message should have come first.
    pub fn delivered(&mut self, priority: Priority, number: u64) -> Verdict {
        let of_its_class = |sent: &Sent| sent.priority == priority;
        let first = self.in_flight.iter().position(of_its_class);
        let due = first.map(|at| self.in_flight[at].number);
        must!(
            due == Some(number),
            "a connection delivers message {number} of {priority:?}, but the next in order is \
             {due:?}"
        )?;
        let sent = first.and_then(|at| self.in_flight.remove(at));
        let batch = sent.and_then(|sent| sent.batch);
        let is_passed_over =
            |other: &&Sent| batch.is_some() && other.batch == batch && other.priority < priority;
        match self.in_flight.iter().find(is_passed_over) {
            Some(_) if priority == Priority::Low && self.shares > 0 => self.shares -= 1,
            Some(urgent) => {
                return Err(format!(
                    "a connection delivers message {number} of {priority:?} before the more urgent \
                     message {} of {:?}",
                    urgent.number, urgent.priority
                ));
            }
            None => {}
        }
        if self.in_flight.is_empty() {
            (self.deferred_bytes, self.shares) = (0, 0);
        }
        Ok(())
    }

    /// The sender's host got an acknowledgement of all messages up to `number`.
    ///
    /// # Errors
    /// One of them is not delivered.
    pub fn acknowledged(&self, priority: Priority, number: u64) -> Verdict {
        let early = |sent: &&Sent| sent.priority == priority && sent.number <= number;
        if let Some(sent) = self.in_flight.iter().find(early) {
            return Err(format!(
                "a connection acknowledges message {} of {priority:?}, which is not delivered",
                sent.number
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Priority::{Critical, Low};

    #[test]
    fn reordered_repeated_and_early_acknowledged_messages_are_rejected() {
        let mut checker = Checker::default();
        checker.submitted(Some(1), Low, 1);
        checker.submitted(Some(1), Critical, 1);
        checker.submitted(Some(2), Critical, 4);
        assert!(checker.clone().delivered(Low, 1).is_err(), "not urgent");
        assert!(checker.clone().delivered(Critical, 4).is_err(), "a gap");
        assert!(checker.acknowledged(Critical, 1).is_err());
        for (priority, number) in [(Critical, 1), (Low, 1), (Critical, 4)] {
            assert_eq!(checker.delivered(priority, number), Ok(()));
            assert_eq!(checker.acknowledged(priority, number), Ok(()));
            assert!(checker.delivered(priority, number).is_err(), "doubled");
        }
    }

    #[test]
    fn low_goes_first_once_and_only_when_it_is_due_its_share() {
        for (passed, is_due) in [(200 * 1024, false), (240 * 1024, true)] {
            let mut checker = Checker::default();
            for (priority, number) in [(Low, 1), (Low, 2), (Critical, 1)] {
                checker.submitted(Some(1), priority, number);
            }
            checker.sent_while_low_waited(passed, 0);
            checker.sent_while_low_waited(24, 1);
            checker.sent_while_low_waited(24, 1);
            assert_eq!(checker.delivered(Low, 1).is_ok(), is_due);
            assert!(checker.delivered(Low, 2).is_err());
        }
    }

    #[test]
    fn reconnect_may_change_only_the_order_between_classes() {
        let mut checker = Checker::default();
        for (priority, number) in [(Low, 1), (Low, 2), (Critical, 1)] {
            checker.submitted(Some(1), priority, number);
        }
        checker.resumed();
        assert!(checker.clone().delivered(Low, 2).is_err());
        for (priority, number) in [(Low, 1), (Critical, 1), (Low, 2)] {
            assert_eq!(checker.delivered(priority, number), Ok(()));
        }
    }
}
