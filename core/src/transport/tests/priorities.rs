//! Priorities, the congestion window and flow control.

use alloc::vec;
use alloc::vec::Vec;

use super::super::*;
use super::harness::*;

fn large() -> Config {
    Config {
        queue_bytes_max: 8 << 20,
        credit_bytes: 8 << 20,
        message_bytes_max: 8 << 20,
        ..config()
    }
}

fn large_pair() -> (End, End) {
    connected(End::of(large(), 1), End::of(large(), 2))
}

fn classes(events: &[Event]) -> Vec<Priority> {
    let class = |event: &Event| {
        if let Event::Message(class, ..) = event {
            return Some(*class);
        }
        None
    };
    events.iter().filter_map(class).collect()
}

#[test]
fn urgent_frame_waits_for_at_most_one_record() {
    let (mut a, mut b) = large_pair();
    for _ in 0..100 {
        a.send(Priority::Low, &[1; 10_000]).unwrap();
    }
    let first = a.transmit();
    assert!((10_000..=SEGMENT_BYTES).contains(&first.len()));
    a.send(Priority::High, b"high").unwrap();
    a.send(Priority::Critical, b"critical").unwrap();
    a.send_node(Priority::Critical, 1, 3);
    let next = a.transmit();
    b.receive(&first);
    let events = b.receive(&next);
    assert_eq!(events[0], Event::Node(1, 3));
    assert_eq!(classes(&events)[..2], [Priority::Critical, Priority::High]);
}

#[test]
fn congestion_window_holds_back_low_but_not_critical() {
    let (mut a, mut b) = large_pair();
    for _ in 0..100 {
        a.send(Priority::Low, &[1; 16_000]).unwrap();
    }
    let bulk = a.transmit_all();
    assert!((100_000..400_000).contains(&bulk.len()), "{}", bulk.len());
    assert!(!a.link.wants_transmit(&a.session), "the window is full");
    a.send(Priority::Normal, &[2; 16_000]).unwrap();
    a.send(Priority::High, &[3; 16_000]).unwrap();
    a.send(Priority::Critical, &[4; 16_000]).unwrap();
    let mut events = b.receive(&bulk);
    events.extend(b.receive(&a.transmit_all()));
    let expected = [Priority::Critical, Priority::High, Priority::Normal];
    assert_eq!(classes(&events)[classes(&events).len() - 3..], expected);
    let (_, rest) = exchange(&mut a, &mut b);
    assert_eq!(classes(&events).len() + classes(&rest).len(), 103);
}

#[test]
fn low_gets_a_sixteenth_when_critical_is_busy() {
    let (mut a, mut b) = large_pair();
    for _ in 0..8 {
        a.send(Priority::Low, &[1; 10_000]).unwrap();
    }
    let mut order = Vec::new();
    for _ in 0..100 {
        while a.session.unacked_frames() < 60 {
            a.send(Priority::Critical, &[2; 10_000]).unwrap();
        }
        order.extend(classes(&b.receive(&a.transmit())));
        let acknowledged = b.transmit_all();
        a.receive(&acknowledged);
    }
    let low = order.iter().filter(|class| **class == Priority::Low);
    assert!((3..=5).contains(&low.count()), "a sixteenth of the bytes");
    let run = |class: &&Priority| **class == Priority::Critical;
    assert!(order.iter().take_while(run).count() >= 15);
}

#[test]
fn backlog_of_the_node_leaves_an_eighth_to_the_host() {
    for class in [Priority::Critical, Priority::High] {
        let (mut a, mut b) = large_pair();
        for _ in 0..100 {
            a.send_node(class, 1, 16_000);
            a.send(Priority::Normal, &[1; 16_000]).unwrap();
        }
        let mut delivered = 0;
        for _ in 0..80 {
            delivered += classes(&b.receive(&a.transmit())).len();
            a.receive(&b.transmit_all());
        }
        assert_eq!(delivered, 10);
    }
}

#[test]
fn gossip_passes_a_backlog_of_raft_but_nothing_passes_the_next_heartbeat() {
    let (mut a, mut b) = large_pair();
    a.send_node(Priority::Critical, 1, 500_000);
    a.send_node(Priority::High, 2, 100);
    assert_eq!(b.receive(&a.transmit()), []);
    assert_eq!(b.receive(&a.transmit()), [Event::Node(2, 100)]);
    assert_eq!(exchange(&mut a, &mut b).1, [Event::Node(1, 500_000)]);

    a.send_node(Priority::High, 2, 100);
    a.send_node(Priority::Critical, 1, 3);
    assert_eq!(b.receive(&a.transmit())[0], Event::Node(1, 3));
}

