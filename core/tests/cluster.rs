//! Whole nodes together: they join, elect a leader, place a role, accept fenced writes, fail over,
//! and can be replayed from their recordings.

mod harness;

use std::assert_matches;

use harness::{Cluster, address, primary};
use quorate_core::control::{self, Effect, PlacementCommand, Refused, RoleSpec, SessionCommand};
use quorate_core::id::{Epoch, NodeId, RequestId, RoleName};
use quorate_core::membership::{MemberEvent, State};
use quorate_core::node::{Answer, Command, Refusal};
use quorate_core::notice::Notice;
use quorate_core::payload::Payload;
use quorate_core::placement::{self, Placement};
use quorate_core::raft::{self, Role};
use quorate_core::wire::Message;

fn write(epoch: Epoch, key: &str) -> Command {
    write_value(epoch, key, b"value")
}

fn write_value(epoch: Epoch, key: &str, value: &[u8]) -> Command {
    let value = Payload::copy_from(value);
    let command = control::Command::Write {
        role: primary(),
        epoch,
        key: key.into(),
        value,
    };
    Command::Propose {
        request: None,
        command,
    }
}

/// A cluster whose nodes all know each other, with a leader that holds the role.
fn formed_cluster(voters: u64, seed: u64) -> Cluster {
    let mut cluster = Cluster::new(voters, seed);
    for node in 2..=voters {
        cluster.command(
            node,
            Command::Join {
                seeds: vec![address(1)],
            },
        );
    }
    cluster.run_until(10_000, "everyone knows everyone", |c| {
        everyone_alive(c, voters)
    });
    cluster.run_until(10_000, "the leader holds the role", |c| {
        c.leader().is_some() && holder(c) == c.leader()
    });
    cluster
}

fn everyone_alive(cluster: &Cluster, n: u64) -> bool {
    let alive = |node: &u64| {
        let members = cluster.node(*node).view().membership().members();
        members
            .filter(|member| member.state == State::Alive)
            .count() as u64
    };
    cluster.nodes.keys().all(|node| alive(node) == n)
}

fn holder(cluster: &Cluster) -> Option<u64> {
    let node = cluster.leader()?;
    let role = cluster
        .node(node)
        .view()
        .control()
        .state()
        .role(&primary())?;
    role.holder.map(|peer| peer.node.0)
}

fn epoch(cluster: &Cluster) -> Epoch {
    let node = cluster.leader().expect("there is a leader");
    cluster
        .node(node)
        .view()
        .control()
        .state()
        .role(&primary())
        .expect("it was granted")
        .epoch
}

