//! Every send has exactly one outcome, at the latest soon after the heal: it is delivered, it fails
//! with a reason, or it is reported as unknown. Nothing is lost silently.

use std::collections::BTreeMap;

use quorate_core::id::Peer;
use quorate_core::transport;

use super::Verdict;

/// A small send must end within this time after its start or the heal, whichever is later.
const BOUND_NS: u64 = 25_000_000_000;

/// How a send ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Outcome {
    /// It is acknowledged.
    Delivered,
    /// The reply has arrived.
    Answered,
    /// The deadline passed first.
    Late,
    /// The sender cancelled it.
    Cancelled,
    /// The queue stayed full for too long.
    Full,
    /// Too many streams were open.
    TooManyStreams,
    /// The receiver refused it.
    Refused,
    /// There is no session with the other end.
    Unreachable,
    /// The session was lost, and the send never arrives.
    Undelivered,
    /// The session was lost: it may have arrived.
    Unknown,
}

impl From<transport::Outcome<'_>> for Outcome {
    fn from(outcome: transport::Outcome<'_>) -> Outcome {
        match outcome {
            transport::Outcome::Delivered => Outcome::Delivered,
            transport::Outcome::Reply(_) => Outcome::Answered,
            transport::Outcome::Late => Outcome::Late,
            transport::Outcome::Refused => Outcome::Refused,
            transport::Outcome::Undelivered => Outcome::Undelivered,
            transport::Outcome::Unknown => Outcome::Unknown,
        }
    }
}

/// A send has timed out. The timeout must not hide a stuck message.
///
/// # Errors
/// The network has been healthy for a while, and simulated hosts confirm what they receive.
pub fn timed_out(id: u64, is_network_stable: bool) -> Verdict {
    must!(
        !is_network_stable,
        "send {id} times out although the network is healthy"
    )
}

#[derive(Clone, Copy, Debug)]
struct Open {
    sender: Peer,
    since: u64,
    /// Extra nanoseconds allowed for a large send.
    longer: u64,
}

/// All sends that have not ended.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    open: BTreeMap<u64, Open>,
}

impl Checker {
    /// A boot begins a send, which may take `longer` extra nanoseconds because of its size.
    pub fn begun(&mut self, id: u64, sender: Peer, now: u64, longer: u64) {
        let open = Open {
            sender,
            since: now,
            longer,
        };
        self.open.insert(id, open);
    }

    /// The host gets the outcome of a send.
    ///
    /// # Errors
    /// It has ended before.
    pub fn ended(&mut self, id: u64, outcome: Outcome) -> Verdict {
        let open = self.open.remove(&id);
        must!(
            open.is_some(),
            "send {id} ends a second time, as {outcome:?}"
        )
    }

    /// A boot has ended, so its sends need no outcome.
    pub fn gone(&mut self, boot: Peer) {
        self.open.retain(|_, open| open.sender != boot);
    }

    /// Checks the open sends against the bound; `healed` is the time of the heal.
    ///
    /// # Errors
    /// A send has had no outcome for too long.
    pub fn check(&self, now: u64, healed: u64) -> Verdict {
        for (id, open) in &self.open {
            must!(
                now.saturating_sub(open.since.max(healed)) <= BOUND_NS + open.longer,
                "send {id} of {}, begun at {} ms, has not ended",
                open.sender.node,
                open.since / 1_000_000
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::id::NodeId;

    const SENDER: Peer = Peer {
        node: NodeId(1),
        boot: 1,
    };

    #[test]
    fn second_outcome_of_a_send_is_rejected() {
        let mut checker = Checker::default();
        checker.begun(1, SENDER, 5, 0);
        assert_eq!(checker.check(BOUND_NS + 9, 10), Ok(()));
        assert_eq!(checker.ended(1, Outcome::Unknown), Ok(()));
        assert_eq!(checker.check(BOUND_NS * 2, 10), Ok(()));
        assert!(checker.ended(1, Outcome::Delivered).is_err());
    }

    #[test]
    fn timeout_of_a_message_is_accepted_only_under_faults() {
        assert_eq!(timed_out(1, false), Ok(()));
        assert!(timed_out(1, true).is_err());
    }

    #[test]
    fn send_without_an_outcome_is_rejected() {
        let mut checker = Checker::default();
        checker.begun(1, SENDER, 20, 0);
        assert!(checker.check(BOUND_NS + 21, 10).is_err());
        checker.begun(1, SENDER, 20, 9);
        assert_eq!(checker.check(BOUND_NS + 21, 10), Ok(()));
        assert!(checker.check(BOUND_NS + 30, 10).is_err());
        checker.gone(SENDER);
        assert_eq!(checker.check(BOUND_NS + 21, 10), Ok(()));
    }
}
