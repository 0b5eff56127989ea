//! The `Runtime` trait on tokio: sockets, tasks, time and blocking work.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::Context;
use std::time::Duration;

use quorate_runtime::core::time::Time;
pub use quorate_runtime::runtime::{Reader, Runtime, Work, Writer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::runtime::Handle;
use tokio::time::Instant;

/// Quorate's [`Runtime`] on tokio.
#[derive(Clone, Debug)]
pub struct TokioRuntime {
    started: Instant,
    /// The tokio runtime of the tasks. Only they hold it, so it is forgotten when they have ended.
    home: Arc<Mutex<Weak<Handle>>>,
}

impl TokioRuntime {
    /// The runtime of the earlier tasks, or the caller's if none is left. A caller's runtime may
    /// end before the node does, and would take the node's tasks and their sockets with it.
    fn home(&self) -> Arc<Handle> {
        let mut known = self.home.lock().unwrap_or_else(PoisonError::into_inner);
        known.upgrade().unwrap_or_else(|| {
            let current = Arc::new(Handle::current());
            *known = Arc::downgrade(&current);
            current
        })
    }
}

impl Default for TokioRuntime {
    fn default() -> TokioRuntime {
        TokioRuntime {
            started: Instant::now(),
            home: Arc::default(),
        }
    }
}

impl Runtime for TokioRuntime {
    type Listener = TcpListener;
    type Stream = TcpStream;
    type Reader = TokioReader;
    type Writer = TokioWriter;
    type Datagrams = UdpSocket;

    async fn connect(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let stream = TcpStream::connect(address).await?;
        // The link batches small frames itself; Nagle's algorithm would only add a delay.
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    async fn listen(&self, address: SocketAddr) -> io::Result<TcpListener> {
        TcpListener::from_std(quorate_runtime::runtime::bind(address)?)
    }

    fn local_addr(&self, listener: &TcpListener) -> io::Result<SocketAddr> {
        listener.local_addr()
    }

    async fn accept(&self, listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
        let (stream, address) = listener.accept().await?;
        // This fails when the peer is already gone, which the first read reports.
        let _gone_already = stream.set_nodelay(true);
        Ok((stream, address))
    }

    fn split(&self, stream: TcpStream) -> (TokioReader, TokioWriter) {
        let (reader, writer) = stream.into_split();
        (TokioReader(reader), TokioWriter(writer))
    }

    fn datagrams(&self, socket: std::net::UdpSocket) -> io::Result<UdpSocket> {
        UdpSocket::from_std(socket)
    }

    async fn receive_from(
        &self,
        socket: &UdpSocket,
        buffer: &mut [u8],
    ) -> io::Result<(usize, SocketAddr)> {
        socket.recv_from(buffer).await
    }

    async fn send_to(&self, socket: &UdpSocket, bytes: &[u8], to: SocketAddr) -> io::Result<()> {
        socket.send_to(bytes, to).await.map(drop)
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let home = self.home();
        drop(home.clone().spawn(async move {
            task.await;
            drop(home);
        }));
    }

    async fn sleep(&self, span: Duration) {
        match span.is_zero() {
            // Tokio would round up to its next millisecond, and work that is due would wait.
            true => tokio::task::yield_now().await,
            false => tokio::time::sleep(span).await,
        }
    }

    fn wake_later(cx: &mut Context<'_>) {
        // After a plain wake-up, tokio would poll timers and sockets only every 61st time.
        let _pending = pin!(tokio::task::yield_now()).poll(cx);
    }

    fn now(&self) -> Time {
        Time::ZERO + self.started.elapsed()
    }

    fn entropy(&self) -> [u8; 32] {
        quorate_runtime::tls::os_entropy()
    }

    async fn run_blocking(&self, work: Work) -> io::Result<()> {
        let running = self.home().spawn_blocking(work);
        let done = running.await;
        done.map_err(|error| io::Error::other(error.to_string()))
    }
}

/// The receiving half of a socket.
#[derive(Debug)]
pub struct TokioReader(OwnedReadHalf);

impl Reader for TokioReader {
    async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).await
    }
}

/// The sending half of a socket.
#[derive(Debug)]
pub struct TokioWriter(OwnedWriteHalf);

impl Writer for TokioWriter {
    async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes).await
    }

    async fn shutdown(&mut self) -> io::Result<()> {
        self.0.shutdown().await
    }

    #[cfg(target_os = "linux")]
    fn descriptor(&self) -> Option<std::os::fd::BorrowedFd<'_>> {
        Some(std::os::fd::AsFd::as_fd(self.0.as_ref()))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[tokio::test]
    async fn sleep_of_zero_only_yields() {
        let (runtime, mut cx) = (TokioRuntime::default(), Context::from_waker(Waker::noop()));
        let mut sleep = pin!(runtime.sleep(Duration::ZERO));
        // No timer can fire between the two polls: this is the runtime's only thread.
        let polls = [(); 2].map(|()| sleep.as_mut().poll(&mut cx).is_ready());
        assert_eq!(polls, [false, true]);
    }
}
