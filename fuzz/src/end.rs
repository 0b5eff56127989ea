//! One end of a connection and its outputs.

use std::collections::VecDeque;
use std::net::SocketAddr;

use quorate_core::id::{ClusterId, NodeId, Peer};
use quorate_core::node;
use quorate_core::time::Time;
use quorate_core::transport::{
    CloseReason, Config, Hello, Link, Outgoing, Output, Priority, Session, VersionRange,
};

/// An output of an end that a fuzz target checks.
#[derive(Debug, PartialEq, Eq)]
pub enum Observed {
    /// A delivered message. Messages of one class arrive in order.
    Message(Priority, Vec<u8>),
    /// The peer has acknowledged all messages of a class up to this number.
    Acked(Priority, u64),
    /// The session was lost, and a new one has started.
    Lost,
    /// The connection is closed.
    Closed(CloseReason),
}

/// A session, and a link that may carry it.
pub struct End {
    node: u64,
    config: Config,
    pub now: Time,
    pub link: Link,
    pub session: Session,
    /// The outputs that the fuzz target has not checked yet.
    pub observed: Vec<Observed>,
    /// The class and cost of each message or request that the host has not consumed yet.
    untaken: VecDeque<(Priority, usize)>,
    is_closed: bool,
}

/// Uses small limits, so that the fuzzer reaches them sooner. The two nodes differ in their credit.
fn config(node: u64) -> Config {
    let cluster = ClusterId::new("fuzz").expect("a name");
    let address = ([127, 0, 0, 1], 9).into();
    Config {
        message_bytes_max: 60_000,
        queue_bytes_max: 30_000,
        credit_bytes: if node == 1 { 65_536 } else { 140_000 },
        streams_max: 3,
        ..node::Config::lan(cluster, NodeId(1), address).transport
    }
}

fn link(config: &Config, node: u64, now: Time) -> Link {
    let address: SocketAddr = ([127, 0, 0, 1], 9).into();
    let hello = Hello {
        versions: VersionRange::OURS,
        cluster: ClusterId::new("fuzz").expect("a name"),
        peer: Peer {
            node: NodeId(node),
            boot: 1,
        },
        process: 1,
        address,
        origin: Default::default(),
    };
    Link::new(config.clone(), hello, None, now)
}

impl End {
    /// Creates an end that has not sent its hello.
    pub fn new(node: u64) -> End {
        let (config, now) = (config(node), Time::from_millis(1000));
        End {
            node,
            now,
            link: link(&config, node, now),
            session: Session::new(config.clone()),
            observed: Vec::new(),
            untaken: VecDeque::new(),
            is_closed: false,
            config,
        }
    }

    /// Creates two ends that have completed the handshake.
    pub fn pair() -> [End; 2] {
        let mut ends = [End::new(1), End::new(2)];
        for _ in 0..4 {
            let [a, b] = &mut ends;
            exchange(a, b);
            exchange(b, a);
        }
        ends
    }

    /// Replaces the connection, and keeps the session.
    pub fn reconnect(&mut self) {
        self.link = link(&self.config, self.node, self.now);
        self.is_closed = false;
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Queues a message. Returns its number, or `None` if the session refuses it.
    pub fn send(&mut self, class: Priority, body: &[u8]) -> Option<u64> {
        let deadline = None;
        let message = Outgoing::Message { body, deadline };
        self.session.submit(self.now, class, message).ok()
    }

    /// Returns the next record to send, or no bytes. Asserts that `wants_transmit` agrees.
    pub fn record(&mut self) -> Vec<u8> {
        let is_wanted = self.link.wants_transmit(&self.session);
        let (mut bytes, mut memory) = (Vec::new(), Vec::new());
        let (link, session) = (&mut self.link, &mut self.session);
        let keep = |record: &[u8]| bytes.extend_from_slice(record);
        let len = link.transmit(self.now, session, &mut memory, keep);
        assert_eq!(is_wanted, len > 0);
        assert_eq!(len, bytes.len());
        bytes
    }

    /// Feeds received bytes to the link. Asserts that no output follows `Closed`.
    pub fn receive(&mut self, bytes: &[u8]) {
        let (observed, untaken) = (&mut self.observed, &mut self.untaken);
        let is_closed = &mut self.is_closed;
        let mut take = |output: Output<'_>| {
            assert!(!*is_closed, "an output after the end: {output:?}");
            match output {
                Output::Message {
                    priority,
                    body,
                    cost,
                    ..
                } => {
                    untaken.push_back((priority, cost));
                    observed.push(Observed::Message(priority, body.to_vec()));
                }
                Output::Request { priority, cost, .. } => untaken.push_back((priority, cost)),
                Output::Acked { priority, number } => {
                    observed.push(Observed::Acked(priority, number))
                }
                Output::Lost(_) => {
                    untaken.clear();
                    observed.push(Observed::Lost);
                }
                Output::Closed(reason) => {
                    *is_closed = true;
                    observed.push(Observed::Closed(reason));
                }
                Output::Established(_)
                | Output::Resumed
                | Output::Node { .. }
                | Output::Reply { .. }
                | Output::Service { .. }
                | Output::StreamOpened { .. }
                | Output::StreamData { .. }
                | Output::StreamEnded { .. }
                | Output::StreamRefused { .. }
                | Output::StreamClosed { .. }
                | Output::Room => {}
            }
        };
        let (link, session) = (&mut self.link, &mut self.session);
        link.receive(self.now, bytes, session, &mut take);
        link.admit(self.now, session, &mut take);
    }

    /// Consumes the oldest message or request, as the host would.
    pub fn take(&mut self) {
        if let Some((class, cost)) = self.untaken.pop_front() {
            self.session.consume(self.now, class, cost);
        }
    }

    /// Fires the timers that are due.
    pub fn tick(&mut self) {
        let (observed, is_closed) = (&mut self.observed, &mut self.is_closed);
        self.link.tick(self.now, &mut |output| {
            if let Output::Closed(reason) = output {
                assert!(!*is_closed, "closed twice");
                *is_closed = true;
                observed.push(Observed::Closed(reason));
            }
        });
    }
}

/// Delivers all pending records of `from` to `to`.
pub fn exchange(from: &mut End, to: &mut End) {
    loop {
        let record = from.record();
        if record.is_empty() {
            return;
        }
        to.receive(&record);
    }
}
