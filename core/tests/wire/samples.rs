//! A sample of every message type.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::control::sessions::Placement;
use quorate_core::control::transactions::Decision;
use quorate_core::control::{
    self, Answer, Command, Effect, Envelope, Forward, Guard, MachineCommand, MachineOperation,
    Outcome, PlacementCommand, Refused, RestartEnd, RestartSchedule, RoleSpec, SessionCommand,
    SessionEffect, Strategy, TransactionCommand, TransactionEffect, TransactionId,
};
use quorate_core::gossip;
use quorate_core::id::{
    BootstrapId, ClientId, Epoch, Generation, Incarnation, LogIndex, MachineName, NodeId, Peer,
    RequestId, RoleName, Term, Zone,
};
use quorate_core::level::{Incompatible, Level, LevelRange, RaiseRefused};
use quorate_core::membership::{
    self, Ack, Evidence, Gossip, Join, JoinRejected, JoinReply, Nack, PARTS, Ping, PingReq, Reason,
    State, Sync, SyncReply, Update,
};
use quorate_core::payload::Payload;
use quorate_core::raft::{
    self, Append, AppendOutcome, AppendReply, Entry, InstallSnapshot, LeaderStepDown, NewLog,
    NewLogReply, PreVote, PreVoteReply, ReadIndex, ReadIndexReply, Snapshot, SnapshotReply,
    TimeoutNow, Vote, VoteReply, VoterInfo, VoterQuery,
};
use quorate_core::voters::{ChangeRefused, VoterChange, Voters};
use quorate_core::wire::Message;

fn updates() -> Vec<Update> {
    let address = |text: &str| text.parse::<SocketAddr>().unwrap();
    vec![
        Update {
            node: NodeId(1),
            incarnation: Incarnation::of_boot(2),
            state: State::Alive,
            address: address("10.0.0.1:7000"),
            zone: Some(Zone::new("eu-1a").unwrap()),
            is_witness: false,
            levels: LevelRange::FIRST,
            evidence: None,
        },
        Update {
            node: NodeId(2),
            incarnation: Incarnation(0x0102_0304_0506_0708),
            state: State::Suspect,
            address: address("[2001:db8::2]:65535"),
            zone: None,
            is_witness: false,
            levels: LevelRange::FIRST,
            evidence: Some(Evidence {
                accuser: NodeId(3),
                confirmations: vec![NodeId(4)],
                health: 1,
            }),
        },
    ]
}

fn membership_messages() -> Vec<(&'static str, u8, membership::Message)> {
    use membership::Message as M;
    let probe = 0x1122_3344_5566_7788;
    let ack = Ack {
        probe,
        alive: NodeId(2),
        incarnation: Incarnation::of_boot(1),
        fingerprint: 0x0f0e_0d0c_0b0a_0908,
        updates: Vec::new(),
    };
    let target = NodeId(4);
    let join = Join {
        updates: updates(),
        more: true,
    };
    let reply = JoinReply {
        updates: Vec::new(),
        more: false,
    };
    let sync = Sync {
        parts: vec![7; PARTS],
        updates: updates(),
    };
    let sync_reply = SyncReply {
        parts: 1 << 63 | 5,
        asks: true,
        updates: updates(),
        more: false,
    };
    let gossip = Gossip {
        updates: updates_of_all_states(),
    };
    let by = "[2001:db8::2]:7000".parse().unwrap();
    let taken = JoinRejected {
        reason: Reason::NameTaken { by },
    };
    let removed = JoinRejected {
        reason: Reason::Removed { at: LogIndex(300) },
    };
    vec![
        (
            "ping",
            0x10,
            M::Ping(Ping {
                probe,
                updates: updates(),
            }),
        ),
        ("ack", 0x11, M::Ack(ack)),
        (
            "ping-req",
            0x12,
            M::PingReq(PingReq {
                probe,
                target,
                updates: Vec::new(),
            }),
        ),
        ("nack", 0x13, M::Nack(Nack { probe })),
        ("join", 0x14, M::Join(join)),
        ("join-reply", 0x15, M::JoinReply(reply)),
        ("gossip", 0x16, M::Gossip(gossip)),
        ("gossip-witness", 0x16, M::Gossip(gossip_of_witness())),
        ("sync", 0x17, M::Sync(sync)),
        ("sync-reply", 0x18, M::SyncReply(sync_reply)),
        ("join-rejected-taken", 0x19, M::JoinRejected(taken)),
        ("join-rejected-removed", 0x19, M::JoinRejected(removed)),
        (
            "join-rejected-level",
            0x19,
            M::JoinRejected(rejected_for_level()),
        ),
        ("gossip-levels", 0x16, M::Gossip(gossip_with_levels())),
    ]
}

