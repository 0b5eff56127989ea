//! Bounds on what a peer can cause.

use core::ops::Range;

use super::*;

#[test]
fn invalid_messages_are_peer_faults_and_change_nothing() {
    let mut machine = knowing(&[2, 3]);
    let too_many: Vec<Update> = (10..=266).map(|n| update(n, 1, State::Alive)).collect();
    assert_eq!(too_many.len(), UPDATES_MAX + 1);
    let messages = [
        Message::Gossip(Gossip {
            updates: too_many.clone(),
        }),
        Message::Join(Join {
            updates: too_many,
            more: false,
        }),
    ];
    for message in messages {
        let out = step(&mut machine, Time(1), received(2, message));
        assert_eq!(
            (fault(&out), out.len()),
            (Some(PeerFault::TooManyUpdates), 1)
        );
    }
    for probe in [0, 7, u64::MAX] {
        let ack = Message::Ack(Ack {
            probe,
            alive: NodeId(2),
            incarnation: Incarnation::of_boot(1),
            fingerprint: 0,
            updates: Vec::new(),
        });
        let nack = Message::Nack(Nack { probe });
        for message in [ack, nack] {
            let out = step(&mut machine, Time(2), received(2, message));
            assert_eq!(
                (fault(&out), out.len()),
                (Some(PeerFault::UnexpectedAck), 1)
            );
        }
    }
    assert_eq!(machine.members().count(), 3);
}

#[test]
fn indirect_probes_and_early_connections_are_bounded() {
    let mut machine = knowing(&[2]);
    let mut refused = 0;
    for requester in 100..1_100 {
        let request = Message::PingReq(PingReq {
            probe: 1,
            target: NodeId(2),
            updates: Vec::new(),
        });
        let out = step(&mut machine, Time(0), received(requester, request));
        refused += usize::from(
            sent(&out)
                .iter()
                .any(|(_, m)| matches!(m, Message::Nack(_))),
        );
    }
    assert_eq!(refused, 1_000 - 256);
}

#[test]
fn the_queue_and_the_table_stay_bounded_under_churn() {
    let mut machine = knowing(&[2, 3]);
    machine.config.tombstones_max = 100;
    let states = [State::Alive, State::Suspect, State::Dead, State::Left];
    let mut random = Seed::from_number(4).stream(Stream::Plan);
    for boot in 0..10_000 {
        let node = random.within(10..=209);
        let observed = update(node, 2 + boot / 100, states[random.index(4)]);
        step(&mut machine, Time(1), gossip(3, [observed].to_vec()));
    }
    let waiting = machine.queue.take(usize::MAX, 1).len();
    assert!(waiting <= 202, "{waiting} updates are waiting");
    assert!(machine.members().count() <= 203);
}

#[test]
fn more_members_than_the_maximum_are_a_fault() {
    let mut machine = knowing(&[2, 3]);
    // Only a cluster that grows fast has room for that many.
    add_members(&mut machine, Time(1), 20_000..20_600);
    let ids: Vec<u64> = (10..10 + MEMBERS_MAX as u64).collect();
    let mut faults = 0;
    for ids in ids.chunks(UPDATES_MAX) {
        let updates = ids.iter().map(|n| update(*n, 1, State::Alive));
        let out = step(&mut machine, Time(1), gossip(3, updates.collect()));
        faults += usize::from(fault(&out) == Some(PeerFault::TooManyMembers));
    }
    assert_eq!((machine.members().count(), faults), (MEMBERS_MAX, 3));
    // Whether the others exist or not: a node that sends its own entry is admitted.
    let joining_node = update(8, 1, State::Alive);
    let out = step(
        &mut machine,
        Time(1),
        gossip(3, [joining_node.clone()].to_vec()),
    );
    assert_eq!(fault(&out), Some(PeerFault::TooManyMembers));
    let out = step(&mut machine, Time(1), gossip(8, [joining_node].to_vec()));
    assert_eq!(
        (fault(&out), machine.member(NodeId(8)).is_some()),
        (None, true)
    );
    assert_eq!(machine.members().count(), MEMBERS_MAX);
    step(
        &mut machine,
        Time(2),
        gossip(3, [believed(2, 1, State::Dead)].to_vec()),
    );
    let out = step(
        &mut machine,
        Time(2),
        gossip(3, [update(7, 1, State::Alive)].to_vec()),
    );
    assert_eq!(
        (fault(&out), machine.member(NodeId(2))),
        (None, None),
        "the dead make room"
    );
}

