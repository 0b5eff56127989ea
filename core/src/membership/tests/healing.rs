//! Healing of partitions.

use core::assert_matches;

use super::*;

#[test]
fn node_that_lost_its_incarnation_rejoins() {
    let mut net = Net::default();
    net.start(1, 7, &[]);
    net.start(2, 7, &[1]);
    net.run(SECOND * 5);
    net.crash(2);
    net.start(2, 1, &[1]);
    net.run(SECOND * 20);
    net.assert_all_alive(2);
    let seen = net.nodes[&NodeId(1)]
        .member(NodeId(2))
        .map(|m| m.incarnation);
    assert_eq!(seen, Some(net.nodes[&NodeId(2)].incarnation()));
}

#[test]
fn partition_heals_after_both_sides_declared_each_other_dead() {
    for (count, apart) in [(2, 30), (3, 60), (4, 600), (8, 60), (9, 3_600)] {
        let mut net = Net::joined(count);
        let (left, right): (Vec<u64>, Vec<u64>) = (1..=count).partition(|n| *n <= count / 2);
        net.block(&left, &right);
        net.run(SECOND * apart);
        for (a, b) in left
            .iter()
            .flat_map(|a| right.iter().map(move |b| (*a, *b)))
        {
            assert_eq!(
                (net.state(a, b), net.state(b, a)),
                (Some(State::Dead), Some(State::Dead))
            );
        }
        net.blocked.clear();
        net.run(SECOND * 20);
        net.assert_all_alive(count);
        let healed = net.now;
        net.run(SECOND * 60);
        assert!(
            net.member_events.iter().all(|(at, _, _)| *at < healed),
            "and then it is quiet"
        );
    }
}

/// It has accused everybody meanwhile, and nobody could confirm it.
#[test]
fn node_that_returns_from_isolation_causes_no_suspicion_among_others() {
    let others = || (1..=4).map(NodeId);
    for (seconds, breaks) in [2, 4, 8, 30, 60, 600]
        .into_iter()
        .flat_map(|it| [(it, true), (it, false)])
    {
        let mut net = Net::joined(5);
        let cut = net.now;
        if breaks {
            net.block(&[5], &[1, 2, 3, 4]);
        }
        for other in others() {
            net.muted.extend([(NodeId(5), other), (other, NodeId(5))]);
        }
        net.run(SECOND * seconds);
        net.blocked.clear();
        net.muted.clear();
        net.run(SECOND * 20);
        net.assert_all_alive(5);
        let among_others = |it: &&(Time, NodeId, MemberEvent)| {
            let (at, who, event) = it;
            *at > cut && others().any(|it| it == *who) && others().any(|it| it == event.peer().node)
        };
        let found: Vec<_> = net.member_events.iter().filter(among_others).collect();
        assert!(found.is_empty(), "after {seconds} s: {found:?}");
    }
}

#[test]
fn partition_heals_over_connections_that_never_broke() {
    let mut net = Net::joined(6);
    let pairs = |net: &mut Net| {
        for (a, b) in (1..=3).flat_map(|a| (4..=6).map(move |b| (NodeId(a), NodeId(b)))) {
            net.muted.insert((a, b));
            net.muted.insert((b, a));
        }
    };
    pairs(&mut net);
    net.run(SECOND * 120);
    assert_eq!(
        (net.state(1, 6), net.state(6, 1)),
        (Some(State::Dead), Some(State::Dead))
    );
    net.muted.clear();
    net.run(SECOND * 20);
    net.assert_all_alive(6);
}

#[test]
fn one_way_cut_and_bridge_end_as_one_cluster() {
    let mut net = Net::joined(5);
    // Nobody receives from node 1, though it receives from everyone; and 2 and 3 are connected only
    // through others.
    for other in (2..=5).map(NodeId) {
        net.muted.insert((NodeId(1), other));
    }
    net.block(&[2], &[3]);
    net.run(SECOND * 100);
    assert_eq!(net.state(4, 1), Some(State::Dead));
    assert_eq!(
        (net.state(4, 2), net.state(4, 3)),
        (Some(State::Alive), Some(State::Alive))
    );
    net.muted.clear();
    net.blocked.clear();
    net.run(SECOND * 20);
    net.assert_all_alive(5);
}