fn outcome(cluster: &mut Cluster, node: u64, command: Command) -> control::Outcome {
    let ticket = cluster.command(node, command);
    cluster.run_until(5_000, "the proposal is answered", |c| {
        c.answers.contains_key(&ticket)
    });
    match &cluster.answers[&ticket] {
        Ok(Answer::Applied { outcome, .. }) => outcome.clone(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_killed_leader_is_replaced_and_its_epoch_refused() {
    let mut cluster = formed_cluster(5, 1);
    let (leader, old) = (cluster.leader().expect("gathered"), epoch(&cluster));
    let follower = leader % 5 + 1;
    let written = Ok(Effect::Written { version: 1 });
    assert_eq!(outcome(&mut cluster, follower, write(old, "k")), written);

    cluster.kill(leader);
    cluster.run_until(2_000, "another holds the role", |c| {
        holder(c).is_some_and(|holder| holder != leader)
    });
    let written = Ok(Effect::Written { version: 2 });
    let new = epoch(&cluster);
    assert_eq!(outcome(&mut cluster, follower, write(new, "k")), written);

    cluster.start(leader);
    let seeds = vec![address(follower)];
    cluster.command(leader, Command::Join { seeds });
    cluster.run_until(20_000, "the old leader is back", |c| everyone_alive(c, 5));
    let refused = outcome(&mut cluster, leader, write(old, "k"));
    assert_matches!(refused, Err(Refused::StaleEpoch { current, .. }) if current > old);
    assert_eq!(
        outcome(&mut cluster, leader, write(new, "k")),
        Ok(Effect::Written { version: 3 })
    );
}

/// Nodes 1 to 3 are voters, one of them the leader. Node 4 is a learner.
#[test]
fn voters_and_learners_with_an_empty_disk_are_rebuilt_automatically() {
    let mut cluster = formed_cluster(3, 6);
    cluster.start(4);
    let seeds = vec![address(1)];
    cluster.command(4, Command::Join { seeds });
    cluster.run_until(5_000, "the learner has the log", |c| is_caught_up(c, 4));
    for node in 1..=4 {
        cluster.lose_disk(node);
        cluster.run_for(100);
        cluster.start(node);
        let seeds = vec![address(node % 4 + 1)];
        cluster.command(node, Command::Join { seeds });
        cluster.run_until(5_000, "it has the log again", |c| is_caught_up(c, node));
        let votes = |c: &Cluster| {
            let status = c.node(node).view().status();
            status.role != Role::Learner && !status.voters.is_joint()
        };
        cluster.run_until(10_000, "it votes again", |c| node == 4 || votes(c));
    }
}

/// Node 4 never sees the first entry, so only its snapshot holds the id.
#[test]
fn node_that_joined_from_a_snapshot_knows_the_bootstrap_id_at_its_next_start() {
    let mut cluster = formed_cluster(3, 6);
    let leader = cluster.leader().unwrap();
    for _ in 0..600 {
        let command = write_value(epoch(&cluster), "key", &[0; 16_000]);
        outcome(&mut cluster, leader, command).unwrap();
    }
    cluster.start(4);
    let seeds = vec![address(1)];
    cluster.command(4, Command::Join { seeds });
    cluster.run_until(5_000, "the learner has the log", |c| is_caught_up(c, 4));
    cluster.run_for(100);
    assert_eq!(cluster.node(4).view().metrics().raft.snapshots_installed, 1);
    cluster.kill(4);
    cluster.start(4);
    let id = |node| cluster.node(node).view().log_origin().bootstrap_id;
    assert_eq!(id(4), Some(id(leader).unwrap()));
}

/// Whether the node waits for nothing and has the leader's commit index.
#[test]
fn node_notices_that_the_leader_lacks_an_entry_that_it_has_applied() {
    let mut cluster = formed_cluster(3, 1);
    let leader = cluster.leader().expect("a leader");
    let (forgetful, absent) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.kill(absent);
    let (earlier, command) = (cluster.clone(), write(epoch(&cluster), "lost"));
    for _ in 0..9 {
        assert!(outcome(&mut cluster, leader, command.clone()).is_ok());
    }
    cluster.cut_off([leader]);
    cluster.roll_back_disk(forgetful, &earlier);
    for node in [forgetful, absent] {
        cluster.start(node);
        let seeds = (1..=3).map(address).collect();
        cluster.command(node, Command::Join { seeds });
    }
    cluster.run_for(3_000);
    // After a second election, the first append already contradicts an applied entry.
    let new = cluster
        .node(absent)
        .view()
        .status()
        .leader
        .expect("a leader");
    cluster.command(new.0, Command::TransferLeadership { to: None });
    cluster.run_for(1_000);
    let has_diverged = |c: &Cluster, node| c.node(node).view().has_diverged();
    assert!(!(1..=3).any(|node| has_diverged(&cluster, node)));
    cluster.cut_off([]);
    cluster.run_until(20_000, "it notices", |c| has_diverged(c, leader));
    assert!(!has_diverged(&cluster, forgetful) && !has_diverged(&cluster, absent));
}

fn is_caught_up(cluster: &Cluster, node: u64) -> bool {
    let status = |node| cluster.node(node).view().status();
    let (leader, own) = (cluster.leader().map(status), status(node));
    own.waiting.is_none() && leader.is_some_and(|leader| own.commit == leader.commit)
}

#[test]
fn a_quiet_cluster_keeps_its_leader_and_suspects_nobody() {
    let mut cluster = formed_cluster(3, 2);
    let leader = cluster.leader();
    cluster.notices.clear();
    cluster.run_for(60_000);
    assert_eq!(cluster.leader(), leader);
    let is_disruption = |notice: &Notice| {
        matches!(
            notice,
            Notice::Member(MemberEvent::Suspected { .. }) | Notice::Leadership(_)
        )
    };
    let found: Vec<_> = cluster
        .notices
        .iter()
        .filter(|(_, _, notice)| is_disruption(notice))
        .collect();
    assert!(found.is_empty(), "{found:?}");
}

/// Indirect probes keep the leader alive, so no member changes.
#[test]
fn learner_that_cannot_connect_to_its_leader_is_advised_to_stop() {
    let mut cluster = formed_cluster(3, 7);
    cluster.start(4);
    let seeds = vec![address(1)];
    cluster.command(4, Command::Join { seeds });
    cluster.run_until(5_000, "the learner has the log", |c| is_caught_up(c, 4));
    cluster.run_for(10_000);
    cluster.break_link(4, cluster.leader().unwrap());
    cluster.run_until(15_000, "the advice", |c| {
        c.node(4).view().is_advised_to_stop()
    });
}

/// Five voters and three learners. The leader, another voter and two learners are cut off.
#[test]
fn learners_report_a_stable_quorum_and_its_loss_after_a_partition() {
    let mut cluster = formed_cluster(5, 7);
    for learner in 6..=8 {
        cluster.start(learner);
        let seeds = vec![address(1)];
        cluster.command(learner, Command::Join { seeds });
    }
    cluster.run_until(10_000, "all know the learners", |c| everyone_alive(c, 8));
    cluster.run_for(2_000);
    let has_quorum = |cluster: &Cluster, node| {
        let quorum = cluster.node(node).view().quorum();
        assert_eq!(quorum.has_quorum, quorum.has_leader, "{quorum:?}");
        quorum.has_quorum
    };
    for poll in 0..120 {
        cluster.run_for(97);
        for node in 1..=8 {
            assert!(has_quorum(&cluster, node), "poll {poll}: n{node}");
        }
    }

    let leader = cluster.leader().expect("it is quiet");
    let cut_off = [leader, leader % 5 + 1, 6, 7];
    cluster.cut_off(cut_off);
    cluster.run_for(3_000);
    for node in 1..=8 {
        let status = cluster.node(node).view().status();
        let is_cut_off = cut_off.contains(&node);
        assert_eq!(status.has_quorum, !is_cut_off, "n{node}: {status:?}");
    }
}

#[test]
fn a_single_voter_serves_alone() {
    let mut cluster = Cluster::new(1, 3);
    cluster.run_until(2_000, "it holds the role", |c| holder(c) == Some(1));
    let epoch = epoch(&cluster);
    assert_eq!(
        outcome(&mut cluster, 1, write(epoch, "k")),
        Ok(Effect::Written { version: 1 })
    );
    assert!(outcome(&mut cluster, 1, write(Epoch(0), "k")).is_err());
}

/// The batch holds both the leader's own proposals and those forwarded by a follower.
#[test]
fn simultaneous_proposals_are_batched_into_one_record_on_every_node() {
    let mut cluster = formed_cluster(3, 6);
    let leader = cluster.leader().expect("gathered");
    let (epoch, other) = (epoch(&cluster), leader % 3 + 1);
    let before: Vec<usize> = (1..=3).map(|it| cluster.appended(it).len()).collect();
    let mut tickets = Vec::new();
    for key in 0..20 {
        let command = || write(epoch, &format!("k{key}"));
        tickets.push(cluster.command(leader, command()));
        tickets.push(cluster.command(other, command()));
    }
    cluster.run_until(100, "all are answered", |c| {
        tickets.iter().all(|ticket| c.answers.contains_key(ticket))
    });
    cluster.run_for(10);
    for (node, before) in (1..=3).zip(before) {
        assert_eq!(cluster.appended(node)[before..], [40], "n{node}");
    }
}

#[test]
fn replayed_recording_gives_the_same_actions() {
    let mut cluster = formed_cluster(3, 4);
    let leader = cluster.leader().expect("gathered");
    cluster.kill(leader);
    cluster.run_for(10_000);
    for recorder in cluster.nodes.values() {
        assert!(recorder.recording().events.len() > 100);
        assert_eq!(recorder.recording().replay(), recorder.fingerprint());
        let mut shorter = recorder.recording().clone();
        shorter.events.truncate(shorter.events.len() / 2);
        assert_ne!(shorter.replay(), recorder.fingerprint());
    }
}

/// The leader retransmits for ten minutes to a follower whose disk hangs. Memory stays bounded.
#[test]
fn promises_of_a_hanging_disk_are_bounded() {
    let mut cluster = formed_cluster(3, 5);
    let leader = cluster.leader().expect("gathered");
    let follower = leader % 3 + 1;
    cluster.hang_disk(follower);
    let epoch = epoch(&cluster);
    assert_eq!(
        outcome(&mut cluster, leader, write(epoch, "k")),
        Ok(Effect::Written { version: 1 }),
        "the other two are a majority"
    );
    let mut most = 0;
    for _ in 0..600 {
        cluster.run_for(1_000);
        most = most.max(cluster.node(follower).view().promises_held());
    }
    assert_eq!(most, 1, "each reply to a heartbeat replaces the last");

    let term = cluster.node(follower).view().raft().soft_state().term;
    let vote = raft::Message::Vote(raft::Vote {
        term: term.next(),
        last_index: cluster.node(leader).view().raft().commit(),
        last_term: term,
        by_transfer: true,
    });
    for _ in 0..5_000 {
        cluster.forge(follower % 3 + 1, follower, Message::Raft(vote.clone()));
    }
    cluster.run_for(10);
    assert_eq!(cluster.node(follower).view().promises_held(), 4_096);
}

/// Otherwise the sessions of a dead node would not move while clients keep the log full.
#[test]
fn placement_of_sessions_gets_into_a_full_log() {
    let propose = |command| Command::Propose {
        request: None,
        command,
    };
    let mut cluster = formed_cluster(3, 1);
    let leader = cluster.leader().expect("there is a leader");
    let follower = leader % 3 + 1;
    for _ in 0..cluster.node(leader).view().config().raft.uncommitted_max {
        cluster.command(leader, propose(control::Command::Barrier));
    }
    let ordinary = cluster.command(follower, propose(control::Command::Barrier));
    let place = control::SessionCommand::Place { buckets: vec![] };
    let place = propose(control::Command::Sessions(place));
    assert!(outcome(&mut cluster, follower, place).is_ok());
    assert_eq!(cluster.answers[&ordinary], Err(Refusal::Busy));
}

#[test]
fn timeline_of_a_failover_includes_the_silence_of_the_old_leader() {
    let mut cluster = formed_cluster(3, 2);
    let leader = cluster.leader().expect("there is a leader");
    let timeout = cluster
        .node(leader)
        .view()
        .config()
        .raft
        .election_timeout_min;
    cluster.notices.clear();
    cluster.cut_off([leader]);
    cluster.run_for(2_000);
    let mut noticed = Vec::new();
    for (_, _, notice) in &cluster.notices {
        if let Notice::Placement(placement::Notice::FailedOver(failover)) = notice {
            noticed.push(failover.noticed);
        }
    }
    assert_eq!(noticed.len(), 2, "one at each follower");
    assert!(noticed.iter().all(|it| *it >= timeout), "{noticed:?}");

    cluster.cut_off([]);
    cluster.run_for(2_000);
    let stats = cluster.node(leader).view().metrics().placement;
    let counts = (stats.failover_events, stats.failover_gaps.count());
    assert_eq!(counts, (1, 0), "the old leader cannot measure its silence");
}

/// Creates a role and starts sessions. Returns the role's holder and the nodes that get buckets.
fn place_role_and_sessions(cluster: &mut Cluster) -> (u64, Vec<u64>) {
    let leader = cluster.leader().expect("there is a leader");
    let role = RoleName::new("archive").expect("a name");
    let create = PlacementCommand::CreateRole(RoleSpec::new(role.clone(), Placement::Voter));
    let start = control::Command::Sessions(SessionCommand::Start);
    for command in [control::Command::Placement(create), start] {
        let request = None;
        cluster.command(leader, Command::Propose { request, command });
    }
    cluster.run_for(100);
    let state = cluster.node(leader).view().control().state();
    let holder = state.role(&role).and_then(|role| role.holder);
    let holders = state.buckets().holders().keys().map(|peer| peer.node.0);
    (holder.expect("it is granted").node.0, holders.collect())
}

/// Has the leader apply a command of placement.
fn place(cluster: &mut Cluster, command: PlacementCommand) -> Effect {
    let leader = cluster.leader().expect("there is a leader");
    let (request, command) = (None, control::Command::Placement(command));
    outcome(cluster, leader, Command::Propose { request, command }).expect("it is accepted")
}

fn role_state(cluster: &Cluster, role: &RoleName) -> control::RoleState {
    let leader = cluster.node(cluster.leader().expect("there is a leader"));
    let state = leader.view().control().state();
    state.role_or_absent(role)
}

fn delete_role(cluster: &mut Cluster, role: &RoleName) -> Effect {
    place(cluster, PlacementCommand::DeleteRole { role: role.clone() })
}

#[test]
fn more_roles_than_the_state_holds_come_and_go() {
    let mut cluster = formed_cluster(3, 3);
    for number in 0..=control::ROLES_MAX {
        let role = RoleName::new(&format!("tenant-{number}")).expect("a name");
        let spec = RoleSpec::new(role.clone(), Placement::Voter);
        place(&mut cluster, PlacementCommand::CreateRole(spec));
        cluster.run_until(100, "it is granted", |c| {
            role_state(c, &role).holder.is_some()
        });
        assert_matches!(delete_role(&mut cluster, &role), Effect::Released { .. });
        cluster.run_for(20);
    }
    cluster.kill(cluster.leader().expect("there is a leader"));
    let count = |c: &Cluster| Some(c.node(c.leader()?).view().control().state().roles().len());
    cluster.run_for(3_000);
    assert!(
        count(&cluster) > Some(100),
        "a new leader waits for a whole lease"
    );
    cluster.run_until(1_000, "only the configured role is left", |c| {
        count(c) == Some(1)
    });
}

#[test]
fn role_that_is_created_during_its_deletion_waits_for_the_lease_of_its_last_holder() {
    let mut cluster = formed_cluster(3, 3);
    let role = RoleName::new("device").expect("a name");
    let create = |exclusive| {
        let spec = RoleSpec::new(role.clone(), Placement::Voter);
        PlacementCommand::CreateRole(RoleSpec { exclusive, ..spec })
    };
    let is_held = |cluster: &Cluster| role_state(cluster, &role).holder.is_some();
    place(&mut cluster, create(true));
    // The leader must not count from an earlier revocation, whatever the role was meanwhile.
    for exclusive in [true, false, false, true] {
        cluster.run_until(1_000, "it is granted", is_held);
        cluster.run_for(10_000);
        delete_role(&mut cluster, &role);
        place(&mut cluster, create(exclusive));
        cluster.run_for(2_700);
        assert!(!is_held(&cluster));
    }
}

#[test]
fn leader_does_not_count_a_lease_from_the_renewals_of_an_earlier_holder() {
    let mut cluster = formed_cluster(3, 3);
    let leader = cluster.leader().expect("there is a leader");
    let role = RoleName::new("device").expect("a name");
    let create = |exclusive| {
        let spec = RoleSpec::new(role.clone(), Placement::Voter);
        PlacementCommand::CreateRole(RoleSpec { exclusive, ..spec })
    };
    let holder = |cluster: &Cluster| role_state(cluster, &role).holder.map(|it| it.node.0);
    place(&mut cluster, create(true));
    cluster.run_for(1_000);
    let first = holder(&cluster)
        .filter(|it| *it != leader)
        .expect("a follower");
    // The leader follows no lease of a role that is not exclusive.
    place(&mut cluster, create(false));
    cluster.kill(first);
    cluster.run_for(10_000);
    assert!(holder(&cluster).is_some_and(|it| it != first));
    delete_role(&mut cluster, &role);
    place(&mut cluster, create(true));
    cluster.run_for(2_700);
    assert_eq!(holder(&cluster), None);
}

#[test]
fn deletion_of_a_role_does_not_count_against_its_holder() {
    let mut cluster = formed_cluster(3, 3);
    let holders = ["first", "second"].map(|name| {
        let role = RoleName::new(name).expect("a name");
        let spec = RoleSpec::new(role.clone(), Placement::Voter);
        let create = PlacementCommand::CreateRole(RoleSpec {
            exclusive: true,
            ..spec
        });
        place(&mut cluster, create);
        cluster.run_for(1_000);
        let holder = role_state(&cluster, &role).holder;
        delete_role(&mut cluster, &role);
        holder.expect("it is granted")
    });
    assert_eq!(holders[0], holders[1]);
}

#[test]
fn configured_role_returns_after_its_deletion() {
    let mut cluster = formed_cluster(3, 3);
    delete_role(&mut cluster, &primary());
    cluster.run_for(3_000);
    assert_eq!(holder(&cluster), None);
    cluster.run_until(500, "it is granted", |c| holder(c).is_some());
}

#[test]
fn role_that_no_configuration_has_does_not_keep_its_holder_from_draining() {
    let mut cluster = formed_cluster(3, 3);
    let node = cluster.leader().expect("there is a leader") % 3 + 1;
    let (role, peer) = (
        RoleName::new("renamed").expect("a name"),
        cluster.node(node).view().me(),
    );
    let command = control::Command::GrantRole {
        role: role.clone(),
        holder: peer,
        expected: Epoch(0),
    };
    let request = None;
    assert!(outcome(&mut cluster, node, Command::Propose { request, command }).is_ok());
    cluster.run_for(5_000);
    assert_eq!(role_state(&cluster, &role).holder, Some(peer));
    place(&mut cluster, PlacementCommand::Drain { peer });
    cluster.run_until(100, "it is drained", |c| {
        let mut notices = c.notices.iter();
        notices.any(|it| {
            matches!(
                it,
                (_, _, Notice::Placement(placement::Notice::Drained { .. }))
            )
        })
    });
    // Another leader may have it as an exclusive role.
    let state = cluster.node(node).view().control().state();
    assert!(state.placement().expired.contains_key(&role));
}

#[test]
fn node_whose_disk_stalls_gets_no_role_and_no_sessions_even_from_a_new_leader() {
    let mut cluster = formed_cluster(5, 3);
    let leader = cluster.leader().expect("there is a leader");
    // The lowest id wins among equals.
    let mut others: Vec<u64> = (1..=5).filter(|node| *node != leader).collect();
    let stalled = others.remove(0);
    cluster.hang_disk(stalled);
    cluster.report_stall(stalled);
    cluster.run_for(2_000);
    cluster.kill(leader);
    cluster.run_until(2_000, "another node holds the role", |c| {
        c.leader().is_some() && holder(c) == c.leader()
    });
    let (holder, with_buckets) = place_role_and_sessions(&mut cluster);
    assert_eq!((holder == stalled, with_buckets), (false, others));
}

#[test]
fn node_gets_roles_and_sessions_again_when_its_disk_has_recovered() {
    let mut cluster = formed_cluster(3, 3);
    let leader = cluster.leader().expect("there is a leader");
    let recovered = if leader == 1 { 2 } else { 1 };
    cluster.report_stall(recovered);
    cluster.run_for(2_000);
    cluster.command(leader, write(epoch(&cluster), "key"));
    cluster.run_for(2_000);
    let placed = place_role_and_sessions(&mut cluster);
    assert_eq!(placed, (recovered, vec![1, 2, 3]));
}

/// A voter that drains ignores the transfer, and the leader takes no proposals while it waits.
#[test]
fn draining_leader_does_not_try_a_voter_that_drains() {
    let mut cluster = formed_cluster(3, 4);
    let leader = cluster.leader().expect("there is a leader");
    // The lowest id wins among equals.
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    for node in [others[0], leader] {
        let peer = cluster.node(node).view().me();
        let command = control::Command::Placement(PlacementCommand::Drain { peer });
        let request = None;
        assert!(outcome(&mut cluster, node, Command::Propose { request, command }).is_ok());
    }
    cluster.run_until(100, "the third leads", |c| c.leader() == Some(others[1]));

    // The log still names the drained boot.
    cluster.kill(others[0]);
    cluster.start(others[0]);
    let seeds = vec![address(others[1])];
    cluster.command(others[0], Command::Join { seeds });
    cluster.run_for(2_000);
    let to = Some(NodeId(others[0]));
    cluster.command(others[1], Command::TransferLeadership { to });
    cluster.run_until(100, "the next boot leads", |c| {
        c.leader() == Some(others[0])
    });
}

/// Whether a role moves when the disk of its holder stalls for 8 s. The holder reports `position`
/// and the others nothing. `writes` is how many entries the log gets meanwhile, 100 a second.
fn moves_in_a_stall(exclusive: bool, position: u64, writes: u64) -> bool {
    let mut cluster = formed_cluster(3, 5);
    let leader = cluster.leader().expect("there is a leader");
    let role = RoleName::new("writer").expect("a name");
    let spec = RoleSpec {
        exclusive,
        ..RoleSpec::new(role.clone(), Placement::Voter)
    };
    let command = control::Command::Placement(PlacementCommand::CreateRole(spec));
    let request = None;
    cluster.command(leader, Command::Propose { request, command });
    cluster.run_for(1_000);
    let holder = |cluster: &Cluster| {
        let state = cluster.node(leader).view().control().state().role(&role);
        state.and_then(|it| it.holder).map(|peer| peer.node.0)
    };
    let stalled = holder(&cluster).expect("it is granted");
    assert_ne!(stalled, leader);
    let (key, value) = (
        "role/writer".into(),
        format!("{position} 1").into_bytes().into(),
    );
    cluster.command(stalled, Command::SetState { key, value });
    cluster.hang_disk(stalled);
    cluster.report_stall(stalled);
    for _ in 0..writes {
        cluster.command(leader, write(epoch(&cluster), "key"));
        cluster.run_for(10);
    }
    cluster.run_for(8_000 - 10 * writes);
    holder(&cluster).is_some_and(|it| it != stalled)
}

/// The holder cannot renew its lease, so the leader must not take its attempts for renewals.
#[test]
fn role_moves_off_a_holder_whose_disk_stalls() {
    for exclusive in [true, false] {
        assert!(moves_in_a_stall(exclusive, 0, 800));
    }
}

#[test]
fn role_stays_with_a_stalled_holder_that_has_more_data_or_still_renews_its_lease() {
    assert!(!moves_in_a_stall(false, 1, 800));
    assert!(!moves_in_a_stall(false, 0, 5));
}

#[test]
fn failover_gaps_of_transfers_and_of_failures_are_counted_apart() {
    let mut cluster = formed_cluster(3, 5);
    let gaps = |cluster: &Cluster, node| {
        let stats = cluster.node(node).view().metrics().placement;
        (stats.transfer_gaps.count(), stats.failover_gaps.count())
    };
    let first = cluster.leader().expect("one leads");
    let (second, third) = (first % 3 + 1, (first + 1) % 3 + 1);
    let to = Some(NodeId(second));
    cluster.command(first, Command::TransferLeadership { to });
    cluster.run_for(1_000);
    let all = [first, second, third].map(|node| gaps(&cluster, node));
    assert_eq!(all, [(1, 0); 3]);
    cluster.kill(second);
    cluster.run_for(1_000);
    assert_eq!([first, third].map(|node| gaps(&cluster, node)), [(1, 1); 2]);
}

#[test]
fn one_sync_of_many_appends_causes_one_acknowledgement_or_one_commit() {
    for is_leader_slow in [false, true] {
        let mut cluster = formed_cluster(3, 5);
        let leader = cluster.leader().expect("there is a leader");
        let follower = leader % 3 + 1;
        let (slow, fast) = match is_leader_slow {
            true => (leader, follower),
            false => (follower, leader),
        };
        cluster.kill(follower % 3 + 1);
        cluster.run_for(100);
        cluster.hang_disk(slow);
        let tickets = [(); 10].map(|()| {
            let ticket = cluster.command(follower, write(epoch(&cluster), "key"));
            cluster.run_for(5);
            ticket
        });
        let on_the_way = |cluster: &mut Cluster| {
            let messages = cluster.messages_to(fast);
            messages.filter(|it| matches!(it, Message::Raft(_))).count()
        };
        let before = on_the_way(&mut cluster);
        cluster.resume_disk(slow);
        assert_eq!(on_the_way(&mut cluster) - before, 1);
        cluster.run_for(10);
        assert!(tickets.iter().all(|it| cluster.answers[it].is_ok()));
    }
}

#[test]
fn request_is_a_retry_where_it_is_pending_and_everywhere_once_applied() {
    let mut cluster = formed_cluster(3, 5);
    let client = control::outside_client("test", 1);
    let retries = |cluster: &Cluster, request| {
        let views = [1, 2].map(|node| cluster.node(node).view());
        views.map(|it| it.control().is_retry(client, RequestId(request), Epoch(0)))
    };
    let (request, command) = (Some((client, RequestId(1))), control::Command::Barrier);
    cluster.command(1, Command::Propose { request, command });
    assert_eq!(retries(&cluster, 1), [true, false]);
    cluster.run_for(100);
    assert_eq!(retries(&cluster, 1), [true, true]);
    assert_eq!(retries(&cluster, 2), [false, false]);
}

#[test]
fn voter_that_does_not_return_after_a_full_restart_shows_in_the_metrics() {
    let mut cluster = formed_cluster(3, 1);
    let unknown = |c: &Cluster| c.node(1).view().metrics().voters_unknown;
    assert_eq!(unknown(&cluster), 0);
    (1..=3).for_each(|node| cluster.kill(node));
    (1..=2).for_each(|node| cluster.start(node));
    let seeds = vec![address(1)];
    cluster.command(2, Command::Join { seeds });
    cluster.run_for(10_000);
    assert_eq!(unknown(&cluster), 1);
}

/// The new leader's first commit makes it grant its role, in the step that sends earlier entries.
#[test]
fn appends_of_a_new_leader_leave_in_the_order_of_the_log() {
    for seed in 0..10 {
        let mut cluster = formed_cluster(3, seed);
        let old = cluster.leader().expect("a leader");
        cluster.command(old, Command::TransferLeadership { to: None });
        for _ in 0..30 {
            for node in 1..=3 {
                cluster.command(node, write(Epoch(0), "key"));
                let ends = cluster.messages_to(node).filter_map(|message| {
                    let Message::Raft(raft::Message::Append(append)) = message else {
                        return None;
                    };
                    Some((append.term, append.entries.last()?.index))
                });
                let ends = Vec::from_iter(ends);
                assert!(ends.is_sorted(), "seed {seed}, to n{node}: {ends:?}");
            }
            cluster.run_for(1);
        }
    }
}

#[test]
fn write_during_a_transfer_is_appended_as_soon_as_that_fails() {
    let mut cluster = formed_cluster(3, 1);
    let leader = cluster.leader().expect("a leader");
    let (slow, follower) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.run_for(1000);
    cluster.hang_disk(slow);
    cluster.command(leader, write(Epoch(0), "key"));
    cluster.run_for(20);
    let to = Some(NodeId(slow));
    let transfer = cluster.command(leader, Command::TransferLeadership { to });
    let written = cluster.command(follower, write(Epoch(0), "key"));
    cluster.run_until(2000, "it fails", |c| c.answers.contains_key(&transfer));
    assert!(cluster.answers[&transfer].is_err());
    cluster.run_until(20, "the write", |c| c.answers.contains_key(&written));
}
