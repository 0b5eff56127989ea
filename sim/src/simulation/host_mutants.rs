//! Mutants outside the core: a faulty host around intact state machines.
//!
//! The checkers see the event that the network delivered and the actions that the host performs.
//! Between the two, a [`HostFault`] drops, repeats, alters or forges something. For example, with
//! `counts-old-votes` a candidate of term 5 receives a vote of term 4. Its host changes the term to
//! 5, the node counts the vote and leads, and `elected_by_majority` finds too few votes of term 5.

use std::cmp::Reverse;
use std::mem;
use std::time::Duration;

use quorate_core::control::transactions::Decision;
use quorate_core::control::{
    self, Effect, Envelope, PlacementCommand, SnapshotItem, TransactionCommand,
};
use quorate_core::durable::Record;
use quorate_core::durable::snapshot_encoding::{self, Contents};
use quorate_core::gossip;
use quorate_core::id::{Epoch, Incarnation, LogIndex, NodeId, Term, Ticket};
use quorate_core::level::LevelRange;
use quorate_core::membership::MemberEvent::Died;
use quorate_core::membership::Notice::Refuting;
use quorate_core::membership::{self, State};
use quorate_core::node::{Action, Arrival, Command, Config, Event, Node, Refusal, View};
use quorate_core::notice::Notice;
use quorate_core::payload::Payload;
use quorate_core::placement::{self, Notice::Drained};
use quorate_core::raft::{
    self, AppendOutcome, AppendReply, PreVoteReply, Role, Snapshot, TimeoutNow, VoteReply,
};
use quorate_core::recording::Start;
use quorate_core::sessions::{self, Request};
use quorate_core::time::Time;
use quorate_core::wire::Message::{self, Control, Gossip, Membership, Raft};
use quorate_core::wire::codec;

use super::link_outputs::{LinkOutput, SessionOutput};
use super::proposal;
use super::services::Message::Session;
use crate::checkers::durable_state::vote_of;
use crate::checkers::sends_end::Outcome;

/// The shortest and the longest interval that the settings below accept.
const MOMENT: Duration = Duration::from_millis(100);
const FOREVER: Duration = Duration::from_mins(10);

/// Alters what a host starts its node with.
pub(super) fn start(fault: Option<HostFault>, start: &mut Start) -> Option<()> {
    if let HostFault::Misconfigures(alter) = fault? {
        let mut altered = Config::clone(&start.config);
        alter(&mut altered);
        // A scenario's own settings may leave no room for the fault.
        start.config = altered.validate().ok()?;
    } else if let HostFault::AltersSnapshot(alter) = fault? {
        let snapshot = start.durable.raft.snapshot.as_mut()?;
        let mut contents = snapshot_encoding::read(snapshot).ok()?;
        alter(&mut contents);
        let machines = contents.machines.into_iter();
        let machines = machines.map(|(name, it)| (name, it.to_vec())).collect();
        let bytes = snapshot_encoding::join(&snapshot_encoding::encode(&contents.state), &machines);
        let of = snapshot.meta().clone();
        *snapshot = Snapshot::new(of.index, of.term, of.voters, bytes);
    }
    Some(())
}

/// Steps a node as its host does. `actions` must be empty.
#[inline]
pub(crate) fn step(
    fault: Option<HostFault>,
    node: &mut Node,
    now: Time,
    event: Event,
    actions: &mut Vec<Action>,
) {
    match fault {
        None => node.step(now, event, actions),
        Some(fault) => fault.step(node, now, event, actions),
    }
}

