//! Hello, framing, keep-alive, goodbye.

use alloc::vec;
use alloc::vec::Vec;

use super::super::frame::{HEADER_LEN, Header, Kind};
use super::super::*;
use super::harness::*;
use crate::id::{ClusterId, NodeId};
use crate::seed::{Seed, Stream};

fn outputs_for(theirs: Hello, expected: Option<NodeId>) -> Vec<Event> {
    let mut end = End::new(1);
    end.link = Link::new(config(), hello(1, 1), expected, NOW);
    let mut other = End::new(2);
    other.link = Link::new(config(), theirs, None, NOW);
    let events = end.receive(&other.transmit_all());
    if matches!(events[0], Event::Closed(_)) {
        assert_eq!((end.link.peer(), end.link.deadline()), (None, None));
    }
    events
}

#[test]
fn hello_is_checked_against_cluster_node_and_version() {
    let other = ClusterId::new("prod-b").unwrap();
    let new = VersionRange { min: 2, max: 9 };
    let wrong_node = |expected, found| CloseReason::WrongNode {
        expected: NodeId(expected),
        found: NodeId(found),
    };
    let foreign = CloseReason::WrongCluster {
        ours: hello(1, 1).cluster,
        theirs: other.clone(),
    };
    let futuristic = CloseReason::WrongVersion {
        ours: VersionRange::OURS,
        theirs: new,
    };
    let (mut foreigner, mut newer) = (hello(2, 1), hello(2, 1));
    foreigner.cluster = other;
    newer.versions = new;
    let cases = [
        (None, foreigner, foreign),
        (None, newer, futuristic),
        (Some(NodeId(3)), hello(2, 1), wrong_node(3, 2)),
        (None, hello(1, 1), wrong_node(1, 1)),
        (Some(NodeId(1)), hello(1, 1), wrong_node(1, 1)),
    ];
    for (expected, theirs, reason) in cases {
        assert_eq!(outputs_for(theirs, expected), [Event::Closed(reason)]);
    }
    assert_eq!(
        outputs_for(hello(2, 1), Some(NodeId(2))),
        [Event::Established(2)]
    );
}

#[test]
fn peers_speak_the_newest_common_version() {
    let mut newer = hello(2, 1);
    newer.versions = VersionRange { min: 1, max: 2 };
    let mut b = End::new(2);
    b.link = Link::new(config(), newer, None, NOW);
    let (mut a, mut b) = connected(End::new(1), b);
    a.send(Priority::Low, b"old").unwrap();
    b.send(Priority::Low, b"new").unwrap();
    let (at_a, at_b) = exchange(&mut a, &mut b);
    assert_eq!(
        (messages(&at_a), messages(&at_b)),
        (vec!["new".into()], vec!["old".into()])
    );
}

#[test]
fn frames_queued_before_the_hello_have_the_negotiated_version() {
    let later = VersionRange { min: 2, max: 2 };
    let end = |node| {
        let mut hello = hello(node, 1);
        hello.versions = later;
        let mut end = End::new(node);
        end.link = Link::new(config(), hello, None, NOW);
        end.send(Priority::Normal, b"first").unwrap();
        end.send(Priority::Normal, b"second").unwrap();
        end
    };
    let (mut a, mut b) = (end(1), end(2));
    let (at_a, _) = exchange(&mut a, &mut b);
    assert_eq!(messages(&at_a), ["first", "second"]);
}

