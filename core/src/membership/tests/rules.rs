//! How a single node merges one update.

use core::assert_matches;

use super::*;

#[test]
fn nothing_is_sent_before_the_start() {
    let mut machine = machine(1, 1);
    let seeds = [address(2)].to_vec();
    let up = Input::LinkUp {
        peer: peer(3, 1),
        address: address(3),
        dialed: false,
    };
    let ping = Message::Ping(Ping {
        probe: 1,
        updates: Vec::new(),
    });
    let inputs = [
        Input::Join { seeds },
        up,
        received(3, ping),
        gossip(3, [update(1, 4, State::Dead)].to_vec()),
        Input::Tick,
    ];
    for input in inputs {
        assert_eq!(step(&mut machine, Time(5), input), []);
    }
    let out = step(&mut machine, Time(9), Input::Started);
    assert_eq!(
        out.last(),
        Some(&Output::Dial {
            address: address(2)
        })
    );
    assert_matches!(sent(&out)[..], [(3, Message::Join(_))], "{out:?}");
}

#[test]
fn join_without_other_seeds_is_answered_at_once() {
    for seeds in [Vec::new(), [address(1)].to_vec()] {
        let mut machine = machine(1, 1);
        step(&mut machine, Time(0), Input::Started);
        let out = step(&mut machine, Time(0), Input::Join { seeds });
        assert_eq!(out, [Output::Joined(JoinOutcome::Accepted)]);
        assert_eq!(machine.deadline(), None);
    }
}

/// The state held of boot 1, the boot and state received, and the expected events.
fn transitions() -> Vec<(State, u64, State, Vec<MemberEvent>)> {
    let died = |boot| MemberEvent::Died {
        peer: peer(2, boot),
        evidence: two_confirmations(),
    };
    let suspected = |boot| MemberEvent::Suspected {
        peer: peer(2, boot),
        evidence: two_confirmations(),
    };
    let left = |boot| MemberEvent::Left {
        peer: peer(2, boot),
    };
    let joined = |boot: u64| {
        MemberEvent::Joined(Member {
            node: NodeId(2),
            incarnation: Incarnation::of_boot(boot),
            state: State::Alive,
            address: address(2),
            zone: None,
            is_witness: false,
            levels: LevelRange::FIRST,
        })
    };
    use State::{Alive, Dead, Left, Suspect};
    [
        (Alive, 1, Alive, Vec::new()),
        (Alive, 1, Suspect, [suspected(1)].to_vec()),
        (Alive, 1, Dead, [died(1)].to_vec()),
        (Alive, 1, Left, [left(1)].to_vec()),
        (Alive, 2, Alive, [left(1), joined(2)].to_vec()),
        (
            Alive,
            2,
            Suspect,
            [left(1), joined(2), suspected(2)].to_vec(),
        ),
        (Alive, 2, Dead, [left(1)].to_vec()),
        (Alive, 2, Left, [left(1)].to_vec()),
        (Suspect, 1, Alive, Vec::new()),
        (Suspect, 1, Suspect, Vec::new()),
        (Suspect, 1, Dead, [died(1)].to_vec()),
        (Suspect, 1, Left, [left(1)].to_vec()),
        (Suspect, 2, Alive, [left(1), joined(2)].to_vec()),
        (Dead, 1, Alive, Vec::new()),
        (Dead, 1, Suspect, Vec::new()),
        (Dead, 1, Left, Vec::new()),
        (Dead, 2, Alive, [joined(2)].to_vec()),
        (Dead, 2, Suspect, [joined(2), suspected(2)].to_vec()),
        (Dead, 2, Left, Vec::new()),
        (Left, 1, Alive, Vec::new()),
        (Left, 1, Dead, Vec::new()),
        (Left, 2, Alive, [joined(2)].to_vec()),
    ]
    .to_vec()
}

