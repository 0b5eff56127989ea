//! Mixed-version clusters: rolling upgrades, and nodes whose build is too old.

mod harness;

use std::assert_matches;

use harness::{Cluster, address};
use quorate_core::control::{self, Effect, Outcome, Refused};
use quorate_core::id::NodeId;
use quorate_core::level::{Incompatible, Level, LevelRange, RaiseRefused};
use quorate_core::membership::{Reason, State};
use quorate_core::node::{Action, Answer, Command, Event, Refusal};
use quorate_core::notice::Notice;
use quorate_core::raft::{self, InstallSnapshot, Unconfirmed};
use quorate_core::time::Time;
use quorate_core::wire::Message;

const OLD: LevelRange = LevelRange::FIRST;
const NEW: LevelRange = LevelRange::OURS;

fn ask(cluster: &mut Cluster, node: u64, command: Command) -> Result<Answer, Refusal> {
    let ticket = cluster.command(node, command);
    cluster.run_until(20_000, "an answer", |c| c.answers.contains_key(&ticket));
    cluster.answers[&ticket].clone()
}

fn join(cluster: &mut Cluster, node: u64) -> Result<Answer, Refusal> {
    let seeds = vec![address(node % 3 + 1)];
    ask(cluster, node, Command::Join { seeds })
}

fn raise(cluster: &mut Cluster, node: u64, to: u8) -> Outcome {
    let command = control::Command::RaiseLevel { to: Level(to) };
    let request = None;
    match ask(cluster, node, Command::Propose { request, command }) {
        Ok(Answer::Applied { outcome, .. }) => outcome,
        other => panic!("{other:?}"),
    }
}

fn read(cluster: &mut Cluster, node: u64) -> Result<Answer, Refusal> {
    let key = "k".to_string();
    ask(cluster, node, Command::ReadLatest { key })
}

fn level_of(cluster: &Cluster, node: u64) -> Level {
    cluster.node(node).view().status().level
}

fn three_nodes(build: LevelRange) -> Cluster {
    let mut cluster = Cluster::of_build(3, 5, build);
    for node in 1..=3 {
        assert_eq!(join(&mut cluster, node), Ok(Answer::Joined));
    }
    settle(&mut cluster);
    cluster
}

/// Runs until there is one leader and every node has applied all committed entries.
fn settle(cluster: &mut Cluster) {
    cluster.run_until(20_000, "a leader whom all follow", |c| {
        let leader = c.leader().map(|leader| c.node(leader).view().status());
        let follows = |node: u64| {
            let status = c.node(node).view().status();
            leader.as_ref().is_some_and(|leader| {
                leader.commit.0 > 0 && [leader.applied, status.applied] == [leader.commit; 2]
            })
        };
        leader.as_ref().is_some_and(|leader| leader.has_quorum) && (1..=3).all(follows)
    });
}

