//! Sessions across connections and boots.

use alloc::vec;
use alloc::vec::Vec;

use super::super::*;
use super::harness::*;
use crate::seed::{Random, Seed, Stream};

fn reconnected(a: &mut End, b: &mut End) -> (Vec<Event>, Vec<Event>) {
    a.reconnect(1, 1);
    b.reconnect(2, 1);
    exchange(a, b)
}

/// The example in the documentation of the module `transport`.
#[test]
fn message_continues_after_its_connection_breaks() {
    let config = Config {
        credit_bytes: 400_000,
        ..config()
    };
    let (mut a, mut b) = connected(End::of(config.clone(), 1), End::of(config, 2));
    let body = vec![7; 40_000];
    assert_eq!(a.send(Priority::Normal, &body), Ok(3));
    let [first, second, lost] = [a.transmit(), a.transmit(), a.transmit()];
    assert_eq!([second.len(), lost.len()], [16 + 16_368, 16 + 7_264]);
    assert_eq!(b.receive(&[first, second].concat()), []);
    let (at_a, at_b) = reconnected(&mut a, &mut b);
    let acked = |number| Event::Acked(Priority::Normal, number);
    let expected = [Event::Established(2), acked(2), Event::Resumed, acked(3)];
    assert_eq!(at_a, expected);
    let message = Event::Message(Priority::Normal, 3, body);
    assert_eq!(at_b, [Event::Established(1), Event::Resumed, message]);
    let stats = a.session.stats();
    let waits = stats.queue_delay[Priority::Normal.index()].count();
    assert_eq!((stats.retries, waits), (1, 3), "a frame waits only once");
}

#[test]
fn unacknowledged_frames_are_retransmitted_and_delivered_once() {
    let (mut a, mut b) = pair();
    for text in ["one", "two", "three"] {
        a.send(Priority::Normal, text.as_bytes()).unwrap();
    }
    let arrived = b.receive(&a.transmit_all());
    assert_eq!(messages(&arrived), ["one", "two", "three"]);
    a.send(Priority::Normal, b"four").unwrap();
    a.transmit_all();
    a.send(Priority::Critical, b"five").unwrap();
    let (at_a, at_b) = reconnected(&mut a, &mut b);
    assert_eq!(messages(&at_b), ["five", "four"]);
    // The resume frame acknowledges what had arrived.
    let acked = |priority, number| Event::Acked(priority, number);
    assert_eq!(at_a[1], acked(Priority::Normal, 3));
    assert!(at_a.contains(&acked(Priority::Normal, 4)));
    assert_eq!(
        (a.session.stats().retries, b.session.stats().duplicates),
        (1, 0)
    );
    assert_eq!(a.session.unacked_frames(), 0);
}

#[test]
fn latest_of_two_connections_sends_and_both_receive() {
    let (mut a, mut b) = pair();
    a.send(Priority::Low, b"one").unwrap();
    let in_transit = a.transmit_all();
    let (mut old_a, mut old_b) = (a.link.clone(), b.link.clone());
    let (_, at_b) = reconnected(&mut a, &mut b);
    assert_eq!(messages(&at_b), ["one"]);
    assert!(!old_a.carries(&a.session) && a.link.carries(&a.session));
    // The old connection delivers duplicates.
    core::mem::swap(&mut b.link, &mut old_b);
    assert_eq!(b.receive(&in_transit), []);
    assert_eq!(b.session.stats().duplicates, 1);
    // It takes over when the later one ends.
    a.send(Priority::Low, b"two").unwrap();
    core::mem::swap(&mut a.link, &mut old_a);
    assert!(!a.link.wants_transmit(&a.session));
    assert!(old_a.release(&mut a.session) && a.link.carries(&a.session));
    let (_, at_b) = exchange(&mut a, &mut b);
    assert_eq!(messages(&at_b), ["two"]);
}

