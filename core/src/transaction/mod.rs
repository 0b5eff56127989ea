//! Transactions over several nodes: two-phase commit with presumed abort.
//!
//! The coordinator asks all participants to prepare. If all vote yes, it proposes the commit to the
//! control log; only that entry commits the transaction
//! ([`Transactions`](crate::control::transactions::Transactions)). Then it tells the participants.
//! To abort, it only tells the participants, and writes nothing.
//!
//! Example: n1 coordinates a transfer from n2 to n3.
//!
//! 1. n1 sends `Prepare e12-7` to both. Their hosts persist their operations, and take their locks.
//!    Both vote yes, and are in doubt from then on: neither may decide by itself.
//! 2. Entry 40 commits `e12-7`. n1 tells its host, n2 and n3 so. n2 carries it out and confirms.
//! 3. n1 dies before n3 learns the outcome. n3 proposes to resolve `e12-7` and to close epoch 12.
//!    The log answers "committed". Had entry 40 not been there, `e12-7` and all others that n1 had
//!    not committed would be aborted from then on, and could never be committed.
//!
//! * I1: a participant finishes a transaction only as the log has decided, or after its
//!   coordinator, which alone can commit it, has aborted it.
//! * I2: a node votes yes only after its host has prepared.
//! * I3: a participant is in doubt only while it reaches neither the coordinator nor a majority.
//! * I4: a participant prepares nothing of an epoch that the log has not given to the coordinator,
//!   or has replaced: a transaction that the log has forgotten could stay in doubt for ever.
//! * I5: a participant accepts the outcome of a transaction only from the process that asked it to
//!   prepare, or from the log.
//!
//! Two short cuts: a participant that only reads leaves after its vote unless it is alone, and a
//! lone participant decides by itself, without the log. If it dies before it reports its decision,
//! the outcome is unknown. A reader that was sent its operations twice may have prepared the second
//! copy, so its vote counts only once it has confirmed an abort.
//!
//! Deliberately absent: locks, and the data itself. Both belong to the host.

mod coordinator;
mod participant;
#[cfg(test)]
mod tests;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use self::coordinator::Coordinator;
use self::participant::Participant;
use crate::control::{Outcome as Logged, TransactionCommand, TransactionId};
use crate::id::{Epoch, NodeId, Peer, Ticket};
use crate::payload::Payload;
use crate::time::{Deadline, Time};
use crate::transport::Priority;

/// Undecided transactions that this node coordinates at a time. Up to as many more with a single
/// participant do not count, unless the new transaction includes that participant. The node also
/// begins no transaction with a participant that has not confirmed this many decisions.
pub const COORDINATED_MAX: usize = 1024;
/// Transactions that this node takes part in at a time.
pub const PREPARED_MAX: usize = 16 * 1024;
/// An unanswered message is retransmitted after this long.
const RETRANSMIT_INTERVAL: Duration = Duration::from_millis(500);

/// A participant's answer to a request to prepare.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Vote {
    /// It has prepared, and can commit even after a crash.
    Yes,
    /// It has only read, and its host gets no further call for the transaction.
    ReadOnly,
    /// It cannot prepare, so the transaction aborts.
    No {
        /// The reason, for the caller of the transaction. It is cut to 4 KiB.
        why: String,
    },
}

/// How a transaction ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// It takes effect at all participants.
    Committed,
    /// It takes effect nowhere.
    Aborted {
        /// What made it abort.
        why: Abort,
    },
    /// Its only participant died, or was taken for dead, before it reported the outcome.
    Unknown,
    /// Too many transactions are under way here, or wait for one of its participants. This one has
    /// not begun.
    Busy,
}

/// Why a transaction was aborted.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum Abort {
    /// A participant voted no.
    #[error("{by} refused: {why}")]
    Refused {
        /// The participant that voted no.
        by: NodeId,
        /// The reason that its host gave.
        why: String,
    },
    /// A participant is gone.
    #[error("{node} is no live member")]
    Gone {
        /// The participant that died or left.
        node: NodeId,
    },
    /// A participant is alive, but this node has no route to it. No participant was asked.
    #[error("this node reaches {node} neither directly nor through a relay")]
    Unreachable {
        /// That participant.
        node: NodeId,
    },
    /// A participant has not voted in time.
    #[error("{node} has not voted in time")]
    Late {
        /// The first participant whose vote is missing.
        node: NodeId,
    },
    /// The log has aborted it: participants have lost contact with this node, this node was taken
    /// for dead, or the decisions of later transactions left no room for this one's.
    #[error(
        "its participants had lost contact with the node that coordinated it, that node was \
         taken for dead, or the log had no room for its decision"
    )]
    Resolved,
}

