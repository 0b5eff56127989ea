//! Streams and their flow control.

use alloc::vec;
use alloc::vec::Vec;

use super::super::*;
use super::harness::*;

fn write(end: &mut End, stream: u16, len: usize) -> Result<usize, SubmitError> {
    end.session.write_stream(end.now, stream, &vec![5; len])
}

fn received(events: &[Event], stream: u16) -> usize {
    let len = |event: &Event| {
        if let Event::Data(of, len) = event
            && *of == stream
        {
            return *len;
        }
        0
    };
    events.iter().map(len).sum()
}

#[test]
fn stream_carries_more_than_its_window() {
    let (mut a, mut b) = pair();
    let id = a.session.open_stream(NOW, Priority::Low, 95_000).unwrap();
    let (mut left, mut events) = (95_000, Vec::new());
    while left > 0 {
        match write(&mut a, id, left) {
            Ok(taken) => left -= taken,
            Err(error) => assert_eq!(error, SubmitError::Full),
        }
        events.extend(exchange(&mut a, &mut b).1);
    }
    let (class, number) = a.session.end_stream(NOW, id, true).unwrap();
    let (at_a, at_b) = exchange(&mut a, &mut b);
    events.extend(at_b);
    assert_eq!(events[0], Event::Opened(id, 95_000));
    assert_eq!(received(&events, id), 95_000);
    assert!(events.contains(&Event::Ended(id, true)));
    assert!(at_a.contains(&Event::Acked(class, number)) && at_a.contains(&Event::StreamClosed(id)));
    assert_eq!(
        (a.session.active_streams(), b.session.active_streams()),
        (0, 0)
    );
    assert_eq!(write(&mut a, id, 1), Err(SubmitError::NoStream));
    assert_eq!(
        a.session.end_stream(NOW, id, true),
        Err(SubmitError::NoStream)
    );
}

#[test]
fn stream_can_end_with_an_exhausted_window() {
    let (mut a, mut b) = pair();
    b.consumes = false;
    let id = a.session.open_stream(NOW, Priority::Low, 0).unwrap();
    let mut events = Vec::new();
    while write(&mut a, id, 90_000).is_ok() {
        events.extend(exchange(&mut a, &mut b).1);
    }
    a.session.end_stream(NOW, id, true).unwrap();
    events.extend(exchange(&mut a, &mut b).1);
    assert_eq!(events.last(), Some(&Event::Ended(id, true)));
}

#[test]
fn stream_windows_grow_within_a_common_bound() {
    let config = Config {
        credit_bytes: 1 << 20,
        streams_max: 8,
        ..config()
    };
    let (mut a, mut b) = connected(End::of(config.clone(), 1), End::of(config.clone(), 2));
    let ids = [(); 8].map(|()| a.session.open_stream(NOW, Priority::Low, 0).unwrap());
    let mut send = |b: &mut End, id, len| {
        let mut sent = 0;
        while sent < len
            && let Ok(taken) = write(&mut a, id, 50_000)
        {
            sent += taken;
            exchange(&mut a, b);
        }
        sent
    };
    for id in ids {
        assert!(send(&mut b, id, 4 << 20) >= 4 << 20);
    }
    b.consumes = false;
    let unread = ids.map(|id| send(&mut b, id, usize::MAX));
    assert!(unread[0] > config.credit_bytes / 2, "{unread:?}");
    assert!(unread[7] > 128 * 1024, "{unread:?}");
    let sum: usize = unread.iter().sum();
    assert!(sum <= 4 * config.credit_bytes, "{unread:?}");
}

#[test]
fn refusal_is_reported_after_the_end_of_a_stream() {
    let (mut a, mut b) = pair();
    b.consumes = false;
    for is_before_the_end in [true, false] {
        let id = a.session.open_stream(NOW, Priority::Low, 10).unwrap();
        write(&mut a, id, 10).unwrap();
        b.receive(&a.transmit_all());
        if is_before_the_end {
            b.session.refuse_stream(NOW, id);
        }
        a.session.end_stream(NOW, id, true).unwrap();
        b.receive(&a.transmit_all());
        b.session.refuse_stream(NOW, id);
        b.consume_all();
        let (at_a, _) = exchange(&mut a, &mut b);
        let place = |wanted| at_a.iter().position(|event| *event == wanted);
        let (refused, freed) = (place(Event::Refused(id)), place(Event::StreamClosed(id)));
        assert!(refused.is_some() && refused < freed, "{at_a:?}");
        b.session.refuse_stream(NOW, id);
        assert_eq!(
            exchange(&mut a, &mut b).0,
            [],
            "the host has taken all of it"
        );
    }
}

