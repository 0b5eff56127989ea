//! The attacks of hostile peers. A scenario can pick one by name: `attack forged-states`.

use std::time::Duration;

use quorate_core::control::sessions::{BUCKETS, Placement};
use quorate_core::control::{
    self, Answer, Command, Effect, Envelope, Forward, KEY_MAX, MACHINE_COMMAND_MAX, MachineCommand,
    MachineOperation, PlacementCommand, SessionCommand, Strategy, TransactionCommand, VALUE_MAX,
    transactions::NUMBERS_MAX,
};
use quorate_core::gossip::{self, NodeState};
use quorate_core::health::{LINKS_KEY, UNREACHABLE_KEY};
use quorate_core::id::{
    ClientId, Epoch, Generation, Incarnation, LogIndex, MachineName, NodeId, Peer, RequestId,
    RoleName, Term, Ticket,
};
use quorate_core::level::Level;
use quorate_core::membership::{self, Evidence, Reason, State, Update};
use quorate_core::payload::Payload;
use quorate_core::raft::{self, Entry};
use quorate_core::seed::Random;
use quorate_core::sessions::{self, Holder, Request, Stamp};
use quorate_core::transaction::{self, Vote};
use quorate_core::voters::{VoterChange, Voters};
use quorate_core::wire::Message;

use super::{INVENTED, INVENTED_MAX};
use crate::scenario;
use crate::simulation::services::{self, KnownSession};

/// A generator of forged input.
#[derive(Clone, Copy)]
pub(super) enum Attack {
    /// A message between nodes.
    NodeMessage(fn(&mut Random, &Knowledge) -> Message),
    /// A command for the log; a client can propose it, too.
    Proposal(fn(&mut Random, &Knowledge) -> Command),
    /// A message for a host's transaction and session machines.
    ServiceMessage(fn(&mut Random, &Knowledge) -> services::Message),
}

use Attack::{NodeMessage, Proposal, ServiceMessage};

/// All attacks, by name.
pub(super) const ATTACKS: &[(&str, Attack)] = &[
    // Raft: a non-voter poses as a leader, a candidate or a voter.
    ("forged-entries", NodeMessage(forged_entries)),
    ("forged-snapshots", NodeMessage(forged_snapshots)),
    ("votes", NodeMessage(votes)),
    ("step-downs", NodeMessage(step_downs)),
    ("acknowledgements", NodeMessage(acknowledgements)),
    ("read-questions", NodeMessage(read_questions)),
    ("voter-answers", NodeMessage(voter_answers)),
    // Membership: false claims that members are suspect, dead, left, restarted, removed or new.
    ("false-beliefs", NodeMessage(false_beliefs)),
    ("invented-members", NodeMessage(invented_members)),
    ("false-acks", NodeMessage(false_acks)),
    ("nacks", NodeMessage(nacks)),
    ("joins", NodeMessage(joins)),
    ("rejections", NodeMessage(rejections)),
    ("comparisons", NodeMessage(comparisons)),
    // Gossip: forged state of other nodes, including versions near 2^64.
    ("forged-states", NodeMessage(forged_states)),
    ("false-versions", NodeMessage(false_versions)),
    ("false-digests", NodeMessage(false_digests)),
    // The control log: unsolicited answers, and other clients' request ids with new content.
    ("forged-answers", NodeMessage(forged_answers)),
    ("taken-requests", NodeMessage(taken_requests)),
    ("last-requests", NodeMessage(last_requests)),
    // Commands.
    ("roles", Proposal(roles)),
    ("voters", Proposal(voters)),
    ("removals", Proposal(removals)),
    ("cluster-settings", Proposal(cluster_settings)),
    ("placement", Proposal(placement)),
    ("writes", Proposal(writes)),
    ("unreadable-commands", Proposal(unreadable_commands)),
    ("wrong-sums", Proposal(wrong_sums)),
    ("unused-states", Proposal(unused_states)),
    ("coordinators", Proposal(coordinators)),
    ("resolutions", Proposal(resolutions)),
    ("decisions", Proposal(decisions)),
    ("buckets", Proposal(buckets)),
    // Transactions and sessions of others.
    ("prepares", ServiceMessage(prepares)),
    ("finishes", ServiceMessage(finishes)),
    ("transaction-votes", ServiceMessage(transaction_votes)),
    ("session-answers", ServiceMessage(session_answers)),
    ("session-requests", ServiceMessage(session_requests)),
    ("session-copies", ServiceMessage(session_copies)),
];

