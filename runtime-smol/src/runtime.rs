//! The `Runtime` trait on smol: sockets, tasks, time and blocking work.
//!
//! Reads and writes try the socket once and then wait until it is ready. smol's own futures would
//! make a system call whenever their task is woken for something else.

use std::future::Future;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use quorate_runtime::core::time::Time;
pub use quorate_runtime::runtime::{Reader, Runtime, Work, Writer};
use smol::future::FutureExt;
use smol::{Async, Executor, Timer};

/// Quorate's [`Runtime`] on smol.
#[derive(Clone, Debug)]
pub struct SmolRuntime {
    started: Instant,
    /// `None` for the global executor. The tasks hold clones, which must not keep theirs alive.
    executor: Option<Weak<Executor<'static>>>,
}

impl SmolRuntime {
    /// Runs the tasks on `executor` instead of the global one. Keep it running until the node has
    /// shut down: dropping it ends the node like a crash.
    #[must_use]
    pub fn on(executor: &Arc<Executor<'static>>) -> SmolRuntime {
        SmolRuntime {
            executor: Some(Arc::downgrade(executor)),
            ..SmolRuntime::default()
        }
    }
}

impl Default for SmolRuntime {
    fn default() -> SmolRuntime {
        SmolRuntime {
            started: Instant::now(),
            executor: None,
        }
    }
}

impl Runtime for SmolRuntime {
    type Listener = Async<TcpListener>;
    type Stream = Async<TcpStream>;
    type Reader = SmolReader;
    type Writer = SmolWriter;
    type Datagrams = Async<UdpSocket>;

    async fn connect(&self, address: SocketAddr) -> io::Result<Async<TcpStream>> {
        let stream = Async::<TcpStream>::connect(address).await?;
        // The link batches small frames itself; Nagle's algorithm would only add a delay.
        stream.get_ref().set_nodelay(true)?;
        Ok(stream)
    }

    async fn listen(&self, address: SocketAddr) -> io::Result<Async<TcpListener>> {
        Async::new(quorate_runtime::runtime::bind(address)?)
    }

    fn local_addr(&self, listener: &Async<TcpListener>) -> io::Result<SocketAddr> {
        listener.get_ref().local_addr()
    }

    async fn accept(
        &self,
        listener: &Async<TcpListener>,
    ) -> io::Result<(Async<TcpStream>, SocketAddr)> {
        let (stream, address) = listener.accept().await?;
        // This fails when the peer is already gone, which the first read reports.
        let _gone_already = stream.get_ref().set_nodelay(true);
        Ok((stream, address))
    }

    fn split(&self, stream: Async<TcpStream>) -> (SmolReader, SmolWriter) {
        let socket = Arc::new(stream);
        let writer = SmolWriter(socket.clone());
        (SmolReader { socket, reads: 0 }, writer)
    }

    fn datagrams(&self, socket: UdpSocket) -> io::Result<Async<UdpSocket>> {
        Async::new(socket)
    }

    async fn receive_from(
        &self,
        socket: &Async<UdpSocket>,
        buffer: &mut [u8],
    ) -> io::Result<(usize, SocketAddr)> {
        socket.recv_from(buffer).await
    }

    async fn send_to(
        &self,
        socket: &Async<UdpSocket>,
        bytes: &[u8],
        to: SocketAddr,
    ) -> io::Result<()> {
        socket.send_to(bytes, to).await.map(drop)
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        match self.executor.as_ref().map(Weak::upgrade) {
            None => smol::spawn(task).detach(),
            Some(Some(executor)) => executor.spawn(task).detach(),
            Some(None) => {}
        }
    }

    async fn sleep(&self, span: Duration) {
        Timer::after(span).await;
    }

    fn now(&self) -> Time {
        Time::ZERO + self.started.elapsed()
    }

    fn entropy(&self) -> [u8; 32] {
        quorate_runtime::tls::os_entropy()
    }

    async fn run_blocking(&self, work: Work) -> io::Result<()> {
        // A smol task propagates a panic to the task that awaits it. Here it becomes an error, as
        // on other runtimes.
        let done = AssertUnwindSafe(smol::unblock(work)).catch_unwind().await;
        done.map_err(|_| io::Error::other("blocking work panicked"))
    }
}

/// The receiving half of a socket.
#[derive(Debug)]
pub struct SmolReader {
    socket: Arc<Async<TcpStream>>,
    /// The number of reads since this task last yielded.
    reads: u8,
}

/// A peer that keeps its socket full must not starve the node's other tasks.
const READS_BEFORE_YIELD: u8 = 32;

impl Reader for SmolReader {
    async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.reads == READS_BEFORE_YIELD {
            self.reads = 0;
            smol::future::yield_now().await;
        }
        self.reads += 1;
        loop {
            match self.socket.get_ref().read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.reads = 0,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                done => return done,
            }
            self.socket.readable().await?;
        }
    }
}

/// The sending half of a socket.
#[derive(Debug)]
pub struct SmolWriter(Arc<Async<TcpStream>>);

impl Writer for SmolWriter {
    async fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            match self.0.get_ref().write(bytes) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => bytes = &bytes[count..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.0.writable().await?;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn shutdown(&mut self) -> io::Result<()> {
        self.0.get_ref().shutdown(Shutdown::Write)
    }

    #[cfg(target_os = "linux")]
    fn descriptor(&self) -> Option<std::os::fd::BorrowedFd<'_>> {
        Some(std::os::fd::AsFd::as_fd(&*self.0))
    }
}