/// One end has sent what it may of a long message, and the other has read that.
fn with_node_backlog() -> (End, End) {
    let (mut a, mut b) = large_pair();
    a.send_node(Priority::Critical, 1, 1 << 20);
    let window = a.transmit_all();
    assert_eq!(window.len(), 10 * SEGMENT_BYTES);
    assert_eq!(b.receive(&window), []);
    (a, b)
}

#[test]
fn only_bulk_of_the_node_waits_for_the_window_and_is_acknowledged() {
    let (mut a, mut b) = with_node_backlog();
    a.send_node(Priority::High, 2, 100);
    a.send(Priority::Low, b"host").unwrap();
    let passed = b.receive(&a.transmit_all());
    assert!(passed.contains(&Event::Node(2, 100)) && messages(&passed) == ["host"]);
    assert_eq!(exchange(&mut a, &mut b).1, [Event::Node(1, 1 << 20)]);
    for _ in 0..1000 {
        a.send_node(Priority::Critical, 1, 1000);
        assert_eq!(b.receive(&a.transmit_all()), [Event::Node(1, 1000)]);
    }
    assert_eq!(b.transmit_all(), []);
}

#[test]
fn full_window_leaves_one_segment_to_each_other_class_of_the_node() {
    let (mut a, _) = with_node_backlog();
    a.send_node(Priority::High, 2, 100_000);
    assert_eq!(a.transmit_all().len(), SEGMENT_BYTES);
}

#[test]
fn copy_of_a_long_message_is_dropped_until_the_original_has_left() {
    let (mut a, mut b) = with_node_backlog();
    for backlog in [1, 0] {
        for (byte, len) in [(0, 4 << 16), (1, 4 << 16), (0, 10)].repeat(2) {
            let queued = a
                .link
                .submit_coalescing(Priority::High, 2, &vec![byte; len]);
            assert_eq!(queued, Ok(()));
        }
        let expected = [4 << 16, 4 << 16, 10, 10].map(|len| Event::Node(2, len));
        let mut received = exchange(&mut a, &mut b).1;
        assert_eq!(received.len(), backlog + expected.len());
        received.retain(|it| matches!(it, Event::Node(2, _)));
        assert_eq!(received, expected);
    }
}

#[test]
fn copy_is_also_dropped_until_as_much_has_followed_the_original() {
    for (segments, copies) in [(6, 1), (4, 2)] {
        let (mut a, mut b) = large_pair();
        let body = vec![0; segments * SEGMENT_BYTES];
        a.link.submit_coalescing(Priority::High, 2, &body).unwrap();
        a.send_node(Priority::High, 1, 1 << 20);
        // The window holds 10 segments.
        let mut received = b.receive(&a.transmit_all());
        a.link.submit_coalescing(Priority::High, 2, &body).unwrap();
        received.extend(exchange(&mut a, &mut b).1);
        assert_eq!(received.len(), 1 + copies);
    }
}

#[test]
fn short_message_overtakes_between_the_frames_of_a_long_one() {
    let (mut a, mut b) = with_node_backlog();
    a.send_node(Priority::Critical, 2, 10);
    for (code, len) in [(3, 10), (4, 20_000)] {
        (a.link
            .submit_overtaking(Priority::Critical, code, &vec![0; len]))
        .unwrap();
    }
    assert_eq!(b.receive(&a.transmit_all()), [Event::Node(3, 10)]);
    let rest = [(1, 1 << 20), (2, 10), (4, 20_000)].map(|(code, len)| Event::Node(code, len));
    assert_eq!(exchange(&mut a, &mut b).1, rest);
}

#[test]
fn goodbye_follows_a_backlog_without_waiting_for_the_window() {
    let (mut a, mut b) = with_node_backlog();
    a.link.close();
    let rest = [Event::Node(1, 1 << 20), Event::Closed(CloseReason::Goodbye)];
    assert_eq!(b.receive(&a.transmit_all()), rest);
}

#[test]
fn critical_flood_of_the_host_does_not_starve_its_node() {
    let (mut a, mut b) = large_pair();
    a.send(Priority::Critical, &vec![0; 500_000]).unwrap();
    a.send_node(Priority::Normal, 2, 100);
    assert_eq!(b.receive(&a.transmit()), [Event::Node(2, 100)]);
}