fn levels() -> LevelRange {
    LevelRange {
        min: Level(1),
        max: Level(2),
    }
}

fn rejected_for_level() -> JoinRejected {
    let (level, knows) = (Level(3), levels());
    let reason = Reason::Level(Incompatible { level, knows });
    JoinRejected { reason }
}

/// Two updates with a range of levels, one with a zone and one without.
fn gossip_with_levels() -> Gossip {
    let with_levels = |update: Update| Update {
        levels: levels(),
        ..update
    };
    let updates = updates().into_iter().map(with_levels).collect();
    Gossip { updates }
}

fn gossip_of_witness() -> Gossip {
    let witness = Update {
        is_witness: true,
        ..updates().remove(0)
    };
    let updates = vec![witness];
    Gossip { updates }
}

fn updates_of_all_states() -> Vec<Update> {
    let states = [State::Alive, State::Suspect, State::Dead, State::Left];
    let of = |state| Update {
        state,
        ..updates().remove(0)
    };
    states.into_iter().map(of).collect()
}

fn election_messages() -> Vec<(&'static str, u8, raft::Message)> {
    use raft::Message as M;
    let (term, last_index, last_term) = (Term(7), LogIndex(300), Term(6));
    let pre_vote = PreVote {
        term,
        last_index,
        last_term,
    };
    let request = Vote {
        term,
        last_index,
        last_term,
        by_transfer: true,
    };
    let (yes, no) = (true, false);
    let pre_vote_reply = PreVoteReply { term, granted: yes };
    let refusal = VoteReply { term, granted: no };
    let known = NewLogReply {
        yours: Some(0x0102_0304_0506_0708),
        own: None,
        has_vote: true,
    };
    vec![
        ("pre-vote", 0x20, M::PreVote(pre_vote)),
        ("pre-vote-reply", 0x21, M::PreVoteReply(pre_vote_reply)),
        ("vote", 0x22, M::Vote(request)),
        ("vote-reply", 0x23, M::VoteReply(refusal)),
        ("timeout-now", 0x26, M::TimeoutNow(TimeoutNow { term })),
        (
            "leader-step-down",
            0x2b,
            M::LeaderStepDown(LeaderStepDown { term, rank: 1 }),
        ),
        (
            "heartbeat",
            0x50,
            M::Heartbeat(raft::Heartbeat {
                term,
                round: 7,
                commit: LogIndex(3),
            }),
        ),
        ("new-log", 0x2c, M::NewLog(NewLog { id: 9 })),
        ("new-log-reply", 0x2d, M::NewLogReply(known)),
        (
            "voter-query",
            0x2e,
            M::VoterQuery(VoterQuery { node: NodeId(5) }),
        ),
        (
            "voter-info",
            0x2f,
            M::VoterInfo(VoterInfo {
                node: NodeId(5),
                has_vote: true,
                last_index,
            }),
        ),
    ]
}

