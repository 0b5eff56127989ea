//! Protocol violations: each gives its [`LinkFault`], and no input takes more memory than the
//! limits allow.

use alloc::vec;
use alloc::vec::Vec;
use core::assert_matches;

use super::super::frame::{HEADER_LEN, Header, Kind};
use super::super::*;
use super::harness::*;
use crate::seed::{Random, Seed, Stream};

/// A frame with arbitrary header fields.
fn raw(head: [u8; 4], len: u16, stream: u16, number: u64, body: &[u8]) -> Vec<u8> {
    let (len, stream, number) = (
        len.to_le_bytes(),
        stream.to_le_bytes(),
        number.to_le_bytes(),
    );
    [&head[..], &len, &stream, &number, body].concat()
}

/// A fault in the next frame of a class ends the session, and then the connection.
fn lost_and_closed(fault: LinkFault) -> Vec<Event> {
    [vec![Event::Lost([0; 4])], closed(fault)].concat()
}

#[test]
fn invalid_headers_are_rejected() {
    use LinkFault::{BrokenSequence, ImpossibleAck, OutOfOrder, Oversized, UnknownFrame};
    let cases = [
        ([2, 2, 0, 1], 1, 0, 0, UnknownFrame, "another version"),
        ([1, 0, 0, 0], 1, 0, 0, UnknownFrame, "no such kind"),
        ([1, 16, 0, 0], 1, 0, 0, UnknownFrame, "no such kind"),
        ([1, 2, 4, 1], 1, 0, 0, UnknownFrame, "no such class"),
        (
            [1, 15, 0, 1],
            1,
            0,
            1,
            UnknownFrame,
            "a number, which the kind does not use",
        ),
        (
            [1, 5, 0, 1],
            1,
            0,
            1,
            UnknownFrame,
            "a code, which the kind does not use",
        ),
        (
            [1, 7, 1, 0],
            0,
            0,
            0,
            UnknownFrame,
            "a class, which the kind does not use",
        ),
        (
            [1, 3, 0, 0],
            1,
            9,
            1,
            UnknownFrame,
            "a stream, which the kind does not use",
        ),
        (
            [1, 6, 0x80, 0],
            0,
            0,
            1,
            UnknownFrame,
            "a continued acknowledgement",
        ),
        (
            [1, 3, 0, 0],
            16_369,
            0,
            1,
            Oversized,
            "a body longer than a segment",
        ),
        (
            [1, 3, 0, 0],
            u16::MAX,
            0,
            1,
            Oversized,
            "the longest length",
        ),
        (
            [1, 6, 0, 0],
            1,
            0,
            1,
            Oversized,
            "an acknowledgement with a body",
        ),
        ([1, 8, 0, 0], 1, 0, 0, Oversized, "a goodbye with a body"),
        (
            [1, 12, 0, 0],
            9,
            0,
            1,
            Oversized,
            "a credit with a long body",
        ),
        ([1, 1, 0, 0], 1, 0, 0, OutOfOrder, "a second hello"),
        ([1, 14, 0, 0], 0, 0, 1, ImpossibleAck, "no bulk was sent"),
        ([1, 15, 128, 0], 1, 0, 0, UnknownFrame, "overtakes in parts"),
        ([1, 3, 0, 0], 1, 0, 2, BrokenSequence, "a gap"),
        ([1, 3, 0, 0], 1, 0, u64::MAX, BrokenSequence, "a large gap"),
        (
            [1, 6, 0, 0],
            0,
            0,
            1,
            ImpossibleAck,
            "a frame that was never sent",
        ),
    ];
    for (head, len, stream, number, fault, what) in cases {
        let (_, mut b) = pair();
        let events = b.receive(&raw(head, len, stream, number, &[0]));
        assert_eq!(events, closed(fault), "{what}");
    }
    let cases = [
        ([1, 3, 0, 2], 0, "an unknown flag"),
        ([1, 11, 0, 3], 1, "two flags at once"),
    ];
    for (head, stream, what) in cases {
        let (_, mut b) = pair();
        let events = b.receive(&raw(head, 1, stream, 1, &[0]));
        assert_eq!(events, lost_and_closed(UnknownFrame), "{what}");
    }
    let cases = [
        ([1, 3, 0, 0], 1, OutOfOrder, "a frame before the hello"),
        ([1, 8, 0, 0], 0, OutOfOrder, "a goodbye before the hello"),
        ([1, 1, 0, 0], 129, Oversized, "a hello that is too long"),
        ([1, 1, 1, 0], 50, UnknownFrame, "a hello with a class"),
    ];
    for (head, len, fault, what) in cases {
        let events = End::new(1).receive(&raw(head, len, 0, 0, &[0]));
        assert_eq!(events, closed(fault), "{what}");
    }
}

