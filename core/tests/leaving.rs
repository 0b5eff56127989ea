//! Nodes that leave hand over their votes and their leadership before their hosts are answered.

mod harness;

use std::assert_matches;
use std::collections::BTreeSet;

use harness::{Cluster, address};
use quorate_core::control;
use quorate_core::id::{NodeId, RoleName, Ticket};
use quorate_core::membership::State;
use quorate_core::node::{Answer, Command, Event, Refusal};
use quorate_core::placement::{Placement, RoleSpec};
use quorate_core::raft::Role;

/// A cluster of `nodes` members with a leader. The first `voters` of them vote.
fn formed_cluster(voters: u64, nodes: u64, seed: u64) -> Cluster {
    let mut cluster = Cluster::new(voters, seed);
    (voters + 1..=nodes).for_each(|node| cluster.start(node));
    for node in 2..=nodes {
        let seeds = vec![address(1)];
        cluster.command(node, Command::Join { seeds });
    }
    cluster.run_until(10_000, "everyone knows everyone", |c| {
        c.leader().is_some() && c.nodes.keys().all(|node| live(c, *node) == nodes)
    });
    cluster
}

fn live(cluster: &Cluster, node: u64) -> u64 {
    let members = cluster.node(node).view().membership().members();
    members.filter(|it| it.state == State::Alive).count() as u64
}

/// The leader's voter set; `None` without a leader, or during joint consensus.
fn voters(cluster: &Cluster) -> Option<BTreeSet<u64>> {
    let voters = cluster.node(cluster.leader()?).view().raft().voters();
    let all = voters.iter().map(|node| node.0).collect();
    (!voters.is_joint()).then_some(all)
}

fn set(nodes: impl IntoIterator<Item = u64>) -> Option<BTreeSet<u64>> {
    Some(nodes.into_iter().collect())
}

/// The nodes leave `interval_ms` apart. Each process stops as soon as its leave is answered.
fn leave_and_stop(cluster: &mut Cluster, nodes: impl IntoIterator<Item = u64>, interval_ms: u64) {
    let mut leaving: Vec<(u64, Ticket)> = Vec::new();
    for node in nodes {
        leaving.push((node, cluster.command(node, Command::Leave)));
        stop_answered(cluster, &mut leaving, interval_ms);
    }
    stop_answered(cluster, &mut leaving, 5_000);
    assert_eq!(leaving, [], "every leave is answered");
}

fn stop_answered(cluster: &mut Cluster, leaving: &mut Vec<(u64, Ticket)>, millis: u64) {
    for _ in 0..millis {
        cluster.run_for(1);
        let answers = &cluster.answers;
        let is_over = |(_, ticket): &mut (u64, Ticket)| answers.contains_key(ticket);
        for (node, ticket) in leaving.extract_if(.., is_over).collect::<Vec<_>>() {
            assert_eq!(cluster.answers[&ticket], Ok(Answer::Left), "n{node}");
            cluster.kill(node);
        }
        if leaving.is_empty() && millis > 1_000 {
            return;
        }
    }
}

fn assert_commits(cluster: &mut Cluster, node: u64) {
    let (request, command) = (None, control::Command::Barrier);
    let ticket = cluster.command(node, Command::Propose { request, command });
    cluster.run_until(1_000, "a command is applied", |c| {
        matches!(c.answers.get(&ticket), Some(Ok(Answer::Applied { .. })))
    });
}

#[test]
fn learners_vote_in_place_of_all_voters_that_leave() {
    for (interval_ms, seed) in [(200, 1), (200, 2), (200, 3), (0, 4), (0, 5), (30, 6)] {
        let mut cluster = formed_cluster(5, 8, seed);
        leave_and_stop(&mut cluster, 1..=5, interval_ms);
        cluster.run_until(1_000, "the learners vote", |c| voters(c) == set(6..=8));
        assert_commits(&mut cluster, 6);
    }
}