#[test]
fn level_can_be_raised_only_after_all_nodes_are_upgraded() {
    let mut cluster = three_nodes(OLD);
    cluster.build = NEW;
    for node in 1..=3 {
        assert_eq!(level_of(&cluster, node), Level(1));
        let leader = cluster.leader().expect("settled");
        let refused = raise(&mut cluster, node, 2);
        let ours = cluster.node(leader).view().config().levels;
        let why = match refused {
            Err(Refused::Level(why)) => why,
            other => panic!("{other:?}"),
        };
        match why {
            RaiseRefused::Unknown(knows) => assert_eq!((knows, ours), (OLD, OLD)),
            RaiseRefused::Unsupported { node: old, knows } => {
                assert!(knows == OLD && old.0 >= node, "{why}");
            }
            RaiseRefused::InForce(_) | RaiseRefused::Unconnected(_) => panic!("{why}"),
        }
        cluster.kill(node);
        cluster.start(node);
        assert_eq!(join(&mut cluster, node), Ok(Answer::Joined));
        settle(&mut cluster);
    }
    let leader = cluster.leader().expect("settled");
    let follower = leader % 3 + 1;
    let refused = Refusal::NotConfirmed {
        leader: Some(NodeId(leader)),
        why: Unconfirmed::Level,
    };
    assert_eq!(read(&mut cluster, follower), Err(refused));
    assert!(read(&mut cluster, leader).is_ok());

    let unknown = RaiseRefused::Unknown(NEW);
    assert_eq!(
        raise(&mut cluster, follower, 3),
        Err(Refused::Level(unknown))
    );
    assert_eq!(raise(&mut cluster, follower, 2), Ok(Effect::LevelRaised));
    let again = RaiseRefused::InForce(Level(2));
    assert_eq!(raise(&mut cluster, leader, 2), Err(Refused::Level(again)));
    assert_eq!(raise(&mut cluster, leader, 1), Err(Refused::Level(again)));
    settle(&mut cluster);
    for node in 1..=3 {
        assert_eq!(level_of(&cluster, node), Level(2));
        let level = Level(2);
        let notice = Notice::LevelRaised { level };
        let all = cluster.notices.iter();
        assert_eq!(all.filter(|it| it.1 == node && it.2 == notice).count(), 1);
    }
    assert!(read(&mut cluster, follower).is_ok());
}

#[test]
fn level_is_not_raised_while_an_old_learner_may_come_back_from_an_outage() {
    let mut cluster = three_nodes(OLD);
    cluster.start(4);
    assert_eq!(join(&mut cluster, 4), Ok(Answer::Joined));
    cluster.build = NEW;
    for node in 1..=3 {
        cluster.kill(node);
        cluster.start(node);
        assert_eq!(join(&mut cluster, node), Ok(Answer::Joined));
        settle(&mut cluster);
    }
    cluster.run_until(10_000, "n1 and n2 know of the upgrades", |c| {
        let knows = |node, other| {
            let member = c.node(node).view().membership().member(NodeId(other));
            member.is_some_and(|it| it.levels == NEW)
        };
        (1..=2).all(|node| (1..=3).all(|other| knows(node, other)))
    });
    // Both n1 and n2 have long been without a leader when they declare n4 dead.
    cluster.kill(3);
    cluster.cut_off([1]);
    cluster.run_for(3_000);
    cluster.kill(4);
    cluster.run_for(60_000);
    cluster.cut_off([]);
    cluster.run_until(60_000, "a leader", |c| c.leader().is_some());
    let leader = cluster.leader().expect("elected");
    let (node, knows) = (NodeId(4), OLD);
    let learner = cluster.node(leader).view().membership().member(node);
    assert_eq!(learner.map(|it| it.state), Some(State::Dead));
    let refused = Refused::Level(RaiseRefused::Unsupported { node, knows });
    assert_eq!(raise(&mut cluster, leader, 2), Err(refused));
    cluster.run_for(6_000);
    assert_eq!(raise(&mut cluster, leader, 2), Ok(Effect::LevelRaised));
}

#[test]
fn only_voter_that_has_restarted_waits_for_its_old_learner_before_it_raises_the_level() {
    let mut cluster = Cluster::of_build(1, 5, OLD);
    cluster.start(2);
    let seeds = vec![address(1)];
    let joined = ask(&mut cluster, 2, Command::Join { seeds });
    assert_eq!(joined, Ok(Answer::Joined));
    cluster.run_for(1_000);
    cluster.build = NEW;
    cluster.kill(1);
    cluster.cut_off([2]);
    cluster.start(1);
    let (request, command) = (None, control::Command::RaiseLevel { to: Level(2) });
    let ticket = cluster.command(1, Command::Propose { request, command });
    cluster.run_for(2_000);
    cluster.cut_off([]);
    assert_eq!(join(&mut cluster, 1), Ok(Answer::Joined));
    cluster.run_until(20_000, "an answer", |c| c.answers.contains_key(&ticket));
    let (node, knows) = (NodeId(2), OLD);
    let refused = Refused::Level(RaiseRefused::Unsupported { node, knows });
    assert_eq!(raise(&mut cluster, 1, 2), Err(refused));
}

