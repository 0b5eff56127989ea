//! A hostile learner sends forged Raft and control messages to all nodes. It cannot change the
//! voters or the roles, block writes, or make requests in the name of another node.

mod harness;

use harness::{Cluster, address, primary};
use quorate_core::control::{
    self, Effect, Envelope, Forward, MachineCommand, MachineOperation, Refused, TransactionCommand,
};
use quorate_core::id::{
    CLOCK_BOOT_MAX, ClientId, Epoch, Incarnation, LogIndex, MachineName, NodeId, Peer, RequestId,
    Term, Ticket,
};
use quorate_core::membership;
use quorate_core::node::{Answer, Command};
use quorate_core::payload::Payload;
use quorate_core::raft::{self, Entry};
use quorate_core::seed::{Random, Seed, Stream};
use quorate_core::voters::{VoterChange, Voters};
use quorate_core::wire::{Message, codec};

/// The target of voter management, so no learner is promoted.
const VOTERS: u64 = 5;
const LEARNER: u64 = 6;
const HOSTILE: u64 = 7;

fn formed_cluster(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(VOTERS, seed);
    for node in 2..=HOSTILE {
        if node > VOTERS {
            cluster.start(node);
        }
        let seeds = vec![address(1)];
        cluster.command(node, Command::Join { seeds });
    }
    cluster.run_until(20_000, "one leader that holds the role", |it| {
        let role = it.node(1).view().control().state().role(&primary());
        it.leader().is_some() && role.is_some_and(|role| role.holder.is_some())
    });
    cluster.run_for(3_000);
    cluster
}

fn forged_raft(random: &mut Random, term: u64, last: u64) -> raft::Message {
    let ahead = [0, 1, 2, 50, 1 << 20, 1 << 40, u64::MAX - term];
    let term = Term(term.saturating_add(ahead[random.index(ahead.len())]));
    let (prev_index, prev_term) = (LogIndex(last), Term(term.0.min(1)));
    let last_index = LogIndex(last + random.below(100));
    let entry = Entry {
        term,
        index: LogIndex(last + 1),
        data: Payload::default(),
        voters: Some(Voters::of([NodeId(HOSTILE)].into()).into()),
    };
    match random.below(9) {
        0 | 1 => raft::Message::Append(raft::Append {
            term,
            round: 1,
            prev_index,
            prev_term,
            commit: LogIndex(last + 1),
            entries: vec![entry],
        }),
        2 => raft::Message::PreVote(raft::PreVote {
            term,
            last_index,
            last_term: term,
        }),
        3 => raft::Message::Vote(raft::Vote {
            term,
            last_index,
            last_term: term,
            by_transfer: random.chance(500),
        }),
        4 => raft::Message::VoteReply(raft::VoteReply {
            term,
            granted: random.chance(500),
        }),
        5 => raft::Message::TimeoutNow(raft::TimeoutNow { term }),
        6 => raft::Message::LeaderStepDown(raft::LeaderStepDown { term, rank: 0 }),
        7 => raft::Message::Heartbeat(raft::Heartbeat {
            term,
            round: 1,
            commit: last_index,
        }),
        _ => raft::Message::AppendReply(raft::AppendReply {
            term,
            round: random.below(100),
            outcome: raft::AppendOutcome::Matched { index: last_index },
            is_leaving: random.chance(500),
            is_rebuilding: false,
            withholds_votes_ms: 0,
        }),
    }
}

/// A grant names the role's true epoch, so that only the sender's lack of permission refuses it.
fn forged_control(random: &mut Random, serial: u64, expected: Epoch) -> control::Message {
    let node = NodeId(random.within(1..=HOSTILE));
    let command = match random.below(4) {
        0 => control::Command::GrantRole {
            role: primary(),
            holder: Peer { node, boot: 0 },
            expected,
        },
        1 => control::Command::ChangeVoters(VoterChange::add(NodeId(HOSTILE))),
        2 => control::Command::ForceVoters(VoterChange::remove(NodeId(1))),
        _ => control::Command::RemoveNode {
            node: NodeId(random.within(1..=LEARNER)),
        },
    };
    let envelope = Envelope {
        client: ClientId(serial),
        request: RequestId(1),
        command,
    };
    control::Message::Forward(Forward {
        envelope: envelope.into(),
    })
}