#[test]
fn single_survivor_rejoins_with_every_node_that_returns() {
    let mut net = Net::joined(4);
    net.block(&[1], &[2, 3, 4]);
    net.run(SECOND * 60);
    assert!((2..=4).all(|n| net.state(1, n) == Some(State::Dead)));
    assert!(
        net.nodes[&NodeId(1)].deadline().is_some(),
        "it keeps dialling"
    );
    let before = net.dials.len();
    net.run(SECOND * 80);
    let tries = net.dials[before..]
        .iter()
        .filter(|(_, who, _)| *who == NodeId(1))
        .count();
    assert!((16..=44).contains(&tries), "two per 4 to 8 s, not {tries}");
    net.blocked.clear();
    net.run(SECOND * 20);
    net.assert_all_alive(4);
}

#[test]
fn late_or_isolated_seed_is_found() {
    let mut net = Net::default();
    net.start(2, 1, &[1]);
    net.run(SECOND * 60);
    let refused: Vec<_> = net
        .answers
        .iter()
        .map(|(at, _, it)| (*at, it.clone()))
        .collect();
    assert_eq!(
        refused,
        [(
            Time::from_millis(10_000),
            Output::Joined(JoinOutcome::NobodyAnswered)
        )]
    );
    net.start(1, 1, &[]);
    net.run(SECOND * 3 / 2);
    net.assert_all_alive(2);
    // The seed leaves gracefully, and its next boot has no seeds of its own.
    net.step(NodeId(1), Input::Leave);
    net.run(SECOND * 5);
    net.crash(1);
    net.start(1, 2, &[]);
    net.run(SECOND * 10);
    net.assert_all_alive(2);
}

/// Random cuts, mutings, crashes, restarts and leaves; then all heals, and everyone agrees on who
/// is there.
#[test]
fn random_faults_end_in_one_cluster() {
    for seed in 0..30 {
        let mut random = Seed::from_number(seed).stream(Stream::Plan);
        let count = random.within(2..=7);
        let mut net = Net::joined(count);
        let mut boots = [1; 8];
        net.rough = Some(Seed::from_number(seed).stream(Stream::Network));
        for _ in 0..random.within(3..=25) {
            random_faults(&mut net, &mut random, count, &mut boots);
            let calm = random.below(12_000);
            net.run(Duration::from_millis(calm));
        }
        net.blocked.clear();
        net.muted.clear();
        net.rough = None;
        for node in 1..=count {
            let machine = net.nodes.get(&NodeId(node));
            let stands = machine.is_some_and(|it| it.lifecycle == Lifecycle::Running);
            if machine.is_none() {
                boots[node as usize] += 1;
                net.start(node, boots[node as usize], &[seed_of(node)]);
            } else if !stands {
                let seeds = [address(seed_of(node))].to_vec();
                net.step(NodeId(node), Input::Join { seeds });
            }
        }
        net.run(SECOND * 40);
        net.assert_all_alive(count);
        for machine in net.nodes.values() {
            let observed = |node| net.nodes[&node].incarnation();
            assert!(
                machine.members().all(|m| m.incarnation == observed(m.node)),
                "seed {seed}"
            );
            assert!(machine.queue.is_empty(), "seed {seed}: it is quiet at last");
        }
        let faults = net
            .notes
            .iter()
            .filter(|(_, it)| matches!(it, Notice::PeerFault { .. }));
        assert_eq!(
            faults.count(),
            0,
            "seed {seed}: honest nodes commit no faults"
        );
    }
}

/// Node 1 is the seed of all others: members that left are not dialled, so boots that know no
/// members need a common seed.
fn seed_of(node: u64) -> u64 {
    if node == 1 { 2 } else { 1 }
}

fn random_faults(net: &mut Net, random: &mut Random, count: u64, boots: &mut [u64; 8]) {
    let node = random.within(1..=count);
    let other = random.within(1..=count);
    let seed = seed_of(node);
    match random.below(9) {
        0 | 1 => {
            let (left, right): (Vec<u64>, Vec<u64>) = (1..=count).partition(|_| random.chance(500));
            net.block(&left, &right);
        }
        2 | 3 => {
            net.muted.insert((NodeId(node), NodeId(other)));
        }
        4 => net.blocked.clear(),
        5 => net.muted.clear(),
        6 => net.crash(node),
        7 if !net.nodes.contains_key(&NodeId(node)) => {
            boots[node as usize] += 1;
            net.start(node, boots[node as usize], &[seed]);
        }
        7 => net.break_link(NodeId(node), NodeId(other)),
        _ => net.step(NodeId(node), Input::Leave),
    }
}

