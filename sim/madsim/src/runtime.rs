//! The `Runtime` trait on madsim: simulated sockets, tasks and time, on one thread.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use madsim::net::{TcpListener, TcpStream};
use madsim::time::Instant;
use quorate_core::time::Time;
use quorate_runtime::runtime::{Reader, Runtime, Work, Writer};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};

use crate::member::{self, lock};

/// How long TCP waits before it repeats the first packet of a connection.
const SYN_TIMEOUT: Duration = Duration::from_secs(1);

/// One node of a cluster, on madsim.
pub type ClusterNetworkManager = quorate_runtime::ClusterNetworkManager<MadsimRuntime>;

/// Each closed direction between two nodes, and the faults that keep it closed.
pub type Cuts = Arc<Mutex<BTreeMap<(u64, u64), BTreeSet<usize>>>>;

#[derive(Clone, Debug)]
pub struct MadsimRuntime {
    started: Instant,
    node: u64,
    cuts: Cuts,
}

impl MadsimRuntime {
    /// The runtime of one boot of a node.
    pub fn of(node: u64, cuts: Cuts) -> MadsimRuntime {
        let started = Instant::now();
        MadsimRuntime {
            started,
            node,
            cuts,
        }
    }

    /// Whether a direction between this node and `address` is closed.
    fn is_cut_from(&self, address: SocketAddr) -> bool {
        let is_ours = |near, far| near == self.node && member::address(far) == address;
        (lock(&self.cuts).keys()).any(|&(from, to)| is_ours(from, to) || is_ours(to, from))
    }
}

impl Default for MadsimRuntime {
    fn default() -> MadsimRuntime {
        MadsimRuntime::of(0, Cuts::default())
    }
}

impl Runtime for MadsimRuntime {
    type Listener = TcpListener;
    type Stream = TcpStream;
    type Reader = MadsimReader;
    type Writer = MadsimWriter;
    /// A simulated host cannot take over a socket of the system.
    type Datagrams = !;

    async fn connect(&self, address: SocketAddr) -> io::Result<TcpStream> {
        // madsim would refuse the connection, and a partition would look like a dead process.
        while self.is_cut_from(address) {
            madsim::time::sleep(SYN_TIMEOUT).await;
        }
        TcpStream::connect(address).await
    }

    async fn listen(&self, address: SocketAddr) -> io::Result<TcpListener> {
        TcpListener::bind(address).await
    }

    fn local_addr(&self, listener: &TcpListener) -> io::Result<SocketAddr> {
        listener.local_addr()
    }

    async fn accept(&self, listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
        listener.accept().await
    }

    fn split(&self, stream: TcpStream) -> (MadsimReader, MadsimWriter) {
        let (reader, writer) = tokio::io::split(stream);
        (MadsimReader(reader), MadsimWriter(writer))
    }

    fn datagrams(&self, _socket: UdpSocket) -> io::Result<!> {
        Err(io::ErrorKind::Unsupported.into())
    }

    async fn receive_from(
        &self,
        socket: &!,
        _buffer: &mut [u8],
    ) -> io::Result<(usize, SocketAddr)> {
        match *socket {}
    }

    async fn send_to(&self, socket: &!, _bytes: &[u8], _to: SocketAddr) -> io::Result<()> {
        match *socket {}
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        drop(madsim::task::spawn(task));
    }

    async fn sleep(&self, span: Duration) {
        madsim::time::sleep(span).await;
    }

    fn now(&self) -> Time {
        Time::ZERO + self.started.elapsed()
    }

    /// Simulated work takes no time.
    async fn run_blocking(&self, work: Work) -> io::Result<()> {
        work();
        Ok(())
    }
}

pub struct MadsimReader(ReadHalf<TcpStream>);

impl Reader for MadsimReader {
    async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).await
    }
}

pub struct MadsimWriter(WriteHalf<TcpStream>);

impl Writer for MadsimWriter {
    async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes).await?;
        // A simulated socket sends nothing before it is flushed.
        self.0.flush().await
    }

    async fn shutdown(&mut self) -> io::Result<()> {
        self.0.shutdown().await
    }
}
