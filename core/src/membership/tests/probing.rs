//! Direct and indirect probes of a single node.

use core::assert_matches;

use super::*;

#[test]
fn only_the_target_or_a_relay_may_answer_a_probe() {
    let mut machine = knowing(&[2]);
    let pinged = play(&mut machine, Time::from_millis(1_000));
    let [(at, 2, Message::Ping(ping))] = &pinged[..] else {
        panic!("{pinged:?}");
    };
    let ack = |alive| {
        Message::Ack(Ack {
            probe: ping.probe,
            alive: NodeId(alive),
            incarnation: Incarnation::of_boot(1),
            fingerprint: 0,
            updates: Vec::new(),
        })
    };
    for (from, alive) in [(2, 3), (3, 3), (3, 2)] {
        let out = step(&mut machine, *at, received(from, ack(alive)));
        assert_eq!(fault(&out), Some(PeerFault::UnexpectedAck));
    }
    assert_eq!(fault(&step(&mut machine, *at, received(2, ack(2)))), None);
    assert_eq!(machine.stats().ack_count, 1);
    assert_eq!(
        fault(&step(&mut machine, *at, received(2, ack(2)))),
        None,
        "only a repetition"
    );
    assert_eq!(machine.stats().ack_count, 1);
}

#[test]
fn answer_to_a_later_ping_ends_a_probe() {
    let mut machine = knowing(&[2]);
    let began = play(&mut machine, Time::from_millis(1_000))[0].0;
    let measuring = step(&mut machine, began, Input::Measure { node: NodeId(2) });
    let [(2, Message::Ping(later))] = &sent(&measuring)[..] else {
        panic!("{measuring:?}");
    };
    let ack = Ack {
        probe: later.probe,
        alive: NodeId(2),
        incarnation: Incarnation::of_boot(1),
        fingerprint: 0,
        updates: Vec::new(),
    };
    step(&mut machine, began, received(2, Message::Ack(ack)));
    play(&mut machine, began + lan().probe_interval);
    assert_eq!(machine.stats().failed_ping_count, 0);
}

#[test]
fn probe_is_repeated_over_a_connection_that_replaces_another() {
    let mut machine = knowing(&[2]);
    let began = play(&mut machine, Time::from_millis(1_000))[0].0;
    let up = Input::LinkUp {
        peer: machine.member(NodeId(2)).unwrap().peer(),
        address: address(2),
        dialed: false,
    };
    let first = sent(&step(&mut machine, began, up.clone()));
    assert_eq!(first, [], "the ping has waited for this connection");
    let second = sent(&step(&mut machine, began, up));
    assert_matches!(second[..], [(2, Message::Ping(_))]);
}

#[test]
fn nack_of_a_member_that_was_not_asked_does_not_end_a_probe() {
    let mut machine = knowing(&[2, 3]);
    let pinged = play(&mut machine, Time::from_millis(1_000));
    let (at, target, Message::Ping(ping)) = &pinged[0] else {
        panic!("{pinged:?}");
    };
    let nack = Message::Nack(Nack { probe: ping.probe });
    let out = step(&mut machine, *at, received(5 - target, nack));
    assert_eq!(member_events(&out), []);
    assert_eq!(
        (machine.stats().failed_ping_count, machine.health()),
        (0, 0)
    );
}