/// The other connection may be dead. No resume would repeat an acknowledgement that is lost with
/// it, and traffic of other classes would keep the sender from asking for it.
#[test]
fn frame_is_acknowledged_over_the_connection_that_brought_it() {
    let (mut a, mut b) = pair();
    let (old_a, old_b) = (a.link.clone(), b.link.clone());
    reconnected(&mut a, &mut b);
    // A gives up the later connection, and B has not noticed.
    a.link.release(&mut a.session);
    a.link = old_a;
    let dead = core::mem::replace(&mut b.link, old_b);
    a.send(Priority::Low, b"one").unwrap();
    assert_eq!(messages(&b.receive(&a.transmit_all())), ["one"]);
    assert!(dead.carries(&b.session) && !dead.wants_transmit(&b.session));
    let (at_a, _) = exchange(&mut a, &mut b);
    assert_eq!(at_a, [Event::Acked(Priority::Low, 1)]);
}

/// Nothing is left to transmit, so nothing else would wake the senders.
#[test]
fn late_acknowledgement_reports_the_room_that_it_makes() {
    let (mut a, mut b) = pair();
    reconnected(&mut a, &mut b);
    // New credit would report room, too.
    b.consumes = false;
    let body = [0; 20_000];
    for _ in 0..2 {
        a.send(Priority::Low, &body).unwrap();
    }
    b.receive(&a.transmit_all());
    assert!(a.link.release(&mut a.session), "the frames wait again");
    assert_eq!(a.send(Priority::Low, &body), Err(SubmitError::Full));
    let events = a.receive(&b.transmit_all());
    assert_eq!(events, [Event::Acked(Priority::Low, 4), Event::Room]);
    assert_eq!(a.send(Priority::Low, &body), Ok(6));
}

#[test]
fn another_connection_takes_over_after_a_goodbye() {
    let (mut a, mut b) = pair();
    let (mut old_a, old_b) = (a.link.clone(), b.link.clone());
    reconnected(&mut a, &mut b);
    b.link.close();
    let events = a.receive(&b.transmit_all());
    assert_eq!(events, [Event::Closed(CloseReason::Goodbye)]);
    assert!(a.link.carries(&a.session), "until another one takes over");
    a.send(Priority::Low, b"on").unwrap();
    assert_eq!(a.transmit_all(), []);
    core::mem::swap(&mut a.link, &mut old_a);
    b.link = old_b;
    assert!(old_a.release(&mut a.session) && a.link.carries(&a.session));
    assert!(!a.link.release(&mut a.session) && !old_a.carries(&a.session));
    let (_, at_b) = exchange(&mut a, &mut b);
    assert_eq!(messages(&at_b), ["on"]);
}

#[test]
fn session_moves_to_the_newest_connection_that_is_open() {
    let (mut a, mut b) = pair();
    let [oldest, older, ended, carrier] = [(); 4].map(|()| {
        reconnected(&mut a, &mut b);
        a.link.clone()
    });
    assert!(!ended.release(&mut a.session) && carrier.carries(&a.session));
    assert!(carrier.release(&mut a.session) && older.carries(&a.session));
    assert!(!carrier.release(&mut a.session), "a second time");
    assert!(older.release(&mut a.session) && oldest.carries(&a.session));
}

#[test]
fn connection_that_resumes_while_it_closes_does_not_take_the_session() {
    let (mut a, mut b) = pair();
    let open = a.link.clone();
    a.reconnect(1, 1);
    b.reconnect(2, 1);
    b.receive(&a.transmit_all());
    a.link.close();
    a.link.release(&mut a.session);
    assert!(a.receive(&b.transmit_all()).contains(&Event::Resumed));
    assert!(open.carries(&a.session));
}