#[test]
fn invalid_bodies_are_rejected() {
    use LinkFault::{
        ImpossibleCredit, Malformed, OutOfOrder, Oversized, TooManyStreams, UnknownStream,
    };
    let word = |number: u64| number.to_le_bytes().to_vec();
    let open = |stream, number, total| raw([1, 11, 0, 1], 8, stream, number, &word(total));
    let credit = |code, stream, limit| raw([1, 12, 0, code], 8, stream, 1, &word(limit));
    let many = [1, 2, 3, 4].map(|id| open(id, u64::from(id), 0)).concat();
    let data = raw([1, 11, 0, 0], 1, 7, 1, &[0]);
    let elsewhere = [open(1, 1, 0), raw([1, 11, 1, 0], 1, 1, 1, &[0])].concat();
    let after_the_end = [open(1, 1, 0), raw([1, 11, 0, 2], 0, 1, 2, &[])].concat();
    let after_the_end = [after_the_end, raw([1, 11, 0, 0], 1, 1, 3, &[0])].concat();
    let cases = [
        (
            raw([1, 9, 0, 0], 55, 0, 0, &[1; 55]),
            Malformed,
            "a short resume",
        ),
        (
            raw([1, 9, 0, 0], 56, 0, 0, &[0; 56]),
            Malformed,
            "session 0",
        ),
        (raw([1, 4, 0, 0], 7, 0, 1, &[0; 7]), Malformed, "a short id"),
        (
            raw([1, 3, 0, 1], 7, 0, 1, &[0; 7]),
            Malformed,
            "a short deadline",
        ),
        (
            raw([1, 11, 0, 1], 7, 1, 1, &[0; 7]),
            Malformed,
            "a short length",
        ),
        (open(1, 1, 100_001), Oversized, "a stream that is too long"),
        (open(0, 1, 0), UnknownStream, "stream 0"),
        (
            [open(2, 1, 0), open(2, 2, 0)].concat(),
            UnknownStream,
            "a stream opened twice",
        ),
        (many, TooManyStreams, "too many streams"),
        (data, UnknownStream, "data without a stream"),
        (elsewhere, UnknownStream, "data in another class"),
        (
            after_the_end,
            UnknownStream,
            "data after the end of its stream",
        ),
        (credit(0, 5, 9), ImpossibleCredit, "credit without a stream"),
        (
            credit(0, 0, 79_999),
            ImpossibleCredit,
            "a lower limit than before",
        ),
        (
            credit(4, 0, 90_000),
            ImpossibleCredit,
            "credit of an unknown class",
        ),
        (
            raw([1, 12, 0, 0], 3, 0, 1, &[0; 3]),
            Malformed,
            "a short credit",
        ),
    ];
    for (bytes, fault, what) in cases {
        let (_, mut b) = pair();
        let events = b.receive(&bytes);
        assert_eq!(events.last(), closed(fault).last(), "{what}");
    }
    let (mut a, mut b) = (End::new(1), End::new(2));
    b.receive(&a.transmit_all());
    let events = b.receive(&raw([1, 3, 0, 0], 1, 0, 1, &[0]));
    assert_eq!(events, closed(OutOfOrder), "a message before the resume");
}