#[test]
fn voters_without_learners_leave_one_by_one_until_the_last_has_gone() {
    let mut cluster = formed_cluster(3, 3, 1);
    let leader = cluster.leader().expect("gathered");
    leave_and_stop(&mut cluster, [leader], 0);
    let others = (1..=3).filter(|node| *node != leader);
    cluster.run_until(1_000, "two vote", |c| voters(c) == set(others.clone()));
    assert_commits(&mut cluster, leader % 3 + 1);
    leave_and_stop(&mut cluster, others, 200);

    let mut cluster = formed_cluster(3, 3, 2);
    leave_and_stop(&mut cluster, 1..=3, 0);
    assert!(cluster.nodes.is_empty());
}

#[test]
fn leave_is_refused_for_a_voter_that_the_quorum_needs() {
    let mut cluster = formed_cluster(3, 3, 1);
    let leader = cluster.leader().expect("gathered");
    let (down, leaver) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.kill(down);
    cluster.run_until(20_000, "the death is noticed", |c| live(c, leaver) == 2);
    let ticket = cluster.command(leaver, Command::Leave);
    cluster.run_until(5_100, "the host is answered", |c| {
        c.answers.contains_key(&ticket)
    });
    let Err(refusal) = &cluster.answers[&ticket] else {
        panic!("{:?}", cluster.answers[&ticket]);
    };
    let needed = Refusal::StillVotes {
        leader: Some(NodeId(leader)),
        live: 1,
        needed: 2,
    };
    assert_eq!(*refusal, needed);
    assert!(refusal.to_string().contains("start more of them"));
    assert_commits(&mut cluster, leaver);

    cluster.start(down);
    let seeds = vec![address(leader)];
    cluster.command(down, Command::Join { seeds });
    cluster.run_until(10_000, "it is back", |c| live(c, leaver) == 3);
    leave_and_stop(&mut cluster, [leaver], 0);
    assert_commits(&mut cluster, down);
}

#[test]
fn node_that_comes_back_after_a_leave_votes_again() {
    let mut cluster = formed_cluster(3, 3, 1);
    let leader = cluster.leader().expect("gathered");
    let seeds = vec![address(leader % 3 + 1)];
    let ticket = cluster.command(leader, Command::Leave);
    cluster.run_until(5_000, "it has left", |c| c.answers.contains_key(&ticket));
    let role = cluster.node(leader).view().raft().soft_state().role;
    assert_eq!(role, Role::Learner);
    cluster.command(
        leader,
        Command::Join {
            seeds: seeds.clone(),
        },
    );
    cluster.run_until(3_000, "the same process votes again", |c| {
        voters(c) == set(1..=3)
    });

    leave_and_stop(&mut cluster, [leader], 0);
    cluster.start(leader);
    cluster.command(leader, Command::Join { seeds });
    cluster.run_until(3_000, "another process of it votes again", |c| {
        voters(c) == set(1..=3)
    });
}

#[test]
fn voter_with_an_empty_disk_does_not_leave_while_its_old_vote_counts() {
    let mut cluster = formed_cluster(3, 3, 9);
    cluster.lose_disk(3);
    cluster.kill(2);
    cluster.start(3);
    let seeds = vec![address(1)];
    cluster.command(3, Command::Join { seeds });
    cluster.run_for(1_000);
    let ticket = cluster.command(3, Command::Leave);
    cluster.run_until(10_000, "it is answered", |c| {
        c.answers.contains_key(&ticket)
    });
    let answer = &cluster.answers[&ticket];
    assert_matches!(answer, Err(Refusal::StillVotes { .. }));
}

#[test]
fn leader_stops_dialling_a_node_that_connected_after_it_had_left() {
    let (mut cluster, gone) = (formed_cluster(3, 4, 1), NodeId(4));
    let ticket = cluster.command(4, Command::Leave);
    cluster.run_until(10_000, "it has left", |c| c.answers.contains_key(&ticket));
    cluster.run_for(1_000);
    let leader = cluster.node(1).view().status().leader.expect("a leader").0;
    let link = cluster.node(leader).view().link(gone).expect("still open");
    cluster.hang_up(link);
    cluster.run_for(10);
    let seeds = vec![address(4)];
    cluster.command(leader, Command::Join { seeds });
    cluster.run_until(1_000, "it connects", |c| {
        c.node(leader).view().link(gone).is_some()
    });
    cluster.kill(4);
    cluster.run_for(20_000);
    assert_eq!(cluster.node(leader).view().outboxes().count(), 0);
}

