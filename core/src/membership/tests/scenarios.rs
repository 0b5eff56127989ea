//! Joins, crashes and leaves in a whole cluster.

use core::assert_matches;

use super::*;

#[test]
fn five_nodes_join_through_one_seed() {
    let net = Net::joined(5);
    let joined: Vec<_> = net
        .answers
        .iter()
        .map(|(_, node, it)| (node.0, it.clone()))
        .collect();
    assert_eq!(joined.len(), 5);
    assert!(
        joined
            .iter()
            .all(|(_, answer)| *answer == Output::Joined(JoinOutcome::Accepted))
    );
    assert!(
        net.answers
            .iter()
            .all(|(at, _, _)| *at <= Time::from_millis(10))
    );
    let last = net.member_events.iter().map(|(at, _, _)| *at).max();
    assert!(
        last < Some(Time::from_millis(2_000)),
        "everyone knows everyone by {last:?}"
    );
    assert!(
        net.nodes
            .values()
            .all(|n| n.queue.is_empty() && !n.gossip_timer.is_set())
    );
    assert!(
        net.nodes.values().all(|n| n.rejoin.deadline().is_none()),
        "nobody is missing"
    );
}

#[test]
fn sixty_join_at_once() {
    let mut net = Net::default();
    for node in 1..=60 {
        net.start(node, 1, if node == 1 { &[] } else { &[1] });
    }
    net.run(SECOND * 5);
    net.assert_all_alive(60);
}

#[test]
fn idle_cluster_has_no_suspicion_and_two_messages_per_second() {
    let mut net = Net::joined(8);
    let before = net.messages;
    net.run(SECOND * 600);
    net.assert_all_alive(8);
    for machine in net.nodes.values() {
        let stats = machine.stats();
        assert_eq!((stats.suspect_count, stats.failed_ping_count), (0, 0));
        assert!(
            stats.ping_count > 590 && stats.ping_count - stats.ack_count <= 1,
            "{stats:?}"
        );
        assert_eq!(stats.topology_changes, 7);
    }
    let sent = net.messages - before;
    assert!(sent <= 600 * 8 * 2 + 16, "{sent} messages");
    assert_eq!(net.notes, []);
}

#[test]
fn crash_is_suspected_then_declared_dead_everywhere_in_time() {
    for count in [2, 3, 5, 9] {
        let mut net = Net::joined(count);
        let crashed = net.now;
        net.crash(2);
        net.run(SECOND * 12);
        for observer in (1..=count).filter(|n| *n != 2) {
            let observed = net.about(observer, 2, crashed);
            let peer = Peer {
                node: NodeId(2),
                boot: 1,
            };
            let [
                (at, MemberEvent::Suspected { peer: suspect, .. }),
                (died, MemberEvent::Died { peer: dead, .. }),
            ] = &observed[..]
            else {
                panic!("{observer}: {observed:?}");
            };
            assert_eq!((*suspect, *dead), (peer, peer));
            let span = died.since(*at);
            assert!(span >= SECOND && span <= SECOND * 3, "{span:?}");
            assert!(
                died.since(crashed) <= SECOND * 5,
                "{count}: {:?}",
                died.since(crashed)
            );
        }
    }
}

#[test]
fn crash_without_broken_connections_is_detected_by_probing() {
    let mut net = Net::joined(5);
    let crashed = net.now;
    for other in [1, 2, 4, 5].map(NodeId) {
        net.muted.insert((NodeId(3), other));
        net.muted.insert((other, NodeId(3)));
    }
    net.run(SECOND * 10);
    for observer in [1, 2, 4, 5] {
        assert_eq!(net.state(observer, 3), Some(State::Dead));
        let observed = net.about(observer, 3, crashed);
        assert_matches!(
            observed[..],
            [
                (_, MemberEvent::Suspected { .. }),
                (_, MemberEvent::Died { .. })
            ]
        );
    }
}