#[test]
fn flow_control_limits_messages_requests_and_streams() {
    let flood = |head: [u8; 4], stream, first| {
        let (_, mut b) = pair();
        b.consumes = false;
        if stream > 0 {
            b.receive(&raw([1, 11, 3, 1], 8, stream, 1, &[0; 8]));
        }
        let mut accepted = 0;
        for number in first..100 {
            let events = b.receive(&raw(head, 10_000, stream, number, &[0; 10_000]));
            if events == lost_and_closed(LinkFault::CreditExceeded) {
                return accepted;
            }
            accepted += 1;
        }
        accepted
    };
    assert_eq!(flood([1, 3, 3, 0], 0, 1), 7, "messages");
    assert_eq!(flood([1, 4, 3, 0], 0, 1), 7, "requests");
    assert_eq!(flood([1, 11, 3, 0], 1, 2), 7, "a stream");
    // Neither a message without an end nor a reply without a request evades the limits.
    assert_eq!(flood([1, 3, 0x83, 0], 0, 1), 7, "one long message");
    let reply = |number| raw([1, 5, 0x83, 0], 10_000, 0, number, &[0; 10_000]);
    let (_, mut b) = pair();
    let unexpected = lost_and_closed(LinkFault::UnexpectedReply);
    assert_eq!(b.receive(&reply(1)), unexpected);
    let (_, mut b) = pair();
    let (id, body, deadline) = (1, &b"?"[..], None);
    let request = Outgoing::Request { id, body, deadline };
    b.session.submit(NOW, Priority::Low, request).unwrap();
    for number in 1..=10 {
        assert_eq!(b.receive(&reply(number)), []);
    }
    let oversized = lost_and_closed(LinkFault::Oversized);
    assert_eq!(b.receive(&reply(11)), oversized);
}

#[test]
fn another_frame_inside_a_message_is_rejected() {
    let begin = raw([1, 3, 0x80, 0], 1, 0, 1, &[0]);
    for next in [
        raw([1, 4, 0, 0], 8, 0, 2, &[0; 8]),
        raw([1, 3, 0, 1], 8, 0, 2, &[0; 8]),
        raw([1, 11, 0, 1], 8, 1, 2, &[0; 8]),
        raw([1, 12, 0, 0], 8, 0, 2, &[0xFF; 8]),
    ] {
        let (_, mut b) = pair();
        assert_eq!(b.receive(&begin), []);
        let broken = lost_and_closed(LinkFault::BrokenSequence);
        assert_eq!(b.receive(&next), broken);
    }
}

#[test]
fn refused_frame_is_never_acknowledged() {
    let (mut a, mut b) = pair();
    a.send(Priority::Normal, b"refused").unwrap();
    let mut frame = a.transmit_all();
    let unknown_flag = 2;
    frame[3] = unknown_flag;
    b.receive(&frame);
    a.reconnect(1, 1);
    b.reconnect(2, 1);
    let (at_a, at_b) = exchange(&mut a, &mut b);
    let lost = Event::Lost([0, 0, 1, 0]);
    assert_eq!(at_a, [Event::Established(2), lost, Event::Resumed]);
    assert!(messages(&at_b).is_empty());
    a.send(Priority::Normal, b"next").unwrap();
    assert_eq!(messages(&exchange(&mut a, &mut b).1), ["next"]);
}

#[test]
fn duplicate_frames_are_counted_and_not_delivered() {
    let (_, mut b) = pair();
    let message_1 = raw([1, 3, 0, 0], 1, 0, 1, &[9]);
    assert_eq!(b.receive(&message_1).len(), 1);
    for _ in 0..3 {
        assert_eq!(b.receive(&message_1), []);
    }
    assert_eq!(b.session.stats().duplicates, 3);
}

