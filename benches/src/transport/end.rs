//! One end of a connection: the link machine, TLS and a socket in one task, without locks.

use std::io;
use std::net::SocketAddr;

use quorate_core::id::{ClusterId, NodeId, Peer};
use quorate_core::node;
use quorate_core::time::Time;
use quorate_core::transport::{Hello, Link, Output, Session, VersionRange};
use quorate_runtime::tls::{self, Phase, WriteBuffer};
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream};

use super::certificates::NodeCertificate;
use super::{now_ns, pacing};

const READ_BYTES: usize = 128 * 1024;

pub struct End {
    socket: TcpStream,
    tls: tls::Session,
    link: Link,
    pub session: Session,
    out: WriteBuffer,
    written: usize,
    record: Vec<u8>,
    read_buffer: Vec<u8>,
    len: usize,
    has_delayed_ack: bool,
}

impl End {
    /// Accepts a connection and completes the TLS handshake. `Hello` is not exchanged yet.
    pub async fn accept(listener: TcpListener, node: &NodeCertificate) -> End {
        let (socket, _) = listener.accept().await.expect("a connection");
        End::new(socket, node.settings().server().expect("a session"), 2).await
    }

    pub async fn dial(address: SocketAddr, node: &NodeCertificate, rate: Option<u32>) -> End {
        let socket = TcpStream::connect(address).await.expect("it listens");
        pacing::limit(&socket, rate);
        End::new(socket, node.settings().client().expect("a session"), 1).await
    }

    async fn new(socket: TcpStream, tls: tls::Session, node: u64) -> End {
        socket.set_nodelay(true).expect("a socket");
        let cluster = ClusterId::new("bench").expect("a name");
        let address = ([127, 0, 0, 1], 9).into();
        let config = node::Config::lan(cluster.clone(), NodeId(node), address).transport;
        let hello = Hello {
            versions: VersionRange::OURS,
            cluster,
            peer: Peer {
                node: NodeId(node),
                boot: 1,
            },
            process: 1,
            address,
            origin: Default::default(),
        };
        let mut end = End {
            socket,
            tls,
            link: Link::new(config.clone(), hello, None, Time(now_ns())),
            session: Session::new(config),
            out: WriteBuffer::default(),
            written: 0,
            record: Vec::new(),
            read_buffer: vec![0; 2 * READ_BYTES],
            len: 0,
            has_delayed_ack: false,
        };
        end.handshake().await;
        end
    }

    async fn handshake(&mut self) {
        loop {
            let bytes = &mut self.read_buffer[..self.len];
            let (taken, phase) = self.tls.handshake(bytes, &mut self.out).expect("TLS");
            self.consume(taken);
            while !self.out.is_empty() {
                self.socket.writable().await.expect("a socket");
                self.write();
            }
            if phase == Phase::Open {
                return;
            }
            self.socket.readable().await.expect("a socket");
            self.read();
        }
    }

    fn consume(&mut self, count: usize) {
        self.read_buffer.copy_within(count..self.len, 0);
        self.len -= count;
    }

    fn read(&mut self) -> usize {
        if self.read_buffer.len() < self.len + READ_BYTES {
            self.read_buffer.resize(self.len + READ_BYTES, 0);
        }
        match self.socket.try_read(&mut self.read_buffer[self.len..]) {
            Ok(count) => {
                self.len += count;
                count
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            Err(error) => panic!("{error}"),
        }
    }

    fn write(&mut self) -> usize {
        if self.out.is_empty() {
            return 0;
        }
        match self.socket.try_write(&self.out.bytes()[self.written..]) {
            Ok(count) => {
                self.written += count;
                if self.written == self.out.len() {
                    self.out.clear();
                    self.written = 0;
                }
                count
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            Err(error) => panic!("{error}"),
        }
    }

    /// Reads and writes what it can without blocking. Returns whether any bytes moved.
    pub fn poll(&mut self, on_output: &mut impl FnMut(Output<'_>, &mut u64)) -> bool {
        let now = Time(now_ns());
        let mut moved = 0;
        let received = self.read();
        if received > 0 {
            moved += received;
            let (link, session) = (&mut self.link, &mut self.session);
            let mut consumed = [0; 4];
            let opened = self
                .tls
                .open(&mut self.read_buffer[..self.len], &mut self.out, |plain| {
                    let mut sink = |output: Output<'_>| {
                        if let Output::Message { priority, cost, .. }
                        | Output::Request { priority, cost, .. } = &output
                        {
                            consumed[priority.index()] += *cost;
                        }
                        on_output(output, &mut 0);
                    };
                    link.receive(now, plain, session, &mut sink);
                    link.admit(now, session, &mut sink);
                });
            for (class, cost) in quorate_core::transport::Priority::ALL
                .into_iter()
                .zip(consumed)
            {
                if cost > 0 {
                    self.session.consume(now, class, cost);
                }
            }
            let (taken, _) = opened.expect("TLS");
            self.consume(taken);
        }
        // Delay a bare acknowledgement by one poll, so that it can share a write with a reply.
        let may_delay_ack = received > 0 && !self.has_delayed_ack;
        self.has_delayed_ack = may_delay_ack && self.link.wants_only_to_acknowledge(&self.session);
        if !self.has_delayed_ack {
            self.transmit(now);
        }
        moved += self.write();
        moved > 0
    }

    fn transmit(&mut self, now: Time) {
        if !self.out.is_empty() {
            return;
        }
        let budget = self.link.write_bytes();
        while self.out.len() < budget {
            let (tls, out) = (&mut self.tls, &mut self.out);
            let seal = |plain: &[u8]| tls.seal(plain, out).expect("open");
            let session = &mut self.session;
            if self.link.transmit(now, session, &mut self.record, seal) == 0 {
                return;
            }
        }
    }

    /// Waits until the socket is readable, or writable if output is pending.
    pub async fn wait(&mut self) {
        let interest = if self.out.is_empty() {
            Interest::READABLE
        } else {
            Interest::READABLE | Interest::WRITABLE
        };
        self.socket.ready(interest).await.expect("a socket");
    }
}
