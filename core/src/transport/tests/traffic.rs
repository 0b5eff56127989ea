//! How waiters learn the outcome of their sends, and when a host reconnects.

use alloc::vec;
use alloc::vec::Vec;
use core::assert_matches;

use super::super::frame::{Header, Kind};
use super::super::{
    Config, FIRST_WAITERS, Link, Outcome, Outgoing, Output, Priority, Reply, Stall, SubmitError,
    Traffic, TrafficOutput, VersionRange, WAITING_REPLY_BYTES_MAX, WaiterKey,
};
use super::harness::{End, Event, NOW, config, exchange, hello, pair};
use crate::time::Time;

/// How the sends of A ended, by waiter.
type Ended = Vec<(u32, &'static str)>;

fn name(outcome: Outcome<'_>) -> &'static str {
    match outcome {
        Outcome::Delivered => "delivered",
        Outcome::Reply(body) => {
            assert_eq!(body, b"yes");
            "reply"
        }
        Outcome::Late => "late",
        Outcome::Refused => "refused",
        Outcome::Undelivered => "undelivered",
        Outcome::Unknown => "unknown",
    }
}

/// Notes the sends that end.
fn note(ended: &mut Ended) -> impl FnMut(TrafficOutput<'_, u32>) {
    |output| {
        if let TrafficOutput::Ended(waiter, outcome) = output {
            ended.push((waiter, name(outcome)));
        }
    }
}

/// Node A, connected to the end of another node.
struct Host {
    traffic: Traffic<u32>,
    link: Link,
    other: End,
    ended: Ended,
}

impl Host {
    fn new() -> Host {
        Host::of(config())
    }

    fn of(config: Config) -> Host {
        let mut host = Host {
            traffic: Traffic::new(config.clone()),
            link: Link::new(config.clone(), hello(1, 1), None, NOW),
            other: End::of(config, 2),
            ended: Ended::new(),
        };
        host.exchange();
        host
    }

    /// The bytes sent over the connection.
    fn transmit(&mut self) -> Vec<u8> {
        let (mut bytes, mut memory) = (Vec::new(), Vec::new());
        let session = &mut self.traffic.session;
        while self
            .link
            .transmit(NOW, session, &mut memory, |it| bytes.extend(it))
            > 0
        {}
        bytes
    }

    /// Delivers all pending bytes, and returns what the other end has received.
    fn exchange(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        loop {
            let (there, back) = (self.transmit(), self.other.transmit_all());
            if there.is_empty() && back.is_empty() {
                return events;
            }
            events.extend(self.other.receive(&there));
            let (traffic, link, ended) = (&mut self.traffic, &mut self.link, &mut self.ended);
            let mut sink = note(ended);
            traffic.receive(NOW, link, &back, &mut sink);
            traffic.admit(NOW, link, &mut sink);
        }
    }

    fn send(&mut self, waiter: u32) {
        let (body, deadline) = (&b"m"[..], None);
        let message = Outgoing::Message { body, deadline };
        let number = self.traffic.submit(NOW, Priority::Normal, message).unwrap();
        self.traffic
            .await_delivery(NOW, Priority::Normal, number, waiter);
    }

    /// Whether the class `Low` takes a message of `len` bytes.
    fn offer(&mut self, len: usize) -> bool {
        self.offer_at(Priority::Low.into(), len)
    }

    fn offer_at(&mut self, place: WaiterKey, len: usize) -> bool {
        let (body, deadline) = (&vec![0; len][..], None);
        let message = Outgoing::Message { body, deadline };
        self.traffic.submit(NOW, place, message).is_ok()
    }

    /// Fills the window of a peer that reads nothing with short messages.
    fn with_full_window() -> Host {
        let mut host = Host::new();
        host.other.consumes = false;
        while host.offer(1000) {
            host.exchange();
        }
        host
    }

    /// The peer reads two short messages, and grants credit for them.
    fn read_two(&mut self) {
        self.other.consume(Priority::Low, 0, 2 * 1016);
        self.exchange();
    }

    fn request(&mut self, waiter: u32, deadline: Time) {
        let priority = Priority::High;
        let sent = self.traffic.request(NOW, priority, deadline, b"r", waiter);
        sent.unwrap();
    }

    /// Answers the request `id`, which is also the waiter. Returns whether the reply has to wait.
    fn reply(&mut self, id: u32, len: usize) -> Result<bool, SubmitError> {
        let reply = Reply {
            id: id.into(),
            body: vec![0; len],
            waiter: Some(id),
        };
        Ok(self.traffic.reply(NOW, Priority::Low, reply)?.is_none())
    }

    /// Receives requests with the ids from 0 on.
    fn receive_requests(&mut self, count: u64) {
        for id in 0..count {
            let (body, deadline) = (&[][..], None);
            let request = Outgoing::Request { id, body, deadline };
            self.other
                .session
                .submit(NOW, Priority::Low, request)
                .unwrap();
        }
        self.exchange();
    }

    /// Lets one record and its acknowledgement arrive, and gives the room to waiting replies.
    fn exchange_record(&mut self) {
        let (traffic, link, other) = (&mut self.traffic, &mut self.link, &mut self.other);
        link.transmit(NOW, &mut traffic.session, &mut Vec::new(), |record| {
            other.receive(record);
        });
        traffic.receive(NOW, link, &other.transmit_all(), &mut note(&mut self.ended));
        while traffic.resume_reply(NOW, Priority::Low).is_some() {}
    }

    fn tick(&mut self, at: u64) -> Option<Stall> {
        self.traffic.tick(NOW + ms(at), &mut note(&mut self.ended))
    }
}

fn address(port: u16) -> core::net::SocketAddr {
    ([10, 0, 0, 2], port).into()
}

fn ms(count: u64) -> core::time::Duration {
    core::time::Duration::from_millis(count)
}

#[test]
fn each_waiter_learns_how_its_send_ended() {
    let mut a = Host::new();
    a.send(1);
    a.request(2, NOW + ms(500));
    a.request(3, NOW + ms(400));
    for waiter in [4, 5] {
        let traffic = &mut a.traffic;
        let stream = traffic.open_stream(NOW, Priority::Low, 0, waiter).unwrap();
        traffic.session.write_stream(NOW, stream, b"s").unwrap();
        traffic.end_stream(NOW, stream, true).unwrap();
    }
    a.other.consumes = false;
    let events = a.exchange();
    let requests = events.iter().filter_map(|event| {
        if let Event::Request(id, ..) = event {
            return Some(*id);
        }
        None
    });
    let first = requests.min().unwrap();
    assert_eq!(a.ended, [(1, "delivered")]);
    let (id, body) = (first, &b"yes"[..]);
    let reply = Outgoing::Reply { id, body };
    let session = &mut a.other.session;
    session.submit(NOW, Priority::High, reply).unwrap();
    session.refuse_stream(NOW, 2);
    a.exchange();
    a.other.consume_all();
    a.exchange();
    assert_eq!(
        a.ended[1..],
        [(5, "refused"), (2, "reply"), (4, "delivered")]
    );
    assert_eq!(a.traffic.deadline(), Some(NOW + ms(400)));
    assert_eq!((a.tick(399), a.ended.len()), (None, 4));
    assert_eq!((a.tick(400), a.ended[4]), (None, (3, "late")));
    assert_eq!(a.tick(2_000), None, "the send timeout finds no waiter");
    assert_eq!((a.traffic.deadline(), a.ended.len()), (None, 5));
}

/// A long message (1) and a stream (2) that the peer acknowledges, and never reads.
fn host_with_unread_streams() -> Host {
    let mut a = Host::new();
    a.other.consumes = false;
    for (waiter, total) in [(1, 1), (2, 0)] {
        let traffic = &mut a.traffic;
        let id = traffic
            .open_stream(NOW, Priority::Low, total, waiter)
            .unwrap();
        traffic.session.write_stream(NOW, id, b"s").unwrap();
        traffic.end_stream(NOW, id, true).unwrap();
    }
    a.exchange();
    a
}

/// Ticks at each deadline until a send ends, and returns the second at which it does.
fn run_until_a_send_ends(a: &mut Host, mut between_ticks: impl FnMut(&mut Host)) -> u64 {
    loop {
        between_ticks(a);
        let at = a.traffic.deadline().unwrap().since(NOW).as_secs();
        assert_eq!(a.tick(at * 1000), None);
        if !a.ended.is_empty() {
            return at;
        }
    }
}

#[test]
fn long_message_times_out_in_an_idle_session_and_a_stream_does_not() {
    let mut a = host_with_unread_streams();
    assert_eq!(run_until_a_send_ends(&mut a, |_| {}), 14);
    assert_eq!(
        (&a.ended[..], a.traffic.deadline()),
        (&[(1, "late")][..], None)
    );
}

#[test]
fn message_waits_ten_minutes_in_a_busy_session() {
    let mut a = host_with_unread_streams();
    let send_bulk = |a: &mut Host| {
        let bulk = Outgoing::Service { body: &[0; 10_000] };
        a.traffic.session.submit(NOW, Priority::High, bulk).unwrap();
        a.exchange();
    };
    assert_eq!(run_until_a_send_ends(&mut a, send_bulk), 602);
}

#[test]
fn trickle_of_short_messages_does_not_count_as_busy() {
    let mut a = host_with_unread_streams();
    let send_little = |a: &mut Host| {
        let little = Outgoing::Service { body: &[0; 5_000] };
        a.traffic
            .session
            .submit(NOW, Priority::High, little)
            .unwrap();
        a.exchange();
    };
    assert_eq!(run_until_a_send_ends(&mut a, send_little), 14);
}

#[test]
fn message_outlasts_the_retries_of_a_patient_session() {
    let mut traffic = Traffic::new(Config {
        retry_interval: ms(10_000),
        attempts: 100,
        ..config()
    });
    traffic.open_stream(NOW, Priority::Low, 1, 1).unwrap();
    let mut ended = Ended::new();
    while let Some(at) = traffic.deadline().filter(|_| ended.is_empty()) {
        traffic.tick(at, &mut note(&mut ended));
    }
    assert_eq!(
        ended,
        [(1, "unknown")],
        "after 1000 s, and not late after 600"
    );
}

#[test]
fn peer_cannot_close_a_stream_whose_frames_have_not_left() {
    let mut a = Host::new();
    let id = a.traffic.open_stream(NOW, Priority::Low, 0, 1).unwrap();
    a.traffic.end_stream(NOW, id, true).unwrap();
    let closed = Header {
        code: 0x80,
        stream: id,
        number: 1,
        ..Header::new(VersionRange::OURS.max, Kind::Credit)
    };
    let frame = [&closed.encode(8)[..], &[0; 8]].concat();
    (a.traffic).receive(NOW, &mut a.link, &frame, &mut note(&mut a.ended));
    assert_eq!(a.ended, [(1, "unknown")]);
}

#[test]
fn pause_of_the_sender_does_not_time_a_message_out() {
    let mut a = host_with_unread_streams();
    a.tick(3_600_000);
    assert_eq!(run_until_a_send_ends(&mut a, |_| {}), 3_612);
}

#[test]
fn message_times_out_when_the_peer_acknowledges_only_other_classes() {
    let mut a = Host::new();
    a.receive_requests(1);
    a.send(1);
    assert_eq!(a.reply(0, 1), Ok(false));
    // As far as the retry timer knows, the session makes progress.
    let withhold_acks = |a: &mut Host| {
        let now = a.traffic.deadline().unwrap();
        let ping = Outgoing::Service { body: b"ping" };
        let (traffic, link) = (&mut a.traffic, &mut a.link);
        let number = traffic.session.submit(now, Priority::High, ping).unwrap();
        link.transmit(now, &mut traffic.session, &mut Vec::new(), |_| {});
        let ack = Header {
            class: Priority::High,
            number,
            ..Header::new(VersionRange::OURS.max, Kind::Ack)
        };
        traffic.receive(now, link, &ack.encode(0), &mut note(&mut a.ended));
    };
    assert_eq!(run_until_a_send_ends(&mut a, withhold_acks), 14);
    assert_eq!(
        a.ended,
        [(1, "late")],
        "the reply counts against its quota until it is acknowledged"
    );
}

#[test]
fn aborted_stream_is_not_reported_as_delivered() {
    let mut a = Host::new();
    let id = a.traffic.open_stream(NOW, Priority::Low, 0, 1).unwrap();
    a.traffic.end_stream(NOW, id, false).unwrap();
    a.exchange();
    assert_eq!((a.traffic.session.active_streams(), a.ended.len()), (0, 0));
}

#[test]
fn death_of_the_peer_ends_all_requests_but_not_the_session() {
    let mut a = Host::new();
    a.request(1, NOW + ms(500));
    a.exchange();
    a.send(2);
    a.request(3, NOW + ms(600));
    a.traffic.on_dead(1, &mut note(&mut a.ended));
    assert_eq!(a.ended, [(1, "unknown"), (3, "unknown")]);
    assert_eq!(a.exchange().len(), 2, "the others arrive after all");
    a.tick(600);
    assert_eq!(a.ended[2..], [(2, "delivered")]);
}

#[test]
fn death_of_the_peer_fails_the_requests_that_wait_for_room() {
    let mut a = Host::with_full_window();
    let [request, message] = [(); 2].map(|()| a.traffic.enqueue_waiter(Priority::Low, 1000));
    let mut is_woken = false;
    a.traffic.on_dead(1, &mut |output| {
        is_woken |= matches!(output, TrafficOutput::Link(Output::Room));
    });
    assert!(is_woken);
    let sent = a.traffic.request(NOW, request, NOW, &[0; 1000], 1);
    assert_eq!(sent, Err(SubmitError::NoConnection));
    a.traffic.dequeue_waiter(request);
    a.read_two();
    assert!(a.offer_at(message, 1000), "the peer was alive after all");
}

#[test]
fn death_of_an_earlier_boot_ends_no_request_even_without_a_connection() {
    let mut a = Host::new();
    a.request(1, NOW + ms(500));
    a.exchange();
    a.link.release(&mut a.traffic.session);
    a.traffic.on_disconnected(NOW, true);
    a.traffic.on_dead(0, &mut note(&mut a.ended));
    assert!(a.ended.is_empty());
    // A later boot has replaced the one that has the request.
    a.traffic.on_dead(2, &mut note(&mut a.ended));
    assert_eq!(a.ended, [(1, "unknown")]);
}

#[test]
fn lost_session_reports_unsent_messages_as_undelivered() {
    let mut a = Host::new();
    a.send(1);
    a.request(2, NOW + ms(500));
    a.transmit();
    a.send(3);
    a.request(4, NOW + ms(500));
    a.traffic.give_up(&mut note(&mut a.ended));
    let (unknown, undelivered) = ("unknown", "undelivered");
    let ends = [
        (1, unknown),
        (3, undelivered),
        (2, unknown),
        (4, undelivered),
    ];
    assert_eq!(a.ended, ends);
}

#[test]
fn host_reconnects_while_traffic_is_pending() {
    let mut a = Host::new();
    a.traffic.on_disconnected(NOW, true);
    assert_eq!(a.tick(0), None, "nothing is");
    let mut a = Host::new();
    a.request(1, NOW + ms(60_000));
    a.exchange();
    a.traffic.on_disconnected(NOW, true);
    assert_eq!(
        [0, 1999, 2000].map(|at| a.tick(at)),
        [Some(Stall::Connect), None, Some(Stall::Connect)]
    );
    // The peer hangs up soon after each connect.
    a.traffic.on_connected(NOW + ms(2100), address(1));
    a.traffic.on_disconnected(NOW + ms(2200), true);
    assert_eq!(a.tick(2200), None);
    assert_eq!(a.tick(4000), Some(Stall::Connect));
    a.traffic.on_connected(NOW + ms(4100), address(1));
    assert_eq!(a.tick(9000), None);
    // This host has ended the connection itself.
    a.traffic.on_disconnected(NOW + ms(9000), false);
    assert_eq!(a.tick(9000), None);
    assert_eq!(a.tick(11_000), Some(Stall::Connect));
    assert!(a.ended.is_empty());
    assert_matches!(a.tick(15_000), Some(Stall::Failed(_)));
    assert_eq!(a.ended, [(1, "unknown")]);
}

#[test]
fn session_that_has_resumed_outlasts_a_second_break() {
    let mut a = Host::new();
    a.request(1, NOW + ms(60_000));
    a.exchange();
    a.traffic.on_disconnected(NOW, true);
    a.traffic.on_connected(NOW + ms(5000), address(1));
    a.link = Link::new(config(), hello(1, 1), None, NOW);
    a.other.link = Link::new(config(), hello(2, 1), None, NOW);
    a.exchange();
    a.traffic.on_disconnected(NOW + ms(6500), true);
    assert_eq!(a.tick(6500), Some(Stall::Connect));
    assert_matches!(a.tick(12_500), Some(Stall::Failed(_)));
}

#[test]
fn host_connects_to_the_latest_address_when_the_last_connection_ends() {
    let mut a = Host::new();
    a.request(1, NOW + ms(60_000));
    a.exchange();
    a.traffic.on_connected(NOW, address(1));
    a.traffic.on_connected(NOW, address(2));
    a.traffic.on_disconnected(NOW, true);
    assert_eq!(a.tick(0), None);
    a.traffic.on_disconnected(NOW, true);
    assert_eq!(a.tick(0), Some(Stall::Connect));
    assert_eq!(a.traffic.address(), Some(address(2)));
}

#[test]
fn host_connects_at_once_after_each_connection_over_which_something_arrived() {
    let mut a = Host::new();
    a.request(1, NOW + ms(60_000));
    for (at, message) in [(0, 2), (100, 3), (200, 4)] {
        a.send(message);
        a.exchange();
        a.traffic.on_disconnected(NOW + ms(at), true);
        assert_eq!(a.tick(at), Some(Stall::Connect), "{at}");
        a.traffic.on_connected(NOW + ms(at + 50), address(1));
    }
}

#[test]
fn senders_to_a_class_that_stays_full_give_up() {
    let mut a = Host::new();
    let (body, deadline) = (&[0; 15_000][..], None);
    let message = Outgoing::Message { body, deadline };
    while a.traffic.submit(NOW, Priority::Low, message).is_ok() {}
    a.other.consumes = false;
    a.exchange();
    assert_eq!(
        (a.tick(5999), a.traffic.is_stuck(Priority::Low)),
        (None, false)
    );
    assert_eq!(
        (a.tick(6000), a.traffic.is_stuck(Priority::Low)),
        (None, true)
    );
    assert!(!a.traffic.is_stuck(Priority::Normal));
    a.other.consume_all();
    a.exchange();
    a.traffic.submit(NOW, Priority::Low, message).unwrap();
    assert!(!a.traffic.is_stuck(Priority::Low));
}

/// With the default limits the whole window fits into the queue, and the reader sees little of it.
#[test]
fn class_is_not_stuck_while_a_slow_path_empties_its_queue() {
    // A record has 16 KiB, and a 64th of the queue is 64 KiB.
    for (records, is_stuck) in [(8, false), (2, true)] {
        let mut a = Host::of(Config::LAN);
        while a.offer(1000) {}
        for millis in [6000, 12_000] {
            (0..records).for_each(|_| a.exchange_record());
            a.tick(millis);
            assert!(!a.offer(1000), "there is no credit yet");
            assert_eq!(a.traffic.is_stuck(Priority::Low), is_stuck, "{records}");
        }
        a.tick(18_000);
        assert!(a.traffic.is_stuck(Priority::Low), "the path has stopped");
    }
}

#[test]
fn sender_waits_behind_a_long_reply_although_the_class_was_stuck_earlier() {
    let mut a = Host::with_full_window();
    a.tick(6000);
    assert!(!a.offer(1000) && a.traffic.is_stuck(Priority::Low));
    a.other.consume_all();
    a.receive_requests(1);
    assert_eq!(a.reply(0, 100_000), Ok(false));
    assert!(!a.offer(1000) && !a.traffic.is_stuck(Priority::Low));
}

#[test]
fn class_that_a_stream_keeps_full_is_not_stuck() {
    let mut a = Host::new();
    let (body, deadline) = (&[0; 15_000][..], None);
    let message = Outgoing::Message { body, deadline };
    let stream = a
        .traffic
        .session
        .open_stream(NOW, Priority::Low, 0)
        .unwrap();
    for millis in [0, 6000] {
        a.tick(millis);
        while a.traffic.session.write_stream(NOW, stream, body).is_ok() {}
        assert!(a.traffic.submit(NOW, Priority::Low, message).is_err());
        assert!(!a.traffic.is_stuck(Priority::Low), "{millis}");
        // The sender does not retry the message, and the stream continues.
        for _ in 0..20 {
            while a.traffic.session.write_stream(NOW, stream, body).is_ok() {}
            a.exchange();
        }
    }
}

#[test]
fn slow_reader_gives_credit_before_half_of_the_window_is_free() {
    let (mut a, mut b) = pair();
    b.consumes = false;
    while a.send(Priority::Normal, &[0; 1000]).is_ok() {
        exchange(&mut a, &mut b);
    }
    b.consume(Priority::Normal, 0, 2 * 1016);
    exchange(&mut a, &mut b);
    assert!(a.send(Priority::Normal, &[0; 1000]).is_ok());
}

#[test]
fn class_without_credit_is_stuck_although_its_stream_goes_on() {
    let mut a = Host::new();
    a.other.consumes = false;
    let (body, deadline) = (&[0; 15_000][..], None);
    let message = Outgoing::Message { body, deadline };
    while a.traffic.submit(NOW, Priority::Low, message).is_ok() {
        a.exchange();
    }
    let session = &mut a.traffic.session;
    let stream = session.open_stream(NOW, Priority::Low, 0).unwrap();
    session.write_stream(NOW, stream, body).unwrap();
    a.exchange();
    a.tick(6000);
    assert!(a.traffic.submit(NOW, Priority::Low, message).is_err());
    assert!(a.traffic.is_stuck(Priority::Low));
}

#[test]
fn short_messages_leave_room_for_a_long_one_that_is_first_in_line() {
    let slow_path = (Host::new as fn() -> _, Host::exchange_record as fn(&mut _));
    for (host, make_room) in [slow_path, (Host::with_full_window, Host::read_two)] {
        for is_in_line in [false, true] {
            let mut a = host();
            while a.offer(1000) {}
            let place = match is_in_line {
                true => a.traffic.enqueue_waiter(Priority::Low, 18_000),
                false => Priority::Low.into(),
            };
            let is_queued = (0..12).any(|_| {
                make_room(&mut a);
                while a.offer(1000) {}
                a.offer_at(place, 18_000)
            });
            assert_eq!(is_queued, is_in_line);
        }
    }
}

#[test]
fn senders_get_room_in_the_order_in_which_they_came() {
    let mut a = Host::with_full_window();
    let mut line = [(); 8]
        .map(|()| a.traffic.enqueue_waiter(Priority::Low, 1000))
        .to_vec();
    while !line.is_empty() {
        a.read_two();
        assert!(!a.offer(1000), "a new sender waits");
        // The last one asks first.
        for nth in (0..line.len()).rev() {
            assert_eq!(a.offer_at(line[nth], 1000), nth < 2);
        }
        line.drain(..2);
    }
}

#[test]
fn waiter_that_never_retries_blocks_no_other_sender() {
    let mut a = Host::new();
    a.traffic.enqueue_waiter(Priority::Low, 20_000);
    for len in [19_999, 100, 7000].repeat(50) {
        assert!(a.offer(len));
        a.exchange();
    }
}

#[test]
fn short_message_passes_a_long_one_that_has_left_the_line_or_is_stuck() {
    for is_stuck in [false, true] {
        let mut a = Host::with_full_window();
        let [long, short] = [18_000, 1000].map(|len| a.traffic.enqueue_waiter(Priority::Low, len));
        a.read_two();
        assert!(!a.offer(1000) && !a.traffic.has_timed_out(long));
        match is_stuck {
            true => assert_eq!(a.tick(6000), None),
            false => assert!(a.traffic.dequeue_waiter(long), "the short one is woken"),
        }
        assert!(a.offer(1000));
        assert_eq!(
            [long, short].map(|it| a.traffic.has_timed_out(it)),
            [true, false]
        );
        assert!(a.offer_at(short, 1000));
    }
}

#[test]
fn sender_in_line_fails_with_its_session_unless_there_is_a_new_connection() {
    let mut a = Host::with_full_window();
    let place = a.traffic.enqueue_waiter(Priority::Low, 1000);
    let (body, deadline) = (&[0; 1000][..], None);
    let submit = |a: &mut Host| {
        a.traffic
            .submit(NOW, place, Outgoing::Message { body, deadline })
    };
    a.traffic.on_disconnected(NOW, true);
    assert_eq!(submit(&mut a), Err(SubmitError::Full), "it may resume");
    a.traffic.give_up(&mut |_| {});
    assert_eq!(submit(&mut a), Err(SubmitError::NoConnection));
    a.traffic.on_connected(NOW, ([10, 0, 0, 2], 7000).into());
    assert!(submit(&mut a).is_ok());
}

#[test]
fn waiting_request_fails_unsent_at_the_last_goodbye_before_the_socket_closes() {
    let mut a = Host::with_full_window();
    a.traffic.on_connected(NOW, address(1));
    let place = a.traffic.enqueue_waiter(Priority::Low, 1000);
    a.other.session.stop();
    a.other.link.close();
    a.exchange();
    let sent = a.traffic.request(NOW, place, NOW + ms(9000), &[0; 1000], 1);
    assert_eq!(sent, Err(SubmitError::NoConnection));
}

#[test]
fn stuck_class_keeps_no_room_for_the_second_in_line() {
    let mut a = Host::with_full_window();
    for len in [18_000, 18_000, 1000] {
        a.traffic.enqueue_waiter(Priority::Low, len);
    }
    a.read_two();
    a.tick(6000);
    assert!(a.offer(1000));
}

#[test]
fn waiting_replies_leave_in_order_and_take_turns_with_longer_messages() {
    let mut a = Host::new();
    a.receive_requests(1000);
    for id in 0..1000 {
        a.reply(id, 2000).unwrap();
    }
    let (body, deadline) = (&[0; 20_000][..], None);
    let message = Outgoing::Message { body, deadline };
    let mut message_bytes = 0;
    for _ in 0..1000 {
        a.exchange_record();
        while a.traffic.has_waiting_replies()
            && a.traffic.submit(NOW, Priority::Low, message).is_ok()
        {
            message_bytes += body.len();
        }
    }
    assert!(
        a.ended
            .into_iter()
            .eq((0..1000).map(|id| (id, "delivered")))
    );
    // Beside 2 MB of replies.
    assert!(
        (500_000..4_000_000).contains(&message_bytes),
        "{message_bytes}"
    );
}

#[test]
fn short_reply_passes_a_long_one_that_waits() {
    let mut a = Host::new();
    a.receive_requests(4);
    assert_eq!(
        [0, 1, 2].map(|id| a.reply(id, 35_000)),
        [Ok(false), Ok(false), Ok(true)]
    );
    a.exchange_record();
    assert!(a.traffic.has_waiting_replies());
    assert_eq!(a.reply(3, 100), Ok(false));
}

#[test]
fn waiting_replies_are_bounded_and_end_with_their_session() {
    let mut a = Host::new();
    let long = (0..1000)
        .take_while(|id| a.reply(*id, 100_000).is_ok())
        .count();
    // One is in the send queue, and one crosses the bound.
    assert_eq!(long, WAITING_REPLY_BYTES_MAX / 100_000 + 2);
    assert_eq!(a.reply(0, 2), Err(SubmitError::Full));
    assert_matches!(a.reply(0, 200_000), Err(SubmitError::TooLarge { .. }));
    let refusals = (0..2000).take_while(|id| a.reply(*id, 1).is_ok()).count();
    assert_eq!(long + refusals, 1 + 1024);
    a.traffic.give_up(&mut note(&mut a.ended));
    assert_eq!(a.ended.len(), long + refusals);
    assert!(a.ended.iter().all(|(_, outcome)| *outcome == "undelivered"));
    assert!(!a.traffic.has_waiting_replies());
}

#[test]
fn goodbye_waits_for_waiting_replies() {
    let mut a = Host::new();
    a.receive_requests(200);
    for id in 0..200 {
        a.reply(id, 2000).unwrap();
    }
    a.link.close();
    let mut events = Vec::new();
    for _ in 0..20 {
        events.extend(a.exchange());
        while a.traffic.resume_reply(NOW, Priority::Low).is_some() {}
    }
    events.retain(|it| matches!(it, Event::Reply(..)));
    assert_eq!((events.len(), a.link.has_sent_goodbye()), (200, true));
}

#[test]
fn timer_wakes_a_sender_behind_the_first_waiters_once_after_its_attempt() {
    for (ahead, expected) in [(FIRST_WAITERS - 1, 0), (FIRST_WAITERS, 1)] {
        let mut a = Host::with_full_window();
        for _ in 0..=ahead {
            let key = a.traffic.enqueue_waiter(Priority::Low, 1000);
            assert!(!a.offer_at(key, 1000));
        }
        let mut wakes = 0;
        while let Some(at) = a.traffic.deadline().filter(|at| *at < NOW + ms(500)) {
            a.traffic.tick(at, &mut |output| {
                wakes += u32::from(matches!(output, TrafficOutput::Link(Output::Room)));
            });
        }
        assert_eq!(wakes, expected);
    }
}