#[test]
fn join_through_another_name_of_a_connected_member_is_answered() {
    let mut machine = machine(2, 1);
    step(&mut machine, Time(0), Input::Started);
    let up = Input::LinkUp {
        peer: peer(1, 1),
        address: address(1),
        dialed: false,
    };
    step(&mut machine, Time(0), up);
    let (node, address) = (NodeId(1), address(9));
    let seeds = [address].to_vec();
    let out = step(&mut machine, Time(0), Input::Join { seeds });
    assert!(out.contains(&Output::Dial { address }));
    let out = step(&mut machine, Time(1), Input::Alias { node, address });
    assert_matches!(&sent(&out)[..], [(1, Message::Join(_))], "{out:?}");
    let reply = Message::JoinReply(JoinReply {
        updates: [update(1, 1, State::Alive)].to_vec(),
        more: false,
    });
    let out = step(&mut machine, Time(2), received(1, reply));
    assert!(out.contains(&Output::Joined(JoinOutcome::Accepted)));
    let rejoin = machine.rejoin.deadline();
    assert_eq!(rejoin, None, "the seed is not dialled again");
}

/// The seed's own connection replaces the one that the join dials, and the seed starts no sync with
/// a member that it knows.
#[test]
fn join_asks_a_known_seed_that_has_dialled_at_the_same_time() {
    let mut machine = knowing(&[2, 3]);
    let seeds = [address(2)].to_vec();
    step(&mut machine, Time(0), Input::Join { seeds });
    for node in [3, 2] {
        let (peer, address, dialed) = (peer(node, 1), address(node), false);
        let out = step(
            &mut machine,
            Time(1),
            Input::LinkUp {
                peer,
                address,
                dialed,
            },
        );
        let asks = sent(&out).iter().any(|it| matches!(it.1, Message::Join(_)));
        assert_eq!(asks, node == 2);
    }
}

/// What a name resolves to replaces what it resolved to before: members that moved are found, and
/// addresses that other processes may have by now are left alone.
#[test]
fn discovered_addresses_are_tried_until_their_source_takes_them_back() {
    let mut net = Net::default();
    net.start(1, 1, &[]);
    let found = |addresses: &[u64]| Input::Discovered {
        source: 7,
        addresses: addresses.iter().map(|node| address(*node)).collect(),
    };
    net.step(NodeId(1), found(&[1, 8, 9]));
    let at_once: Vec<_> = net.dials.iter().map(|(_, _, at)| *at).collect();
    assert_eq!(at_once, [address(8), address(9)], "never its own address");
    net.run(SECOND * 60);
    net.dials.clear();
    net.step(NodeId(1), found(&[2]));
    net.run(SECOND * 60);
    assert!(net.dials.len() > 4 && net.dials.iter().all(|(_, _, at)| *at == address(2)));
    net.start(2, 1, &[]);
    net.run(SECOND * 20);
    net.assert_all_alive(2);

    let flood: Vec<u64> = (100..5000).collect();
    net.step(NodeId(1), found(&flood));
    net.step(
        NodeId(1),
        Input::Discovered {
            source: 8,
            addresses: [address(3)].to_vec(),
        },
    );
    net.dials.clear();
    net.run(SECOND);
    assert!(
        net.dials.iter().all(|(_, _, at)| *at != address(3)),
        "the room is taken"
    );
    net.step(NodeId(1), found(&[]));
    net.dials.clear();
    net.run(SECOND * 60);
    assert_eq!(net.dials, [], "nobody is missing");
}

#[test]
fn seed_is_dialled_again_when_its_node_has_moved() {
    let mut net = Net::joined(2);
    let moved = Update {
        address: address(9),
        ..update(1, 2, State::Alive)
    };
    let machine = net.nodes.get_mut(&NodeId(2)).unwrap();
    step(machine, net.now, Input::LinkDown { node: NodeId(1) });
    step(machine, net.now, gossip(1, [moved].to_vec()));
    let out = step(machine, net.now + SECOND, Input::Tick);
    let address = address(1);
    assert!(out.contains(&Output::Dial { address }), "{out:?}");
}