#[test]
fn member_events_of_every_transition() {
    for (held, boot, observed, expected) in transitions() {
        let mut machine = knowing(&[2, 3]);
        step(
            &mut machine,
            Time(1),
            gossip(3, [believed(2, 1, held)].to_vec()),
        );
        let repeated_gossip = || gossip(3, [believed(2, boot, observed)].to_vec());
        let out = step(&mut machine, Time(2), repeated_gossip());
        assert_eq!(
            member_events(&out),
            expected,
            "{held:?} then {observed:?} of boot {boot}"
        );
        let again = step(&mut machine, Time(3), repeated_gossip());
        assert_eq!(member_events(&again), [], "a replay says nothing new");
    }
}

#[test]
fn refutation_ends_a_suspicion_and_may_bring_a_new_address() {
    let mut machine = knowing(&[2, 3]);
    step(
        &mut machine,
        Time(1),
        gossip(3, [believed(2, 1, State::Suspect)].to_vec()),
    );
    let mut refuting = update(2, 1, State::Alive);
    refuting.incarnation = refuting.incarnation.above(refuting.incarnation);
    refuting.address = address(9);
    let out = step(&mut machine, Time(2), gossip(3, [refuting].to_vec()));
    let moved = MemberEvent::Moved {
        peer: peer(2, 1),
        address: address(9),
    };
    let refuted = MemberEvent::Refuted { peer: peer(2, 1) };
    assert_eq!(member_events(&out), [refuted, moved]);
}

/// Otherwise a node that first receives the lie would never route a request to the member.
#[test]
fn lie_that_a_member_is_a_witness_and_its_correction_are_reported() {
    let mut machine = knowing(&[2, 3]);
    let mut report = update(2, 1, State::Alive);
    for (is_witness, is_change) in [(true, true), (false, true), (false, false)] {
        report.incarnation = report.incarnation.above(report.incarnation);
        report.is_witness = is_witness;
        let out = step(&mut machine, Time(1), gossip(3, [report.clone()].to_vec()));
        let (peer, address) = (peer(2, 1), address(2));
        let moved = is_change.then_some(MemberEvent::Moved { peer, address });
        assert_eq!(member_events(&out), Vec::from_iter(moved));
    }
}

#[test]
fn only_a_higher_incarnation_revives_a_dead_member() {
    let mut machine = knowing(&[2, 3]);
    step(
        &mut machine,
        Time(1),
        gossip(3, [believed(2, 1, State::Dead)].to_vec()),
    );
    step(
        &mut machine,
        Time(2),
        gossip(2, [update(2, 1, State::Alive)].to_vec()),
    );
    assert_eq!(
        machine.member(NodeId(2)).map(|m| m.state),
        Some(State::Dead)
    );
    let mut higher = update(2, 1, State::Alive);
    higher.incarnation.0 += 1;
    step(&mut machine, Time(3), gossip(2, [higher].to_vec()));
    assert_eq!(
        machine.member(NodeId(2)).map(|m| m.state),
        Some(State::Alive)
    );
}

#[test]
fn death_in_a_full_sync_is_only_a_suspicion_and_a_leave_stays_one() {
    let exchange = |updates| {
        received(
            3,
            Message::JoinReply(JoinReply {
                updates,
                more: false,
            }),
        )
    };
    let mut machine = knowing(&[2, 3, 4, 5]);
    let mut third = update(4, 2, State::Dead);
    third.evidence = Some(Evidence::of(NodeId(4)));
    let updates = [
        believed(2, 1, State::Dead),
        third,
        update(5, 1, State::Left),
    ]
    .to_vec();
    let out = step(&mut machine, Time(1), exchange(updates));
    let expected = [
        MemberEvent::Suspected {
            peer: peer(2, 1),
            evidence: two_confirmations(),
        },
        MemberEvent::Left { peer: peer(4, 1) },
        MemberEvent::Left { peer: peer(5, 1) },
    ];
    assert_eq!(member_events(&out), expected);
    assert_eq!(
        machine.member(NodeId(4)).map(|m| m.state),
        Some(State::Dead)
    );
}