/// The attack of that name.
pub(super) fn find(name: &str) -> Option<Attack> {
    let mut all = ATTACKS.iter();
    all.find(|(other, _)| *other == name).map(|it| it.1)
}

/// What a hostile peer knows when it lies.
pub(super) struct Knowledge {
    pub(super) me: Peer,
    /// The number of nodes in the cluster.
    pub(super) nodes: u64,
    pub(super) term: Term,
    pub(super) last: LogIndex,
    /// The member that it lies about.
    pub(super) victim: Update,
    /// The version of the victim's gossip state.
    pub(super) version: u64,
    /// The role that clients write under, and its epoch.
    pub(super) role: (RoleName, Epoch),
    /// The state machine that hosts replicate.
    pub(super) machine: MachineName,
    /// The client id and request id of an entry that it has read in the log.
    pub(super) request: (ClientId, RequestId),
    /// An unused request id of its own.
    pub(super) own_request: (ClientId, RequestId),
    /// A transaction and a session of honest hosts.
    pub(super) transaction: control::TransactionId,
    pub(super) session: KnownSession,
}

impl Knowledge {
    fn victim(&self) -> Peer {
        let (node, boot) = (self.victim.node, self.victim.incarnation.boot());
        Peer { node, boot }
    }

    /// The current term or a higher one, up to `u64::MAX`.
    fn term(&self, random: &mut Random) -> Term {
        let ahead = one_of(random, [0, 1, 2, 50, 1 << 20, 1 << 40, u64::MAX]);
        Term(self.term.0.saturating_add(ahead))
    }

    fn later(&self, random: &mut Random) -> LogIndex {
        LogIndex(self.last.0 + random.below(100))
    }
}

fn one_of<T: Copy, const N: usize>(random: &mut Random, all: [T; N]) -> T {
    all[random.index(N)]
}

/// Up to 64 bytes, or occasionally `most` bytes.
fn bytes(random: &mut Random, most: usize) -> Payload {
    let len = match random.chance(20) {
        true => most,
        false => random.index(65),
    };
    Payload::from(vec![random.word().to_le_bytes()[0]; len])
}

// Raft.

fn forged_entries(random: &mut Random, it: &Knowledge) -> Message {
    let term = it.term(random);
    if random.below(4) == 0 {
        return Message::Raft(raft::Message::Heartbeat(raft::Heartbeat {
            term,
            round: 1,
            commit: it.later(random),
        }));
    }
    let entry = Entry {
        term,
        index: LogIndex(it.last.0 + 1),
        data: Payload::default(),
        voters: Some(Voters::of([it.me.node].into()).into()),
    };
    Message::Raft(raft::Message::Append(raft::Append {
        term,
        round: 1,
        prev_index: it.last,
        prev_term: Term(it.term.0.min(1)),
        commit: LogIndex(it.last.0 + 1),
        entries: vec![entry],
    }))
}

fn forged_snapshots(random: &mut Random, it: &Knowledge) -> Message {
    let (term, index) = (it.term(random), it.later(random));
    let of = raft::SnapshotMeta {
        index,
        term,
        voters: [it.me.node].into(),
        len: one_of(random, [8, raft::SNAPSHOT_BYTES_MAX, u64::MAX]),
        sum: 0,
    };
    let part = raft::SnapshotPart {
        of,
        offset: 0,
        bytes: Payload::copy_from(&[0; 8]),
    };
    Message::Raft(raft::Message::InstallSnapshot(Box::new(
        raft::InstallSnapshot {
            term,
            round: 1,
            commit: index,
            part,
        },
    )))
}

fn votes(random: &mut Random, it: &Knowledge) -> Message {
    let (term, last_index, granted) = (it.term(random), it.later(random), random.chance(500));
    let last_term = term;
    Message::Raft(match random.below(4) {
        0 => raft::Message::PreVote(raft::PreVote {
            term,
            last_index,
            last_term,
        }),
        1 => raft::Message::Vote(raft::Vote {
            term,
            last_index,
            last_term,
            by_transfer: granted,
        }),
        2 => raft::Message::PreVoteReply(raft::PreVoteReply { term, granted }),
        _ => raft::Message::VoteReply(raft::VoteReply { term, granted }),
    })
}

fn step_downs(random: &mut Random, it: &Knowledge) -> Message {
    let term = it.term(random);
    Message::Raft(match random.chance(500) {
        true => raft::Message::TimeoutNow(raft::TimeoutNow { term }),
        false => raft::Message::LeaderStepDown(raft::LeaderStepDown { term, rank: 0 }),
    })
}

