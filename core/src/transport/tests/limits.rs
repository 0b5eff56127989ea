//! Two ends whose limits differ.

use alloc::vec;
use alloc::vec::Vec;
use core::assert_matches;

use super::super::*;
use super::harness::*;

/// The least limits that a configuration may have.
fn small() -> Config {
    Config {
        message_bytes_max: 32 * 1024,
        credit_bytes: 64 * 1024,
        streams_max: 1,
        ..Config::LAN
    }
}

/// Node 1 has the default limits, node 2 the least.
fn unequal() -> (End, End) {
    (End::of(Config::LAN, 1), End::of(small(), 2))
}

/// Sender and receiver, for each direction.
fn both_directions() -> [(End, End); 2] {
    let (large, small) = unequal();
    let (large, small) = connected(large, small);
    [(large.clone(), small.clone()), (small, large)]
}

/// Moves bytes both ways, and returns what the receiver got. Neither end may give up.
fn arrived(sender: &mut End, receiver: &mut End) -> Vec<Event> {
    let (here, there) = exchange(sender, receiver);
    for event in here.iter().chain(&there) {
        let has_failed = matches!(event, Event::Lost(_) | Event::Closed(_));
        assert!(!has_failed, "{event:?}");
    }
    there
}

#[test]
fn messages_flow_between_ends_with_different_credit() {
    for (mut sender, mut receiver) in both_directions() {
        for _ in 0..3 {
            let mut sent = 0;
            while sender.send(Priority::Low, &[b'm'; 10_000]).is_ok() {
                sent += 1;
            }
            assert!(sent > 0, "the class has stalled");
            assert_eq!(messages(&arrived(&mut sender, &mut receiver)).len(), sent);
        }
    }
}

#[test]
fn streams_flow_between_ends_with_different_credit() {
    for (mut sender, mut receiver) in both_directions() {
        let id = sender.session.open_stream(NOW, Priority::Low, 0).unwrap();
        for _ in 0..3 {
            let written = sender.session.write_stream(NOW, id, &vec![0; 1 << 20]);
            assert!(written.is_ok(), "the stream has stalled");
            arrived(&mut sender, &mut receiver);
        }
    }
}

#[test]
fn lower_limits_of_both_ends_apply_also_in_the_next_session() {
    for (mut sender, _) in both_directions() {
        for _ in 0..2 {
            let session = &mut sender.session;
            assert_eq!(session.plain_bytes_max(), 16 * 1024);
            let (len, max) = (32 * 1024 + 1, 32 * 1024);
            let mut open = |total: usize| session.open_stream(NOW, Priority::Low, total as u64);
            assert_eq!(open(len), Err(SubmitError::TooLarge { len, max }));
            assert_eq!(open(max), Ok(1));
            assert_eq!(open(max), Err(SubmitError::TooManyStreams { max: 1 }));
            let (id, body) = (1, &vec![0; 2 * max][..]);
            let reply = session.submit(NOW, Priority::Low, Outgoing::Reply { id, body });
            assert_matches!(reply, Err(SubmitError::TooLarge { .. }));
            session.give_up();
        }
    }
}

#[test]
fn peer_that_restarts_has_its_new_limits() {
    let (mut a, _) = connected(End::of(Config::LAN, 1), End::of(Config::LAN, 2));
    let mut b = End::of(small(), 2);
    a.reconnect(1, 1);
    b.reconnect(2, 2);
    exchange(&mut a, &mut b);
    assert_eq!(a.session.plain_bytes_max(), 16 * 1024);
}

#[test]
fn frames_queued_before_the_hello_leave_if_they_fit() {
    let (mut large, mut small) = unequal();
    large.send(Priority::Low, b"short").unwrap();
    let id = small.session.open_stream(NOW, Priority::Low, 0).unwrap();
    assert_eq!(messages(&arrived(&mut large, &mut small)), ["short"]);
    let written = small.session.write_stream(NOW, id, &vec![0; 200_000]);
    assert_eq!(written, Ok(200_000), "the window is that of the receiver");
}

#[test]
fn frames_queued_before_the_hello_are_undelivered_if_they_may_not_fit() {
    let long_message: fn(&mut End) = |end| {
        end.send(Priority::Low, &vec![0; 40_000]).unwrap();
    };
    let long_stream: fn(&mut End) = |end| {
        end.session.open_stream(NOW, Priority::Low, 40_000).unwrap();
    };
    for queue in [long_message, long_stream] {
        let (mut large, mut small) = unequal();
        queue(&mut large);
        let (at_large, at_small) = exchange(&mut large, &mut small);
        let lost = Event::Lost([0; 4]);
        assert_eq!(at_large, [Event::Established(2), lost, Event::Resumed]);
        assert_eq!(at_small, [Event::Established(1), Event::Resumed]);
    }
}

/// The log may have entries from a leader with higher limits, and every node must pass them on.
#[test]
fn messages_of_nodes_do_not_depend_on_the_limits() {
    for (mut sender, mut receiver) in both_directions() {
        sender.send_node(Priority::High, 1, 1 << 20);
        let events = arrived(&mut sender, &mut receiver);
        assert_eq!(events, [Event::Node(1, 1 << 20)]);
    }
}

#[test]
fn hello_with_limits_below_those_of_any_configuration_is_rejected() {
    let lowered: [fn(&mut Config); 3] = [
        |config| config.message_bytes_max -= 1,
        |config| config.credit_bytes -= 1,
        |config| config.streams_max -= 1,
    ];
    for lower in lowered {
        let mut config = small();
        lower(&mut config);
        let hello = End::of(config, 2).transmit_all();
        assert_eq!(End::new(1).receive(&hello), closed(LinkFault::Malformed));
    }
}