/// Relays confirm each real failure, so an accuser without a confirmation may have been isolated.
#[test]
fn suspicion_needs_a_second_confirmation() {
    let accused_by = |accuser, state| Update {
        evidence: Some(Evidence::of(NodeId(accuser))),
        ..update(2, 1, state)
    };
    for state in [State::Suspect, State::Dead] {
        let mut machine = knowing(&[2, 3, 4]);
        for accuser in [3, 4] {
            let observed = gossip(accuser, [accused_by(accuser, state)].to_vec());
            assert_eq!(member_events(&step(&mut machine, Time(1), observed)), []);
        }
        let observed = gossip(3, [believed(2, 1, State::Suspect)].to_vec());
        assert_eq!(
            member_events(&step(&mut machine, Time(2), observed)).len(),
            1
        );
        // After that, one more report of the death is enough.
        let observed = gossip(5, [accused_by(5, State::Dead)].to_vec());
        let died = member_events(&step(&mut machine, Time(3), observed));
        assert_matches!(died[..], [MemberEvent::Died { .. }]);
    }
    // Where relays send no negative answers, one accuser is enough.
    let mut machine = knowing(&[2, 3]);
    machine.config.lifeguard.nacks = false;
    let observed = gossip(3, [accused_by(3, State::Dead)].to_vec());
    let suspected = member_events(&step(&mut machine, Time(1), observed));
    assert_matches!(suspected[..], [MemberEvent::Suspected { .. }]);
}

/// An unconfirmed suspicion may only mean that this node was isolated.
#[test]
fn unconfirmed_suspicion_is_withdrawn_when_another_member_reports_alive() {
    let mut machine = knowing(&[2]);
    while machine.member(NodeId(2)).unwrap().state != State::Dead {
        let due = machine.deadline().unwrap().at;
        step(&mut machine, due, Input::Tick);
    }
    let now = machine.deadline().unwrap().at;
    // Another unconfirmed suspicion is no sign of life.
    let mut suspicion = update(2, 1, State::Suspect);
    suspicion.evidence = Some(Evidence::of(NodeId(3)));
    let suspicion = gossip(3, [suspicion].to_vec());
    assert_eq!(member_events(&step(&mut machine, now, suspicion)), []);
    let observed = || gossip(3, [update(2, 1, State::Alive)].to_vec());
    let back = member_events(&step(&mut machine, now, observed()));
    assert_matches!(back[..], [MemberEvent::Joined(_)]);
    // With a confirmation it remains until node 2 itself refutes it.
    let dead = gossip(3, [believed(2, 1, State::Dead)].to_vec());
    step(&mut machine, now, dead);
    assert_eq!(member_events(&step(&mut machine, now, observed())), []);
}

#[test]
fn death_that_others_ascribe_to_this_node_is_not_withdrawn() {
    let mut machine = knowing(&[2, 3]);
    let mut dead = update(2, 2, State::Dead);
    dead.evidence = Some(Evidence::of(NodeId(1)));
    for incoming in [dead, update(2, 2, State::Alive)] {
        step(&mut machine, Time(1), gossip(3, [incoming].to_vec()));
        let held = machine.member(NodeId(2)).map(|it| (it.peer(), it.state));
        assert_eq!(held, Some((peer(2, 2), State::Dead)));
    }
}