#[test]
fn malformed_hello_closes_the_connection() {
    let good = End::new(2).transmit_all();
    let spoken = VersionRange { min: 7, max: 7 };
    let mut bytes = good.clone();
    bytes[0] = 7;
    let reason = CloseReason::WrongVersion {
        ours: VersionRange::OURS,
        theirs: spoken,
    };
    assert_eq!(End::new(1).receive(&bytes), [Event::Closed(reason)]);
    for len in 0..good.len() - HEADER_LEN {
        let mut bytes = good[..HEADER_LEN + len].to_vec();
        bytes[4] = u8::try_from(len).unwrap();
        assert_eq!(End::new(1).receive(&bytes), closed(LinkFault::Malformed));
    }
    for (at, what) in [(18, "cluster length"), (26, "cluster"), (56, "family")] {
        let mut bytes = good.clone();
        bytes[at] = 0xFF;
        let events = End::new(1).receive(&bytes);
        assert_eq!(events, closed(LinkFault::Malformed), "{what}");
    }
}

#[test]
fn frames_wait_for_hello_and_numbered_frames_for_resume() {
    let (mut a, mut b) = (End::new(1), End::new(2));
    a.send_node(Priority::Low, 9, 1);
    assert_eq!(a.send(Priority::Low, b"hi"), Ok(1));
    assert_eq!(b.receive(&a.transmit_all()), [Event::Established(1)]);
    let from_b = b.transmit_all();
    let hello_len = End::new(2).transmit_all().len();
    assert_eq!(a.receive(&from_b[..hello_len]), [Event::Established(2)]);
    assert_eq!(
        b.receive(&a.transmit_all()),
        [Event::Resumed, Event::Node(9, 1)]
    );
    assert_eq!(a.receive(&from_b[hello_len..]), [Event::Resumed]);
    assert_eq!(messages(&b.receive(&a.transmit_all())), ["hi"]);
}

/// Everything that an end sends in a conversation with every kind of frame, and its receiver.
fn conversation() -> (Vec<u8>, End) {
    let (mut a, mut b) = (End::new(1), End::new(2));
    let request = |id, body, deadline| Outgoing::Request { id, body, deadline };
    let asked = request(77, b"ask me", None);
    b.session.submit(NOW, Priority::High, asked).unwrap();
    let receiver = b.clone();
    let mut sent = Vec::new();
    a.send_node(Priority::Critical, 4, 40_000);
    a.send(Priority::Low, &[b'x'; 18_000]).unwrap();
    a.send(Priority::Low, b"").unwrap();
    let (id, body, deadline) = (77, &b"ask"[..], Some(Time::from_millis(1500)));
    let asked = request(id, body, deadline);
    a.session.submit(NOW, Priority::Normal, asked).unwrap();
    let reply = Outgoing::Reply { id, body };
    a.session.submit(NOW, Priority::High, reply).unwrap();
    let stream = a.session.open_stream(NOW, Priority::Low, 0).unwrap();
    a.session.write_stream(NOW, stream, &[1; 100]).unwrap();
    a.send_node(Priority::Normal, 5, 4);
    for _ in 0..8 {
        let from_a = a.transmit_all();
        sent.extend(&from_a);
        b.receive(&from_a);
        let from_b = b.transmit_all();
        a.receive(&from_b);
    }
    a.link.close();
    sent.extend(a.transmit_all());
    (sent, receiver)
}

#[test]
fn frames_are_the_same_however_the_bytes_are_split() {
    let (sent, receiver) = conversation();
    let hello_len = End::new(1).transmit_all().len();
    let receive_all = |piece: &mut dyn FnMut() -> usize| {
        let (mut end, mut events) = (receiver.clone(), Vec::new());
        // The receiver sends as soon as it may, so that no acknowledgement comes too early.
        for mut rest in [
            &sent[..hello_len + HEADER_LEN + 56],
            &sent[hello_len + HEADER_LEN + 56..],
        ] {
            while !rest.is_empty() {
                let (bytes, after) = rest.split_at(piece().min(rest.len()));
                events.extend(end.receive(bytes));
                rest = after;
            }
            end.transmit_all();
        }
        (events, end)
    };
    let whole = receive_all(&mut || usize::MAX);
    assert_eq!(whole.0.len(), 12);
    assert_eq!(whole.0.last(), Some(&Event::Closed(CloseReason::Goodbye)));
    let mut random = Seed::from_number(2).stream(Stream::Network);
    for round in 0..100 {
        let longest = if round == 0 {
            1
        } else {
            1 + random.index(20_000)
        };
        let pieces = receive_all(&mut || 1 + random.index(longest));
        assert_eq!(pieces, whole, "pieces up to {longest}");
    }
}