#[test]
fn seed_is_dialled_until_every_source_has_taken_it_back() {
    let found = |source, addresses: &[u64]| Input::Discovered {
        source,
        addresses: addresses.iter().map(|node| address(*node)).collect(),
    };
    let seek = || Input::Seek {
        address: address(9),
    };
    let (first, second) = (|| found(1, &[9]), || found(2, &[9]));
    let cases = [
        ([first(), seek(), found(1, &[])].to_vec(), true),
        ([seek(), first(), found(1, &[])].to_vec(), true),
        ([first(), second(), found(1, &[])].to_vec(), true),
        ([first(), second(), found(2, &[])].to_vec(), true),
        (
            [first(), second(), found(1, &[]), found(2, &[])].to_vec(),
            false,
        ),
    ];
    for (inputs, is_dialled) in cases {
        let mut net = Net::default();
        net.start(1, 1, &[]);
        for input in inputs.clone() {
            net.step(NodeId(1), input);
        }
        net.dials.clear();
        net.run(SECOND * 60);
        assert_eq!(!net.dials.is_empty(), is_dialled, "{inputs:?}");
    }
}

/// Node 3 sends the nodes `to` these states of node 2, one after the other.
fn lie(net: &mut Net, to: &[u64], lies: &[(Incarnation, State)]) {
    for &(incarnation, state) in lies {
        for node in to {
            let update = Update {
                incarnation,
                ..believed(2, 1, state)
            };
            net.step(NodeId(*node), gossip(3, [update].to_vec()));
        }
    }
}

fn assert_node_2_is_known_as_it_is(net: &Net, boot: u64) {
    let own = net.nodes[&NodeId(2)].incarnation();
    assert_eq!(own.boot(), boot);
    for machine in net.nodes.values() {
        let seen = machine
            .member(NodeId(2))
            .map(|it| (it.incarnation, it.state));
        assert_eq!(seen, Some((own, State::Alive)));
    }
}

/// Each leap is possible for the others, and their sum is not for node 2, which never refutes it.
#[test]
fn node_corrects_an_accusation_that_it_cannot_reach() {
    let mut net = Net::joined(4);
    let high = Incarnation::of_boot(1).0 + (1 << 16);
    let lies = [
        (Incarnation(high), State::Alive),
        (Incarnation(high + 16), State::Suspect),
    ];
    lie(&mut net, &[1, 4], &lies);
    net.run(SECOND * 20);
    assert_node_2_is_known_as_it_is(&net, 1);
}

#[test]
fn node_returns_after_lies_about_a_boot_that_it_cannot_reach() {
    let mut net = Net::joined(4);
    net.crash(2);
    net.run(SECOND * 20);
    let lies = [0, 16].map(|more| (Incarnation::of_boot((1 << 39) + more), State::Left));
    lie(&mut net, &[1, 4], &lies);
    net.run(SECOND * 5);
    net.start(2, 2, &[1]);
    net.run(SECOND * 30);
    assert_node_2_is_known_as_it_is(&net, 2);
}

#[test]
fn node_that_has_used_up_its_refutations_stays_in_its_boot() {
    let mut net = Net::joined(4);
    let last = Incarnation(Incarnation::of_boot(2).0 - 1);
    let victim = net.nodes.get_mut(&NodeId(2)).unwrap();
    victim.become_alive_above(Incarnation(last.0 - 1));
    net.run(SECOND * 5);
    lie(&mut net, &[1, 2, 4], &[(last, State::Suspect)]);
    net.run(SECOND * 20);
    assert_node_2_is_known_as_it_is(&net, 1);
}

#[test]
fn correction_brings_the_true_address() {
    let mut machine = knowing(&[2, 3]);
    let truth = update(2, 1, State::Alive);
    for leap in [1 << 16, (1 << 16) + 16] {
        let lie = Update {
            incarnation: Incarnation(truth.incarnation.0 + leap),
            address: address(9),
            ..truth.clone()
        };
        step(&mut machine, Time(1), gossip(3, [lie].to_vec()));
    }
    let node = truth.node;
    machine.learn_incarnation(Time(2), node, node, truth.incarnation);
    step(&mut machine, Time(3), gossip(2, [truth].to_vec()));
    assert_eq!(machine.member(node).map(|it| it.address), Some(address(2)));
}

#[test]
fn leaps_of_others_do_not_keep_a_node_from_refuting() {
    let mut machine = knowing(&[2, 3]);
    let incarnation = Incarnation(Incarnation::of_boot(1).0 + 32);
    let leaps = [update(2, 1, State::Alive), believed(1, 1, State::Suspect)];
    let leaps = leaps.map(|it| Update { incarnation, ..it });
    step(&mut machine, Time(1), gossip(3, leaps.to_vec()));
    assert!(machine.incarnation() > incarnation);
}