#[test]
fn node_refutes_its_suspicion_with_a_higher_incarnation_but_not_while_leaving() {
    let mut machine = knowing(&[2, 3]);
    let mut accusation = update(1, 1, State::Suspect);
    accusation.evidence = Some(Evidence::of(NodeId(3)));
    for state in [State::Suspect, State::Dead, State::Left] {
        accusation.state = state;
        accusation.incarnation = Incarnation(machine.incarnation().0 + 4);
        let out = step(
            &mut machine,
            Time(1),
            gossip(2, [accusation.clone()].to_vec()),
        );
        let raised = Incarnation(accusation.incarnation.0 + 1);
        assert_eq!(machine.incarnation(), raised);
        let note = Notice::Refuting {
            accuser: Some(NodeId(3)),
            incarnation: raised,
        };
        assert!(out.contains(&Output::Note(note)));
        let [(2, Message::Gossip(answer))] = &sent(&out)[..] else {
            panic!("{out:?}");
        };
        assert_eq!(
            (answer.updates[0].incarnation, answer.updates[0].state),
            (raised, State::Alive)
        );
    }
    let before = machine.incarnation();
    let stale = step(
        &mut machine,
        Time(2),
        gossip(3, [update(1, 1, State::Suspect)].to_vec()),
    );
    assert_eq!((machine.incarnation(), sent(&stale).len()), (before, 1));
    step(&mut machine, Time(3), Input::Leave);
    accusation.incarnation = before;
    assert_eq!(
        step(&mut machine, Time(4), gossip(2, [accusation].to_vec())),
        []
    );
    assert_eq!(machine.incarnation(), before);
    assert_eq!(
        machine.member(NodeId(1)).map(|m| m.state),
        Some(State::Left)
    );
}

#[test]
fn no_incarnation_is_believed_that_its_node_cannot_have_reached() {
    let mut machine = knowing(&[2, 3]);
    let mut tell = |now, from, node, incarnation, state| {
        let incarnation = Incarnation(incarnation);
        let observed = Update {
            incarnation,
            ..believed(node, 1, state)
        };
        let out = step(&mut machine, Time(now), gossip(from, [observed].to_vec()));
        let member = machine.member(NodeId(node)).map(|it| it.incarnation);
        (fault(&out), member == Some(incarnation))
    };
    let refused = (Some(PeerFault::IncarnationLeap), false);
    let last = u64::MAX;
    for node in [1, 2, 9] {
        for state in [State::Alive, State::Suspect, State::Dead, State::Left] {
            for incarnation in [last, last - 1, 3 << 62, 1 << 24 | 0xff_ffff] {
                assert_eq!(tell(1, 3, node, incarnation, state), refused);
            }
        }
    }
    for incarnation in [last, last - 1, 3 << 62] {
        assert_eq!(tell(1, 2, 2, incarnation, State::Alive), refused);
    }
    // Boots come from the clock, and many nodes may restart at once.
    for (node, boot) in [(9, 179_000_000_000), (9, 179_000_900_000), (2, 1 << 39)] {
        assert_eq!(tell(1, 3, node, boot << 24, State::Alive), (None, true));
    }
    // Beyond any clock, many starts may have passed, but not again and again.
    let starts = |count: u64| ((1 << 39) + count) << 24;
    assert_eq!(tell(1, 3, 2, starts(1_000), State::Alive), (None, true));
    assert_eq!(tell(2, 3, 2, starts(2_000), State::Alive), refused);
    assert_eq!(tell(2, 3, 2, starts(1_016), State::Alive), (None, true));
    let later = SECOND.as_nanos() as u64 + 1;
    assert_eq!(tell(later, 3, 2, starts(2_000), State::Alive), (None, true));
    // A node itself may have had to rise above lies.
    assert_eq!(
        tell(later, 2, 2, starts(1 << 37), State::Alive),
        (None, true)
    );
}

fn connect_node_2(machine: &mut Membership, boot: u64) {
    let up = Input::LinkUp {
        peer: peer(2, boot),
        address: address(2),
        dialed: false,
    };
    step(machine, Time(1), up);
}

#[test]
fn connected_member_becomes_a_witness_only_by_its_own_update() {
    let mut machine = knowing(&[2, 3]);
    connect_node_2(&mut machine, 1);
    let mut report = update(2, 1, State::Alive);
    report.incarnation = report.incarnation.above(report.incarnation);
    report.is_witness = true;
    for (from, is_believed) in [(3, false), (2, true)] {
        step(
            &mut machine,
            Time(2),
            gossip(from, [report.clone()].to_vec()),
        );
        assert_eq!(machine.member(NodeId(2)).unwrap().is_witness, is_believed);
    }
}