#[test]
fn acknowledgements_are_cumulative_per_class() {
    let (mut a, mut b) = pair();
    for (class, number) in [(Priority::Low, 1), (Priority::Low, 2), (Priority::High, 1)] {
        assert_eq!(a.send(class, b"12345"), Ok(number));
    }
    let from_a = a.transmit_all();
    assert_eq!(b.receive(&from_a).len(), 3);
    let acked = |priority, number| Event::Acked(priority, number);
    let expected = [acked(Priority::High, 1), acked(Priority::Low, 2)];
    assert_eq!(a.receive(&b.transmit_all()), expected);
    assert!(!b.link.wants_transmit(&b.session), "acknowledged once");
    a.send(Priority::Low, b"12345").unwrap();
    b.receive(&a.transmit_all());
    assert_eq!(a.receive(&b.transmit_all()), [acked(Priority::Low, 3)]);
    assert_eq!(a.session.deadline(), None, "nothing is unacknowledged");
}

#[test]
fn submit_fails_when_message_queue_or_window_is_too_small() {
    let mut a = End::new(1);
    let max = 20_000;
    let too_large = SubmitError::TooLarge { len: 20_001, max };
    assert_eq!(a.send(Priority::Low, &[0; 20_001]), Err(too_large));
    let full = Err(SubmitError::Full);
    for number in [2, 4] {
        let submitted = a.send(Priority::Low, &[0; 20_000]);
        assert_eq!(submitted, Ok(number), "two frames each");
    }
    assert_eq!(a.send(Priority::Low, &[0; 20_000]), full, "the queue");
    assert_eq!(
        a.send(Priority::Normal, &[0; 20_000]),
        Ok(2),
        "each class has its own queue"
    );
    let mut b = End::new(2);
    b.consumes = false;
    let (mut a, mut b) = connected(a, b);
    for number in 5..=6 {
        assert_eq!(a.send(Priority::Low, &[0; 15_000]), Ok(number));
        exchange(&mut a, &mut b);
    }
    assert_eq!(
        a.send(Priority::Low, &[0; 15_000]),
        full,
        "the window is used up"
    );
    assert_eq!(a.send(Priority::Critical, &[0; 15_000]), Ok(1));
    b.consume_all();
    let (at_a, _) = exchange(&mut a, &mut b);
    assert!(at_a.contains(&Event::Room));
    assert_eq!(a.send(Priority::Low, &[0; 15_000]), Ok(7));
}

#[test]
fn reply_holds_a_payload_of_the_longest_length() {
    let (mut a, mut b) = pair();
    let (id, body, deadline) = (1, &b"?"[..], None);
    let request = Outgoing::Request { id, body, deadline };
    a.session.submit(NOW, Priority::Low, request).unwrap();
    exchange(&mut a, &mut b);
    // The status and the load report take five bytes.
    let with_payload = |len: usize| vec![0; 5 + len];
    let mut reply = |len| {
        let body = &with_payload(len);
        b.session
            .submit(NOW, Priority::Low, Outgoing::Reply { id, body })
    };
    let max = config().message_bytes_max;
    let len = max + 1;
    assert_eq!(reply(len), Err(SubmitError::TooLarge { len, max }));
    reply(max).unwrap();
    let (at_a, _) = exchange(&mut a, &mut b);
    assert!(at_a == [Event::Reply(id, with_payload(max))]);
}

#[test]
fn slow_reader_blocks_only_its_class() {
    let (mut a, mut b) = pair();
    b.consumes = false;
    while a.send(Priority::Low, &[0; 5_000]).is_ok() {
        exchange(&mut a, &mut b);
    }
    let held: usize = b.unconsumed.iter().map(|(_, _, cost)| cost).sum();
    assert!((70_000..=80_000).contains(&held), "{held}");
    a.send(Priority::Normal, b"still").unwrap();
    let stream = a.session.open_stream(NOW, Priority::Low, 0).unwrap();
    assert_eq!(a.session.write_stream(NOW, stream, &[0; 10]), Ok(10));
    let (_, at_b) = exchange(&mut a, &mut b);
    assert_eq!(messages(&at_b), ["still"]);
    assert!(at_b.contains(&Event::Data(stream, 10)));
}

#[test]
fn long_messages_are_reassembled() {
    let (mut a, mut b) = large_pair();
    let body: Vec<u8> = (0..1_000_000_u32).map(|n| n.to_le_bytes()[0]).collect();
    let number = a.send(Priority::Normal, &body).unwrap();
    a.send(Priority::Normal, b"after").unwrap();
    a.send_node(Priority::Normal, 9, 1 << 20);
    let (at_a, at_b) = exchange(&mut a, &mut b);
    assert!(at_b.contains(&Event::Message(Priority::Normal, number, body)));
    assert!(at_b.contains(&Event::Node(9, 1 << 20)));
    assert!(at_a.contains(&Event::Acked(Priority::Normal, number + 1)));
    let stats = a.session.stats();
    assert_eq!(stats.frames_sent, number + 1);
    assert_eq!(stats.queue_delay[2].count(), number + 1);
    assert_eq!(vec![stats.retries, stats.dropped], [0, 0]);
}
