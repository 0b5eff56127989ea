//! The state machines that run beside the node: transactions and sessions. One task steps both
//! (`service_task`).
//!
//! They exchange their own frames with the same services on other nodes, which the hosts do not
//! see, and propose commands to the control log as a host does. Both retransmit unanswered
//! messages, by a timer and over each new connection. So a message that finds no connection or no
//! room is dropped here.
//!
//! Only admitted members can send these frames.

pub(crate) mod service_task;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use async_channel::{Receiver, Sender};
use quorate_core::id::{NodeId, Peer};
use quorate_core::notice::Notice;
use quorate_core::payload::Payload;
use quorate_core::sessions::{self, Sessions};
use quorate_core::time::Time;
use quorate_core::transaction::{self, Abort, Transactions};

use crate::participant::AnyParticipant;
use crate::sync::Mutex;

/// A message that only asks for its acknowledgement. Other first bytes name a service.
pub(crate) const PROBE: u8 = 3;

/// Messages of other nodes that may wait here; more are dropped, and repeated by their senders.
const RECEIVED_MAX: usize = 16 * 1024;
/// The maximum bytes of waiting messages from one node.
const RECEIVED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The minimum cost of a message in bytes, so that one node fills at most half of the queue.
const COST_MIN: usize = 2 * RECEIVED_BYTES_MAX / RECEIVED_MAX;

/// A transaction that takes longer at the host degrades the health of its node.
const UNFINISHED_MAX: Duration = Duration::from_secs(30);

/// An event for the service task.
pub(crate) enum ServiceEvent {
    /// A message of another node.
    Received { from: NodeId, body: Payload },
    /// An input for transactions that needs no answer.
    Transactions(transaction::Input),
    /// An input for sessions that needs no answer.
    Sessions(sessions::Input),
    /// The host begins a transaction.
    Begin {
        operations: BTreeMap<Peer, Vec<Payload>>,
        answer: Sender<transaction::Outcome>,
    },
    /// The host asks something about a session.
    Ask {
        number: u64,
        session: sessions::SessionId,
        holder: sessions::Holder,
        request: sessions::Request,
        answer: Sender<sessions::Answer>,
    },
    /// The host has stopped waiting for the answer to the `Ask` with this number.
    Abandoned { number: u64 },
}

/// The state machines. The task locks one for each step. A summary scans all buckets or all
/// transactions, which takes much longer than a step, so it is computed only on request.
struct ServiceMachines {
    transactions: Mutex<Transactions>,
    sessions: Mutex<Sessions>,
}

impl ServiceMachines {
    fn transactions(&self) -> MutexGuard<'_, Transactions> {
        self.transactions.lock()
    }

    fn sessions(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock()
    }
}

/// Where the summaries come from.
enum Source {
    Running(Arc<ServiceMachines>),
    /// Before the task starts, and after it ends: a handle must not keep all sessions in memory.
    Stopped(TransactionStatus, sessions::Status),
}

/// A summary of the transactions of this node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TransactionStatus {
    pub(crate) stats: transaction::Stats,
    /// Since when the oldest transaction of this host is in doubt.
    pub(crate) in_doubt_since: Option<Time>,
    /// When the host got the oldest transaction that it has not finished.
    pub(crate) unfinished_since: Option<Time>,
    /// When the oldest running call of the host's `in_doubt` or `prepare` began.
    pub(crate) preparing_since: Option<Time>,
}

impl TransactionStatus {
    /// Describes a transaction that has held the host's locks for too long, if there is one.
    pub(crate) fn problem(&self, now: Time) -> Option<String> {
        let is_late = |since: Option<Time>| since.is_some_and(|it| now.since(it) > UNFINISHED_MAX);
        let problem = if is_late(self.in_doubt_since) {
            "a prepared transaction has held its locks for over 30 s: either there is no quorum, \
             or the host's `commit` or `abort` fails or hangs; see the log"
        } else if is_late(self.preparing_since) {
            "the host's `in_doubt` or `prepare` has not returned for over 30 s, and transactions \
             wait for it"
        } else {
            return None;
        };
        Some(problem.into())
    }
}