#[test]
fn connected_member_is_gone_by_its_own_update_or_with_the_connection() {
    let connected = || {
        let mut machine = knowing(&[2, 3]);
        connect_node_2(&mut machine, 1);
        machine
    };
    let (dead, left) = (believed(2, 1, State::Dead), update(2, 1, State::Left));
    let restarted = update(2, 2, State::Alive);
    let is_gone = |out: &[Output]| {
        let mut member_events = member_events(out).into_iter();
        member_events
            .any(|event| matches!(event, MemberEvent::Left { .. } | MemberEvent::Died { .. }))
    };
    for observed in [dead, left, restarted] {
        let mut machine = connected();
        let out = step(
            &mut machine,
            Time(2),
            gossip(3, [observed.clone()].to_vec()),
        );
        assert!(!is_gone(&out), "{observed:?}: {out:?}");
        if observed.state != State::Dead {
            let out = step(&mut machine, Time(3), Input::LinkDown { node: NodeId(2) });
            assert!(!is_gone(&out), "it may be back in a moment: {out:?}");
            let out = step(&mut machine, Time(3) + lan().probe_timeout, Input::Tick);
            assert!(is_gone(&out), "{observed:?}: {out:?}");
            let out = step(&mut connected(), Time(2), gossip(2, [observed].to_vec()));
            assert!(is_gone(&out), "its own update: {out:?}");
        }
    }
}

#[test]
fn one_member_cannot_keep_a_node_from_refuting() {
    let mut machine = knowing(&[2, 3, 4]);
    let mut refutes = |from| {
        let incarnation = machine.incarnation();
        let death = Update {
            incarnation,
            ..believed(1, 1, State::Dead)
        };
        step(&mut machine, Time(1), gossip(from, [death].to_vec()));
        machine.incarnation() > incarnation
    };
    assert!((0..10).all(|_| refutes(2)));
    assert!(refutes(3), "the second death that counts");
    assert!(!refutes(4), "the third: it flaps");
}

/// Its present boot would end for everybody, and its roles and its vote move.
#[test]
fn one_member_cannot_make_a_node_believe_that_it_has_forgotten_a_boot() {
    let mut machine = knowing(&[2, 3, 4]);
    let own = machine.incarnation();
    let mut tell = |from, state| {
        step(
            &mut machine,
            Time(1),
            gossip(from, [believed(1, 7, state)].to_vec()),
        );
        machine.incarnation()
    };
    for state in [State::Alive, State::Suspect, State::Dead, State::Left] {
        assert_eq!(tell(3, state), own);
    }
    assert!(tell(4, State::Dead) > Incarnation::of_boot(7), "two say so");
}

#[test]
fn report_of_a_later_boot_expires_with_time_or_when_its_sender_leaves() {
    let claim = |from| gossip(from, [believed(1, 7, State::Dead)].to_vec());
    let leave = gossip(3, [update(3, 1, State::Left)].to_vec());
    for (between, later) in [(leave, Time(2)), (Input::Tick, Time(1) + SECOND * 60)] {
        let mut machine = knowing(&[2, 3, 4]);
        let own = machine.incarnation();
        step(&mut machine, Time(1), claim(3));
        step(&mut machine, Time(1), between);
        step(&mut machine, later, claim(4));
        assert_eq!(machine.incarnation(), own, "at {later}");
        step(&mut machine, later, claim(2));
        assert!(machine.incarnation() > Incarnation::of_boot(7));
    }
}

/// The first probe may be lost with a connection that is being replaced.
#[test]
fn connected_suspect_is_probed_twice_before_it_is_declared_dead() {
    let mut machine = knowing(&[2, 3, 4, 5]);
    connect_node_2(&mut machine, 1);
    let accuses = |out: Vec<Output>| {
        sent(&out).into_iter().any(|(to, message)| {
            matches!(message, Message::Ping(ping) if to == 2
                && ping.updates.first().is_some_and(|it| it.state == State::Suspect))
        })
    };
    let lie = gossip(5, [believed(2, 1, State::Dead)].to_vec());
    assert!(accuses(step(&mut machine, Time(2), lie)));
    let timeout = lan().probe_timeout;
    let halfway = Time(2) + timeout / 2;
    assert!(accuses(step(&mut machine, halfway, Input::Tick)));
    step(&mut machine, Time(2) + timeout, Input::Tick);
    let state = machine.member(NodeId(2)).map(|it| it.state);
    assert_eq!(state, Some(State::Dead), "no later than with one probe");
}