#[test]
fn deadlines_are_converted_to_the_clock_of_the_receiver() {
    let (mut a, mut b) = (End::new(1), End::new(2));
    b.now = Time::from_millis(500_000);
    b.link = Link::new(config(), hello(2, 1), None, b.now);
    (a, b) = connected(a, b);
    let (id, body, deadline) = (1, &b""[..], Some(Time::from_millis(1250)));
    let request = Outgoing::Request { id, body, deadline };
    a.session.submit(NOW, Priority::High, request).unwrap();
    let (_, at_b) = exchange(&mut a, &mut b);
    let there = Some(Time::from_millis(500_250));
    assert_eq!(at_b, [Event::Request(1, there, vec![])]);
}

#[test]
fn deadlines_stay_right_while_the_clocks_drift_apart() {
    let (mut a, mut b) = pair();
    // Six hours later, the receiver's clock has gained two seconds.
    (a.now, b.now) = (Time::from_millis(21_600_000), Time::from_millis(21_602_000));
    let (id, body, deadline) = (1, &b""[..], Some(Time::from_millis(21_601_000)));
    let request = Outgoing::Request { id, body, deadline };
    a.session.submit(a.now, Priority::High, request).unwrap();
    let (_, at_b) = exchange(&mut a, &mut b);
    let there = Some(Time::from_millis(21_603_000));
    assert_eq!(at_b, [Event::Request(1, there, vec![])]);
}

#[test]
fn keepalive_follows_silence_and_idle_timeout_closes() {
    let (mut a, _) = pair();
    let keepalive = Header::new(1, Kind::Keepalive).encode(0).to_vec();
    let at = |millis, a: &mut End| {
        a.now = Time::from_millis(millis);
        (a.tick(), a.transmit_all())
    };
    assert_eq!(a.due(), Some(2000));
    assert_eq!(at(1999, &mut a), (vec![], vec![]));
    assert_eq!(at(2000, &mut a), (vec![], keepalive.clone()));
    a.send_node(Priority::Low, 1, 1);
    assert_eq!(at(2500, &mut a).1.len(), 17);
    assert_eq!(a.due(), Some(3500), "any frame postpones the keep-alive");
    a.now = Time::from_millis(3400);
    a.receive(&keepalive[..3]);
    assert_eq!(at(3500, &mut a), (vec![], keepalive.clone()));
    assert_eq!(at(4500, &mut a), (vec![], keepalive.clone()));
    assert_eq!(at(5500, &mut a), (vec![], keepalive));
    assert_eq!(a.due(), Some(6400));
    let idle = vec![Event::Closed(CloseReason::Idle)];
    assert_eq!(at(9000, &mut a), (idle, vec![]));
    assert_eq!(a.due(), None);
}

#[test]
fn idle_connection_doubles_its_keepalive_pause_and_announces_it() {
    let patient = Config {
        keepalive_interval_max: Duration::from_secs(4),
        idle_timeout: Duration::from_secs(60),
        ..config()
    };
    let (mut a, mut b) = connected(End::of(patient, 1), End::new(2));
    let mut signs = Vec::new();
    for _ in 0..5 {
        let due = a.due().unwrap();
        (a.now, b.now) = (Time::from_millis(due), Time::from_millis(due));
        assert_eq!(b.tick(), [], "the announced pause extends the idle timeout");
        assert_eq!(a.tick(), []);
        assert_eq!(b.receive(&a.transmit_all()), []);
        signs.push(due);
    }
    assert_eq!(signs, [2000, 4000, 8000, 12_000, 16_000]);
    a.send_node(Priority::Low, 1, 1);
    b.receive(&a.transmit_all());
    assert_eq!(a.due(), Some(18_000), "a single frame halves the pause");
    a.send_node(Priority::Low, 1, 1);
    b.receive(&a.transmit_all());
    assert_eq!(
        a.due(),
        Some(17_000),
        "steady traffic restores the usual pause"
    );
    b.now = Time::from_millis(19_000);
    assert_eq!(b.tick(), [Event::Closed(CloseReason::Idle)]);
}