fn acknowledgements(random: &mut Random, it: &Knowledge) -> Message {
    Message::Raft(raft::Message::AppendReply(raft::AppendReply {
        term: it.term(random),
        round: random.below(100),
        outcome: raft::AppendOutcome::Matched {
            index: it.later(random),
        },
        is_leaving: random.chance(500),
        is_rebuilding: false,
        withholds_votes_ms: 0,
    }))
}

fn read_questions(random: &mut Random, _: &Knowledge) -> Message {
    let (boot, number) = (random.word(), random.below(1_000));
    Message::Raft(match random.chance(800) {
        true => raft::Message::ReadIndex(raft::ReadIndex {
            boot,
            number,
            purpose: raft::ReadPurpose::Renewal,
        }),
        false => raft::Message::ReadIndexReply(raft::ReadIndexReply {
            boot,
            number,
            index: Some(LogIndex(0)),
        }),
    })
}

fn voter_answers(random: &mut Random, it: &Knowledge) -> Message {
    let (node, has_vote) = (it.victim.node, random.chance(500));
    Message::Raft(match random.below(3) {
        0 => raft::Message::VoterInfo(raft::VoterInfo {
            node,
            has_vote,
            last_index: it.later(random),
        }),
        1 => raft::Message::NewLogReply(raft::NewLogReply {
            yours: Some(random.word()),
            own: Some(random.word()),
            has_vote,
        }),
        _ => raft::Message::NewLog(raft::NewLog { id: random.word() }),
    })
}

// Membership.

/// A random claim about the victim, with invented confirmations.
fn belief(random: &mut Random, it: &Knowledge) -> Update {
    let known = it.victim.incarnation;
    let incarnation = match random.below(10) {
        0 => Incarnation(u64::MAX - random.below(2)),
        1 => Incarnation::of_boot(known.boot() + random.within(1..=20)),
        2 => Incarnation(known.0.wrapping_add(random.within(1..=20))),
        _ => known,
    };
    let mut anybody = || NodeId(random.within(1..=it.nodes));
    let evidence = Evidence {
        accuser: anybody(),
        confirmations: vec![anybody(), anybody(), anybody()],
        health: 0,
    };
    let states = [State::Alive, State::Suspect, State::Dead, State::Left];
    Update {
        incarnation,
        state: one_of(random, states),
        evidence: Some(evidence),
        is_witness: it.victim.is_witness ^ (incarnation > known && incarnation.0 % 2 == 0),
        ..it.victim.clone()
    }
}

fn false_beliefs(random: &mut Random, it: &Knowledge) -> Message {
    let (probe, updates) = (random.word(), vec![belief(random, it)]);
    Message::Membership(match random.chance(300) {
        true => membership::Message::Ping(membership::Ping { probe, updates }),
        false => membership::Message::Gossip(membership::Gossip { updates }),
    })
}

/// A few live members that do not exist, or occasionally as many as a message holds. Some are those
/// that other attacks lie about; the ids of the rest would fill a member list twice.
fn invented_members(random: &mut Random, it: &Knowledge) -> Message {
    let count = match random.chance(20) {
        true => membership::UPDATES_MAX,
        false => 1 + random.index(4),
    };
    let invent = |_| {
        let ids = one_of(random, [INVENTED_MAX, 2 * membership::MEMBERS_MAX as u64]);
        let node = INVENTED + random.below(ids);
        Update {
            node: NodeId(node),
            address: scenario::address(node, 0),
            is_witness: random.chance(500),
            ..it.victim.clone()
        }
    };
    let updates = (0..count).map(invent).collect();
    Message::Membership(membership::Message::Gossip(membership::Gossip { updates }))
}

fn false_acks(random: &mut Random, it: &Knowledge) -> Message {
    let update = belief(random, it);
    Message::Membership(membership::Message::Ack(membership::Ack {
        // Probes are numbered from 1 on.
        probe: random.below(2_000),
        alive: it.victim.node,
        incarnation: update.incarnation,
        fingerprint: random.word(),
        updates: vec![update],
    }))
}

fn nacks(random: &mut Random, it: &Knowledge) -> Message {
    let (probe, target) = (random.below(2_000), it.victim.node);
    Message::Membership(match random.chance(700) {
        true => membership::Message::Nack(membership::Nack { probe }),
        false => membership::Message::PingReq(membership::PingReq {
            probe,
            target,
            updates: Vec::new(),
        }),
    })
}