/// Node 5 repeats that node 2 is dead, and names confirmers. Node 2 waits before it refutes,
/// because it was declared dead too often.
#[test]
fn connected_member_that_answers_survives_a_forged_death() {
    let mut machine = knowing(&[2, 3, 4, 5]);
    connect_node_2(&mut machine, 1);
    let state = |machine: &Membership| machine.member(NodeId(2)).map(|it| it.state);
    let answer = |out: &[Output]| {
        let ping_of = |(to, message)| {
            let Message::Ping(ping) = message else {
                return None;
            };
            (to == 2).then_some(ping.probe)
        };
        let pings = sent(out).into_iter().filter_map(ping_of);
        let ack = |probe| {
            Message::Ack(Ack {
                probe,
                alive: NodeId(2),
                incarnation: Incarnation::of_boot(1),
                fingerprint: 0,
                updates: Vec::new(),
            })
        };
        pings.map(ack).collect::<Vec<Message>>()
    };
    let lies = || {
        gossip(
            5,
            [believed(2, 1, State::Suspect), believed(2, 1, State::Dead)].to_vec(),
        )
    };
    let mut now = Time(2);
    let mut answers = answer(&step(&mut machine, now, lies()));
    assert!(!answers.is_empty(), "it is asked at once");
    for _ in 0..300 {
        for message in core::mem::take(&mut answers) {
            answers.extend(answer(&step(&mut machine, now, received(2, message))));
        }
        now = now + SECOND / 10;
        answers.extend(answer(&step(&mut machine, now, lies())));
        assert_eq!(state(&machine), Some(State::Suspect), "at {now}");
    }
    // Once it is silent, the same reports are enough.
    now = now + SECOND;
    step(&mut machine, now, lies());
    assert_eq!(state(&machine), Some(State::Dead));
}

/// Node 5 has missed that node 2 was started again, and declares its former boot dead.
#[test]
fn death_of_an_earlier_boot_does_not_shorten_a_suspicion() {
    let mut machine = knowing(&[2, 3, 4, 5]);
    step(
        &mut machine,
        Time(1),
        gossip(2, [believed(2, 2, State::Alive)].to_vec()),
    );
    connect_node_2(&mut machine, 2);
    let state = |machine: &Membership| machine.member(NodeId(2)).map(|it| it.state);
    step(
        &mut machine,
        Time(2),
        gossip(5, [believed(2, 2, State::Suspect)].to_vec()),
    );
    assert_eq!(state(&machine), Some(State::Suspect));
    step(
        &mut machine,
        Time(3),
        gossip(5, [believed(2, 1, State::Dead)].to_vec()),
    );
    step(&mut machine, Time(3) + SECOND * 9 / 10, Input::Tick);
    assert_eq!(state(&machine), Some(State::Suspect));
}

#[test]
fn two_nodes_that_declared_each_other_dead_reconcile_in_three_messages() {
    let mut net = Net::joined(2);
    let now = net.now;
    for (observer, other) in [(1, 2), (2, 1)] {
        let machine = net.nodes.get_mut(&NodeId(observer)).unwrap();
        step(
            machine,
            now,
            gossip(other, [believed(other, 1, State::Dead)].to_vec()),
        );
        net.observed.remove(&(NodeId(observer), NodeId(other)));
    }
    let before = net.messages;
    net.send(
        NodeId(1),
        NodeId(2),
        Message::Gossip(Gossip {
            updates: Vec::new(),
        }),
    );
    net.run(Duration::from_millis(50));
    net.assert_all_alive(2);
    assert!(
        net.messages - before <= 8,
        "{} messages",
        net.messages - before
    );
}