#[test]
fn slow_member_refutes_its_suspicion() {
    let mut net = Net::joined(5);
    let slow = net.now;
    for other in [1, 2, 4, 5].map(NodeId) {
        net.muted.insert((NodeId(3), other));
    }
    while !net
        .member_events
        .iter()
        .any(|(_, _, event)| matches!(event, MemberEvent::Suspected { .. }))
    {
        net.run(SECOND / 10);
    }
    net.muted.clear();
    net.run(SECOND * 10);
    net.assert_all_alive(5);
    assert!(
        !net.member_events
            .iter()
            .any(|(_, _, event)| matches!(event, MemberEvent::Died { .. }))
    );
    let suspecting = (1..=5)
        .filter(|n| !net.about(*n, 3, slow).is_empty())
        .count();
    assert!(suspecting > 0);
    for observer in [1, 2, 4, 5] {
        let observed = net.about(observer, 3, slow);
        let refuted = matches!(
            observed[..],
            [
                (_, MemberEvent::Suspected { .. }),
                (_, MemberEvent::Refuted { .. })
            ]
        );
        assert!(observed.is_empty() || refuted, "{observed:?}");
    }
    let raised = net.nodes[&NodeId(3)].incarnation();
    assert!(raised > Incarnation::of_boot(1));
    let refuting = |(node, note): &(NodeId, Notice)| {
        *node == NodeId(3)
            && matches!(
                note,
                Notice::Refuting {
                    accuser: Some(_),
                    ..
                }
            )
    };
    assert!(net.notes.iter().any(refuting));
}

#[test]
fn indirect_probes_save_a_member_whose_direct_path_is_cut() {
    let mut net = Net::joined(5);
    for (a, b) in [(1, 2), (2, 1)] {
        net.muted.insert((NodeId(a), NodeId(b)));
    }
    net.run(SECOND * 120);
    net.assert_all_alive(5);
    assert!(
        net.nodes
            .values()
            .all(|machine| machine.stats().suspect_count == 0)
    );
    assert_eq!(net.notes, []);
}

#[test]
fn graceful_leave_is_seen_as_left_and_never_as_dead() {
    let mut net = Net::joined(5);
    let leaving = net.now;
    net.step(NodeId(4), Input::Leave);
    net.run(SECOND);
    let answers: Vec<_> = net
        .answers
        .iter()
        .filter(|(at, _, _)| *at >= leaving)
        .collect();
    assert_matches!(
        answers[..],
        [(_, NodeId(4), Output::LeaveDone)],
        "{answers:?}"
    );
    net.run(SECOND * 30);
    for observer in [1, 2, 3, 5] {
        let observed = net.about(observer, 4, leaving);
        assert_matches!(
            observed[..],
            [(_, MemberEvent::Left { .. })],
            "{observed:?}"
        );
        assert_eq!(net.state(observer, 4), Some(State::Left));
    }
    assert_eq!(net.nodes[&NodeId(4)].deadline(), None);
    assert!(
        net.dials
            .iter()
            .all(|(at, _, to)| *at < leaving || *to != address(4))
    );
}

#[test]
fn leave_reaches_every_connected_member_of_a_large_cluster() {
    let mut net = Net::joined(100);
    let leaving = net.now;
    // All have joined through n1, so they are connected to it.
    net.step(NodeId(1), Input::Leave);
    net.run(SECOND);
    for observer in 2..=100 {
        let observed = net.about(observer, 1, leaving);
        let has_left = matches!(observed[..], [(_, MemberEvent::Left { .. })]);
        assert!(has_left, "n{observer}: {observed:?}");
    }
}

#[test]
fn leave_then_join_in_one_process() {
    let mut net = Net::joined(4);
    net.step(NodeId(4), Input::Leave);
    net.run(SECOND * 20);
    assert_eq!(net.state(1, 4), Some(State::Left));
    let back = net.now;
    let seeds = [address(2)].to_vec();
    net.step(NodeId(4), Input::Join { seeds });
    net.run(SECOND * 10);
    net.assert_all_alive(4);
    let answers: Vec<_> = net
        .answers
        .iter()
        .filter(|(at, _, _)| *at >= back)
        .collect();
    assert_matches!(
        answers[..],
        [(_, NodeId(4), Output::Joined(JoinOutcome::Accepted))],
        "{answers:?}"
    );
}