#[test]
fn leave_keeps_the_quorum_if_a_disk_has_failed_while_the_log_was_idle() {
    let mut cluster = formed_cluster(3, 3, 1);
    let leader = cluster.leader().expect("gathered");
    let (broken, leaver) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.run_for(5_000);
    cluster.hang_disk(broken);
    cluster.run_for(10_000);
    cluster.command(leaver, Command::Leave);
    cluster.run_for(6_000);
    assert_commits(&mut cluster, leader);
}

#[test]
fn leave_keeps_the_quorum_if_a_disk_has_failed_soon_after_the_last_write() {
    let mut cluster = formed_cluster(3, 3, 1);
    let leader = cluster.leader().expect("gathered");
    let (broken, leaver) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.run_for(5_000);
    assert_commits(&mut cluster, leader);
    cluster.run_for(10);
    cluster.hang_disk(broken);
    cluster.run_for(500);
    cluster.command(leaver, Command::Leave);
    cluster.run_for(6_000);
    assert_commits(&mut cluster, leader);
}

#[test]
fn leave_does_not_trust_the_disk_test_of_an_earlier_leave() {
    let mut cluster = formed_cluster(3, 3, 1);
    let leader = cluster.leader().expect("gathered");
    let (broken, leaver) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    for _ in 0..2 {
        cluster.run_for(15_000);
        cluster.hang_disk(broken);
        cluster.run_for(5_000);
        cluster.command(leaver, Command::Leave);
        cluster.run_for(25_000);
        assert_commits(&mut cluster, leader);
        cluster.resume_disk(broken);
    }
}

#[test]
fn leave_keeps_the_quorum_if_one_of_five_voters_is_dead_and_a_disk_has_failed() {
    let mut cluster = formed_cluster(5, 5, 1);
    let leader = cluster.leader().expect("gathered");
    let [dead, broken, leaver] = [0, 1, 2].map(|nth| (leader + nth) % 5 + 1);
    cluster.kill(dead);
    cluster.run_for(15_000);
    cluster.hang_disk(broken);
    cluster.run_for(5_000);
    cluster.command(leaver, Command::Leave);
    cluster.run_for(6_000);
    assert_commits(&mut cluster, leader);
}

#[test]
fn leave_keeps_the_quorum_if_two_of_five_disks_have_failed_while_idle() {
    let mut cluster = formed_cluster(5, 5, 1);
    let leader = cluster.leader().expect("gathered");
    let [broken, also_broken, leaver] = [0, 1, 2].map(|nth| (leader + nth) % 5 + 1);
    cluster.run_for(15_000);
    cluster.hang_disk(broken);
    cluster.hang_disk(also_broken);
    cluster.run_for(5_000);
    cluster.command(leaver, Command::Leave);
    cluster.run_for(6_000);
    assert_commits(&mut cluster, leader);
}

#[test]
fn only_voter_does_not_leave_while_its_successor_is_down() {
    let mut cluster = formed_cluster(1, 2, 1);
    cluster.kill(2);
    cluster.run_for(30_000);
    let ticket = cluster.command(1, Command::Leave);
    cluster.run_until(11_000, "it is answered", |c| {
        c.answers.contains_key(&ticket)
    });
    let answer = &cluster.answers[&ticket];
    assert_matches!(answer, Err(Refusal::StillVotes { .. }));
}

/// Their configuration names voters that are gone, and no other node can confirm the leader.
#[test]
fn nodes_that_join_together_follow_a_lone_voter_among_their_seeds() {
    let mut cluster = formed_cluster(3, 4, 1);
    leave_and_stop(&mut cluster, 1..=3, 5_000);
    assert_eq!(voters(&cluster), set([4]));
    (5..=6).for_each(|node| cluster.start(node));
    cluster.run_for(100);
    for (node, other) in [(5, 6), (6, 5)] {
        let seeds = vec![address(4), address(other)];
        cluster.command(node, Command::Join { seeds });
    }
    cluster.run_until(10_000, "both vote", |c| voters(c) == set(4..=6));
}