#[test]
fn full_sync_is_paged_and_an_unknown_peer_is_asked_once_per_period() {
    let mut machine = knowing(&[2]);
    add_members(&mut machine, Time(0), 3..61);
    report(&mut machine, Time(0), 4, 61..301, State::Alive);
    add_members(&mut machine, Time(0), 301..501);
    report(&mut machine, Time(0), 3, 301..501, State::Left);
    let join = Message::Join(Join {
        updates: [update(900, 1, State::Alive)].to_vec(),
        more: false,
    });
    let out = step(&mut machine, Time(0), received(900, join));
    let pages: Vec<(usize, u64, bool)> = sent(&out)
        .into_iter()
        .filter_map(|(to, message)| match message {
            Message::JoinReply(page) if to == 900 => {
                Some((page.updates.len(), page.updates[0].node.0, page.more))
            }
            Message::JoinReply(_)
            | Message::Ping(_)
            | Message::Ack(_)
            | Message::PingReq(_)
            | Message::Nack(_)
            | Message::Join(_)
            | Message::Gossip(_)
            | Message::Sync(_)
            | Message::SyncReply(_)
            | Message::JoinRejected(_) => None,
        })
        .collect();
    assert_eq!(pages, [(256, 1, true), (245, 257, false)]);
    let joins = |out: &[Output]| {
        let messages = sent(out);
        messages
            .iter()
            .filter(|(_, m)| matches!(m, Message::Join(_)))
            .count()
    };
    let period = lan().probe_interval;
    for (at, expected) in [(Time(1), 2), (Time(2), 0), (Time(1) + period, 2)] {
        let out = step(&mut machine, at, gossip(901, Vec::new()));
        assert_eq!(joins(&out), expected, "at {at}");
    }
}

/// Each node introduces itself.
fn add_members(machine: &mut Membership, now: Time, nodes: Range<u64>) {
    for node in nodes {
        report(machine, now, node, node..node + 1, State::Alive);
    }
}

/// `from` reports the nodes in this state.
fn report(machine: &mut Membership, now: Time, from: u64, nodes: Range<u64>, state: State) {
    for node in nodes {
        let updates = [believed(node, 1, state)].to_vec();
        step(machine, now, gossip(from, updates));
    }
}

/// Honest members pass on what a liar invents, so the sender must not matter.
#[test]
fn invented_members_are_bounded_over_all_senders_and_all_time() {
    let mut machine = knowing(&[2]);
    add_members(&mut machine, Time(0), 3..5);
    for (minute, from) in (0..30).zip([2, 3, 4].into_iter().cycle()) {
        let (now, first) = (Time(1) + SECOND * 60 * minute, u64::from(minute + 1) * 100);
        report(&mut machine, now, from, first..first + 100, State::Alive);
        let live = machine.live_addresses().filter(|(node, _)| node.0 >= 100);
        let live: Vec<_> = live.collect();
        assert_eq!(live.len(), if minute < 2 { 8 } else { 0 });
        for (node, _) in live {
            report(&mut machine, now, from, node.0..node.0 + 1, State::Left);
        }
    }
    assert_eq!(machine.members().count(), 4 + 16);
    assert!(machine.stats().hearsay_ignored > 2_000);
}