fn joins(random: &mut Random, it: &Knowledge) -> Message {
    let (updates, more) = (vec![belief(random, it)], random.chance(500));
    Message::Membership(match random.chance(700) {
        true => membership::Message::Join(membership::Join { updates, more }),
        false => membership::Message::JoinReply(membership::JoinReply { updates, more }),
    })
}

fn rejections(random: &mut Random, it: &Knowledge) -> Message {
    let reason = match random.chance(500) {
        true => Reason::Removed { at: LogIndex(1) },
        false => Reason::NameTaken {
            by: it.victim.address,
        },
    };
    let rejected = membership::JoinRejected { reason };
    Message::Membership(membership::Message::JoinRejected(rejected))
}

fn comparisons(random: &mut Random, it: &Knowledge) -> Message {
    let updates = vec![belief(random, it)];
    Message::Membership(match random.chance(500) {
        true => membership::Message::Sync(membership::Sync {
            parts: vec![random.word(); random.index(100)],
            updates,
        }),
        false => membership::Message::SyncReply(membership::SyncReply {
            parts: u64::MAX,
            asks: true,
            updates,
            more: random.chance(500),
        }),
    })
}

// Gossip.

/// A version above the victim's, possibly `u64::MAX`.
fn version(random: &mut Random, it: &Knowledge) -> u64 {
    let ahead = one_of(random, [1, 2, 1 << 40, u64::MAX - 1, u64::MAX]);
    it.version.saturating_add(ahead)
}

fn forged_states(random: &mut Random, it: &Knowledge) -> Message {
    let (version, value) = (version(random, it), bytes(random, gossip::VALUE_BYTES_MAX));
    let key = one_of(random, ["key-0", "forged", LINKS_KEY, UNREACHABLE_KEY]);
    let value = random.chance(800).then_some(value);
    let state = NodeState {
        owner: it.victim(),
        version,
        watermark: one_of(random, [0, it.version, version]),
        entries: [(key.to_string(), gossip::Entry { version, value })].into(),
    };
    let since = one_of(random, [0, it.version]);
    Message::Gossip(gossip::Message::Updates(gossip::Updates {
        updates: vec![gossip::Update { since, state }],
        more: random.chance(500),
    }))
}

fn false_versions(random: &mut Random, it: &Knowledge) -> Message {
    let (version, parts) = (version(random, it), one_of(random, [0, 1, u64::MAX]));
    Message::Gossip(gossip::Message::Summary(gossip::Summary {
        parts,
        versions: [(it.victim(), version)].into(),
    }))
}

fn false_digests(random: &mut Random, _: &Knowledge) -> Message {
    let root = random.word();
    Message::Gossip(match random.chance(500) {
        true => gossip::Message::Digest(gossip::Digest { root }),
        false => gossip::Message::PartHashes(gossip::PartHashes {
            hashes: vec![root; random.index(100)],
        }),
    })
}

// The control log.

/// The message by which a node proposes a command.
pub(super) fn forward((client, request): (ClientId, RequestId), command: Command) -> Message {
    let envelope = Envelope {
        client,
        request,
        command,
    };
    Message::Control(control::Message::Forward(Forward {
        envelope: envelope.into(),
    }))
}

/// Answers a request that is probably pending: one from the log, or one of the next two.
fn forged_answers(random: &mut Random, it: &Knowledge) -> Message {
    let (client, RequestId(request)) = it.request;
    Message::Control(control::Message::Answer(Answer {
        client,
        request: RequestId(request.saturating_add(random.below(3))),
        epoch: one_of(random, [it.role.1, Epoch(0)]),
        index: one_of(random, [it.last, LogIndex(0)]),
        outcome: Ok(Effect::Written { version: 1 }),
    }))
}

fn taken_requests(random: &mut Random, it: &Knowledge) -> Message {
    let (client, RequestId(request)) = it.request;
    let request = RequestId(request.saturating_add(random.below(3)));
    forward((client, request), writes(random, it))
}

fn last_requests(random: &mut Random, it: &Knowledge) -> Message {
    let request = RequestId(u64::MAX - random.below(2));
    forward((it.request.0, request), writes(random, it))
}

// Commands.

fn roles(random: &mut Random, it: &Knowledge) -> Command {
    let (role, expected) = it.role.clone();
    match random.below(3) {
        0 => Command::ReleaseRole { role, expected },
        1 => Command::Placement(PlacementCommand::ExpireRole { role, expected }),
        _ => Command::GrantRole {
            role,
            holder: it.me,
            expected,
        },
    }
}