/// What a faulty host does.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HostFault {
    /// Starts the node with another configuration than the one that the checkers assume.
    Misconfigures(fn(&mut Config)),
    /// Alters the snapshot that the node starts from.
    AltersSnapshot(fn(&mut Contents)),
    /// Reports the selected records as durable as soon as the node writes them.
    SyncsEarly(fn(&View<'_>, &Record) -> bool),
    /// Alters a record that Raft writes.
    AltersWritten(fn(&View<'_>, &mut raft::Record)),
    /// Drops the selected messages before the node receives them.
    DropsReceived(fn(&Message) -> bool),
    /// Alters a message before the node receives it.
    AltersReceived(fn(&View<'_>, &mut Message)),
    /// Alters a message that the node sends.
    AltersSent(fn(&View<'_>, &mut Message)),
    /// Answers a received message in the node's name.
    AnswersForNode(fn(&View<'_>, &Message) -> Option<Message>),
    /// Answers a sent message in the peer's name.
    AnswersForPeer(fn(&View<'_>, NodeId, &Message) -> Option<Message>),
    /// Answers a sent message about sessions in the name of the backup or the target.
    AnswersForReplica(fn(&sessions::Message) -> Option<sessions::Message>),
    /// Alters an event before the node gets it.
    AltersEvent(fn(&View<'_>, &mut Event)),
    /// Alters the actions of a step.
    AltersActions(fn(&View<'_>, &mut Vec<Action>)),
    /// Proposes a command after an action.
    Proposes(fn(&View<'_>, &Action) -> Option<control::Command>),
    /// Alters what a connection delivers to the application.
    AltersDelivered(fn(&View<'_>, &mut LinkOutput)),
    /// Drops, reorders or adds to the outputs of a connection before the application gets them.
    AltersDeliveredBatch(fn(&mut Vec<LinkOutput>)),
    /// Gives each entry to its replica as the next one, also if the replica holds its effect.
    RenumbersEntries,
    /// Makes up the decisions about transactions instead of asking the log.
    Decides(fn(&TransactionCommand) -> Option<Vec<Decision>>),
}

impl HostFault {
    /// The fault of a mutant, unless that mutant is in the core.
    pub(crate) fn of(mutant: Option<&str>) -> Option<HostFault> {
        let found = HOST_MUTANTS.iter().find(|(name, ..)| Some(*name) == mutant);
        found.map(|(.., fault)| *fault)
    }

    #[cold]
    fn step(self, node: &mut Node, now: Time, mut event: Event, actions: &mut Vec<Action>) {
        let view = node.view();
        match (self, &mut event) {
            (Self::DropsReceived(drops), Event::Received { message, .. }) if drops(message) => {
                return;
            }
            (Self::AltersReceived(alter), Event::Received { message, .. }) => alter(&view, message),
            (Self::AltersEvent(alter), event) => alter(&view, event),
            (Self::AnswersForNode(answer), Event::Received { link, message }) => {
                let sender = view.links().find(|(_, it)| it == link);
                if let (Some((to, link)), Some(message)) = (sender, answer(&view, message)) {
                    actions.push(Action::Send { link, to, message });
                }
            }
            _ => {}
        }
        node.step(now, event, actions);
        let (view, mut forged) = (node.view(), Vec::new());
        if let Self::AltersActions(alter) = self {
            alter(&view, actions);
        }
        for action in actions.iter_mut() {
            match (self, action) {
                (Self::AltersSent(alter), Action::Send { message, .. }) => alter(&view, message),
                (
                    Self::AltersWritten(alter),
                    Action::Persist {
                        record: Record::Raft(it),
                        ..
                    },
                ) => alter(&view, it),
                (Self::SyncsEarly(is_early), Action::Persist { lsn, record })
                    if is_early(&view, record) =>
                {
                    forged.push(Event::Persisted(*lsn));
                }
                (Self::AnswersForPeer(answer), Action::Send { link, to, message }) => {
                    let (link, answer) = (*link, answer(&view, *to, message));
                    forged.extend(answer.map(|message| Event::Received { link, message }));
                }
                (Self::Proposes(propose), action) => {
                    let (ticket, command) = (Ticket(0), propose(&view, action).map(proposal));
                    forged.extend(command.map(|command| Event::Command { ticket, command }));
                }
                _ => {}
            }
        }
        for event in forged {
            node.step(now, event, actions);
        }
    }
}

/// The name of each mutant, what is wrong with it, and how the host causes that.
pub(crate) const HOST_MUTANTS: &[(&str, &str, HostFault)] = &[
    // Durability.
    (
        "speaks-before-boot",
        "A process sends messages before its boot number is durable.",
        HostFault::SyncsEarly(|view, _| !view.is_started()),
    ),
    (
        "gate-opens-early",
        "Promises do not wait for the disk.",
        HostFault::SyncsEarly(|view, _| view.is_started()),
    ),
    (
        "vote-before-durable",
        "A granted vote is sent before it is durable.",
        HostFault::SyncsEarly(|view, record| {
            vote_of(record).is_some_and(|(_, to)| to != view.me().node)
        }),
    ),
    (
        "vote-not-persisted",
        "A granted vote is never made durable.",
        HostFault::AltersWritten(|view, record| {
            if let raft::Record::HardState { vote, .. } = record {
                vote.take_if(|to| *to != view.me().node);
            }
        }),
    ),
    (
        "lead-before-vote-durable",
        "A candidate requests votes and counts its own before that vote is durable.",
        HostFault::SyncsEarly(|view, _| role(view) == Role::Candidate),
    ),
    (
        "own-entry-counted-early",
        "A leader counts its own entry before that is durable.",
        HostFault::SyncsEarly(|view, record| is_append(record) && role(view) == Role::Leader),
    ),
    (
        "ack-before-durable",
        "A follower acknowledges entries before they are durable.",
        HostFault::SyncsEarly(|view, record| is_append(record) && role(view) != Role::Leader),
    ),
    // Elections and leadership.
    (
        "vote-ignores-log",
        "A vote is given to a log that lacks entries.",
        HostFault::AltersReceived(|view, message| {
            if let Raft(raft::Message::Vote(ask)) = message {
                (ask.last_term, ask.last_index) = log_end(view);
            }
        }),
    ),
    (
        "pre-vote-ignores-log",
        "A pre-vote is given to a log that lacks entries.",
        HostFault::AltersReceived(|view, message| {
            if let Raft(raft::Message::PreVote(ask)) = message {
                (ask.last_term, ask.last_index) = log_end(view);
            }
        }),
    ),
    (
        "candidate-overstates-log",
        "A candidate claims entries that it lacks.",
        HostFault::AltersSent(|_, message| {
            if let Raft(raft::Message::Vote(ask)) = message {
                ask.last_index.0 += 1000;
            } else if let Raft(raft::Message::PreVote(ask)) = message {
                ask.last_index.0 += 1000;
            }
        }),
    ),
    (
        "vote-ignores-leader",
        "A vote is given despite contact with a leader.",
        HostFault::AltersReceived(|_, message| {
            if let Raft(raft::Message::Vote(ask)) = message {
                ask.by_transfer = true;
            }
        }),
    ),
    (
        "pre-vote-ignores-leader",
        "A pre-vote is given despite contact with a leader.",
        HostFault::AnswersForNode(|view, message| {
            grant_pre_vote(view, message).filter(|_| role(view) == Role::Follower)
        }),
    ),
    (
        "vote-twice",
        "A candidate votes for its rival, too.",
        HostFault::AnswersForNode(|view, message| {
            let (Raft(raft::Message::Vote(ask)), Role::Candidate) = (message, role(view)) else {
                return None;
            };
            (ask.term == view.raft().soft_state().term).then(|| granted_vote(ask.term))
        }),
    ),
    (
        "counts-old-votes",
        "Votes given in an earlier term count.",
        HostFault::AltersReceived(|view, message| {
            if let Raft(raft::Message::VoteReply(reply)) = message {
                reply.term = reply.term.max(view.raft().soft_state().term);
            }
        }),
    ),
    (
        "minority-elects",
        "A candidate leads on its own vote alone.",
        HostFault::AnswersForPeer(|_, _, message| {
            let Raft(raft::Message::Vote(ask)) = message else {
                return None;
            };
            Some(granted_vote(ask.term))
        }),
    ),
    (
        "elected-by-new-voters-alone",
        "In a joint configuration, a majority of the new voters alone elects a leader.",
        HostFault::AnswersForPeer(|view, to, message| {
            let is_old = !view.raft().voters().now().contains(&to);
            let reply = granted_vote(view.raft().soft_state().term);
            (is_old && matches!(message, Raft(raft::Message::Vote(_)))).then_some(reply)
        }),
    ),
    (
        "higher-term-ignored",
        "A leader ignores the higher term in an answer to its entries.",
        HostFault::AltersReceived(|view, message| {
            if let Raft(raft::Message::AppendReply(reply)) = message {
                reply.term = reply.term.min(view.raft().soft_state().term);
            }
        }),
    ),
    (
        "no-quorum-check",
        "A leader without any answers keeps leading.",
        // Round 0 confirms no read.
        HostFault::AnswersForPeer(|view, _, _| {
            let reply = append_reply(view.raft().soft_state().term, 0, AppendOutcome::Following);
            (role(view) == Role::Leader).then_some(reply)
        }),
    ),
    (
        "transfers-to-unprepared-target",
        "A leader transfers leadership to a target that lacks entries.",
        HostFault::AnswersForNode(|view, message| {
            let (Raft(raft::Message::AppendReply(reply)), Role::Leader) = (message, role(view))
            else {
                return None;
            };
            let call = raft::Message::TimeoutNow(TimeoutNow { term: reply.term });
            matches!(reply.outcome, AppendOutcome::Conflict { .. }).then_some(Raft(call))
        }),
    ),
    (
        "witness-keeps-leadership",
        "A witness that leads does not transfer leadership.",
        HostFault::DropsReceived(|it| matches!(it, Raft(raft::Message::TimeoutNow(_)))),
    ),
    // Bootstrap and rebuild.
    (
        "bootstraps-unasked",
        "A node with a new log bootstraps a cluster although the initial voters have not agreed.",
        HostFault::AltersReceived(|view, message| {
            if let Raft(raft::Message::NewLogReply(reply)) = message {
                reply.yours = view.raft().rebuild_token();
            }
        }),
    ),
    (
        "rebuilt-votes-early",
        "A node with a lost log grants pre-votes as if nothing were lost.",
        HostFault::AnswersForNode(|view, message| {
            grant_pre_vote(view, message).filter(|_| view.raft().rebuild_token().is_some())
        }),
    ),
    (
        "rebuilt-answers-early",
        "A node with a lost log answers the leader before it is demoted.",
        HostFault::AnswersForNode(|view, message| {
            let Raft(raft::Message::Append(append)) = message else {
                return None;
            };
            view.raft().rebuild_token()?;
            let (index, term) = (LogIndex(1), Term(0));
            let outcome = AppendOutcome::Conflict { index, term };
            Some(append_reply(append.term, append.round, outcome))
        }),
    ),
    // Replication, snapshots and reads.
    (
        "commit-without-majority",
        "A leader commits entries that no majority holds.",
        HostFault::AnswersForPeer(|_, _, message| {
            let Raft(raft::Message::Append(append)) = message else {
                return None;
            };
            let index = append.entries.last()?.index;
            let outcome = AppendOutcome::Matched { index };
            Some(append_reply(append.term, append.round, outcome))
        }),
    ),
    (
        "commit-waits-for-all",
        "A leader commits nothing while it has no connection to some voter.",
        HostFault::AltersReceived(|view, message| {
            let is_unconnected = |it| it != view.me().node && view.link(it).is_none();
            if let Raft(raft::Message::AppendReply(reply)) = message
                && view.raft().voters().iter().any(is_unconnected)
            {
                reply.outcome = AppendOutcome::Following;
            }
        }),
    ),
    (
        "commit-beyond-match",
        "A follower commits entries that are not known to match the leader's log.",
        HostFault::AltersReceived(|view, message| {
            if let Raft(raft::Message::Append(append)) = message
                && append.entries.is_empty()
            {
                (append.prev_term, append.prev_index) = log_end(view);
            }
        }),
    ),
    (
        "heartbeat-commits-unmatched",
        "A heartbeat commits entries of a log that ends in an earlier term.",
        HostFault::AltersReceived(|view, message| {
            if let Raft(raft::Message::Heartbeat(heartbeat)) = message {
                let (prev_term, prev_index) = log_end(view);
                *message = Raft(raft::Message::Append(raft::Append {
                    term: heartbeat.term,
                    round: raft::Append::UNANSWERED,
                    prev_index,
                    prev_term,
                    commit: heartbeat.commit,
                    entries: Vec::new(),
                }));
            }
        }),
    ),
    (
        "truncates-on-duplicate",
        "A follower truncates the log on its disk at an entry that does not conflict.",
        HostFault::AltersWritten(|view, record| {
            if let raft::Record::Append { entries } = record
                && let Some(held) = view.raft().entry(LogIndex(entries[0].index.0 - 1))
                && role(view) != Role::Leader
            {
                entries.insert(0, held.clone());
            }
        }),
    ),
    (
        "backlog-unbounded",
        "A leader accepts more uncommitted proposals than configured.",
        HostFault::Misconfigures(|config| {
            config.raft.uncommitted_max = 4096;
            config.raft.uncommitted_bytes_max = 1 << 30;
        }),
    ),
    (
        "snapshot-drops-log-tail",
        "The entries after a snapshot are not written again, so a restart loses them.",
        HostFault::AltersWritten(|_, record| {
            if let raft::Record::LogTail { entries, .. } = record {
                entries.clear();
            }
        }),
    ),
    (
        "snapshot-of-later-voters",
        "A snapshot names the voters in force when it is sent, not as of its last entry.",
        HostFault::AltersSent(|view, message| {
            if let Raft(raft::Message::InstallSnapshot(install)) = message {
                install.part.of.voters = view.raft().voters().now().clone();
            }
        }),
    ),
    (
        "snapshot-forgets-clients",
        "A snapshot leaves out which requests have taken effect.",
        HostFault::AltersSnapshot(|Contents { state, .. }| {
            let whole = mem::replace(state, control::State::empty_at(state.applied()));
            let mut kept = whole
                .items()
                .filter(|it| !matches!(it, SnapshotItem::Client(..)));
            assert!(kept.all(|it| state.add(it)), "a subset of a state is valid");
        }),
    ),
    (
        "reads-unconfirmed",
        "A leader answers a read without asking whether it still leads.",
        HostFault::AltersEvent(|view, event| {
            if let Event::Command { command, .. } = event
                && let (Command::ReadLatest { key }, Role::Leader) = (&*command, role(view))
            {
                *command = Command::Read { key: key.clone() };
            }
        }),
    ),
    (
        "read-index-is-lost",
        "Only the leader confirms reads, because its answers to the others are lost.",
        HostFault::DropsReceived(|it| matches!(it, Raft(raft::Message::ReadIndexReply(_)))),
    ),
    (
        "reads-before-applied",
        "A follower answers a read before it has applied up to the read index.",
        HostFault::AltersReceived(|view, message| {
            if let Raft(raft::Message::ReadIndexReply(reply)) = message {
                reply.index = reply.index.min(Some(view.raft().commit()));
            }
        }),
    ),
    // Commands and feature levels.
    (
        "answers-when-appended",
        "A forwarded write is answered when it is appended.",
        HostFault::AnswersForNode(|view, message| {
            let (Control(control::Message::Forward(forward)), Role::Leader) = (message, role(view))
            else {
                return None;
            };
            let control::Command::Write { epoch, .. } = forward.envelope.command else {
                return None;
            };
            Some(Control(control::Message::Answer(control::Answer {
                client: forward.envelope.client,
                request: forward.envelope.request,
                epoch,
                index: view.raft().last_index().next(),
                outcome: Ok(Effect::Written { version: 1 }),
            })))
        }),
    ),
    (
        "answers-twice",
        "A command is answered twice.",
        HostFault::AltersActions(|_, actions| {
            let reply = actions.iter().find(|it| matches!(it, Action::Reply { .. }));
            actions.extend(reply.cloned());
        }),
    ),
    (
        "gives-up-silently",
        "A proposal that is given up is not answered.",
        HostFault::AltersActions(|_, actions| {
            let unknown = Err(Refusal::Unknown);
            actions.retain(|it| !matches!(it, Action::Reply { answer, .. } if *answer == unknown));
        }),
    ),
    (
        "no-dedup",
        "A repeated request takes effect again.",
        // A retry of an applied request loses its id. The epoch matters only for pending ones.
        HostFault::AltersEvent(|view, event| {
            if let Event::Command { command, .. } = event
                && let Command::Propose { request, .. } = command
            {
                request.take_if(|(client, id)| view.control().is_retry(*client, *id, Epoch(0)));
            }
        }),
    ),
    (
        "machine-repeats-entries",
        "A replica of the host's state applies entries whose effect it holds already.",
        HostFault::RenumbersEntries,
    ),
    (
        "applies-unknown-level",
        "A node applies a feature level that its build does not know.",
        HostFault::Misconfigures(|config| config.levels = LevelRange::OURS),
    ),
    (
        "forwards-reads-early",
        "A node forwards reads to the leader before the feature level allows it.",
        HostFault::AltersActions(|view, actions| {
            let (leader, why) = (view.raft().soft_state().leader, raft::Unconfirmed::Level);
            let early = Err(Refusal::NotConfirmed { leader, why });
            let is_early =
                |it: &Action| matches!(it, Action::Reply { answer, .. } if *answer == early);
            if let Some((to, link)) = view.links().find(|(to, _)| Some(*to) == leader)
                && actions.iter().any(is_early)
            {
                let (boot, number, purpose) = (view.me().boot, 0, raft::ReadPurpose::Read);
                let ask = raft::ReadIndex {
                    boot,
                    number,
                    purpose,
                };
                let message = Raft(raft::Message::ReadIndex(ask));
                actions.push(Action::Send { link, to, message });
            }
        }),
    ),
    // Placement and routing.
    (
        "two-grants-under-way",
        "A role is granted again while a grant of it is under way.",
        HostFault::Proposes(|view, action| {
            let Action::Persist {
                record: Record::Raft(raft::Record::Append { entries }),
                ..
            } = action
            else {
                return None;
            };
            let command = codec::decode::<Envelope>(&entries.last()?.data)
                .ok()?
                .command;
            let is_grant = matches!(command, control::Command::GrantRole { .. });
            (is_grant && role(view) == Role::Leader).then_some(command)
        }),
    ),
    (
        "moves-role-of-live-holder",
        "A role is moved off a live holder.",
        HostFault::Misconfigures(|config| {
            for role in config.roles.iter_mut().filter(|it| !it.exclusive) {
                role.placement = control::Placement::Leader;
            }
        }),
    ),
    (
        "exclusive-role-hurries",
        "An exclusive role is granted before its last holder has stopped.",
        HostFault::Misconfigures(|config| {
            config.roles.iter_mut().for_each(|it| it.exclusive = false);
        }),
    ),
    (
        "role-on-witness",
        "A role is placed on a witness.",
        HostFault::Misconfigures(|config| config.witness = false),
    ),
    (
        "drain-is-not-reported",
        "A host does not learn that its node is drained, and keeps its sessions.",
        HostFault::AltersActions(|_, actions| {
            actions.retain(|it| !matches!(it, Action::Notify(Notice::Placement(Drained { .. }))));
        }),
    ),
    (
        "restart-hurries",
        "The next node restarts before the last one is back.",
        HostFault::Proposes(|view, action| {
            let Action::Notify(Notice::Placement(placement::Notice::Restart(plan))) = action else {
                return None;
            };
            let (plan, &peer) = (plan.id, plan.current.and(plan.schedule.nodes.first())?);
            let next = control::Command::Placement(PlacementCommand::RestartNode { plan, peer });
            (role(view) == Role::Leader).then_some(next)
        }),
    ),
    (
        "routes-miss-deaths",
        "The routing table is not published when a member dies.",
        HostFault::AltersActions(|_, actions| {
            let dies = |it: &Action| matches!(it, Action::Notify(Notice::Member(Died { .. })));
            if actions.iter().any(dies) {
                actions.retain(|it| !matches!(it, Action::PublishRoutes(_)));
            }
        }),
    ),
    // Membership.
    (
        "never-refutes",
        "A suspicion is never refuted.",
        HostFault::AltersReceived(|view, message| {
            if let Membership(message) = message {
                message.retain_updates(|it| it.node != view.me().node || it.state == State::Alive);
            }
        }),
    ),
    (
        "believes-own-death",
        "A node does not refute its own death.",
        HostFault::AltersReceived(|view, message| {
            if let Membership(message) = message {
                message.retain_updates(|it| it.node != view.me().node || it.state != State::Dead);
            }
        }),
    ),
    (
        "refutes-without-rising",
        "A refutation does not raise the incarnation above the suspicion.",
        HostFault::AltersActions(|view, actions| {
            let me = view.me();
            for action in actions {
                if let Action::Notify(Notice::Membership(Refuting { incarnation, .. })) = action {
                    *incarnation = Incarnation::of_boot(me.boot);
                } else if let Action::Send {
                    message: Membership(message),
                    ..
                } = action
                {
                    message.retain_updates(|it| {
                        it.node != me.node || it.incarnation.refutations() == 0
                    });
                }
            }
        }),
    ),
    (
        "raises-anothers-incarnation",
        "An accuser raises the incarnation of the suspect.",
        HostFault::AltersSent(|_, message| {
            if let Membership(membership::Message::Gossip(gossip)) = message {
                let updates = gossip.updates.iter_mut();
                for update in updates.filter(|it| it.state == State::Suspect) {
                    update.incarnation = update.incarnation.above(update.incarnation);
                }
            }
        }),
    ),
    (
        "relay-never-answers",
        "A relay neither pings the target nor answers the requester.",
        HostFault::AltersReceived(|_, message| {
            if let Membership(membership::Message::PingReq(request)) = message {
                let updates = mem::take(&mut request.updates);
                *message = Membership(membership::Message::Gossip(membership::Gossip { updates }));
            }
        }),
    ),
    (
        "answer-does-not-count",
        "The answer to a probe does not end it.",
        HostFault::DropsReceived(|it| matches!(it, Membership(membership::Message::Ack(_)))),
    ),
    (
        "believes-one-word",
        "A member is suspected without a confirmation.",
        HostFault::Misconfigures(|config| config.membership.lifeguard.dogpile = false),
    ),
    (
        "believes-others-over-answers",
        "A member that answers is declared dead because others say so.",
        // The report seems to come from that member itself.
        HostFault::AltersEvent(|view, event| {
            if let Event::Received { link, message } = event
                && let Membership(membership::Message::Gossip(gossip)) = message
                && let Some(end) = gossip.updates.iter().find(|it| !it.state.is_live())
            {
                *link = view.link(end.node).unwrap_or(*link);
            }
        }),
    ),
    (
        "suspicion-never-expires",
        "A suspect that does not refute is declared dead a minute late.",
        HostFault::Misconfigures(|config| config.membership.suspicion_permille = 100_000),
    ),
    (
        "suspicion-without-time",
        "A suspect is declared dead after a tenth of the suspicion timeout.",
        HostFault::Misconfigures(|config| {
            config.membership.probe_interval /= 10;
            config.membership.probe_timeout /= 10;
        }),
    ),
    (
        "exchange-omits-dead",
        "A full sync omits dead members.",
        HostFault::AltersSent(|_, message| {
            if let Membership(membership::Message::JoinReply(reply)) = message {
                reply.updates.retain(|it| it.state.is_live());
            }
        }),
    ),
    (
        "rejoin-reaches-nobody",
        "No node redials missing seeds and dead members.",
        HostFault::Misconfigures(|config| {
            config.membership.rejoin_interval = FOREVER;
            config.membership.rejoin_interval_max = FOREVER;
        }),
    ),
    (
        "view-forgets-a-change",
        "A view leaves out a member that joined.",
        HostFault::AltersActions(|_, actions| {
            for action in actions {
                if let Action::Notify(Notice::View(view)) = action {
                    view.joined.pop();
                }
            }
        }),
    ),
    // Gossip and health.
    (
        "state-version-reused",
        "An owner sends a write under the version of its last write.",
        HostFault::AltersSent(|view, message| {
            if let Gossip(gossip::Message::Updates(batch)) = message {
                let states = batch.updates.iter_mut().map(|it| &mut it.state);
                for state in states.filter(|it| it.owner == view.me() && it.version > 1) {
                    state.version -= 1;
                    for entry in state.entries.values_mut() {
                        entry.version = entry.version.min(state.version);
                    }
                }
            }
        }),
    ),
    (
        "state-restamped-by-relay",
        "A node changes the versions of another node's keys that it passes on.",
        HostFault::AltersSent(|view, message| {
            if let Gossip(gossip::Message::Updates(batch)) = message {
                let states = batch.updates.iter_mut().map(|it| &mut it.state);
                for state in states.filter(|it| it.owner != view.me()) {
                    state.entries.values_mut().for_each(|it| it.version += 1);
                }
            }
        }),
    ),
    (
        "state-replaced-by-delta",
        "An update replaces the copy of a node's state instead of being merged into it.",
        HostFault::AltersReceived(|_, message| {
            if let Gossip(gossip::Message::Updates(batch)) = message {
                batch.updates.iter_mut().for_each(|it| it.since = 0);
            }
        }),
    ),
    (
        "state-exchange-silent",
        "A node does not answer a digest that differs from its own.",
        HostFault::DropsReceived(|it| matches!(it, Gossip(gossip::Message::Digest(_)))),
    ),
    (
        "route-follows-each-look",
        "The routes of the hosts' messages are compared at each check of the links.",
        HostFault::Misconfigures(|config| config.health.route_interval = MOMENT),
    ),
    (
        "unreachable-never-published",
        "A node does not publish its list of unreachable members.",
        HostFault::Misconfigures(|config| config.health.unreachable_after = FOREVER),
    ),
    // Connections.
    (
        "keeps-wrong-duplicate",
        "Of two connections a node keeps the one that the wrong end dialled.",
        HostFault::AltersEvent(|_, event| {
            if let Event::LinkUp(Arrival { dialed, .. }) = event {
                dialed.toggle();
            }
        }),
    ),
    (
        "priority-inverted",
        "A connection delivers the least urgent first.",
        HostFault::AltersDeliveredBatch(|all| {
            all.sort_by_key(|it| {
                let LinkOutput::Session(SessionOutput::Message { priority, .. }) = it else {
                    return None;
                };
                Some(Reverse(*priority))
            });
        }),
    ),
    (
        "acks-before-delivery",
        "A connection acknowledges one message more than it has delivered.",
        HostFault::AltersDelivered(|_, output| {
            if let LinkOutput::Session(SessionOutput::Acked { number, .. }) = output {
                *number += 1;
            }
        }),
    ),
    (
        "delivers-bytes-twice",
        "A connection delivers bytes of a stream twice.",
        HostFault::AltersDelivered(|_, output| {
            if let LinkOutput::Session(SessionOutput::Data { bytes, .. }) = output {
                bytes.extend_from_within(..);
            }
        }),
    ),
    (
        "loses-silently",
        "A sender does not learn that its session was lost.",
        HostFault::AltersDeliveredBatch(|all| {
            all.retain(|it| !matches!(it, LinkOutput::Ended(_, Outcome::Unknown)));
        }),
    ),
    (
        "closes-silently",
        "A sender does not learn that the other host has all of its message or stream.",
        HostFault::AltersDeliveredBatch(|all| {
            all.retain(|it| !matches!(it, LinkOutput::Ended(_, Outcome::Delivered)));
        }),
    ),
    (
        "refuses-silently",
        "A refused stream is reported as delivered.",
        HostFault::AltersDelivered(|_, output| {
            if let LinkOutput::Ended(_, outcome @ Outcome::Refused) = output {
                *outcome = Outcome::Delivered;
            }
        }),
    ),
    (
        "denies-arrival",
        "A message that a lost session had in flight is reported as undelivered.",
        HostFault::AltersDelivered(|_, output| {
            if let LinkOutput::Ended(_, outcome @ Outcome::Unknown) = output {
                *outcome = Outcome::Undelivered;
            }
        }),
    ),
    (
        "queue-unbounded",
        "A class queues more bytes than configured.",
        HostFault::Misconfigures(|config| config.transport.queue_bytes_max = 1 << 30),
    ),
    // Transactions and sessions.
    (
        "commits-before-the-log",
        "A coordinator tells its participants to commit before the decision is in the log.",
        HostFault::Decides(|command| {
            matches!(command, TransactionCommand::Commit { .. }).then(|| vec![Decision::Committed])
        }),
    ),
    (
        "guesses-when-in-doubt",
        "A participant that receives no decision assumes that the transaction aborted.",
        HostFault::Decides(|command| {
            let TransactionCommand::Resolve { numbers, .. } = command else {
                return None;
            };
            Some(vec![Decision::Aborted; numbers.len()])
        }),
    ),
    (
        "copy-drops-session-state",
        "A backup keeps the replies of a session, but not its state.",
        HostFault::AltersDelivered(|_, output| {
            if let Some(sessions::Message::Copy { record, .. }) = session_message(output)
                && let Some(record) = record
            {
                record.state = Payload::default();
            }
        }),
    ),
    (
        "saves-without-backup",
        "A session is saved before the backup has it.",
        HostFault::AnswersForReplica(|message| {
            let &sessions::Message::Copy {
                epoch,
                session,
                stamp,
                ..
            } = message
            else {
                return None;
            };
            Some(sessions::Message::Copied {
                epoch,
                session,
                stamp,
            })
        }),
    ),
    (
        "saves-for-former-holder",
        "A session accepts a save from a former holder.",
        // An owner refuses the holder that was replaced last, so another one resumes in between.
        HostFault::AltersDeliveredBatch(|all| {
            if let Some(sessions::Message::Ask { since, ask, .. }) =
                all.first_mut().and_then(session_message)
                && let Request::Save { .. } = ask.request
            {
                let resumes = [0, ask.holder.number].map(|holder| {
                    let (number, since, mut ask) = (Ticket(0), *since, ask.clone());
                    (ask.holder.number, ask.request) = (holder, Request::Resume);
                    let message = Session(sessions::Message::Ask { number, since, ask });
                    LinkOutput::Service(Box::new(message))
                });
                all.splice(..0, resumes);
            }
        }),
    ),
    (
        "switchover-before-copies",
        "A bucket of sessions switches over before its replicas have all sessions.",
        // The target of a move confirms each copy without storing it.
        HostFault::AltersDelivered(|view, output| {
            if let Some(sessions::Message::Copy {
                session, record, ..
            }) = session_message(output)
                && let Some(bucket) = view.control().state().buckets().get(session.bucket())
                && bucket.backup.is_some_and(|it| it.peer != view.me())
            {
                *record = None;
            }
        }),
    ),
];

/// Grants a pre-vote to any log that is up to date.
fn grant_pre_vote(view: &View<'_>, message: &Message) -> Option<Message> {
    let Raft(raft::Message::PreVote(ask)) = message else {
        return None;
    };
    let (term, granted) = (ask.term, true);
    let reply = raft::Message::PreVoteReply(PreVoteReply { term, granted });
    ((ask.last_term, ask.last_index) >= log_end(view)).then_some(Raft(reply))
}

fn granted_vote(term: Term) -> Message {
    let granted = true;
    Raft(raft::Message::VoteReply(VoteReply { term, granted }))
}

fn append_reply(term: Term, round: u64, outcome: AppendOutcome) -> Message {
    Raft(raft::Message::AppendReply(AppendReply {
        term,
        round,
        outcome,
        is_leaving: false,
        is_rebuilding: false,
        withholds_votes_ms: 0,
    }))
}

fn session_message(output: &mut LinkOutput) -> Option<&mut sessions::Message> {
    if let LinkOutput::Service(message) = output
        && let Session(message) = &mut **message
    {
        return Some(message);
    }
    None
}

fn role(view: &View<'_>) -> Role {
    view.raft().soft_state().role
}

fn log_end(view: &View<'_>) -> (Term, LogIndex) {
    let last = view.raft().last_index();
    (view.raft().term_at(last).unwrap_or_default(), last)
}

fn is_append(record: &Record) -> bool {
    matches!(record, Record::Raft(raft::Record::Append { .. }))
}