#[test]
fn another_connection_takes_over_after_a_stale_resume() {
    let (mut a, mut b) = (End::new(1), End::new(2));
    // A new connection, over which only B's resume has arrived.
    let connect = |a: &mut End, b: &mut End| {
        a.reconnect(1, 1);
        b.reconnect(2, 1);
        b.receive(&a.transmit_all());
        assert!(a.receive(&b.transmit_all()).contains(&Event::Resumed));
        (a.link.clone(), b.link.clone())
    };
    let (_, slow) = connect(&mut a, &mut b);
    let late = a.transmit_all();
    a.session.give_up();
    let other = connect(&mut a, &mut b);
    let (_, carrier) = connect(&mut a, &mut b);
    a.send(Priority::Low, b"one").unwrap();
    // B learns of the session that A has given up, and names it over the carrier.
    b.link = slow;
    b.receive(&late);
    b.link = carrier;
    let events = a.receive(&b.transmit_all());
    // The carrier ends before B can correct that.
    a.link.release(&mut a.session);
    (a.link, b.link) = other;
    assert_eq!(messages(&b.receive(&a.transmit_all())), ["one"]);
    assert_eq!(events, [Event::Resumed]);
    let (at_a, _) = exchange(&mut a, &mut b);
    assert_eq!(at_a, [Event::Acked(Priority::Low, 1)]);
}

#[test]
fn stalled_session_without_an_open_connection_asks_for_one() {
    let (mut a, _) = pair();
    a.send(Priority::Normal, b"first").unwrap();
    a.link.release(&mut a.session);
    let stalls = [3000, 5000].map(|at| a.session.tick(Time::from_millis(at)));
    assert_eq!(stalls, [Some(Stall::Connect); 2]);
}

#[test]
fn last_goodbye_reports_undelivered_frames() {
    let (mut a, mut b) = pair();
    a.send(Priority::Normal, b"one").unwrap();
    assert_eq!(messages(&b.receive(&a.transmit_all())), ["one"]);
    b.session.stop();
    b.link.close();
    let goodbye = b.transmit_all();
    a.send(Priority::Normal, b"two").unwrap();
    assert_eq!(b.receive(&a.transmit_all()), [], "too late");
    let closed = Event::Closed(CloseReason::Goodbye);
    let acked = Event::Acked(Priority::Normal, 1);
    let events = a.receive(&goodbye);
    assert_eq!(events, [acked, Event::Lost([0, 0, 1, 0]), closed]);
    assert_eq!(a.session.unacked_frames(), 0, "nothing is sent again");
}

#[test]
fn last_goodbye_repeats_acknowledgements_that_left_over_another_connection() {
    let (mut a, mut b) = pair();
    let mut slow = b.link.clone();
    reconnected(&mut a, &mut b);
    a.send(Priority::Normal, b"one").unwrap();
    core::mem::swap(&mut b.link, &mut slow);
    assert_eq!(messages(&b.receive(&a.transmit_all())), ["one"]);
    assert!(!b.transmit_all().is_empty(), "the goodbye overtakes this");
    core::mem::swap(&mut b.link, &mut slow);
    b.session.stop();
    b.link.close();
    let closed = Event::Closed(CloseReason::Goodbye);
    let acked = Event::Acked(Priority::Normal, 1);
    let events = a.receive(&b.transmit_all());
    assert_eq!(events, [acked, Event::Lost([0, 0, 1, 0]), closed]);
}

#[test]
fn frames_of_an_ended_session_are_ignored_in_the_next() {
    let (mut a, mut b) = pair();
    a.session.give_up();
    // On the first connection the frames of A arrive late.
    a.reconnect(1, 1);
    b.reconnect(2, 1);
    b.receive(&a.transmit_all());
    a.receive(&b.transmit_all());
    let mut late = a.transmit_all();
    let (slow_a, slow_b) = (a.link.clone(), b.link.clone());
    // On the second both agree on a session; then A continues over the first.
    reconnected(&mut a, &mut b);
    (a.link, b.link) = (slow_a, slow_b);
    assert_eq!(a.receive(&b.transmit_all()), [Event::Resumed]);
    a.send(Priority::Low, b"late").unwrap();
    late.extend(a.transmit_all());
    b.session.give_up();
    assert_eq!(messages(&b.receive(&late)), Vec::<&str>::new());
    let (at_a, _) = exchange(&mut a, &mut b);
    assert_eq!(at_a, [Event::Lost([0, 0, 0, 1]), Event::Resumed]);
    a.send(Priority::Low, b"fresh").unwrap();
    let (_, at_b) = exchange(&mut a, &mut b);
    assert_eq!(messages(&at_b), ["fresh"]);
}