fn voters(random: &mut Random, it: &Knowledge) -> Command {
    let node = NodeId(random.within(1..=it.nodes));
    match random.below(3) {
        0 => Command::ChangeVoters(VoterChange::add(it.me.node)),
        1 => Command::ForceVoters(VoterChange::remove(node)),
        _ if node != it.me.node => Command::DemoteVoter { node },
        _ => Command::Barrier,
    }
}

fn removals(random: &mut Random, it: &Knowledge) -> Command {
    let node = NodeId(random.within(1..=it.nodes));
    match node == it.me.node {
        true => Command::AdmitNode { node },
        false => Command::RemoveNode { node },
    }
}

fn cluster_settings(random: &mut Random, _: &Knowledge) -> Command {
    let generation = Generation(random.within(1..=3));
    match random.below(3) {
        0 => Command::RaiseLevel { to: Level(u8::MAX) },
        1 => Command::SetStrategy(Strategy::LocalityAware),
        _ => Command::Recover { generation },
    }
}

fn placement(random: &mut Random, it: &Knowledge) -> Command {
    let peer = it.victim();
    let lasts = Duration::from_hours(1);
    Command::Placement(match random.below(5) {
        0 => PlacementCommand::Pause { lasts },
        4 => PlacementCommand::DeleteRole {
            role: it.role.0.clone(),
        },
        _ if peer.node == it.me.node => PlacementCommand::Resume { pause: it.last },
        1 => PlacementCommand::Drain { peer },
        2 => PlacementCommand::SetLease {
            peer,
            lease: Duration::ZERO,
        },
        _ => PlacementCommand::EndDrain { peer },
    })
}

fn writes(random: &mut Random, it: &Knowledge) -> Command {
    let (role, Epoch(epoch)) = it.role.clone();
    let key = match random.chance(100) {
        true => "x".repeat(KEY_MAX + random.index(2)),
        false => format!("hostile-{}", random.below(1_000)),
    };
    let epoch = Epoch(epoch.saturating_sub(random.below(3)));
    match random.chance(200) {
        true => Command::Delete {
            role,
            epoch,
            key,
            expected: None,
        },
        false => Command::Write {
            role,
            epoch,
            key,
            value: bytes(random, VALUE_MAX),
        },
    }
}

fn to_machine(machine: MachineName, operation: MachineOperation) -> Command {
    Command::Machine(MachineCommand {
        machine,
        guard: None,
        operation,
    })
}

fn unreadable_commands(random: &mut Random, it: &Knowledge) -> Command {
    let data = bytes(random, MACHINE_COMMAND_MAX);
    to_machine(it.machine.clone(), MachineOperation::Apply(data))
}

/// A checksum command with a random sum, as if the leader's replies had diverged.
fn wrong_sums(random: &mut Random, it: &Knowledge) -> Command {
    const INTERVAL: u64 = 4_096;
    let from = (it.last.0 / INTERVAL).saturating_sub(random.below(2)) * INTERVAL;
    let sum = u32::try_from(random.below(1 << 32)).unwrap_or(0);
    let from = LogIndex(from);
    to_machine(it.machine.clone(), MachineOperation::Check { from, sum })
}

fn unused_states(random: &mut Random, it: &Knowledge) -> Command {
    let name = MachineName::new(&format!("hostile-{}", random.below(100)));
    let data = bytes(random, MACHINE_COMMAND_MAX);
    to_machine(
        name.unwrap_or(it.machine.clone()),
        MachineOperation::Apply(data),
    )
}

fn coordinators(random: &mut Random, it: &Knowledge) -> Command {
    let coordinator = match random.chance(800) {
        true => Peer {
            boot: random.word(),
            ..it.me
        },
        false => it.victim(),
    };
    Command::Transactions(TransactionCommand::Open { coordinator })
}

fn resolutions(random: &mut Random, it: &Knowledge) -> Command {
    let first = it.transaction.number.saturating_sub(2);
    let count = one_of(random, [1, 5, NUMBERS_MAX as u64]);
    Command::Transactions(TransactionCommand::Resolve {
        epoch: it.transaction.epoch,
        numbers: (first..first.saturating_add(count)).collect(),
        closes: random.chance(300),
    })
}