fn replication_messages() -> Vec<(&'static str, u8, raft::Message)> {
    let (term, round) = (Term(7), 9);
    let entry = |index, data: &[u8]| Entry {
        term,
        index: LogIndex(index),
        data: Payload::copy_from(data),
        voters: None,
    };
    let append = |entries| {
        let (prev_index, prev_term, commit) = (LogIndex(41), Term(6), LogIndex(40));
        raft::Message::Append(Append {
            term,
            round,
            prev_index,
            prev_term,
            commit,
            entries,
        })
    };
    let reply = |outcome| {
        raft::Message::AppendReply(AppendReply {
            is_leaving: false,
            is_rebuilding: false,
            withholds_votes_ms: 150,
            term,
            round,
            outcome,
        })
    };
    let mut entries = vec![entry(42, b""), entry(43, b"data")];
    let old = Voters::of([NodeId(1), NodeId(2)].into());
    entries[0].voters = Some(old.changing_to([NodeId(2), NodeId(3)].into()).into());
    let (index, lower, term) = (LogIndex(43), LogIndex(12), Term(3));
    let voters = [NodeId(1), NodeId(2)].into();
    let snapshot = Snapshot::new(LogIndex(40), Term(6), voters, Payload::copy_from(b"state"));
    let part = snapshot.part(2, 2);
    let install = raft::Message::InstallSnapshot(Box::new(InstallSnapshot {
        term,
        round,
        commit: LogIndex(42),
        part,
    }));
    let held = raft::Message::SnapshotReply(SnapshotReply {
        term,
        round,
        index: LogIndex(40),
        held: 4,
    });
    let (boot, number) = (0x0102_0304_0506_0708, 9);
    let ask = raft::Message::ReadIndex(ReadIndex {
        boot,
        number,
        purpose: raft::ReadPurpose::Renewal,
    });
    let read_reply = |index| {
        raft::Message::ReadIndexReply(ReadIndexReply {
            boot,
            number,
            index,
        })
    };
    let matched = AppendOutcome::Matched { index };
    let conflict = AppendOutcome::Conflict { index: lower, term };
    vec![
        ("append-heartbeat", 0x24, append(Vec::new())),
        ("append-entries", 0x24, append(entries)),
        ("append-reply-matched", 0x25, reply(matched)),
        ("append-reply-conflict", 0x25, reply(conflict)),
        ("append-reply-syncing", 0x25, reply(AppendOutcome::Syncing)),
        (
            "append-reply-following",
            0x25,
            reply(AppendOutcome::Following),
        ),
        ("install-snapshot", 0x27, install),
        ("snapshot-reply", 0x28, held),
        ("read-index", 0x29, ask),
        ("read-index-reply", 0x2a, read_reply(Some(index))),
        ("read-index-reply-refused", 0x2a, read_reply(None)),
    ]
}