/// The certificate of node 2 is copied, and the copy claims the highest boot.
#[test]
fn session_is_left_alone_until_the_peer_is_admitted() {
    let (mut a, mut b) = pair();
    let (mut copy, link) = (End::new(2), a.link.clone());
    copy.reconnect(2, u64::MAX);
    copy.send(Priority::Low, b"copy").unwrap();
    a.reconnect(1, 1);
    a.admits = false;
    let before = a.session.clone();
    let (at_a, at_copy) = exchange(&mut a, &mut copy);
    assert_eq!(at_a, [Event::Established(2)]);
    assert_eq!(at_copy, [Event::Established(1)]);
    assert_eq!(a.session, before);
    let link = core::mem::replace(&mut a.link, link);
    b.send(Priority::Low, b"node 2").unwrap();
    let (at_a, _) = exchange(&mut a, &mut b);
    assert_eq!(messages(&at_a), ["node 2"]);
    // Only the owner can tell which of them is node 2.
    (a.link, a.admits) = (link, true);
    assert_eq!(a.receive(&[]), [Event::Lost([0; 4]), Event::Resumed]);
    let (at_a, _) = exchange(&mut a, &mut copy);
    assert_eq!(messages(&at_a), ["copy"]);
}

#[test]
fn restart_of_the_peer_ends_the_session() {
    let (mut a, mut b) = pair();
    a.send(Priority::Low, b"lost").unwrap();
    let stray = a.transmit_all();
    b.session = Session::new(config());
    b.reconnect(2, 2);
    a.reconnect(1, 1);
    let (at_a, at_b) = exchange(&mut a, &mut b);
    assert_eq!(
        at_a,
        [
            Event::Established(2),
            Event::Lost([0, 0, 0, 1]),
            Event::Resumed
        ]
    );
    assert_eq!(messages(&at_b), Vec::<&str>::new());
    assert_eq!(a.session.stats().dropped, 1);
    a.send(Priority::Low, b"fresh").unwrap();
    let (_, at_b) = exchange(&mut a, &mut b);
    assert_eq!(messages(&at_b), ["fresh"]);
    assert_eq!(b.receive(&stray), [], "the number is used again");
    // Even if nothing is in flight: a delivered request may still wait for its reply.
    b.session = Session::new(config());
    b.reconnect(2, 3);
    a.reconnect(1, 1);
    let (at_a, _) = exchange(&mut a, &mut b);
    assert_eq!(
        at_a,
        [
            Event::Established(2),
            Event::Lost([0, 0, 0, 1]),
            Event::Resumed
        ]
    );
}

#[test]
fn message_is_not_delivered_again_after_its_session_was_dropped() {
    let (mut a, mut b) = pair();
    b.send(Priority::Low, b"once").unwrap();
    assert_eq!(messages(&a.receive(&b.transmit_all())), ["once"]);
    // The acknowledgement is lost, and A forgets B.
    let last = a.session.id();
    a.session = Session::new(config());
    a.session.begin_after(last);
    let (at_a, at_b) = reconnected(&mut a, &mut b);
    assert_eq!(at_a, [Event::Established(2), Event::Resumed]);
    assert!(at_b.contains(&Event::Lost([0, 0, 0, 1])), "{at_b:?}");
    b.send(Priority::Low, b"fresh").unwrap();
    assert_eq!(messages(&exchange(&mut a, &mut b).0), ["fresh"]);
}