#[test]
fn revived_and_dead_invented_members_are_bounded() {
    let mut machine = knowing(&[2]);
    report(&mut machine, Time(1), 2, 100..1_100, State::Dead);
    assert_eq!(machine.lost(), 64);
    let revived = (100..164).map(|node| update(node, 2, State::Alive));
    step(&mut machine, Time(1), gossip(2, revived.collect()));
    assert_eq!(machine.live_others(), 1 + 8);
}

#[test]
fn real_member_joins_a_table_full_of_invented_ones_and_allows_more_ids() {
    let mut machine = knowing(&[2]);
    for node in 100..116 {
        report(&mut machine, Time(1), 2, node..node + 1, State::Alive);
        report(&mut machine, Time(1), 2, node..node + 1, State::Left);
    }
    report(&mut machine, Time(1), 2, 8..10, State::Alive);
    assert_eq!(machine.live_others(), 1);
    add_members(&mut machine, Time(1), 8..9);
    report(&mut machine, Time(1), 2, 9..20, State::Alive);
    let live: Vec<u64> = machine.live_addresses().map(|it| it.0.0).collect();
    assert_eq!(live, [2, 8, 9, 10, 11, 12]);
}

#[test]
fn room_for_hearsay_grows_with_first_contacts_for_a_minute() {
    let hearsay_taken_after = |wait| {
        let mut machine = knowing(&[2]);
        add_members(&mut machine, Time(0), 3..42);
        report(&mut machine, Time(0) + wait, 2, 100..2_100, State::Alive);
        let members = machine.members();
        members.filter(|it| machine.is_hearsay(it.node)).count()
    };
    assert_eq!(hearsay_taken_after(SECOND * 59), 8 + 32 * (40 - 24));
    assert_eq!(hearsay_taken_after(SECOND * 60), 8);
}

#[test]
fn node_without_room_pings_the_members_that_it_has_taken_once() {
    let mut machine = knowing(&[2]);
    let mut pinged = |nodes: Range<u64>| {
        let updates = nodes.map(|node| update(node, 1, State::Alive)).collect();
        let messages = sent(&step(&mut machine, Time(1), gossip(2, updates)));
        let pings = messages
            .iter()
            .filter(|it| matches!(it.1, Message::Ping(_)));
        pings.map(|it| it.0).collect::<Vec<_>>()
    };
    assert_eq!(pinged(100..108), []);
    assert_eq!(pinged(108..120), (100..108).collect::<Vec<_>>());
    assert_eq!(pinged(120..130), []);
}

/// A node that has got a list of this many members from node 2, its seed.
fn joined(dialed: bool, listed: u64) -> Membership {
    let mut machine = machine(1, 1);
    let (peer, address) = (peer(2, 1), address(2));
    let seeds = [address].to_vec();
    let up = Input::LinkUp {
        peer,
        address,
        dialed,
    };
    let updates = (2..2 + listed).map(|node| update(node, 1, State::Alive));
    let (updates, more) = (updates.collect(), false);
    let list = received(2, Message::JoinReply(JoinReply { updates, more }));
    let unknown_peer = gossip(2, Vec::new());
    let join = Input::Join { seeds };
    for input in [Input::Started, join, up, unknown_peer, list] {
        step(&mut machine, Time(0), input);
    }
    machine
}

#[test]
fn joining_node_takes_a_whole_list_only_from_a_seed_that_it_dialled() {
    assert_eq!(joined(true, 200).live_others(), 200);
    assert_eq!(joined(false, 200).live_others(), 1 + 8 + 1);
}

#[test]
fn joining_node_takes_the_whole_list_of_the_seed_that_answers_first() {
    for first in [2, 3] {
        let mut machine = machine(1, 1);
        let seeds = [2, 3].map(address).to_vec();
        let up = |node| Input::LinkUp {
            peer: peer(node, 1),
            address: address(node),
            dialed: true,
        };
        let updates = (2..202).map(|node| update(node, 1, State::Alive));
        let (updates, more) = (updates.collect(), false);
        let list = received(first, Message::JoinReply(JoinReply { updates, more }));
        for input in [Input::Started, Input::Join { seeds }, up(2), up(3), list] {
            step(&mut machine, Time(0), input);
        }
        assert_eq!(machine.live_others(), 200, "n{first}");
    }
}