#[test]
fn only_voter_that_has_restarted_does_not_leave_a_member_behind() {
    for returns in [false, true] {
        let mut cluster = formed_cluster(1, 2, 1);
        (1..=2).for_each(|node| cluster.kill(node));
        cluster.start(1);
        let seeds = vec![address(2)];
        cluster.command(1, Command::Join { seeds });
        cluster.run_until(1_000, "it leads", |c| c.leader() == Some(1));
        let ticket = cluster.command(1, Command::Leave);
        cluster.run_for(500);
        if returns {
            cluster.start(2);
        }
        cluster.run_until(60_000, "an answer", |c| c.answers.contains_key(&ticket));
        let answer = &cluster.answers[&ticket];
        if returns {
            assert_eq!(answer, &Ok(Answer::Left));
            cluster.kill(1);
            cluster.run_until(1_000, "n2 leads", |c| voters(c) == set([2]));
        } else {
            assert_matches!(answer, Err(Refusal::StillVotes { .. }));
        }
    }
}

/// The node leaves, and its process keeps running.
fn leave(cluster: &mut Cluster, node: u64) {
    let ticket = cluster.command(node, Command::Leave);
    cluster.run_until(10_000, "it has left", |c| c.answers.contains_key(&ticket));
    assert_eq!(cluster.answers[&ticket], Ok(Answer::Left));
}

#[test]
fn lease_ends_with_the_leave() {
    for voters in [3, 1] {
        let mut cluster = formed_cluster(voters, voters, 1);
        let role = RoleName::new("work").expect("a name");
        let spec = RoleSpec::new(role.clone(), Placement::Voter);
        let create = control::PlacementCommand::CreateRole(spec);
        let (request, command) = (None, control::Command::Placement(create));
        cluster.command(1, Command::Propose { request, command });
        cluster.run_for(10_000);
        let state = cluster.node(1).view().control().state().role(&role);
        let holder = state.and_then(|it| it.holder).expect("granted").node.0;
        let has_lease = |c: &Cluster| c.node(holder).view().role_lease_end().is_some();
        assert!(has_lease(&cluster));
        leave(&mut cluster, holder);
        assert!(!has_lease(&cluster), "{voters} voters");
        cluster.run_for(5_000);
        assert!(!has_lease(&cluster), "{voters} voters");
        if voters == 1 {
            cluster.command(holder, Command::Join { seeds: Vec::new() });
            cluster.run_until(100, "the last voter has its role again", has_lease);
        }
    }
}

#[test]
fn node_that_has_left_stops_dialling_a_member_that_dies() {
    let mut cluster = formed_cluster(3, 4, 1);
    cluster.run_for(10_000);
    let follower = cluster.leader().expect("gathered") % 3 + 1;
    leave(&mut cluster, 4);
    cluster.kill(follower);
    cluster.run_for(20_000);
    let before = cluster.nodes[&4].recording().events.len();
    cluster.run_for(30_000);
    let events = cluster.nodes[&4].recording().events[before..].iter();
    let dials = events.filter(|(_, it)| matches!(it, Event::DialFailed { .. }));
    assert_eq!(dials.count(), 0);
}

#[test]
fn leave_during_a_partition_becomes_known_after_it() {
    let mut cluster = formed_cluster(3, 4, 1);
    let all_see = |c: &Cluster, state| {
        let known = |node| c.node(node).view().membership().member(NodeId(4));
        (1..=3).all(|node| known(node).is_some_and(|it| it.state == state))
    };
    cluster.cut_off([4]);
    leave(&mut cluster, 4);
    cluster.run_until(30_000, "it counts as dead", |c| all_see(c, State::Dead));
    cluster.run_for(10_000);
    cluster.cut_off([]);
    cluster.run_until(60_000, "it counts as left", |c| all_see(c, State::Left));
}

/// It learns of no deaths, and would raise the alert for a partition.
#[test]
fn node_that_has_left_counts_no_member_as_unreachable() {
    let mut cluster = formed_cluster(3, 5, 1);
    let ticket = cluster.command(5, Command::Leave);
    cluster.run_until(10_000, "n5 has left", |c| c.answers.contains_key(&ticket));
    cluster.kill(4);
    cluster.run_for(10_000);
    assert_eq!(cluster.node(5).view().metrics().members_unreachable, 0);
}