/// The messages between coordinators and participants.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// Coordinator to participant: prepare this transaction and vote.
    Prepare {
        /// The transaction to prepare.
        transaction: TransactionId,
        /// The boot that coordinates it.
        coordinator: Peer,
        /// Which boot of the participant is asked. A later one knows nothing of it.
        boot: u64,
        /// The work for its host. Left out once it has voted, and after each `Preparing`: the
        /// message then only shows that the coordinator is alive.
        operations: Vec<Payload>,
        /// There is no other participant: carry it out at once.
        is_alone: bool,
    },
    /// Participant to coordinator.
    Vote {
        /// The transaction that the vote is about.
        transaction: TransactionId,
        /// The vote. A lone participant that votes yes has already committed.
        vote: Vote,
    },
    /// Coordinator to participant: how it ended.
    Finish {
        /// The transaction to commit or undo.
        transaction: TransactionId,
        /// Whether it is committed.
        commits: bool,
    },
    /// Participant to coordinator: done.
    Finished {
        /// The transaction that is committed or undone.
        transaction: TransactionId,
    },
    /// Participant to coordinator: the log has ended this epoch, so I do not prepare.
    EpochOver {
        /// The transaction that is not prepared.
        transaction: TransactionId,
    },
    /// Participant to coordinator: my host has the operations, and is still preparing them.
    Preparing {
        /// The transaction of the `Prepare` that this answers.
        transaction: TransactionId,
    },
}

impl Message {
    /// The priority it is sent with. A participant's answers overtake the operations that its node
    /// sends as a coordinator: queued behind those, they would arrive so late that every `Prepare`
    /// is sent again. All messages of one direction share a priority, and so keep their order.
    #[must_use]
    pub fn priority(&self) -> Priority {
        match self {
            Message::Prepare { .. } | Message::Finish { .. } => Priority::High,
            Message::Preparing { .. }
            | Message::Vote { .. }
            | Message::Finished { .. }
            | Message::EpochOver { .. } => Priority::Critical,
        }
    }
}

/// The inputs of [`Transactions`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// Time has passed.
    Tick,
    /// The host begins a transaction.
    Begin {
        /// Identifies the reply.
        ticket: Ticket,
        /// The operations of each participant.
        operations: BTreeMap<Peer, Vec<Payload>>,
    },
    /// A message of another node.
    Received {
        /// The authenticated sender.
        from: NodeId,
        /// The received message.
        message: Message,
    },
    /// A command that this machine had proposed is decided, or was given up (`None`).
    Decided {
        /// The command of the [`Output::Propose`].
        command: TransactionCommand,
        /// Its outcome.
        outcome: Option<Logged>,
    },
    /// A new connection to a node is in use. Messages that found no connection are lost.
    Connected(NodeId),
    /// This node has lost its last route to a member, or that no longer holds.
    Reachability {
        /// The member.
        node: NodeId,
        /// While this is false, a transaction that names the member aborts before it begins.
        has_route: bool,
    },
    /// A process is dead or has left.
    Gone(Peer),
    /// The host has prepared a transaction, or reports that it cannot.
    Prepared {
        /// The transaction of the [`Output::Prepare`].
        transaction: TransactionId,
        /// The host's vote.
        vote: Vote,
    },
    /// Instead of [`Input::Prepared`]: the host has failed in the middle of preparing, and undoes
    /// that. [`Input::Finished`] follows.
    Undoing {
        /// The transaction of the [`Output::Prepare`].
        transaction: TransactionId,
        /// The reason of the refusal.
        why: String,
    },
    /// The host has carried a transaction out, or undone it.
    Finished {
        /// The transaction that is committed or undone.
        transaction: TransactionId,
    },
    /// From the control log: coordinators, each with the least epoch under which it can commit.
    Coordinators(Vec<(Peer, Epoch)>),
    /// The host has started, with these transactions prepared and not finished.
    Recovered(Vec<TransactionId>),
}

/// The outputs of [`Transactions`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Output {
    /// Send to another node. May be lost, but not overtaken by a later message of its priority.
    Send {
        /// The receiver.
        to: NodeId,
        /// The message to send.
        message: Message,
    },
    /// Try to connect to a participant without a route, so that a later transaction can begin.
    Dial(NodeId),
    /// Put a command through the control log; answered by [`Input::Decided`].
    Propose(TransactionCommand),
    /// A transaction of the host has ended.
    Reply {
        /// The ticket under which the host began it.
        ticket: Ticket,
        /// How it ended.
        outcome: Outcome,
    },
    /// The host must prepare a transaction; answered by [`Input::Prepared`], or [`Input::Undoing`].
    Prepare {
        /// The transaction to prepare.
        transaction: TransactionId,
        /// The operations for this participant.
        operations: Vec<Payload>,
    },
    /// The host must finish a transaction that it has prepared; answered by [`Input::Finished`].
    Finish {
        /// The transaction to commit or undo.
        transaction: TransactionId,
        /// True to commit it, false to undo it.
        commits: bool,
    },
}

/// Counters since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Stats {
    /// Transactions of this host that were committed.
    pub committed: u64,
    /// Transactions of this host that were aborted.
    pub aborted: u64,
    /// Transactions that this node took part in and had to ask the log about.
    pub recovered: u64,
}

/// The coordinator and the participant of one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Transactions {
    me: Peer,
    coordinator: Coordinator,
    participant: Participant,
    stats: Stats,
}

impl Transactions {
    /// A node that has just started. It takes part in nothing before [`Input::Recovered`].
    #[must_use]
    pub fn new(me: Peer) -> Transactions {
        Transactions {
            me,
            coordinator: Coordinator::default(),
            participant: Participant::default(),
            stats: Stats::default(),
        }
    }