/// The handle through which other tasks reach the service task.
pub(crate) struct Services {
    received: Sender<ServiceEvent>,
    /// The bytes queued in `received`, for each sender.
    received_bytes: Mutex<BTreeMap<NodeId, usize>>,
    /// Events from this process, which are never dropped.
    own: Sender<ServiceEvent>,
    inbox: Mutex<Option<Inbox>>,
    source: Mutex<Source>,
    /// The migrated sessions that events have reported.
    pub(crate) sessions_migrated: AtomicU64,
    /// The transactions that were aborted before the state machine saw them.
    aborted_early: AtomicU64,
    numbers: AtomicU64,
    /// A failed commit or abort of the host is not logged before this second of the node's clock.
    warned_until: AtomicU64,
}

struct Inbox {
    received: Receiver<ServiceEvent>,
    own: Receiver<ServiceEvent>,
    /// Dropped with the task: the participant may hold a handle, which would form a cycle.
    participant: Option<Arc<dyn AnyParticipant>>,
}

impl Inbox {
    /// Takes the events that wait. The two queues take turns, so that a flood of calls does not
    /// starve the answers to them. A message comes first, as each round starts with a call.
    fn waiting(&self) -> impl Iterator<Item = ServiceEvent> {
        let mut queues = [&self.own, &self.received];
        std::iter::from_fn(move || {
            queues.reverse();
            queues.iter().find_map(|queue| queue.try_recv().ok())
        })
    }

    fn is_empty(&self) -> bool {
        self.own.is_empty() && self.received.is_empty()
    }
}

impl Services {
    pub(crate) fn new(participant: Option<Arc<dyn AnyParticipant>>) -> Services {
        // `receive` bounds it. A bounded channel would allocate all slots, even in each client.
        let (received, receiver) = async_channel::unbounded();
        let (own, own_receiver) = async_channel::unbounded();
        let inbox = Inbox {
            received: receiver,
            own: own_receiver,
            participant,
        };
        // The host has not yet reported what an earlier boot prepared.
        let unreported = TransactionStatus {
            unfinished_since: Some(Time::ZERO),
            preparing_since: Some(Time::ZERO),
            ..TransactionStatus::default()
        };
        Services {
            received,
            received_bytes: Mutex::default(),
            own,
            inbox: Mutex::new(Some(inbox)),
            source: Mutex::new(Source::Stopped(unreported, sessions::Status::default())),
            sessions_migrated: AtomicU64::new(0),
            aborted_early: AtomicU64::new(0),
            numbers: AtomicU64::new(1),
            warned_until: AtomicU64::new(0),
        }
    }

    /// Queues a message from another node, or drops it if too many are queued.
    pub(crate) fn receive(&self, from: NodeId, body: Payload) {
        let mut waiting = self.received_bytes.lock();
        let waiting = waiting.entry(from).or_default();
        let bytes = *waiting + body.len().max(COST_MIN);
        let event = ServiceEvent::Received { from, body };
        // The sender retransmits a dropped message.
        let has_room = bytes <= RECEIVED_BYTES_MAX && self.received.len() < RECEIVED_MAX;
        if has_room && self.received.try_send(event).is_ok() {
            *waiting = bytes;
        }
    }

    /// Releases the quota of a message that the task has taken.
    fn took(&self, from: NodeId, bytes: usize) {
        let mut waiting = self.received_bytes.lock();
        if let Entry::Occupied(mut waiting) = waiting.entry(from) {
            *waiting.get_mut() -= bytes.max(COST_MIN);
            if *waiting.get() == 0 {
                waiting.remove();
            }
        }
    }

    /// Queues an event from this process. It is lost only when the node has stopped.
    pub(crate) fn tell(&self, event: ServiceEvent) {
        let _stopped = self.try_tell(event);
    }

    /// Like `tell`, but returns false if the node has stopped.
    fn try_tell(&self, event: ServiceEvent) -> bool {
        self.own.try_send(event).is_ok()
    }

    /// Forwards the node's notices that concern the services.
    pub(crate) fn note(&self, notice: &Notice) {
        if let Some(input) = notice.for_transactions() {
            self.tell(ServiceEvent::Transactions(input));
        }
        for input in notice.for_sessions() {
            self.tell(ServiceEvent::Sessions(input));
        }
    }