#[test]
fn empty_stream_is_closed_only_when_the_host_takes_or_refuses_it() {
    let (mut a, mut b) = pair();
    b.consumes = false;
    for is_refused in [true, false] {
        let id = a.session.open_stream(NOW, Priority::Low, 0).unwrap();
        a.session.end_stream(NOW, id, true).unwrap();
        let (at_a, at_b) = exchange(&mut a, &mut b);
        assert_eq!(at_b.last(), Some(&Event::Ended(id, true)));
        assert!(!at_a.contains(&Event::StreamClosed(id)), "{at_a:?}");
        if is_refused {
            b.session.refuse_stream(NOW, id);
        }
        b.consume_all();
        let (mut at_a, _) = exchange(&mut a, &mut b);
        at_a.retain(|event| *event != Event::Room);
        let expected = [Event::Refused(id), Event::StreamClosed(id)];
        assert_eq!(at_a, expected[usize::from(!is_refused)..]);
    }
}

#[test]
fn stream_id_is_free_when_the_receiver_has_taken_all() {
    let (mut a, mut b) = pair();
    b.consumes = false;
    let open = |a: &mut End| a.session.open_stream(NOW, Priority::Normal, 0);
    let ids = [open(&mut a), open(&mut a), open(&mut a)];
    assert_eq!(ids, [Ok(1), Ok(2), Ok(3)]);
    let full = Err(SubmitError::TooManyStreams { max: 3 });
    assert_eq!(open(&mut a), full);
    write(&mut a, 2, 100).unwrap();
    a.session.end_stream(NOW, 2, true).unwrap();
    exchange(&mut a, &mut b);
    assert_eq!(open(&mut a), full, "ended but not consumed");
    b.consume_all();
    exchange(&mut a, &mut b);
    assert_eq!(open(&mut a), Ok(2));
}

#[test]
fn slow_stream_does_not_block_others() {
    let (mut a, mut b) = pair();
    b.consumes = false;
    let [slow, quick] = [1, 2].map(|_| a.session.open_stream(NOW, Priority::Low, 0).unwrap());
    let mut events = Vec::new();
    for _ in 0..20 {
        let _full_in_the_end = write(&mut a, slow, 20_000);
        let _full_at_times = write(&mut a, quick, 20_000);
        let (_, at_b) = exchange(&mut a, &mut b);
        events.extend(at_b);
        let (taken, kept): (Vec<_>, Vec<_>) = b
            .unconsumed
            .drain(..)
            .partition(|(_, stream, _)| *stream == quick);
        b.unconsumed = kept;
        for (class, stream, cost) in taken {
            b.consume(class, stream, cost);
        }
    }
    assert!(received(&events, slow) <= 80_000);
    assert!(
        received(&events, quick) >= 300_000,
        "{}",
        received(&events, quick)
    );
    let held: usize = b.unconsumed.iter().map(|(_, _, cost)| cost).sum();
    assert!(held <= 80_000);
}

#[test]
fn receiver_can_refuse_and_sender_can_abort_a_stream() {
    let (mut a, mut b) = pair();
    let id = a.session.open_stream(NOW, Priority::Low, 0).unwrap();
    write(&mut a, id, 1000).unwrap();
    exchange(&mut a, &mut b);
    b.session.refuse_stream(NOW, id);
    write(&mut a, id, 1000).unwrap();
    let (at_a, at_b) = exchange(&mut a, &mut b);
    assert_eq!(received(&at_b, id), 0, "discarded after the refusal");
    assert!(at_a.contains(&Event::Refused(id)));
    assert_eq!(write(&mut a, id, 1), Err(SubmitError::NoStream));
    let finished = a.session.end_stream(NOW, id, true);
    assert_eq!(finished, Err(SubmitError::NoStream));
    a.session.end_stream(NOW, id, false).unwrap();
    let (at_a, at_b) = exchange(&mut a, &mut b);
    assert!(at_b.contains(&Event::Ended(id, false)));
    assert!(at_a.contains(&Event::StreamClosed(id)));
    let id = a.session.open_stream(NOW, Priority::Low, 0).unwrap();
    write(&mut a, id, 1000).unwrap();
    a.session.end_stream(NOW, id, false).unwrap();
    let (_, at_b) = exchange(&mut a, &mut b);
    assert!(at_b.contains(&Event::Ended(id, false)));
}

#[test]
fn stream_continues_over_the_next_connection() {
    let (mut a, mut b) = pair();
    let id = a.session.open_stream(NOW, Priority::Normal, 0).unwrap();
    write(&mut a, id, 30_000).unwrap();
    let first = b.receive(&a.transmit_all());
    write(&mut a, id, 10_000).unwrap();
    a.transmit_all();
    a.reconnect(1, 1);
    b.reconnect(2, 1);
    a.session.end_stream(NOW, id, true).unwrap();
    let (_, second) = exchange(&mut a, &mut b);
    assert_eq!(received(&first, id) + received(&second, id), 40_000);
    assert!(second.contains(&Event::Ended(id, true)));
    assert_eq!(a.session.active_streams() + b.session.active_streams(), 0);
}