fn commands() -> Vec<(&'static str, Command)> {
    let role = RoleName::new("primary").unwrap();
    let (node, boot) = (NodeId(3), 2);
    let grant = Command::GrantRole {
        role: role.clone(),
        holder: Peer { node, boot },
        expected: Epoch(0),
    };
    let release = Command::ReleaseRole {
        role: role.clone(),
        expected: Epoch(17),
    };
    let write_if = Command::WriteIf {
        role: role.clone(),
        epoch: Epoch(17),
        key: "key".into(),
        expected: 4,
        value: Payload::copy_from(b"value"),
    };
    let delete = Command::Delete {
        role: role.clone(),
        epoch: Epoch(17),
        key: "key".into(),
        expected: Some(4),
    };
    let write = Command::Write {
        role,
        epoch: Epoch(17),
        key: "k\u{e9}y".into(),
        value: Payload::copy_from(b"value"),
    };
    let change = VoterChange::replace(NodeId(3), NodeId(4));
    let placement = Command::Placement;
    let (peer, minute) = (Peer { node, boot }, Duration::from_secs(60));
    let mut spec = RoleSpec::new(
        RoleName::new("orders/primary").unwrap(),
        control::Placement::Voter,
    );
    spec.zone = Some(Zone::new("eu-1a").unwrap());
    let begin = PlacementCommand::BeginRestart(RestartSchedule {
        nodes: vec![peer],
        verify: minute,
        timeout: minute,
    });
    let plan = LogIndex(21);
    let turn = PlacementCommand::RestartNode { plan, peer };
    let end = RestartEnd::Finished;
    let finished = PlacementCommand::EndRestart { plan, end };
    vec![
        ("grant-role", grant),
        ("release-role", release),
        ("write", write),
        ("barrier", Command::Barrier),
        ("change-voters", Command::ChangeVoters(change.clone())),
        ("force-voters", Command::ForceVoters(change)),
        ("remove-node", Command::RemoveNode { node }),
        ("admit-node", Command::AdmitNode { node }),
        ("demote-voter", Command::DemoteVoter { node }),
        ("raise-level", Command::RaiseLevel { to: Level(2) }),
        ("machine", Command::Machine(machine_command())),
        (
            "recover",
            Command::Recover {
                generation: Generation(9),
            },
        ),
        (
            "bootstrap",
            Command::Bootstrap {
                id: BootstrapId(7),
                level: Level(2),
            },
        ),
        ("set-strategy", Command::SetStrategy(Strategy::default())),
        ("create-role", placement(PlacementCommand::CreateRole(spec))),
        ("drain", placement(PlacementCommand::Drain { peer })),
        (
            "pause",
            placement(PlacementCommand::Pause { lasts: minute }),
        ),
        ("begin-restart", placement(begin)),
        ("restart-node", placement(turn)),
        ("end-restart", placement(finished)),
        ("write-if", write_if),
        ("delete", delete),
    ]
}

fn machine_command() -> MachineCommand {
    let role = RoleName::new("primary").unwrap();
    let epoch = Epoch(17);
    MachineCommand {
        machine: MachineName::new("catalog").unwrap(),
        guard: Some(Guard { role, epoch }),
        operation: MachineOperation::Apply(Payload::copy_from(b"command")),
    }
}

fn service_commands() -> Vec<(&'static str, Command)> {
    let (node, boot, epoch) = (NodeId(3), 2, Epoch(17));
    let peer = Peer { node, boot };
    let transactions = [
        (
            "transaction-open",
            TransactionCommand::Open { coordinator: peer },
        ),
        (
            "transaction-commit",
            TransactionCommand::Commit {
                transaction: TransactionId { epoch, number: 4 },
            },
        ),
        (
            "transaction-resolve",
            TransactionCommand::Resolve {
                epoch,
                numbers: vec![4, 6],
                closes: true,
            },
        ),
        (
            "transaction-settle",
            TransactionCommand::Settle {
                epoch,
                before: 9,
                except: vec![4],
            },
        ),
    ];
    let placement = Placement {
        bucket: 1023,
        expected: epoch,
        owner: peer,
        backup: Some(Peer {
            node: NodeId(4),
            boot,
        }),
        target: Some(Peer {
            node: NodeId(5),
            boot,
        }),
    };
    let sessions = [
        ("sessions-start", SessionCommand::Start),
        (
            "sessions-place",
            SessionCommand::Place {
                buckets: vec![placement],
            },
        ),
        (
            "sessions-hand-over",
            SessionCommand::Switchover {
                from: peer,
                buckets: vec![(1023, epoch)],
            },
        ),
    ];
    let transactions = transactions.map(|(name, it)| (name, Command::Transactions(it)));
    let sessions = sessions.map(|(name, it)| (name, Command::Sessions(it)));
    transactions.into_iter().chain(sessions).collect()
}