/// Otherwise each restart would add to the invented members.
#[test]
fn seed_of_a_small_cluster_adds_limited_room_for_hearsay() {
    for (listed, room) in [(40, 9), (100, 0), (200, 9)] {
        let mut machine = joined(true, listed);
        play(&mut machine, Time(0) + SECOND);
        report(&mut machine, Time(0) + SECOND, 2, 500..600, State::Alive);
        let taken = machine.members().filter(|it| it.node.0 >= 500);
        assert_eq!(taken.count(), room, "{listed} members");
        assert!(machine.is_hearsay(NodeId(3)));
    }
}

#[test]
fn invented_members_are_no_relays_and_do_not_delay_dials_of_real_dead_ones() {
    let mut machine = knowing(&[2]);
    add_members(&mut machine, Time(0), 3..9);
    report(&mut machine, Time(0), 2, 100..108, State::Alive);
    report(&mut machine, Time(0), 2, 200..264, State::Dead);
    report(&mut machine, Time(0), 2, 8..9, State::Dead);
    let (mut relays, mut dials) = (Vec::new(), Vec::new());
    while let Some(due) = machine.deadline().filter(|it| it.at < Time(0) + SECOND * 2) {
        let out = step(&mut machine, due.at, Input::Tick);
        let asked = sent(&out).into_iter();
        relays.extend(asked.filter_map(|(to, it)| matches!(it, Message::PingReq(_)).then_some(to)));
        dials.extend(
            out.into_iter()
                .filter(|it| matches!(it, Output::Dial { .. })),
        );
    }
    assert!(relays.len() >= 3 && relays.iter().all(|it| *it < 8));
    let address = address(8);
    assert!(dials.contains(&Output::Dial { address }), "{dials:?}");
}

#[test]
fn unhealthy_node_finds_invented_members_as_fast_as_a_healthy_one() {
    let mut net = Net::joined(3);
    let invented = (100..108).map(|node| update(node, 1, State::Alive));
    net.step(NodeId(1), gossip(2, invented.collect()));
    net.nodes.values_mut().for_each(|it| it.health.worsen(8));
    net.run(SECOND * 25);
    net.assert_all_alive(3);
}

/// Otherwise the two nodes answer each other without a pause.
#[test]
fn repeated_report_of_a_death_in_a_later_boot_is_answered_once_per_probe_timeout() {
    let mut machine = knowing(&[2, 3, 4]);
    let mut answers = |millis| {
        let lie = gossip(2, [believed(1, 5, State::Dead)].to_vec());
        let out = step(&mut machine, Time::from_millis(millis), lie);
        let is_answer = |it: &(u64, Message)| matches!(it, (2, Message::Gossip(_)));
        sent(&out).into_iter().filter(is_answer).count()
    };
    assert_eq!([1, 2, 3, 501, 502].map(&mut answers), [1, 0, 0, 1, 0]);
}

/// For any messages in any order: no panic, member events alternate, and no timer stays due.
#[test]
fn any_input_is_accepted() {
    for seed in 0..40 {
        let mut random = Seed::from_number(seed).stream(Stream::Plan);
        let mut machine = machine(1, 2);
        let mut observed = Observed::default();
        let mut now = Time(0);
        for _ in 0..400 {
            let late = random.index(4) == 0;
            now = now + Duration::from_millis(random.below(if late { 4_000 } else { 200 }));
            let input = any_input(&mut random);
            let out = step(&mut machine, now, input);
            member_events(&out)
                .iter()
                .for_each(|event| check(&mut observed, NodeId(1), event));
            assert!(machine.deadline().is_none_or(|due| due.at > now));
            for member in machine.members().filter(|member| member.node != NodeId(1)) {
                let key = (NodeId(1), member.node);
                let expected = member
                    .state
                    .is_live()
                    .then_some((member.incarnation.boot(), member.state == State::Suspect));
                assert_eq!(
                    observed.get(&key).copied(),
                    expected,
                    "the member events match the table"
                );
            }
        }
    }
}