#[test]
fn leave_of_a_lone_node_ends_at_once_and_an_isolated_one_at_its_timeout() {
    let mut net = Net::default();
    net.start(1, 1, &[]);
    net.step(NodeId(1), Input::Leave);
    assert_eq!(net.answers.last().map(|it| &it.2), Some(&Output::LeaveDone));
    let mut net = Net::joined(3);
    net.nodes
        .get_mut(&NodeId(1))
        .unwrap()
        .config
        .retransmit_factor = 1_000;
    let leaving = net.now;
    net.step(NodeId(1), Input::Leave);
    net.run(SECOND * 10);
    let done = net.answers.last().unwrap();
    assert_eq!(
        (done.0, &done.2),
        (leaving + lan().leave_timeout, &Output::LeaveDone)
    );
}

#[test]
fn restart_reports_left_of_the_old_boot_before_joined_of_the_new_one() {
    let mut net = Net::joined(5);
    net.crash(3);
    let restarted = net.now;
    net.start(3, 2, &[1]);
    net.run(SECOND * 10);
    net.assert_all_alive(5);
    for observer in [1, 2, 4, 5] {
        let observed = net.about(observer, 3, restarted);
        let tail = &observed[observed.len() - 2..];
        let [
            (_, MemberEvent::Left { peer }),
            (_, MemberEvent::Joined(member)),
        ] = tail
        else {
            panic!("{observer}: {observed:?}");
        };
        assert_eq!((peer.boot, member.peer().boot), (1, 2));
    }
}

#[test]
fn flapping_connections_and_pauses_cause_no_death() {
    let mut net = Net::joined(5);
    let before: u64 = net.nodes.values().map(|n| n.stats().ping_count).sum();
    for _ in 0..1_000 {
        net.break_link(NodeId(1), NodeId(2));
        net.run(SECOND / 50);
    }
    net.assert_all_alive(5);
    let pings: u64 = net.nodes.values().map(|n| n.stats().ping_count).sum();
    assert!(
        pings - before <= 5 * 20 * 2,
        "{} probes in 20 s",
        pings - before
    );
    let each: Vec<u64> = net
        .nodes
        .values()
        .map(|n| n.stats().suspect_count)
        .collect();
    assert_eq!(each, [0; 5]);
}

#[test]
fn node_suspects_nobody_after_a_pause() {
    let mut net = Net::joined(5);
    let paused = net.nodes.remove(&NodeId(3)).unwrap();
    net.run(SECOND * 20);
    assert_eq!(net.state(1, 3), Some(State::Dead));
    let woken = net.now;
    net.nodes.insert(NodeId(3), paused);
    net.run(SECOND * 20);
    net.assert_all_alive(5);
    let accused = |(at, _, event): &&(Time, NodeId, MemberEvent)| {
        let by_third = |evidence: &Evidence| evidence.accuser == NodeId(3);
        *at >= woken
            && matches!(event, MemberEvent::Suspected { evidence, .. } if by_third(evidence))
    };
    assert_eq!(net.member_events.iter().find(accused), None);
}

#[test]
fn same_seed_gives_the_same_run() {
    let run = || {
        let mut net = Net::joined(6);
        net.crash(2);
        net.run(SECOND * 7);
        net.start(2, 2, &[3]);
        net.run(SECOND * 7);
        (net.member_events, net.messages, net.nodes)
    };
    assert_eq!(run(), run());
}

#[test]
fn killed_processes_are_dead_within_milliseconds_if_their_machines_report_it() {
    let mut net = Net::joined(8);
    net.refuses = true;
    let killed = net.now;
    net.crash(3);
    net.crash(6);
    net.run(LATENCY * 20);
    for observer in [1, 2, 4, 5, 7, 8] {
        for dead in [3, 6] {
            let reported = net.about(observer, dead, killed);
            assert_eq!(net.state(observer, dead), Some(State::Dead), "{reported:?}");
        }
    }
    net.start(3, 2, &[1]);
    net.run(SECOND);
    assert_eq!(net.state(2, 3), Some(State::Alive));
}