/// The variants of the enums inside commands that [`commands`] leaves out.
fn command_variants() -> Vec<(&'static str, Command)> {
    let role = RoleName::new("primary").unwrap();
    let (node, boot, index) = (NodeId(3), 2, LogIndex(21));
    let (peer, expected) = (Peer { node, boot }, Epoch(17));
    let (from, sum) = (index, 0x0102_0304);
    let check = MachineCommand {
        operation: MachineOperation::Check { from, sum },
        ..machine_command()
    };
    let strategies = [
        ("set-strategy-round-robin", Strategy::RoundRobin),
        ("set-strategy-weighted", Strategy::WeightedRoundRobin),
        ("set-strategy-connections", Strategy::LeastConnections),
        ("set-strategy-locality", Strategy::LocalityAware),
    ];
    let spec = RoleSpec::new(role.clone(), control::Placement::Leader);
    let delete = PlacementCommand::DeleteRole { role: role.clone() };
    let expire = PlacementCommand::ExpireRole { role, expected };
    let end = |end| PlacementCommand::EndRestart { plan: index, end };
    let lease = Duration::from_secs(10);
    let (healthy, needed) = (1, 2);
    let too_few = RestartEnd::TooFewVoters {
        node,
        healthy,
        needed,
    };
    let placements = [
        ("create-role-on-leader", PlacementCommand::CreateRole(spec)),
        ("expire-role", expire),
        ("delete-role", delete),
        ("set-lease", PlacementCommand::SetLease { peer, lease }),
        ("resume", PlacementCommand::Resume { pause: index }),
        ("end-drain", PlacementCommand::EndDrain { peer }),
        ("end-restart-too-few-voters", end(too_few)),
        ("end-restart-not-back", end(RestartEnd::NotBack { node })),
        ("end-restart-cancelled", end(RestartEnd::Cancelled)),
    ];
    let mut all = vec![("machine-check", Command::Machine(check))];
    all.extend(strategies.map(|(name, it)| (name, Command::SetStrategy(it))));
    all.extend(placements.map(|(name, it)| (name, Command::Placement(it))));
    all
}

/// A sample of every command of the log, with its name.
pub(crate) fn log_commands() -> Vec<(&'static str, Command)> {
    [commands(), service_commands(), command_variants()].concat()
}

fn outcomes() -> Vec<(&'static str, Outcome)> {
    let stale = Refused::StaleEpoch {
        current: Epoch(18),
        holder: Some(NodeId(1)),
    };
    vec![
        ("granted", Ok(Effect::Granted { epoch: Epoch(18) })),
        ("released", Ok(Effect::Released { epoch: Epoch(19) })),
        ("written", Ok(Effect::Written { version: 4 })),
        ("deleted", Ok(Effect::Deleted)),
        ("passed", Ok(Effect::NoOp)),
        ("stale-epoch", Err(stale)),
        ("unknown-role", Err(Refused::UnknownRole)),
        ("out-of-bounds", Err(Refused::OutOfBounds)),
        ("full", Err(Refused::Full)),
        ("superseded", Err(Refused::Superseded)),
        ("voters-changed", Ok(Effect::VotersChanged)),
        ("removed", Ok(Effect::Removed { at: LogIndex(20) })),
        ("admitted", Ok(Effect::Admitted)),
        ("voter-demoted", Ok(Effect::VoterDemoted)),
        ("removes-voter", Err(Refused::RemovesVoter)),
        ("backlog", Err(Refused::Backlog)),
        ("level-raised", Ok(Effect::LevelRaised)),
        ("ordered", Ok(Effect::MachineCommandCommitted)),
        ("strategy-set", Ok(Effect::StrategySet)),
        (
            "level-unsupported",
            Err(Refused::Level(RaiseRefused::Unsupported {
                node: NodeId(4),
                knows: LevelRange::FIRST,
            })),
        ),
        (
            "adds-removed",
            Err(Refused::AddsRemoved { node: NodeId(4) }),
        ),
        (
            "voters-behind",
            Err(Refused::Voters(ChangeRefused::Behind(NodeId(4)))),
        ),
        (
            "voters-no-majority",
            Err(Refused::Voters(ChangeRefused::NoMajority)),
        ),
        (
            "needs-voter",
            Err(Refused::NeedsVoter { leader: NodeId(1) }),
        ),
        (
            "transactions-decided",
            Ok(Effect::Transactions(TransactionEffect::Decided {
                decisions: vec![
                    Decision::Committed,
                    Decision::Aborted,
                    Decision::Forgotten,
                    Decision::Unopened,
                    Decision::Settled,
                ],
                is_open: true,
            })),
        ),
        (
            "sessions-placed",
            Ok(Effect::Sessions(SessionEffect::Placed { buckets: 3 })),
        ),
    ]
}