#[test]
fn learner_with_forged_raft_and_control_messages_moves_no_vote_or_role() {
    for seed in 1..=3 {
        for forges_raft in [true, false] {
            let mut cluster = formed_cluster(seed);
            let mut random = Seed::from_number(seed).stream(Stream::Plan);
            let state = |cluster: &Cluster| {
                let view = cluster.node(1).view();
                let role = view.control().state().role(&primary());
                (view.raft().voters().clone(), role)
            };
            let before = state(&cluster);
            assert!(!before.0.contains(NodeId(HOSTILE)));
            let epoch = before.1.expect("the role is granted").epoch;
            for second in 0..30 {
                let (request, command) = (None, control::Command::Barrier);
                let ticket = cluster.command(LEARNER, Command::Propose { request, command });
                for serial in 0..100 {
                    let status = cluster.node(1).view().raft().soft_state();
                    let last = cluster.node(1).view().raft().last_index().0;
                    let serial = second * 100 + serial;
                    let message = match forges_raft {
                        true => Message::Raft(forged_raft(&mut random, status.term.0, last)),
                        false => Message::Control(forged_control(&mut random, serial, epoch)),
                    };
                    cluster.forge(HOSTILE, random.within(1..=LEARNER), message);
                    cluster.run_for(10);
                }
                let answer = cluster.answers.get(&ticket);
                let is_done = matches!(answer, Some(Ok(Answer::Applied { .. })));
                assert!(
                    is_done,
                    "seed {seed}, raft {forges_raft}, {second} s: {answer:?}"
                );
                let now = state(&cluster);
                assert_eq!(now, before, "seed {seed}, raft {forges_raft}, {second} s");
            }
        }
    }
}

/// Forwards a command to the leader as if it were that of a client.
fn forward(cluster: &mut Cluster, client: ClientId, request: u64, command: control::Command) {
    let leader = cluster.leader().expect("a leader");
    let request = RequestId(request);
    let envelope = Envelope {
        client,
        request,
        command,
    };
    let envelope = envelope.into();
    let message = control::Message::Forward(Forward { envelope });
    cluster.forge(HOSTILE, leader, Message::Control(message));
}

fn outcome(cluster: &mut Cluster, ticket: Ticket) -> control::Outcome {
    cluster.run_until(2_000, "an answer", |it| it.answers.contains_key(&ticket));
    match cluster.answers[&ticket].clone() {
        Ok(Answer::Applied { outcome, .. }) => outcome,
        other => panic!("{other:?}"),
    }
}

fn admit() -> control::Command {
    let node = NodeId(99);
    control::Command::AdmitNode { node }
}

/// Lets `node` propose, and returns the client and request ids that the hostile learner sees.
fn observe_request_id(cluster: &mut Cluster, node: u64) -> (ClientId, RequestId) {
    let (request, command) = (None, admit());
    let ticket = cluster.command(node, Command::Propose { request, command });
    let own = |message: &mut Message| {
        let Message::Raft(raft::Message::Append(append)) = message else {
            return None;
        };
        let envelopes = append.entries.iter().map(|it| codec::decode(&it.data));
        let mut own = envelopes
            .flatten()
            .filter(|it: &Envelope| it.command == admit());
        own.next().map(|it| (it.client, it.request))
    };
    let found = (0..1_000).find_map(|_| {
        let found = cluster.messages_to(HOSTILE).find_map(own);
        cluster.run_for(1);
        found
    });
    assert_eq!(outcome(cluster, ticket), Ok(Effect::Admitted));
    found.expect("the learner got it")
}