/// A stream and a sender of messages in one class, on a path that takes one record at a time.
struct Bottleneck {
    a: End,
    b: End,
    stream: u16,
    stream_bytes: usize,
}

impl Bottleneck {
    const QUEUE_BYTES: usize = 256 * 1024;

    /// The stream has filled the queue.
    fn new() -> Bottleneck {
        let config = Config {
            queue_bytes_max: Bottleneck::QUEUE_BYTES,
            ..Config::LAN
        };
        let (mut a, b) = connected(End::of(config.clone(), 1), End::of(config, 2));
        let stream = a.session.open_stream(NOW, Priority::Low, 64 << 20).unwrap();
        write(&mut a, stream, Bottleneck::QUEUE_BYTES).unwrap();
        Bottleneck {
            a,
            b,
            stream,
            stream_bytes: 0,
        }
    }

    /// One record leaves, and the stream is the first to ask for the room. Returns the bytes that
    /// wait then.
    fn advance(&mut self) -> usize {
        let (a, b) = (&mut self.a, &mut self.b);
        let record = a.transmit();
        assert!(!record.is_empty(), "the path is idle");
        b.receive(&record);
        a.receive(&b.transmit_all());
        self.stream_bytes += write(a, self.stream, Bottleneck::QUEUE_BYTES).unwrap_or(0);
        a.session.waiting_bytes(Priority::Low)
    }

    fn open(&mut self) -> u16 {
        self.a
            .session
            .open_stream(NOW, Priority::Low, 64 << 20)
            .unwrap()
    }

    fn write_until_full(&mut self, stream: u16) -> usize {
        core::iter::from_fn(|| write(&mut self.a, stream, Bottleneck::QUEUE_BYTES).ok()).sum()
    }

    fn send(&mut self, len: usize) -> bool {
        self.a.send(Priority::Low, &vec![0; len]).is_ok()
    }
}

#[test]
fn busy_stream_leaves_room_for_a_waiting_message() {
    for short_len in [None, Some(1000)] {
        let mut path = Bottleneck::new();
        let is_sent = (0..12).any(|_| {
            path.advance();
            let _full_at_times = short_len.map(|len| path.send(len));
            path.send(100_000)
        });
        assert!(is_sent, "beside short messages: {short_len:?}");
    }
}

#[test]
fn stream_opens_although_another_has_filled_the_queue() {
    let mut path = Bottleneck::new();
    assert!(!path.send(1000));
    assert_eq!(path.a.session.open_stream(NOW, Priority::Low, 0), Ok(2));
}

#[test]
fn busy_stream_and_busy_sender_share_their_class() {
    let (mut path, mut message_bytes) = (Bottleneck::new(), 0);
    for _ in 0..200 {
        path.advance();
        while path.send(100_000) {
            message_bytes += 100_000;
        }
    }
    let shares = [path.stream_bytes, message_bytes];
    assert!(shares.iter().all(|bytes| *bytes > 1_000_000), "{shares:?}");
}

#[test]
fn stream_fills_the_queue_again_when_a_refused_message_never_returns() {
    let mut path = Bottleneck::new();
    assert!(!path.send(1 << 20));
    let waiting = [(); 20].map(|()| path.advance());
    assert!(waiting[19] > Bottleneck::QUEUE_BYTES - 100, "{waiting:?}");
}

#[test]
fn busy_streams_of_one_class_take_turns() {
    let (mut path, mut bytes) = (Bottleneck::new(), [0; 2]);
    let others = [(); 2].map(|()| path.open());
    for _ in 0..90 {
        path.advance();
        for (stream, bytes) in others.into_iter().zip(&mut bytes) {
            *bytes += path.write_until_full(stream);
        }
    }
    let shares = [path.stream_bytes, bytes[0], bytes[1]];
    assert!(shares.iter().all(|bytes| *bytes > 350_000), "{shares:?}");
}

#[test]
fn streams_that_never_return_for_their_turn_hold_up_no_other() {
    let mut path = Bottleneck::new();
    let others = [(); 20].map(|()| path.open());
    path.write_until_full(path.stream);
    for stream in others {
        assert_eq!(write(&mut path.a, stream, 1), Err(SubmitError::Full));
    }
    // `advance` fails if the path is idle.
    let waiting = [(); 400].map(|()| path.advance());
    assert!(waiting[399] > Bottleneck::QUEUE_BYTES - 100, "{waiting:?}");
}