    /// Handles one input and appends the outputs.
    pub fn step(&mut self, now: Time, input: Input, out: &mut Vec<Output>) {
        let mut at = out.len();
        self.handle(now, input, out);
        // Messages of this node to itself are handled at once.
        while at < out.len() {
            let is_own = matches!(&out[at], Output::Send { to, .. } if *to == self.me.node);
            if !is_own {
                at += 1;
            } else if let Output::Send { to, message } = out.remove(at) {
                self.handle(now, Input::Received { from: to, message }, out);
            }
        }
    }

    /// When the next [`Input::Tick`] is due.
    #[must_use]
    pub fn deadline(&self) -> Option<Deadline> {
        Deadline::earliest(self.coordinator.deadline(), self.participant.deadline())
    }

    /// Counters so far.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.stats
    }

    /// The transactions that the host has prepared and not yet finished, each with the time since
    /// which it has been in doubt.
    pub fn in_doubt(&self) -> impl Iterator<Item = (TransactionId, Time)> {
        self.participant.in_doubt()
    }

    /// When the host got the oldest transaction that it is preparing or has not finished.
    #[must_use]
    pub fn unfinished_since(&self) -> Option<Time> {
        self.participant.unfinished_since()
    }

    /// Since when the host owes its oldest vote, or its report of what an earlier boot prepared.
    #[must_use]
    pub fn preparing_since(&self) -> Option<Time> {
        self.participant.preparing_since()
    }

    fn handle(&mut self, now: Time, input: Input, out: &mut Vec<Output>) {
        let (coordinator, participant) = (&mut self.coordinator, &mut self.participant);
        let cx = &mut Context {
            now,
            me: self.me,
            out,
            stats: &mut self.stats,
        };
        match input {
            Input::Tick => {
                coordinator.on_tick(cx);
                participant.on_tick(cx);
            }
            Input::Begin { ticket, operations } => coordinator.on_begin(cx, ticket, operations),
            Input::Received { from, message } => match message {
                Message::Prepare {
                    transaction,
                    coordinator,
                    boot,
                    operations,
                    is_alone,
                } => {
                    // The connection identifies the sender.
                    if boot == self.me.boot && coordinator.node == from {
                        participant.on_prepare(cx, coordinator, transaction, operations, is_alone);
                    }
                }
                Message::Vote { transaction, vote } => {
                    coordinator.on_vote(cx, from, transaction, vote);
                }
                Message::Finish {
                    transaction,
                    commits,
                } => participant.on_finish(cx, from, transaction, commits),
                Message::Finished { transaction } => coordinator.on_finished(cx, from, transaction),
                Message::Preparing { transaction } => coordinator.on_preparing(from, transaction),
                Message::EpochOver { transaction } => {
                    coordinator.on_epoch_over(cx, from, transaction);
                }
            },
            Input::Decided { command, outcome } => match command {
                TransactionCommand::Open { .. } => coordinator.on_opened(cx, outcome),
                TransactionCommand::Commit { transaction } => {
                    coordinator.on_decided(cx, transaction, outcome);
                }
                TransactionCommand::Resolve { numbers, epoch, .. } => {
                    participant.on_resolved(cx, epoch, &numbers, outcome);
                }
                TransactionCommand::Settle { .. } => {}
            },
            Input::Connected(node) => coordinator.on_connected(cx, node),
            Input::Reachability { node, has_route } => coordinator.on_reachability(node, has_route),
            Input::Gone(peer) => {
                coordinator.on_gone(cx, peer);
                participant.on_gone(cx, peer);
            }
            Input::Prepared { transaction, vote } => participant.on_prepared(cx, transaction, vote),
            Input::Undoing { transaction, why } => participant.on_undoing(cx, transaction, why),
            Input::Finished { transaction } => participant.on_host_finished(cx, transaction),
            Input::Coordinators(opened) => {
                coordinator.on_coordinators(cx, &opened);
                participant.on_coordinators(cx, &opened);
            }
            Input::Recovered(transactions) => participant.on_recovered(cx, transactions),
        }
    }
}

/// The time of a step, and where its effects go.
struct Context<'a> {
    now: Time,
    me: Peer,
    out: &'a mut Vec<Output>,
    stats: &'a mut Stats,
}

impl Context<'_> {
    fn send(&mut self, to: NodeId, message: Message) {
        self.out.push(Output::Send { to, message });
    }

    fn send_vote(&mut self, to: Peer, transaction: TransactionId, vote: Vote) {
        self.send(to.node, Message::Vote { transaction, vote });
    }

    fn propose(&mut self, command: TransactionCommand) {
        self.out.push(Output::Propose(command));
    }

    fn reply(&mut self, ticket: Ticket, outcome: Outcome) {
        match outcome {
            Outcome::Committed => self.stats.committed += 1,
            Outcome::Aborted { .. } => self.stats.aborted += 1,
            Outcome::Unknown | Outcome::Busy => {}
        }
        self.out.push(Output::Reply { ticket, outcome });
    }
}
