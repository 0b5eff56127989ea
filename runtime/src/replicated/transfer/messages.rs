//! The messages for transferring large states, and the transfers in progress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use async_channel::{Receiver, Sender};
use futures_channel::oneshot;
use quorate_core::id::{LogIndex, MachineName, NodeId};
use quorate_core::payload::Payload;
use quorate_core::wire::codec;
use serde::{Deserialize, Serialize};

use crate::replicated::slot::lock;

/// First byte of such a message, among those of the services.
pub(crate) const STATES: u8 = 2;
/// Parts that a node asks for before it has the first of them.
pub(super) const PARTS_IN_FLIGHT: usize = 4;
/// States that a node gives to others at a time.
const GIVEN_MAX: usize = 4;

/// What nodes tell each other about large states.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Message {
    Ask { ticket: u64, request: Request },
    Answer { ticket: u64, answer: Answer },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Hold everything that was acknowledged before this, durably.
    Hold { machine: MachineName },
    /// Give me the state as of this entry or later.
    Open {
        machine: MachineName,
        index: LogIndex,
    },
    /// The next part of what you have opened.
    Next,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Answer {
    Held,
    Opened(Size),
    /// A part, and the checksum of all parts so far. The last one is shorter than the others.
    Part {
        bytes: Payload,
        sum: u32,
    },
    /// Not here, or not now.
    No,
    /// This node fetches the state itself.
    Fetching,
    /// This node lacks the state, and its disk cannot store it.
    CannotStore,
}

/// What a transfer consists of: the head, then the state, in parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Size {
    /// The state holds the log up to here.
    pub(super) index: LogIndex,
    /// Bytes of the head.
    pub(super) head: u64,
    /// Bytes of the state, at most.
    pub(super) state: u64,
    /// Bytes of each part but the last.
    pub(super) part: u32,
}

/// What is under way between this node and others.
#[derive(Default)]
pub(crate) struct Transfers {
    /// Who waits for the answer of which node.
    asked: Mutex<BTreeMap<u64, (NodeId, oneshot::Sender<Answer>)>>,
    /// What this node does for which other one. The channel takes the tickets of requests for
    /// parts, and closes when the work ends.
    served: Mutex<BTreeMap<(NodeId, Job), Sender<u64>>>,
    /// The nodes that this one fetches a state from.
    sources: Mutex<BTreeSet<NodeId>>,
}

/// The right to fetch a state from a node, until it is dropped.
pub(super) struct Fetch<'a>(&'a Transfers, NodeId);

impl Drop for Fetch<'_> {
    fn drop(&mut self) {
        lock(&self.0.sources).remove(&self.1);
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Job {
    /// Send any state.
    Give,
    /// Sync this state. All large states of a node ask at once, for the same snapshot.
    Hold(MachineName),
}

impl Transfers {
    pub(super) fn expect(&self, ticket: u64, from: NodeId) -> oneshot::Receiver<Answer> {
        let (answer, answered) = oneshot::channel();
        let mut asked = lock(&self.asked);
        asked.retain(|_, (_, waiter)| !waiter.is_canceled());
        asked.insert(ticket, (from, answer));
        answered
    }

    pub(super) fn on_answer(&self, from: NodeId, ticket: u64, answer: Answer) {
        let mut asked = lock(&self.asked);
        if asked.get(&ticket).is_some_and(|(node, _)| *node == from)
            && let Some((_, waiter)) = asked.remove(&ticket)
        {
            let _gave_up = waiter.send(answer);
        }
    }

    /// Begins to serve a node, until the receiver is dropped; `None` if that is too much (I3).
    pub(super) fn begin(&self, from: NodeId, job: Job) -> Option<Receiver<u64>> {
        let mut served = lock(&self.served);
        served.retain(|_, next| !next.is_closed());
        let given = served.keys().filter(|it| it.1 == Job::Give).count();
        let is_full = job == Job::Give && given >= GIVEN_MAX;
        let key = (from, job);
        if is_full || served.contains_key(&key) {
            return None;
        }
        let (next, questions) = async_channel::bounded(PARTS_IN_FLIGHT);
        served.insert(key, next);
        Some(questions)
    }

    /// Begins to fetch a state from a node; `None` while another one is fetched from it. `Next`
    /// names no state, so the last requests of one transfer would get the first parts of the next.
    pub(super) fn fetch_from(&self, node: NodeId) -> Option<Fetch<'_>> {
        let is_free = lock(&self.sources).insert(node);
        is_free.then(|| Fetch(self, node))
    }

    /// Whether somebody serves this request for a part.
    pub(super) fn on_next(&self, from: NodeId, ticket: u64) -> bool {
        let served = lock(&self.served);
        let next = served.get(&(from, Job::Give));
        next.is_some_and(|it| it.try_send(ticket).is_ok())
    }
}

pub(super) fn body_of(message: &Message) -> Vec<u8> {
    let mut body = vec![STATES];
    codec::encode(message, &mut body);
    body
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_has_one_transfer_and_one_sync_of_each_state_at_a_time_and_few_get_a_state() {
        let transfers = Transfers::default();
        let given = (1..=GIVEN_MAX as u64).map(|node| transfers.begin(NodeId(node), Job::Give));
        let mut given: Vec<_> = given.map(Option::unwrap).collect();
        assert!(transfers.begin(NodeId(9), Job::Give).is_none());
        let hold = |name| Job::Hold(MachineName::new(name).unwrap());
        let held = ["a", "b", "a"].map(|name| transfers.begin(NodeId(9), hold(name)));
        assert!(matches!(held, [Some(_), Some(_), None]));
        drop(given.pop());
        assert!(transfers.begin(NodeId(1), Job::Give).is_none());
        assert!(transfers.begin(NodeId(9), Job::Give).is_some());

        let asked = (0..).take_while(|ticket| transfers.on_next(NodeId(1), *ticket));
        assert_eq!(asked.count(), PARTS_IN_FLIGHT);
        assert!(!transfers.on_next(NodeId(77), 0), "it has opened nothing");
    }

    #[test]
    fn one_state_at_a_time_is_fetched_from_a_node() {
        let transfers = Transfers::default();
        let first = transfers.fetch_from(NodeId(1)).expect("it is free");
        assert!((0..2).all(|_| transfers.fetch_from(NodeId(1)).is_none()));
        assert!(transfers.fetch_from(NodeId(2)).is_some());
        drop(first);
        assert!(transfers.fetch_from(NodeId(1)).is_some());
    }

    #[test]
    fn answer_counts_only_from_the_node_that_was_asked() {
        let transfers = Transfers::default();
        let mut answer = transfers.expect(7, NodeId(2));
        transfers.on_answer(NodeId(3), 7, Answer::Held);
        assert!(matches!(answer.try_recv(), Ok(None)));
        transfers.on_answer(NodeId(2), 7, Answer::Held);
        assert!(matches!(answer.try_recv(), Ok(Some(Answer::Held))));
        drop(transfers.expect(8, NodeId(2)));
        let _waits = transfers.expect(9, NodeId(2));
        assert_eq!(lock(&transfers.asked).len(), 1, "nobody waits for 8");
    }
}