    /// A number that no other holder of a session and no other request of this process has.
    pub(crate) fn next_number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// Counts a transaction that does not begin because `node` is no live member.
    pub(crate) fn abort_for_gone(&self, node: NodeId) -> Abort {
        self.aborted_early.fetch_add(1, Ordering::Relaxed);
        Abort::Gone { node }
    }

    pub(crate) fn transactions(&self) -> TransactionStatus {
        let machines = match &*self.source.lock() {
            Source::Running(machines) => machines.clone(),
            Source::Stopped(transactions, _) => return *transactions,
        };
        let transactions = machines.transactions();
        let mut stats = transactions.stats();
        stats.aborted += self.aborted_early.load(Ordering::Relaxed);
        TransactionStatus {
            stats,
            in_doubt_since: transactions.in_doubt().map(|(_, since)| since).min(),
            unfinished_since: transactions.unfinished_since(),
            preparing_since: transactions.preparing_since(),
        }
    }

    pub(crate) fn sessions(&self, now: Time) -> sessions::Status {
        let machines = match &*self.source.lock() {
            Source::Running(machines) => machines.clone(),
            Source::Stopped(_, sessions) => return *sessions,
        };
        machines.sessions().status(now)
    }

    /// Closes the queues, which fails all waiting and future calls.
    pub(crate) fn close(&self) {
        drop(self.inbox.lock().take());
        self.received.close();
        self.own.close();
    }
}

/// Callers that still wait learn that no answer will come.
impl Drop for Inbox {
    fn drop(&mut self) {
        self.received.close();
        self.own.close();
        while self.own.try_recv().is_ok() {}
        while self.received.try_recv().is_ok() {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_that_does_not_end_is_a_problem_after_half_a_minute() {
        let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
        let mut stats = Services::new(None).transactions();
        assert_eq!(stats.problem(at(30)), None);
        assert!(stats.problem(at(31)).unwrap().contains("`in_doubt`"));
        // The host reports a transaction of an earlier boot.
        (stats.in_doubt_since, stats.preparing_since) = (Some(at(40)), None);
        assert_eq!(stats.problem(at(70)), None);
        stats.preparing_since = Some(at(39));
        assert!(stats.problem(at(70)).unwrap().contains("`prepare`"));
        assert!(stats.problem(at(71)).unwrap().contains("its locks"));
        assert_eq!(TransactionStatus::default().problem(at(71)), None);
    }

    #[test]
    fn sender_of_long_messages_leaves_room_for_others() {
        let services = Services::new(None);
        let long = Payload::from(vec![0; RECEIVED_BYTES_MAX / 4]);
        for _ in 0..10 {
            services.receive(NodeId(1), long.clone());
        }
        assert_eq!(services.received.len(), 4);
        services.receive(NodeId(2), long.clone());
        services.took(NodeId(1), long.len());
        services.receive(NodeId(1), long);
        assert_eq!(services.received.len(), 6);
        services.took(NodeId(2), RECEIVED_BYTES_MAX / 4);
        assert_eq!(services.received_bytes.lock().len(), 1);
    }

    #[test]
    fn own_events_and_received_messages_take_turns() {
        let services = Services::new(None);
        (0..4).for_each(|number| services.tell(ServiceEvent::Abandoned { number }));
        (0..2).for_each(|_| services.receive(NodeId(1), Payload::copy_from(&[])));
        let inbox = services.inbox.lock().take().unwrap();
        let is_own = |event| matches!(event, ServiceEvent::Abandoned { .. });
        let order: Vec<bool> = inbox.waiting().map(is_own).collect();
        assert_eq!(order, [false, true, false, true, true, true]);
    }

    #[test]
    fn sender_of_empty_messages_leaves_room_for_others() {
        let services = Services::new(None);
        let receive = |node| services.receive(NodeId(node), Payload::copy_from(&[]));
        (0..RECEIVED_MAX).for_each(|_| receive(1));
        receive(2);
        assert_eq!(services.received.len(), RECEIVED_MAX / 2 + 1);
        services.took(NodeId(1), 0);
        receive(1);
        assert_eq!(services.received.len(), RECEIVED_MAX / 2 + 2);
    }
}