#[test]
fn frames_of_an_earlier_boot_are_ignored() {
    let (mut a, mut b) = pair();
    a.session.submit(NOW, Priority::Low, message(b"x")).unwrap();
    let (mut late, old_link) = (b.clone(), a.link.clone());
    b.session = Session::new(config());
    b.reconnect(2, 2);
    a.reconnect(1, 1);
    exchange(&mut a, &mut b);
    late.send(Priority::Low, b"stale").unwrap();
    let stale = late.transmit_all();
    let new_link = core::mem::replace(&mut a.link, old_link);
    assert_eq!(a.receive(&stale), []);
    assert!(!new_link.release(&mut a.session) && !a.link.carries(&a.session));
    a.link = new_link;
    assert_eq!(exchange(&mut a, &mut b), (vec![], vec![]));
}

fn message(body: &[u8]) -> Outgoing<'_> {
    let deadline = None;
    Outgoing::Message { body, deadline }
}

#[test]
fn session_without_acks_probes_then_reconnects_then_gives_up() {
    let (mut a, mut b) = pair();
    a.send(Priority::Normal, b"first").unwrap();
    a.transmit_all();
    let due = |a: &End| a.session.deadline().unwrap().at.as_millis();
    assert_eq!(due(&a), 3000);
    assert_eq!(a.session.tick(Time::from_millis(2999)), None);
    a.now = Time::from_millis(3000);
    assert_eq!(a.session.tick(a.now), Some(Stall::Probe));
    let probe = a.transmit_all();
    assert_eq!(probe.len(), 16);
    // The peer answers the probe.
    let mut lively = a.clone();
    let mut other = b.clone();
    other.send(Priority::Low, b"").unwrap();
    let (mut from_other, _) = (other.transmit_all(), other.receive(&probe));
    from_other.extend(other.transmit_all());
    lively.receive(&from_other);
    a.now = Time::from_millis(5000);
    assert_eq!(a.session.tick(a.now), Some(Stall::Reconnect));
    let mut saved = a.clone();
    a.now = Time::from_millis(7000);
    assert_eq!(
        a.session.tick(a.now),
        Some(Stall::Failed(Lost {
            frames: 1,
            reached: [0, 0, 1, 0]
        }))
    );
    assert_eq!(
        (a.session.unacked_frames(), a.session.deadline()),
        (0, None)
    );
    // A connection before the last attempt saves the message.
    let (_, at_b) = reconnected(&mut saved, &mut b.clone());
    assert_eq!(messages(&at_b), ["first"]);
    assert_eq!(saved.session.deadline(), None);
    // After giving up both ends begin a new session, and B reports the loss.
    b.send(Priority::Normal, b"unheard").unwrap();
    let (at_a, at_b) = reconnected(&mut a, &mut b);
    let is_lost = |events: &[Event]| events.iter().any(|it| matches!(it, Event::Lost(_)));
    assert!(is_lost(&at_b) && !is_lost(&at_a), "{at_a:?} {at_b:?}");
    for (from, to) in [(0, 1), (1, 0)] {
        let ends = [&mut a, &mut b];
        ends[from].send(Priority::Normal, b"again").unwrap();
        let [a, b] = ends;
        let events = exchange(a, b);
        assert_eq!(
            messages(if to == 0 { &events.0 } else { &events.1 }),
            ["again"]
        );
    }
}

#[test]
fn both_ends_can_give_up_at_once() {
    let (mut a, mut b) = pair();
    for end in [&mut a, &mut b] {
        end.send(Priority::Low, b"x").unwrap();
        end.transmit_all();
        for seconds in [3, 5, 7] {
            end.now = Time::from_millis(seconds * 1000);
            end.session.tick(end.now);
        }
        end.send(Priority::Low, b"y").unwrap();
    }
    let (at_a, at_b) = reconnected(&mut a, &mut b);
    assert_eq!(
        (messages(&at_a), messages(&at_b)),
        (vec!["y".into()], vec!["y".into()])
    );
}