#[test]
fn old_dead_members_do_not_delay_healing() {
    let mut net = Net::joined(3);
    // The seed would heal the partition.
    net.crash(1);
    for machine in net.nodes.values_mut() {
        let like = machine.member(NodeId(2)).unwrap();
        for n in 100..1100 {
            let (node, address, state) = (NodeId(n), address(n), State::Dead);
            machine.set_member(Member {
                node,
                address,
                state,
                ..like.clone()
            });
        }
    }
    net.run(SECOND * 60);
    net.block(&[2], &[3]);
    net.run(SECOND * 120);
    assert_eq!(net.state(2, 3), Some(State::Dead));
    net.blocked.clear();
    net.run(SECOND * 120);
    assert_eq!(net.state(2, 3), Some(State::Alive));
}

#[test]
fn leave_missed_during_a_partition_is_learnt_afterwards() {
    let mut net = Net::joined(5);
    net.block(&[4], &[1, 2, 3, 5]);
    net.step(NodeId(5), Input::Leave);
    net.run(SECOND * 60);
    net.crash(5);
    net.blocked.clear();
    net.run(SECOND * 60);
    assert_eq!(net.state(4, 5), Some(State::Left));
}

#[test]
fn nodes_that_have_both_left_join_each_other_again() {
    for seed_of_first in [2, 1] {
        let mut net = Net::joined(2);
        for node in [2, 1] {
            net.step(NodeId(node), Input::Leave);
            net.run(SECOND * 10);
        }
        for (node, seed) in [(2, 1), (1, seed_of_first)] {
            let seeds = [address(seed)].to_vec();
            net.step(NodeId(node), Input::Join { seeds });
            net.run(SECOND * 20);
        }
        net.assert_all_alive(2);
    }
}

#[test]
fn address_given_again_is_dialled_until_somebody_answers() {
    let mut machine = knowing(&[2]);
    let (node, address) = (NodeId(2), address(9));
    step(&mut machine, Time(0), Input::Seek { address });
    step(&mut machine, Time(0), Input::Alias { node, address });
    assert!(machine.rejoin.deadline().is_none());
    step(&mut machine, Time(0), Input::Seek { address });
    assert!(machine.rejoin.deadline().is_some());
}

#[test]
fn request_for_parts_of_the_table_does_not_end_a_join() {
    let mut machine = machine(1, 1);
    let seeds = [address(2)].to_vec();
    step(&mut machine, Time(0), Input::Started);
    step(&mut machine, Time(0), Input::Join { seeds });
    let mut ends_join = |asks| {
        let reply = SyncReply {
            parts: 1,
            asks,
            more: false,
            updates: Vec::new(),
        };
        let out = step(
            &mut machine,
            Time(1),
            received(3, Message::SyncReply(reply)),
        );
        out.contains(&Output::Joined(JoinOutcome::Accepted))
    };
    assert!(!ends_join(true));
    assert!(ends_join(false));
}

#[test]
fn changing_source_starves_no_seed() {
    let found = |source, nodes: core::ops::Range<u64>| Input::Discovered {
        source,
        addresses: nodes.map(address).collect(),
    };
    let mut net = Net::joined(2);
    net.step(NodeId(1), found(1, 100..130));
    net.run(SECOND * 60);
    net.dials.clear();
    for round in 200..210 {
        net.step(NodeId(1), found(2, round..round + 1));
        net.run(SECOND * 30);
    }
    assert!(net.dials.iter().any(|(_, _, at)| *at == address(129)));
}

#[test]
fn leave_reaches_a_connected_node_that_still_counts_as_dead() {
    let mut machine = knowing(&[2]);
    play(&mut machine, Time(0) + SECOND * 60);
    assert_eq!(machine.table.state(NodeId(2)), Some(State::Dead));
    let (peer, address, dialed) = (peer(2, 2), address(2), false);
    let now = Time(0) + SECOND * 60;
    step(
        &mut machine,
        now,
        Input::LinkUp {
            peer,
            address,
            dialed,
        },
    );
    let updates = [update(1, 1, State::Left)].into();
    let leave = Message::Gossip(Gossip { updates });
    assert_eq!(sent(&step(&mut machine, now, Input::Leave)), [(2, leave)]);
}