fn decisions(random: &mut Random, it: &Knowledge) -> Command {
    let transaction = it.transaction;
    Command::Transactions(match random.chance(500) {
        true => TransactionCommand::Commit { transaction },
        false => TransactionCommand::Settle {
            epoch: transaction.epoch,
            before: one_of(random, [transaction.number + 1, u64::MAX]),
            except: Vec::new(),
        },
    })
}

fn buckets(random: &mut Random, it: &Knowledge) -> Command {
    let bucket = it.session.id.bucket() % BUCKETS;
    Command::Sessions(match random.chance(500) {
        true => SessionCommand::Switchover {
            from: it.victim(),
            buckets: vec![(bucket, it.session.epoch)],
        },
        false => SessionCommand::Place {
            buckets: vec![Placement {
                bucket,
                expected: it.session.epoch,
                owner: it.me,
                backup: None,
                target: None,
            }],
        },
    })
}

// Transactions and sessions.

/// Prepares its own operations under another coordinator's transaction id.
fn prepares(random: &mut Random, it: &Knowledge) -> services::Message {
    let mut operation = (u64::MAX - random.below(1 << 20)).to_le_bytes().to_vec();
    operation.extend_from_slice(&1_000_i64.to_le_bytes());
    let mut transaction = it.transaction;
    transaction.number += one_of(random, [0, 1, 1 << 20]);
    services::Message::Transaction(transaction::Message::Prepare {
        transaction,
        coordinator: one_of(random, [it.me, it.victim()]),
        boot: it.victim.incarnation.boot(),
        operations: vec![Payload::from(operation)],
        is_alone: random.chance(500),
    })
}

fn finishes(random: &mut Random, it: &Knowledge) -> services::Message {
    let (transaction, commits) = (it.transaction, random.chance(500));
    services::Message::Transaction(match random.chance(800) {
        true => transaction::Message::Finish {
            transaction,
            commits,
        },
        false => transaction::Message::Finished { transaction },
    })
}

fn transaction_votes(random: &mut Random, it: &Knowledge) -> services::Message {
    let why = "it lies".to_string();
    let mut transaction = it.transaction;
    transaction.number += random.below(3);
    let vote = match random.below(3) {
        0 => Vote::Yes,
        1 => Vote::ReadOnly,
        _ => Vote::No { why },
    };
    services::Message::Transaction(transaction::Message::Vote { transaction, vote })
}

fn session_answers(random: &mut Random, it: &Knowledge) -> services::Message {
    let answer = match random.below(4) {
        0 => sessions::Answer::Saved,
        1 => sessions::Answer::Lost,
        2 => sessions::Answer::Ended,
        _ => sessions::Answer::Held(record(random, it)),
    };
    let number = it.session.asked;
    services::Message::Session(sessions::Message::Answer { number, answer })
}

fn record(random: &mut Random, it: &Knowledge) -> sessions::Record {
    sessions::Record {
        holder: it.session.holder,
        sequence: one_of(random, [0, 1, u64::MAX]),
        state: bytes(random, sessions::STATE_BYTES_MAX),
        replies: [(1, Payload::copy_from(&[0; 8]))].into(),
    }
}

/// Impersonates the holder of a session, or opens useless sessions.
fn session_requests(random: &mut Random, it: &Knowledge) -> services::Message {
    let (mut session, mut holder) = (it.session.id, it.session.holder);
    let request = match random.below(3) {
        0 => Request::End,
        1 => Request::Save {
            sequence: one_of(random, [1, 1_000_000, u64::MAX]),
            state: bytes(random, sessions::STATE_BYTES_MAX),
            reply: Payload::default(),
            may_lag: true,
        },
        _ => {
            // A new session id in the same bucket.
            session.0 ^= u128::from(random.word());
            holder = Holder {
                peer: it.me,
                number: random.word(),
            };
            Request::Open
        }
    };
    services::Message::Session(sessions::Message::Ask {
        number: Ticket(random.word()),
        since: it.session.since,
        ask: sessions::Ask {
            session,
            holder,
            request,
        },
    })
}

fn session_copies(random: &mut Random, it: &Knowledge) -> services::Message {
    let KnownSession { id, epoch, .. } = it.session;
    let change = one_of(random, [1, 1_000_000, u64::MAX]);
    let stamp = Stamp { epoch, change };
    services::Message::Session(match random.chance(500) {
        true => sessions::Message::Copied {
            epoch,
            session: id,
            stamp,
        },
        false => sessions::Message::Copy {
            epoch,
            session: id,
            stamp,
            record: random.chance(500).then(|| record(random, it)),
        },
    })
}