#[test]
fn unanswered_probe_leads_to_indirect_probes_then_to_suspicion() {
    let mut machine = knowing(&[2]);
    let first = play(&mut machine, Time::from_millis(1_000));
    let began = first[0].0;
    let others = (3..=9).map(|n| update(n, 1, State::Alive)).collect();
    step(&mut machine, began, gossip(2, others));
    let rest = play(&mut machine, began + Duration::from_millis(999));
    let asked: Vec<_> = rest
        .iter()
        .filter_map(|(at, to, message)| match message {
            Message::PingReq(request) => Some((at.since(began), *to, request.target)),
            Message::Ping(_)
            | Message::Ack(_)
            | Message::Nack(_)
            | Message::Join(_)
            | Message::JoinReply(_)
            | Message::Gossip(_)
            | Message::Sync(_)
            | Message::SyncReply(_)
            | Message::JoinRejected(_) => None,
        })
        .collect();
    assert_eq!(asked.len(), 3);
    assert!(asked.iter().all(|(after, to, target)| {
        *after == lan().probe_timeout && *to != 2 && *target == NodeId(2)
    }));
    assert_eq!(
        machine.member(NodeId(2)).map(|m| m.state),
        Some(State::Alive)
    );
    let out = step(&mut machine, began + lan().probe_interval, Input::Tick);
    let event = MemberEvent::Suspected {
        peer: peer(2, 1),
        // Three silent relays raise the accuser's own health score.
        evidence: Evidence {
            health: 3,
            ..Evidence::of(NodeId(1))
        },
    };
    assert_eq!(member_events(&out), [event]);
    assert_eq!(machine.stats().failed_ping_count, 1);
}

#[test]
fn ping_tells_a_suspect_that_it_is_suspected() {
    let mut machine = knowing(&[2]);
    step(
        &mut machine,
        Time(1),
        gossip(3, [believed(2, 1, State::Suspect)].to_vec()),
    );
    machine.queue.clear();
    let pinged = play(&mut machine, Time::from_millis(1_000));
    let (_, 2, Message::Ping(ping)) = &pinged[0] else {
        panic!("{pinged:?}");
    };
    let about: Vec<_> = ping
        .updates
        .iter()
        .map(|it| (it.node.0, it.state))
        .collect();
    assert_eq!(about, [(2, State::Suspect)]);
}

#[test]
fn indirect_probe_returns_an_ack_or_a_nack_in_time() {
    let request = |probe| {
        let target = NodeId(2);
        let updates = Vec::new();
        Message::PingReq(PingReq {
            probe,
            target,
            updates,
        })
    };
    let mut machine = knowing(&[2, 3]);
    let out = step(&mut machine, Time(0), received(3, request(41)));
    let [(2, Message::Ping(ping))] = &sent(&out)[..] else {
        panic!("{out:?}");
    };
    let ack = |probe| {
        Message::Ack(Ack {
            probe,
            alive: NodeId(2),
            incarnation: Incarnation::of_boot(1),
            fingerprint: 0,
            updates: Vec::new(),
        })
    };
    let out = step(&mut machine, Time(0), received(2, ack(ping.probe)));
    let Message::Ack(mut relayed) = ack(41) else {
        unreachable!("made above");
    };
    relayed.fingerprint = machine.table.merkle_tree().root();
    assert_eq!(sent(&out), [(3, Message::Ack(relayed))]);
    step(&mut machine, Time(0), received(3, request(42)));
    step(&mut machine, Time(0), received(3, request(43)));
    assert_eq!(
        machine.relays.deadline().map(|d| d.at),
        Some(Time::from_millis(400))
    );
    let out = step(&mut machine, Time::from_millis(400), Input::Tick);
    let nacks: Vec<_> = sent(&out).into_iter().filter(|(to, _)| *to == 3).collect();
    assert_eq!(
        nacks,
        [(3, Message::Nack(Nack { probe: 43 }))],
        "one indirect probe per requester"
    );
    assert_eq!(machine.relays.deadline(), None);
}