#[test]
fn stolen_client_id_neither_blocks_nor_replaces_commands_of_its_node() {
    let mut cluster = formed_cluster(1);
    let leader = cluster.leader().expect("a leader");
    for poisons in [true, false] {
        let (client, RequestId(last)) = observe_request_id(&mut cluster, leader);
        let request = if poisons { u64::MAX } else { last + 1 };
        forward(&mut cluster, client, request, control::Command::Barrier);
        cluster.run_for(100);
        let (request, command) = (None, admit());
        let ticket = cluster.command(leader, Command::Propose { request, command });
        let admitted = outcome(&mut cluster, ticket);
        assert_eq!(admitted, Ok(Effect::Admitted), "poisons: {poisons}");
    }
}

/// Each new id counts against its holder in the dedup table, which evicts the ids of the holder
/// with the most.
#[test]
fn learner_cannot_open_a_client_id_of_another_node() {
    let mut cluster = formed_cluster(1);
    let leader = cluster.leader().expect("a leader");
    for (holder, entries) in [(LEARNER, 0), (HOSTILE, 1)] {
        let before = cluster.node(leader).view().raft().last_index();
        let client = ClientId(holder << 48 | 7);
        forward(&mut cluster, client, 1, control::Command::Barrier);
        cluster.run_for(100);
        let after = cluster.node(leader).view().raft().last_index();
        assert_eq!(after.0 - before.0, entries, "an id of n{holder}");
    }
}

#[test]
fn command_is_refused_if_a_hostile_learner_has_used_its_request_id() {
    let mut cluster = formed_cluster(2);
    let leader = cluster.leader().expect("a leader");
    let follower = (1..=VOTERS).find(|it| *it != leader).expect("one");
    for (client, is_in_flight) in [(7, false), (8, true)] {
        let client = ClientId(client);
        forward(&mut cluster, client, 1, control::Command::Barrier);
        if !is_in_flight {
            cluster.run_for(100);
        }
        let (request, command) = (Some((client, RequestId(1))), admit());
        let ticket = cluster.command(follower, Command::Propose { request, command });
        let outcome = outcome(&mut cluster, ticket);
        assert_eq!(outcome, Err(Refused::Superseded), "{is_in_flight}");
    }
}

#[test]
fn learner_that_knows_the_id_of_a_new_log_cannot_block_its_rebuild() {
    let mut cluster = formed_cluster(2);
    let leader = cluster.leader().expect("a leader");
    let node = (2..=VOTERS).find(|it| *it != leader).expect("one");
    cluster.lose_disk(node);
    cluster.start(node);
    // `NewLog` sends this token to every member.
    let token = cluster.node(node).view().raft().rebuild_token();
    let token = token.expect("a new log");
    let (own, _) = control::demotion_request(NodeId(node), token);
    for client in [ClientId(token), own] {
        for request in [1, 2, u64::MAX].map(RequestId) {
            let command = control::Command::Barrier;
            let envelope = Envelope {
                client,
                request,
                command,
            }
            .into();
            let message = control::Message::Forward(Forward { envelope });
            cluster.forge(HOSTILE, leader, Message::Control(message));
        }
    }
    let seeds = vec![address(1)];
    cluster.command(node, Command::Join { seeds });
    cluster.run_until(10_000, "the node is rebuilt", |it| {
        !it.node(node).view().raft().is_rebuilding()
    });
}

#[test]
fn command_too_large_for_an_append_does_not_block_writes() {
    let mut cluster = formed_cluster(3);
    let command = control::Command::Machine(MachineCommand {
        machine: MachineName::new("catalog").expect("a name"),
        guard: None,
        operation: MachineOperation::Apply(Payload::from(vec![0; (1 << 20) + 64 * 1024 - 100])),
    });
    forward(&mut cluster, ClientId(7), 1, command);
    cluster.run_for(100);
    let (request, command) = (None, control::Command::Barrier);
    let ticket = cluster.command(LEARNER, Command::Propose { request, command });
    assert_eq!(outcome(&mut cluster, ticket), Ok(Effect::NoOp));
}

