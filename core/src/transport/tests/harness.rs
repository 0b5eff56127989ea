//! Two ends of a connection. The test moves the bytes between them.

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use super::super::{
    Config, Hello, Link, LinkFault, Outgoing, Output, Priority, Session, SubmitError, VersionRange,
};
use crate::id::{ClusterId, NodeId, Peer};
use crate::time::Time;
use crate::transport::CloseReason;

pub(super) const NOW: Time = Time::from_millis(1000);

pub(super) fn config() -> Config {
    Config {
        message_bytes_max: 100_000,
        queue_bytes_max: 60_000,
        credit_bytes: 80_000,
        streams_max: 3,
        retry_interval: Duration::from_secs(2),
        attempts: 3,
        hello_timeout: Duration::from_secs(5),
        keepalive_interval: Duration::from_secs(1),
        keepalive_interval_max: Duration::from_secs(1),
        idle_timeout: Duration::from_secs(3),
        prefer_cubic: true,
        handshakes_max: 1,
        handshakes_per_address_max: 1,
        connections_per_address_max: 1,
    }
}

pub(super) fn hello(node: u64, boot: u64) -> Hello {
    Hello {
        versions: VersionRange::OURS,
        cluster: ClusterId::new("prod-a").unwrap(),
        peer: Peer {
            node: NodeId(node),
            boot,
        },
        process: boot,
        address: "10.0.0.1:7000".parse().unwrap(),
        origin: Default::default(),
    }
}

/// An [`Output`] that owns its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Established(u64),
    Resumed,
    Lost([u64; 4]),
    Node(u8, usize),
    Message(Priority, u64, Vec<u8>),
    Request(u64, Option<Time>, Vec<u8>),
    Reply(u64, Vec<u8>),
    Service(Vec<u8>),
    Acked(Priority, u64),
    Opened(u16, u64),
    Data(u16, usize),
    Ended(u16, bool),
    Refused(u16),
    StreamClosed(u16),
    Room,
    Closed(CloseReason),
}

/// A link, its session and its host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct End {
    pub(super) link: Link,
    pub(super) session: Session,
    /// Whether the host takes everything at once.
    pub(super) consumes: bool,
    /// Class, stream and cost of what the host has not taken.
    pub(super) unconsumed: Vec<(Priority, u16, usize)>,
    pub(super) now: Time,
    /// Whether the peer is admitted when its hello arrives.
    pub(super) admits: bool,
}

impl End {
    pub(super) fn new(node: u64) -> End {
        End::of(config(), node)
    }

    pub(super) fn of(config: Config, node: u64) -> End {
        End {
            link: Link::new(config.clone(), hello(node, 1), None, NOW),
            session: Session::new(config),
            consumes: true,
            unconsumed: Vec::new(),
            now: NOW,
            admits: true,
        }
    }

    /// Replaces the connection and keeps the session.
    pub(super) fn reconnect(&mut self, node: u64, boot: u64) {
        self.link = Link::new(config(), hello(node, boot), None, self.now);
    }

    pub(super) fn send(&mut self, class: Priority, body: &[u8]) -> Result<u64, SubmitError> {
        let deadline = None;
        let outgoing = Outgoing::Message { body, deadline };
        self.session.submit(self.now, class, outgoing)
    }

    pub(super) fn send_node(&mut self, class: Priority, code: u8, len: usize) {
        self.link.submit(class, code, &vec![code; len]).unwrap();
    }

    /// The next record, empty if there is none.
    pub(super) fn transmit(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let wanted = self.link.wants_transmit(&self.session);
        let (now, mut memory) = (self.now, Vec::new());
        let len = (self.link).transmit(now, &mut self.session, &mut memory, |record| {
            bytes.extend(record);
        });
        assert_eq!(wanted, len > 0, "wants_transmit agrees with transmit");
        assert_eq!(len, bytes.len());
        bytes
    }

    /// All records that may leave.
    pub(super) fn transmit_all(&mut self) -> Vec<u8> {
        let mut wire = Vec::new();
        loop {
            let record = self.transmit();
            if record.is_empty() {
                return wire;
            }
            wire.extend(record);
        }
    }