fn control_messages() -> Vec<(String, u8, control::Message)> {
    let (client, request, index) = (ClientId(5), RequestId(6), LogIndex(18));
    let forward = |(name, command)| {
        let envelope = Envelope {
            client,
            request,
            command,
        };
        let message = control::Message::Forward(Forward {
            envelope: envelope.into(),
        });
        (format!("forward-{name}"), 0x30, message)
    };
    let answer = |(name, outcome)| {
        let message = control::Message::Answer(Answer {
            client,
            request,
            epoch: Epoch(17),
            index,
            outcome,
        });
        (format!("answer-{name}"), 0x31, message)
    };
    let forwards = log_commands().into_iter().map(forward);
    let (applied, voters) = (index, vec![NodeId(1), NodeId(5)]);
    let query = control::Message::AdmissionQuery(control::AdmissionQuery { applied });
    let info = control::Message::AdmissionInfo(control::AdmissionInfo { applied, voters });
    let admissions = [
        ("admission-query".to_string(), 0x32, query),
        ("admission-info".to_string(), 0x33, info),
    ];
    let answers = outcomes().into_iter().map(answer);
    forwards.chain(answers).chain(admissions).collect()
}

fn gossip_messages() -> Vec<(&'static str, u8, gossip::Message)> {
    use gossip::{Digest, Entry, Message, NodeState, PartHashes, Summary, Update, Updates};
    let owner = Peer {
        node: NodeId(7),
        boot: 3,
    };
    let entry = |key: &str, version, value: Option<&[u8]>| {
        let value = value.map(Payload::copy_from);
        (key.to_string(), Entry { version, value })
    };
    let entries = [entry("load", 6, Some(b"high")), entry("zone", 7, None)];
    let state = NodeState {
        owner,
        version: 7,
        watermark: 5,
        entries: entries.into(),
    };
    let updates = Updates {
        updates: vec![Update { since: 5, state }],
        more: true,
    };
    let summary = Summary {
        parts: 0b10,
        versions: [(owner, 6)].into(),
    };
    let digest = Digest {
        root: 0x0102_0304_0506_0708,
    };
    let hashes = (100..164).collect();
    vec![
        ("digest", 0x40, Message::Digest(digest)),
        (
            "part-hashes",
            0x41,
            Message::PartHashes(PartHashes { hashes }),
        ),
        ("summary", 0x42, Message::Summary(summary)),
        ("updates", 0x43, Message::Updates(updates)),
    ]
}

/// Every sample, with its name and its type code.
pub(crate) fn messages() -> Vec<(String, u8, Message)> {
    let mut all = Vec::new();
    for (name, code, message) in membership_messages() {
        all.push((name.to_string(), code, Message::Membership(message)));
    }
    let raft = election_messages()
        .into_iter()
        .chain(replication_messages());
    for (name, code, message) in raft {
        all.push((name.to_string(), code, Message::Raft(message)));
    }
    for (name, code, message) in control_messages() {
        all.push((name, code, Message::Control(message)));
    }
    for (name, code, message) in gossip_messages() {
        all.push((name.to_string(), code, Message::Gossip(message)));
    }
    all
}