#[test]
fn ack_reveals_updates_that_gossip_missed() {
    let answered = |incarnation: Incarnation| {
        let mut machine = knowing(&[2]);
        let pinged = play(&mut machine, Time::from_millis(1_000));
        let (at, 2, Message::Ping(ping)) = &pinged[0] else {
            panic!("{pinged:?}");
        };
        let ack = Message::Ack(Ack {
            probe: ping.probe,
            alive: NodeId(2),
            incarnation,
            fingerprint: 0,
            updates: Vec::new(),
        });
        let out = step(&mut machine, *at, received(2, ack));
        (sent(&out), machine.member(NodeId(2)).map(|m| m.incarnation))
    };
    let known = Incarnation::of_boot(1);
    assert_eq!(answered(known), (Vec::new(), Some(known)));
    let refuted = known.above(known);
    assert_eq!(
        answered(refuted),
        (Vec::new(), Some(refuted)),
        "the same boot, later"
    );
    let (asked, held) = answered(Incarnation::of_boot(2));
    assert_matches!(asked[..], [(2, Message::Join(_))], "an unknown boot");
    assert_eq!(held, Some(known));
    let (observed, held) = answered(Incarnation::of_boot(0));
    let updates = [update(2, 1, State::Alive)].to_vec();
    assert_eq!(
        observed,
        [(2, Message::Gossip(Gossip { updates }))],
        "a boot behind itself"
    );
    assert_eq!(held, Some(known));
}

/// It takes nine times as long for each probe while it receives anything.
#[test]
fn node_left_alone_in_bad_health_soon_suspects_everybody() {
    let mut net = Net::joined(5);
    net.nodes.get_mut(&NodeId(1)).unwrap().health.worsen(8);
    (2..=5).for_each(|node| net.crash(node));
    net.run(SECOND * 20);
    for node in 2..=5 {
        assert_ne!(net.state(1, node), Some(State::Alive), "node {node}");
    }
}

/// Node 1 cannot reach node 3, so the answers of the relays decide.
#[test]
fn refused_member_is_dead_when_no_relay_reaches_it_either() {
    let refused = Input::Refused { node: NodeId(3) };
    let mut machine = knowing(&[2, 3, 4]);
    let now = Time::from_millis(100);
    let out = sent(&step(&mut machine, now, refused.clone()));
    let asked: Vec<(u64, u64)> = out.iter().filter_map(indirect_probe).collect();
    let relays: Vec<u64> = asked.iter().map(|(relay, _)| *relay).collect();
    assert_eq!(
        relays.iter().copied().collect::<BTreeSet<_>>(),
        [2, 4].into()
    );
    let mut reached = machine.clone();
    for (relay, probe) in asked.iter().copied() {
        let nack = received(relay, Message::Nack(Nack { probe }));
        let events = member_events(&step(&mut machine, now, nack));
        let is_last = relay == relays[1];
        let died =
            |it: &MemberEvent| matches!(it, MemberEvent::Died { peer, .. } if peer.node.0 == 3);
        assert_eq!(events.iter().any(died), is_last, "{events:?}");
    }

    let (relay, probe) = asked[0];
    let ack = Message::Ack(Ack {
        probe,
        alive: NodeId(3),
        incarnation: Incarnation::of_boot(1),
        fingerprint: reached.table.merkle_tree().root(),
        updates: Vec::new(),
    });
    assert_eq!(
        member_events(&step(&mut reached, now, received(relay, ack))),
        []
    );
    let again = sent(&step(&mut reached, now, refused));
    assert_eq!(again, [], "one probe a period");
}

/// The firewall that refused the dial may have opened since.
#[test]
fn refusal_says_nothing_of_a_member_that_has_refuted_since() {
    let (mut machine, now) = (knowing(&[2, 3, 4]), Time::from_millis(100));
    step(&mut machine, now, Input::Refused { node: NodeId(3) });
    let nacks_at_once = |machine: &mut Membership| {
        let request = PingReq {
            probe: 7,
            target: NodeId(3),
            updates: Vec::new(),
        };
        let out = sent(&step(machine, now, received(2, Message::PingReq(request))));
        out.contains(&(2, Message::Nack(Nack { probe: 7 })))
    };
    assert!(nacks_at_once(&mut machine));
    let mut refutation = update(3, 1, State::Alive);
    refutation.incarnation.0 += 1;
    step(&mut machine, now, gossip(4, alloc::vec![refutation]));
    assert!(!nacks_at_once(&mut machine));
}

fn indirect_probe((to, message): &(u64, Message)) -> Option<(u64, u64)> {
    let Message::PingReq(request) = message else {
        return None;
    };
    Some((*to, request.probe))
}