    /// Admits the peer as soon as its hello arrives.
    pub(super) fn receive(&mut self, bytes: &[u8]) -> Vec<Event> {
        let (mut events, mut taken) = (Vec::new(), Vec::new());
        let mut sink = |output: Output<'_>| {
            let (event, cost) = keep(output);
            events.push(event);
            taken.extend(cost);
        };
        let session = &mut self.session;
        self.link.receive(self.now, bytes, session, &mut sink);
        if self.admits {
            self.link.admit(self.now, session, &mut sink);
        }
        if self.consumes {
            for (class, stream, cost) in taken {
                self.consume(class, stream, cost);
            }
        } else {
            self.unconsumed.extend(taken);
        }
        events
    }

    pub(super) fn consume(&mut self, class: Priority, stream: u16, cost: usize) {
        if stream == 0 {
            self.session.consume(self.now, class, cost);
        } else {
            self.session.consume_stream(self.now, stream, cost);
        }
    }

    /// The host takes everything that it has not taken yet.
    pub(super) fn consume_all(&mut self) {
        for (class, stream, cost) in core::mem::take(&mut self.unconsumed) {
            self.consume(class, stream, cost);
        }
    }

    pub(super) fn tick(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        self.link
            .tick(self.now, &mut |output| events.push(keep(output).0));
        events
    }

    pub(super) fn due(&self) -> Option<u64> {
        self.link.deadline().map(|deadline| deadline.at.as_millis())
    }
}

type Cost = Option<(Priority, u16, usize)>;

fn keep(output: Output<'_>) -> (Event, Cost) {
    let mut unconsumed = None;
    let event = match output {
        Output::Established(hello) => Event::Established(hello.peer.node.0),
        Output::Resumed => Event::Resumed,
        Output::Lost(lost) => Event::Lost(lost.reached),
        Output::Node { code, body } => Event::Node(code, body.len()),
        Output::Message {
            priority,
            number,
            body,
            cost,
            ..
        } => {
            unconsumed = Some((priority, 0, cost));
            Event::Message(priority, number, body.to_vec())
        }
        Output::Request {
            priority,
            id,
            deadline,
            body,
            cost,
        } => {
            unconsumed = Some((priority, 0, cost));
            Event::Request(id, deadline, body.to_vec())
        }
        Output::Reply { id, body } => Event::Reply(id, body.to_vec()),
        Output::Service { body } => Event::Service(body.to_vec()),
        Output::Acked { priority, number } => Event::Acked(priority, number),
        Output::StreamOpened { stream, total, .. } => Event::Opened(stream, total),
        Output::StreamData { stream, body, cost } => {
            unconsumed = Some((Priority::Low, stream, cost));
            Event::Data(stream, body.len())
        }
        Output::StreamEnded {
            stream,
            is_complete,
        } => Event::Ended(stream, is_complete),
        Output::StreamRefused { stream } => Event::Refused(stream),
        Output::StreamClosed { stream } => Event::StreamClosed(stream),
        Output::Room => Event::Room,
        Output::Closed(reason) => Event::Closed(reason),
    };
    (event, unconsumed)
}

/// Moves bytes both ways until neither end transmits.
pub(super) fn exchange(a: &mut End, b: &mut End) -> (Vec<Event>, Vec<Event>) {
    let (mut at_a, mut at_b) = (Vec::new(), Vec::new());
    loop {
        let (from_a, from_b) = (a.transmit_all(), b.transmit_all());
        if from_a.is_empty() && from_b.is_empty() {
            return (at_a, at_b);
        }
        at_b.extend(b.receive(&from_a));
        at_a.extend(a.receive(&from_b));
    }
}

/// Two connected ends.
pub(super) fn pair() -> (End, End) {
    connected(End::new(1), End::new(2))
}

pub(super) fn connected(mut a: End, mut b: End) -> (End, End) {
    let (at_a, at_b) = exchange(&mut a, &mut b);
    assert_eq!(at_a[..2], [Event::Established(2), Event::Resumed]);
    assert_eq!(at_b[..2], [Event::Established(1), Event::Resumed]);
    (a, b)
}

pub(super) fn closed(fault: LinkFault) -> Vec<Event> {
    vec![Event::Closed(CloseReason::Fault(fault))]
}

/// The bodies of all messages, as text.
pub(super) fn messages(events: &[Event]) -> Vec<String> {
    let text = |event: &Event| {
        if let Event::Message(_, _, body) = event {
            return Some(String::from_utf8(body.clone()).unwrap());
        }
        None
    };
    events.iter().filter_map(text).collect()
}