#[test]
fn learner_has_few_settle_commands_in_the_log_at_a_time() {
    let mut cluster = formed_cluster(1);
    let coordinator = cluster.node(HOSTILE).view().status().me;
    let command = control::Command::Transactions(TransactionCommand::Open { coordinator });
    let request = None;
    cluster.command(HOSTILE, Command::Propose { request, command });
    cluster.run_for(1_000);
    let leader = cluster.leader().expect("a leader");
    let view = cluster.node(leader).view();
    let opened = view.control().state().transactions().coordinators().next();
    let ((_, epoch), last) = (opened.expect("it is open"), view.raft().last_index());
    // Nothing is committed from now on.
    (1..=VOTERS).for_each(|node| cluster.hang_disk(node));
    for before in 1..=500 {
        let except = Vec::new();
        let settle = TransactionCommand::Settle {
            epoch,
            before,
            except,
        };
        let (request, command) = (None, control::Command::Transactions(settle));
        cluster.command(HOSTILE, Command::Propose { request, command });
    }
    cluster.run_for(20);
    let appended = cluster.node(leader).view().raft().last_index().0 - last.0;
    assert_eq!(appended, 32);
}

#[test]
fn learner_cannot_fill_the_reserve_of_the_backlog() {
    let mut cluster = formed_cluster(1);
    let leader = cluster.leader().expect("it is formed");
    (1..=VOTERS).for_each(|voter| cluster.hang_disk(voter));
    let last = |cluster: &Cluster| cluster.node(leader).view().raft().last_index().0;
    let (before, bound) = (last(&cluster), raft::Config::LAN.uncommitted_max as u64);
    for client in 1..=2 * bound {
        let envelope = Envelope {
            client: ClientId(client),
            request: RequestId(1),
            command: control::Command::Sessions(control::SessionCommand::Start),
        };
        let envelope = envelope.into();
        let forward = control::Message::Forward(Forward { envelope });
        cluster.forge(HOSTILE, leader, Message::Control(forward));
    }
    cluster.run_for(2);
    assert_eq!(last(&cluster) - before, bound * 3 / 2);
    let node = NodeId(HOSTILE);
    let (request, command) = (None, control::Command::RemoveNode { node });
    cluster.command(leader, Command::Propose { request, command });
    assert_eq!(last(&cluster) - before, bound * 3 / 2 + 1);
}

#[test]
fn node_recovers_by_a_restart_from_the_highest_boot_that_can_be_forged() {
    let mut cluster = formed_cluster(1);
    let node = NodeId(LEARNER);
    cluster.kill(LEARNER);
    cluster.run_for(1_000);
    let update = membership::Update {
        node,
        incarnation: Incarnation::of_boot(CLOCK_BOOT_MAX),
        state: membership::State::Left,
        address: address(LEARNER),
        zone: None,
        is_witness: false,
        levels: cluster.build,
        evidence: None,
    };
    let updates = vec![update];
    let lie = Message::Membership(membership::Message::Gossip(membership::Gossip { updates }));
    (1..=VOTERS).for_each(|to| cluster.forge(HOSTILE, to, lie.clone()));
    cluster.run_for(1_000);
    for is_known in [false, true] {
        cluster.kill(LEARNER);
        cluster.start(LEARNER);
        let seeds = vec![address(1)];
        cluster.command(LEARNER, Command::Join { seeds });
        cluster.run_for(10_000);
        let known = cluster.node(1).view().membership().member(node);
        let live = known.filter(|it| it.state.is_live()).map(|it| it.peer());
        assert_eq!(live == Some(cluster.node(LEARNER).view().me()), is_known);
    }
}

/// The member has piped each voter's dial to the leader, and drops all bytes after the handshake.
#[test]
fn connections_that_carry_nothing_do_not_depose_the_leader() {
    let mut cluster = formed_cluster(1);
    let leader = cluster.leader().expect("it is formed");
    for voter in (1..=VOTERS).filter(|it| *it != leader) {
        cluster.accept_dead_link(voter, leader);
    }
    cluster.run_for(2_000);
    assert_eq!(cluster.leader(), Some(leader));
}