#[test]
fn late_frames_of_an_ended_session_are_no_fault() {
    let (mut a, mut b) = (End::new(1), End::new(2));
    b.receive(&a.transmit_all());
    a.receive(&b.transmit_all());
    a.send(Priority::Low, b"x").unwrap();
    let late = a.transmit_all();
    let mut overtaken = b.link.clone();
    a.session.give_up();
    a.send(Priority::Low, b"y").unwrap();
    let (_, at_b) = reconnected(&mut a, &mut b);
    assert_eq!(messages(&at_b), ["y"]);
    core::mem::swap(&mut b.link, &mut overtaken);
    assert_eq!(b.receive(&late), [], "ignored");
    core::mem::swap(&mut b.link, &mut overtaken);
    a.send(Priority::Low, b"z").unwrap();
    assert_eq!(messages(&exchange(&mut a, &mut b).1), ["z"]);
}

/// One direction: what was sent, how much arrived, what was acknowledged.
#[derive(Default)]
struct Account {
    sent: [Vec<u64>; 4],
    arrived: [usize; 4],
    acked: [u64; 4],
}

impl Account {
    fn note(&mut self, back: &mut Account, events: Vec<Event>) {
        for event in events {
            if let Event::Message(class, number, body) = &event {
                let class = class.index();
                let word = u64::from_le_bytes(body[..8].try_into().unwrap());
                let due = self.sent[class][self.arrived[class]];
                assert_eq!(due, word, "in order and once");
                assert!(
                    *number > self.acked[class],
                    "delivered before it is acknowledged"
                );
                self.arrived[class] += 1;
            }
            if let Event::Acked(class, number) = event {
                back.acked[class.index()] = number;
            }
            assert!(!matches!(event, Event::Lost(_)), "neither end has given up");
            assert!(!matches!(event, Event::Closed(_)), "{event:?}");
        }
    }
}

/// The network delays and splits bytes, and breaks connections with bytes in flight.
#[test]
fn messages_arrive_once_and_in_order_across_many_connections() {
    for seed in 0..20 {
        let mut random = Seed::from_number(seed).stream(Stream::Network);
        let (mut a, mut b) = pair();
        let (mut to_a, mut to_b) = (Account::default(), Account::default());
        let (mut wire_a, mut wire_b) = (Vec::new(), Vec::new());
        for step in 0..3000u64 {
            chatter(&mut random, &mut a, &mut to_b, step);
            chatter(&mut random, &mut b, &mut to_a, step);
            if random.chance(500) {
                wire_a.extend(a.transmit());
            }
            if random.chance(500) {
                wire_b.extend(b.transmit());
            }
            let landing: Vec<u8> = wire_a.drain(..random.index(wire_a.len() + 1)).collect();
            to_b.note(&mut to_a, b.receive(&landing));
            let landing: Vec<u8> = wire_b.drain(..random.index(wire_b.len() + 1)).collect();
            to_a.note(&mut to_b, a.receive(&landing));
            if random.chance(10) {
                (wire_a, wire_b) = (Vec::new(), Vec::new());
                a.reconnect(1, 1);
                b.reconnect(2, 1);
            }
        }
        to_b.note(&mut to_a, b.receive(&wire_a));
        to_a.note(&mut to_b, a.receive(&wire_b));
        loop {
            let (from_a, from_b) = (a.transmit_all(), b.transmit_all());
            if from_a.is_empty() && from_b.is_empty() {
                break;
            }
            to_b.note(&mut to_a, b.receive(&from_a));
            to_a.note(&mut to_b, a.receive(&from_b));
        }
        for account in [&to_a, &to_b] {
            let arrived: Vec<usize> = account.sent.iter().map(Vec::len).collect();
            assert_eq!(account.arrived, arrived[..]);
            assert!(account.arrived.iter().all(|count| *count > 50));
        }
        assert_eq!(
            (a.session.unacked_frames(), b.session.unacked_frames()),
            (0, 0)
        );
        assert!(a.session.stats().retries > 0);
    }
}

fn chatter(random: &mut Random, end: &mut End, account: &mut Account, step: u64) {
    if random.chance(400) {
        let class = Priority::ALL[random.index(4)];
        let mut body = step.to_le_bytes().to_vec();
        body.resize(8 + random.index(3000), 7);
        if end.send(class, &body).is_ok() {
            account.sent[class.index()].push(step);
        }
    }
}