#[test]
fn joining_node_of_an_older_build_is_rejected_until_it_is_upgraded() {
    let mut cluster = three_nodes(NEW);
    assert_eq!(level_of(&cluster, 1), Level(2), "its founder's newest");
    cluster.build = OLD;
    cluster.start(4);
    let incompatible = Incompatible {
        level: Level(2),
        knows: OLD,
    };
    let rejected = Refusal::JoinRejected(Reason::Level(incompatible));
    assert_eq!(join(&mut cluster, 4), Err(rejected));
    cluster.run_for(20_000);
    let node = NodeId(4);
    let notice = Notice::Incompatible { node, incompatible };
    assert!(cluster.notices.iter().any(|it| it.1 != 4 && it.2 == notice));
    for other in 1..=3 {
        let view = cluster.node(other).view();
        assert_eq!(view.membership().member(node), None);
    }
    // The log may reach it over one of its connections; then it halts.
    assert_eq!(level_of(&cluster, 4), Level(1));
    assert!(cluster.halted.values().all(|it| *it == incompatible));

    cluster.kill(4);
    cluster.build = NEW;
    cluster.start(4);
    assert_eq!(join(&mut cluster, 4), Ok(Answer::Joined));
    cluster.run_until(20_000, "it has the log", |c| level_of(c, 4) == Level(2));
}

#[test]
fn node_halts_on_an_unsupported_level_in_its_own_log() {
    let mut cluster = Cluster::new(1, 5);
    cluster.run_until(5_000, "it leads", |c| level_of(c, 1) == Level(2));
    cluster.kill(1);
    cluster.build = OLD;
    cluster.start(1);
    cluster.run_until(5_000, "it halts", |c| !c.halted.is_empty());
    let incompatible = Incompatible {
        level: Level(2),
        knows: OLD,
    };
    assert_eq!(cluster.halted[&1], incompatible);
    let silent = cluster.command(1, Command::Status);
    cluster.run_for(5_000);
    assert!(!cluster.answers.contains_key(&silent));
    assert_eq!(cluster.node(1).deadline(), None);
    assert_eq!(level_of(&cluster, 1), Level(1), "it has not applied it");
}

#[test]
fn node_halts_on_a_snapshot_of_an_unsupported_level_and_does_not_acknowledge_it() {
    let mut newer = three_nodes(NEW);
    for _ in 0..20 {
        let (request, command) = (None, control::Command::Barrier);
        assert!(ask(&mut newer, 1, Command::Propose { request, command }).is_ok());
    }
    assert!(ask(&mut newer, 1, Command::Backup { offset: 0 }).is_ok());
    let snapshot = newer.node(1).view().raft().snapshot().expect("the backup");
    // A newer build also writes data that this build cannot decode.
    let (meta, state) = (snapshot.meta(), [snapshot.state(), &b"new"[..]].concat());
    let snapshot = raft::Snapshot::new(meta.index, meta.term, meta.voters.clone(), state.into());

    let older = three_nodes(OLD);
    let leader = older.leader().expect("settled");
    let mut follower = older.node(leader % 3 + 1).clone();
    let link = follower.view().link(NodeId(leader)).expect("connected");
    let message = Message::Raft(raft::Message::InstallSnapshot(Box::new(InstallSnapshot {
        term: follower.view().status().term,
        round: 1,
        commit: snapshot.meta().index,
        part: snapshot.part(0, snapshot.state().len()),
    })));
    let (now, mut actions) = (Time::from_millis(older.now), Vec::new());
    follower.step(now, Event::Received { link, message }, &mut actions);
    assert_matches!(actions.last(), Some(Action::Halt(_)), "{actions:?}");
}