#[test]
fn keepalive_that_waits_for_the_socket_sets_no_timer() {
    let (mut a, _) = pair();
    a.now = Time::from_millis(2000);
    a.tick();
    assert!(a.link.wants_transmit(&a.session));
    assert_eq!(a.due(), Some(4000), "only the idle timeout remains");
}

#[test]
fn incomplete_hello_times_out() {
    let mut end = End::new(1);
    end.transmit_all();
    end.receive(&End::new(2).transmit_all()[..20]);
    assert_eq!(end.due(), Some(6000));
    end.now = Time::from_millis(6000);
    assert_eq!(end.tick(), [Event::Closed(CloseReason::HelloTimeout)]);
    end.now = Time::from_millis(7000);
    assert_eq!((end.tick(), end.transmit_all()), (vec![], vec![]));
}

#[test]
fn goodbye_follows_everything_submitted() {
    let (mut a, mut b) = pair();
    a.send_node(Priority::Low, 6, 1);
    for _ in 0..3 {
        a.send(Priority::Low, &[b'a'; 15_000]).unwrap();
    }
    a.send_node(Priority::Low, 8, 20_000);
    a.link.close();
    a.link.close();
    let late = a.link.submit(Priority::Low, 7, b"");
    assert_eq!(late, Err(SubmitError::Closed));
    b.send(Priority::Low, b"crossing").unwrap();
    let (at_a, at_b) = exchange(&mut a, &mut b);
    assert_eq!(messages(&at_b).len(), 3);
    let nodes = [Event::Node(6, 1), Event::Node(8, 20_000)];
    assert!(nodes.iter().all(|node| at_b.contains(node)));
    assert_eq!(at_b.last(), Some(&Event::Closed(CloseReason::Goodbye)));
    assert_eq!(messages(&at_a), ["crossing"], "it still receives");
    assert!(
        !a.link.wants_transmit(&a.session),
        "nothing follows a goodbye"
    );
}

#[test]
fn closed_link_does_nothing() {
    let (mut a, mut b) = pair();
    a.send_node(Priority::Low, 6, 1);
    let stray = a.transmit_all();
    b.receive(&Header::new(1, Kind::Goodbye).encode(0));
    let before = b.clone();
    assert_eq!(b.receive(&stray), []);
    b.now = Time::from_millis(99_000);
    assert_eq!((b.tick(), b.transmit_all()), (vec![], vec![]));
    assert!(b.link.deadline().is_none());
    b.now = before.now;
    assert_eq!(b, before);
}

#[test]
fn acknowledgements_alone_can_wait_for_other_frames() {
    let (mut a, mut b) = pair();
    a.send(Priority::Normal, b"one").unwrap();
    assert!(
        !a.link.wants_only_to_acknowledge(&a.session),
        "a message waits"
    );
    b.receive(&a.transmit_all());
    assert!(b.link.wants_only_to_acknowledge(&b.session));
    b.send(Priority::Normal, b"answer").unwrap();
    assert!(!b.link.wants_only_to_acknowledge(&b.session));
    let both = b.transmit();
    assert!(b.transmit().is_empty(), "one record for both");
    assert_eq!(a.receive(&both)[0], Event::Acked(Priority::Normal, 1));
    assert!(a.link.wants_only_to_acknowledge(&a.session));
    a.link.close();
    assert!(
        !a.link.wants_only_to_acknowledge(&a.session),
        "a goodbye waits as well"
    );
}