#[test]
fn many_probes_get_one_acknowledgement() {
    let (mut a, mut b) = pair();
    a.send(Priority::Low, b"x").unwrap();
    exchange(&mut a, &mut b);
    let flood = Header::new(1, Kind::Probe).encode(0).repeat(10_000);
    assert_eq!(b.receive(&flood), []);
    assert_eq!(b.transmit_all().len(), HEADER_LEN);
}

#[test]
fn claimed_length_allocates_nothing() {
    let (_, mut b) = pair();
    let header = raw([1, 2, 0, 1], 16_000, 0, 0, &[]);
    b.receive(&header);
    assert!(b.link.held_bytes() < 100, "the header alone");
    for _ in 0..15_999 {
        assert_eq!(b.receive(&[1]), []);
    }
    assert!(b.link.held_bytes() <= 2 * SEGMENT_BYTES);
    assert_eq!(b.receive(&[1]), [Event::Node(1, 16_000)]);
    let (_, mut b) = pair();
    let header = raw([1, 2, 0, 1], 16_369, 0, 0, &[]);
    assert_eq!(b.receive(&header[..15]), []);
    assert_eq!(b.receive(&header[15..]), closed(LinkFault::Oversized));
    assert_eq!(b.link.held_bytes(), 0);
}

/// Random bytes that often look like frames.
fn noise(random: &mut Random) -> Vec<u8> {
    let mut bytes = vec![0; random.index(80)];
    for byte in &mut bytes {
        let bound = [2, 14, 256][random.index(3)];
        *byte = u8::try_from(random.below(bound)).unwrap();
    }
    bytes
}

/// Valid frames with some bytes changed, dropped, duplicated or reversed.
fn damaged(random: &mut Random, valid: &[u8]) -> Vec<u8> {
    let mut bytes = valid.to_vec();
    for _ in 0..=random.index(3) {
        let at = random.index(bytes.len());
        let end = (at + 1 + random.index(40)).min(bytes.len());
        match random.index(4) {
            0 => bytes[at] ^= 1 << random.index(8),
            1 => drop(bytes.drain(at..end)),
            2 => bytes.extend_from_within(at..end),
            _ => bytes[at..end].reverse(),
        }
        if bytes.is_empty() {
            return valid.to_vec();
        }
    }
    bytes
}

#[test]
fn random_and_damaged_bytes_close_at_most_once() {
    let mut random = Seed::from_number(9).stream(Stream::Network);
    let (mut a, b) = pair();
    for class in Priority::ALL {
        a.send(class, &[1; 50]).unwrap();
        a.send_node(class, 1, 20);
    }
    let stream = a.session.open_stream(NOW, Priority::Low, 0).unwrap();
    a.session.write_stream(NOW, stream, &[0; 90]).unwrap();
    a.session.end_stream(NOW, stream, true).unwrap();
    let valid = a.transmit_all();
    let (mut closed, mut survived) = (0, 0);
    for round in 0..4000 {
        let mut end = if round % 2 == 0 {
            b.clone()
        } else {
            End::new(2)
        };
        let mut events = if round % 3 == 0 {
            end.receive(&noise(&mut random))
        } else {
            end.receive(&damaged(&mut random, &valid))
        };
        events.extend(end.receive(&noise(&mut random)));
        let endings = events
            .iter()
            .filter(|event| matches!(event, Event::Closed(_)));
        match endings.count() {
            0 => survived += 1,
            1 => {
                closed += 1;
                assert_matches!(events.last(), Some(Event::Closed(_)));
                assert_eq!(end.receive(&valid), []);
            }
            more => panic!("closed {more} times"),
        }
        end.transmit_all();
        assert!(end.link.held_bytes() <= 2 * SEGMENT_BYTES);
    }
    assert!(closed > 1000 && survived > 50, "{closed} {survived}");
}