fn any_input(random: &mut Random) -> Input {
    let states = [State::Alive, State::Suspect, State::Dead, State::Left];
    let updates: Vec<Update> = (0..random.below(4))
        .map(|_| {
            let mut observed = update(random.within(1..=6), 1, states[random.index(4)]);
            let edge = [0, u64::MAX, u64::MAX - 1][random.index(3)];
            let usual = random.within(1..=3) << 24 | random.below(3);
            observed.incarnation = Incarnation(if random.chance(10) { edge } else { usual });
            let accuser = NodeId(random.below(7));
            let confirmations = (0..random.below(5)).map(NodeId).collect();
            let evidence = Evidence {
                accuser,
                confirmations,
                health: 0,
            };
            observed.evidence = random.chance(500).then_some(evidence);
            observed.address = address(random.within(1..=8));
            observed
        })
        .collect();
    let node = NodeId(random.within(1..=7));
    let probe = (2 << 24) + random.below(40);
    let more = random.chance(300);
    let message = match random.below(14) {
        0 | 1 => Message::Ping(Ping { probe, updates }),
        2 | 3 => Message::Ack(Ack {
            probe,
            alive: NodeId(random.within(1..=7)),
            incarnation: Incarnation(random.within(1..=3) << 24),
            fingerprint: random.below(2),
            updates,
        }),
        4 => Message::PingReq(PingReq {
            probe,
            target: NodeId(random.within(1..=7)),
            updates,
        }),
        5 => Message::Nack(Nack { probe }),
        6 => Message::Join(Join { updates, more }),
        7 if random.chance(300) => Message::Sync(Sync {
            parts: [0, random.word()].repeat([PARTS / 2, 3][random.index(2)]),
            updates,
        }),
        7 if random.chance(300) => Message::SyncReply(SyncReply {
            parts: random.word(),
            asks: random.chance(500),
            updates,
            more,
        }),
        7 => Message::JoinReply(JoinReply { updates, more }),
        8 => {
            let at = address(random.within(1..=8));
            let peer = Peer { node, boot: 1 };
            let dialed = random.chance(500);
            return Input::LinkUp {
                peer,
                address: at,
                dialed,
            };
        }
        9 => return Input::LinkDown { node },
        10 => return Input::Tick,
        11 if random.chance(200) => return Input::Leave,
        11 => return Input::Started,
        12 => {
            let seeds = (0..random.below(3)).map(|n| address(n + 1)).collect();
            return Input::Join { seeds };
        }
        _ => Message::Gossip(Gossip { updates }),
    };
    Input::Received {
        from: node,
        message,
    }
}

/// The first page may hold nothing but nodes that have left.
#[test]
fn join_ends_with_the_last_page() {
    let mut machine = machine(1, 1);
    let (peer, address, dialed) = (peer(2, 1), address(2), true);
    let (seeds, up) = (
        [address].into(),
        Input::LinkUp {
            peer,
            address,
            dialed,
        },
    );
    for input in [Input::Started, Input::Join { seeds }, up] {
        step(&mut machine, Time(0), input);
    }
    for (node, more) in [(2, true), (900, false)] {
        let updates = [update(node, 1, State::Alive)].into();
        let page = received(2, Message::JoinReply(JoinReply { updates, more }));
        let out = step(&mut machine, Time(0), page);
        assert_eq!(out.contains(&Output::Joined(JoinOutcome::Accepted)), !more);
    }
}