/// The declaration of the confirmers may be lost, and a sync repeats it only as a suspicion.
#[test]
fn failed_probe_ends_a_long_suspicion_as_soon_as_it_would_end_a_new_one() {
    let mut machine = knowing(&[2, 3, 4, 5]);
    let mut suspicion = believed(2, 1, State::Suspect);
    suspicion.evidence = Some(Evidence {
        accuser: NodeId(3),
        confirmations: [4, 5, 6].map(NodeId).to_vec(),
        health: 8,
    });
    step(&mut machine, Time(0), gossip(3, [suspicion].into()));
    // All but the suspect answer.
    while let Some(due) = machine
        .deadline()
        .filter(|it| it.at < Time(0) + SECOND * 10)
    {
        for (to, message) in sent(&step(&mut machine, due.at, Input::Tick)) {
            let answer = if let Message::PingReq(request) = message {
                let probe = request.probe;
                Message::Nack(Nack { probe })
            } else if let (Message::Ping(ping), 3..) = (message, to) {
                Message::Ack(Ack {
                    probe: ping.probe,
                    alive: NodeId(to),
                    incarnation: Incarnation::of_boot(1),
                    fingerprint: 0,
                    updates: Vec::new(),
                })
            } else {
                continue;
            };
            step(&mut machine, due.at, received(to, answer));
        }
    }
    assert_eq!(machine.table.state(NodeId(2)), Some(State::Dead));
}

/// Both were cut off, so the accusation of neither has reached the suspect.
#[test]
fn suspect_can_refute_when_two_accusers_return_together() {
    let mut machine = knowing(&[2, 3, 4]);
    let back = Time(0) + SECOND * 25;
    play(&mut machine, back);
    let suspect = machine.members().find(|it| it.state == State::Suspect);
    let suspect = suspect.expect("a probe has failed").node;
    let other = if suspect == NodeId(2) { 3 } else { 2 };
    let mut suspicion = update(suspect.0, 1, State::Suspect);
    suspicion.evidence = Some(Evidence::of(NodeId(other)));
    step(&mut machine, back, gossip(other, [suspicion].into()));
    let pinged = play(&mut machine, back + SECOND);
    assert_eq!(machine.table.state(suspect), Some(State::Suspect));
    assert!(pinged.iter().any(|(_, to, _)| *to == suspect.0));
}

#[test]
fn member_that_missed_a_refutation_asks_the_suspect_after_the_confirmers_had_their_time() {
    // With this many members, no regular probe reaches the suspect in time.
    let mut machine = knowing(&Vec::from_iter(2..=32));
    let mut suspicion = believed(2, 1, State::Suspect);
    let evidence = suspicion.evidence.as_mut().unwrap();
    evidence.confirmations.extend([NodeId(4), NodeId(6)]);
    step(&mut machine, Time(0), gossip(3, [suspicion].into()));
    // Confirmers wait for 1 s, and this node for 3 s.
    let due = Time(0) + SECOND * 2;
    let mut pings = play(&mut machine, due);
    pings.retain(|it| matches!(it, (_, 2, Message::Ping(_))));
    let [(at, _, Message::Ping(ping))] = &pings[..] else {
        panic!("{pings:?}");
    };
    assert_eq!((*at, ping.updates[0].state), (due, State::Suspect));
}

/// When two dials cross, the first connection is closed with what was sent over it.
#[test]
fn suspect_gets_its_accusation_over_each_new_connection() {
    let mut machine = knowing(&[2, 3, 5]);
    let suspicion = believed(2, 1, State::Suspect);
    step(&mut machine, Time(0), gossip(3, [suspicion].into()));
    for dialed in [false, true] {
        let (peer, address) = (peer(2, 1), address(2));
        let up = Input::LinkUp {
            peer,
            address,
            dialed,
        };
        let sent = sent(&step(&mut machine, Time(0), up));
        let [(2, Message::Ping(ping))] = &sent[..] else {
            panic!("{sent:?}");
        };
        assert_eq!(ping.updates[0].state, State::Suspect);
    }
}
