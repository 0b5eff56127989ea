//! A slow reader delays only its own data. After the heal, sends to other readers on the same
//! connection are delivered in time and never fail for lack of queue space.

use std::collections::BTreeMap;

use super::arrives_once::Flow;
use super::sends_end::Outcome;
use super::{Channel, Verdict};

/// Sends are checked only this long after the heal and after the start of both hosts.
pub const SETTLED_NS: u64 = 8_000_000_000;
/// A checked send must reach a prompt reader within this time.
const BOUND_NS: u64 = 12_000_000_000;

#[derive(Clone, Copy, Debug)]
struct Sent {
    since: u64,
    channel: Channel,
    /// Unknown for a stream that is not open yet.
    flow: Option<Flow>,
}

/// The open sends to prompt readers.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    sent: BTreeMap<u64, Sent>,
    /// When each host last started.
    started: BTreeMap<usize, u64>,
}

impl Checker {
    /// A send begins while there is no fault.
    pub fn begun(&mut self, id: u64, now: u64, channel: Channel, flow: Option<Flow>) {
        let (from, _, to) = channel;
        let is_new = |host: &usize| {
            let started = self.started.get(host);
            started.is_none_or(|at| now.saturating_sub(*at) < SETTLED_NS)
        };
        if !is_new(&from) && !is_new(&to) {
            let sent = Sent {
                since: now,
                channel,
                flow,
            };
            self.sent.insert(id, sent);
        }
    }

    /// A host has started.
    pub fn started(&mut self, host: usize, now: u64) {
        self.ended(host);
        self.started.insert(host, now);
    }

    /// A host has no process.
    pub fn ended(&mut self, host: usize) {
        self.started.remove(&host);
        self.sent
            .retain(|_, sent| sent.channel.0 != host && sent.channel.2 != host);
    }

    /// The reader of a flow is slow, so the open sends of that flow are no longer checked.
    pub fn slowed(&mut self, channel: Channel, flow: Flow) {
        self.sent
            .retain(|_, sent| (sent.channel, sent.flow) != (channel, Some(flow)));
    }

    /// Stops checking a send whose reader is slow or refuses it.
    pub fn excused(&mut self, id: u64) {
        self.sent.remove(&id);
    }

    /// A send has ended.
    ///
    /// # Errors
    /// It failed although there was no fault and its reader was not slow.
    pub fn settled(&mut self, id: u64, outcome: Outcome) -> Verdict {
        let Some(sent) = self.sent.remove(&id) else {
            return Ok(());
        };
        // Not `TooManyStreams`: slow readers may hold all streams there can be.
        let has_failed = matches!(
            outcome,
            Outcome::Full | Outcome::Undelivered | Outcome::Unknown
        );
        must!(
            !has_failed,
            "send {id} on {:?} ends as {outcome:?} although its reader is not slow",
            sent.channel
        )
    }

    /// Checks the open sends against the bound.
    ///
    /// # Errors
    /// A send is overdue although its reader is not slow.
    pub fn check(&self, now: u64) -> Verdict {
        let is_late = |sent: &Sent| now.saturating_sub(sent.since) > BOUND_NS;
        let Some((id, sent)) = self.sent.iter().find(|(_, sent)| is_late(sent)) else {
            return Ok(());
        };
        let (channel, since) = (sent.channel, sent.since / 1_000_000);
        Err(format!(
            "send {id} on {channel:?}, begun at {since} ms, is stuck although its reader is not \
             slow"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::transport::Priority;

    const CHANNEL: Channel = (0, 1, 2);
    const FLOW: Flow = Flow::Plain(Priority::Normal);
    const LATE: u64 = SETTLED_NS + BOUND_NS + 1;

    fn begun() -> Checker {
        let mut checker = Checker::default();
        checker.started(0, 0);
        checker.started(2, 0);
        checker.begun(1, SETTLED_NS, CHANNEL, Some(FLOW));
        checker
    }

    #[test]
    fn delay_by_its_own_slow_reader_is_accepted() {
        let mut checker = begun();
        checker.slowed(CHANNEL, FLOW);
        assert_eq!(checker.check(LATE), Ok(()));
        let mut checker = begun();
        checker.excused(1);
        assert_eq!(checker.settled(1, Outcome::Full), Ok(()));
        let mut checker = begun();
        checker.ended(2);
        checker.begun(2, SETTLED_NS, CHANNEL, Some(FLOW));
        assert_eq!(checker.check(LATE), Ok(()), "nobody is there");
    }

    #[test]
    fn delay_by_another_slow_reader_is_rejected() {
        let mut checker = begun();
        checker.slowed(CHANNEL, Flow::Plain(Priority::Low));
        checker.slowed((2, 1, 0), FLOW);
        assert_eq!(checker.check(LATE - 1), Ok(()));
        assert!(checker.check(LATE).is_err());
        assert!(checker.settled(1, Outcome::Full).is_err());
    }
}
