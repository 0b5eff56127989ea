//! What Quorate needs from an async runtime: sockets, tasks, time, and a place for blocking work.
//!
//! Everything above this file is written once, for every runtime and for the simulator. An adapter
//! implements [`Runtime`] in some 150 lines. Deliberately absent: channels, locks and
//! `select`, which do not depend on a runtime.

use std::future::Future;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
#[cfg(target_os = "linux")]
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use futures_channel::oneshot;
use futures_lite::future;
use quorate_core::time::Time;

/// Blocking work. It is boxed because an executor is compiled once for each type that it runs.
pub type Work = Box<dyn FnOnce() + Send>;

/// Connections that may wait to be accepted. With the usual 128, the system would drop some when a
/// large cluster dials one node at once, and each of those would lose a second.
const BACKLOG: i32 = 1024;

/// Binds a socket for [`Runtime::listen`], in non-blocking mode.
///
/// # Errors
/// The error from the operating system.
pub fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address)?;
    socket2::SockRef::from(&listener).listen(BACKLOG)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// What Quorate needs from an async runtime.
pub trait Runtime: Clone + Default + Send + Sync + 'static {
    /// A listening socket.
    type Listener: Send + Sync + 'static;
    /// A connected socket.
    type Stream: Send + 'static;
    /// The receiving half of a socket.
    type Reader: Reader;
    /// The sending half of a socket.
    type Writer: Writer;

    /// A UDP socket.
    type Datagrams: Send + Sync + 'static;

    /// Connects to `address`. Dropping the future abandons the attempt and closes its socket. The
    /// other end may already have accepted the connection.
    fn connect(&self, address: SocketAddr)
    -> impl Future<Output = io::Result<Self::Stream>> + Send;

    /// Listens on `address`. Dropping the future leaves no socket bound.
    fn listen(
        &self,
        address: SocketAddr,
    ) -> impl Future<Output = io::Result<Self::Listener>> + Send;

    /// Returns the address that a listener is bound to, with the port the system chose.
    ///
    /// # Errors
    /// The error from the operating system.
    fn local_addr(&self, listener: &Self::Listener) -> io::Result<SocketAddr>;

    /// Accepts the next connection. Cancel-safe: dropping the future loses no connection.
    fn accept(
        &self,
        listener: &Self::Listener,
    ) -> impl Future<Output = io::Result<(Self::Stream, SocketAddr)>> + Send;

    /// Splits a connection into its halves; dropping both closes it.
    fn split(&self, stream: Self::Stream) -> (Self::Reader, Self::Writer);

    /// Registers a UDP socket, which must be in non-blocking mode, with the runtime.
    ///
    /// # Errors
    /// The error from the operating system.
    fn datagrams(&self, socket: UdpSocket) -> io::Result<Self::Datagrams>;

    /// Receives the next datagram, and returns its length (at most the buffer's) and its sender.
    /// Cancel-safe: dropping the future loses no datagram.
    fn receive_from(
        &self,
        socket: &Self::Datagrams,
        buffer: &mut [u8],
    ) -> impl Future<Output = io::Result<(usize, SocketAddr)>> + Send;

    /// Sends a datagram. If the future is dropped, the datagram is sent whole or not at all.
    fn send_to(
        &self,
        socket: &Self::Datagrams,
        bytes: &[u8],
        to: SocketAddr,
    ) -> impl Future<Output = io::Result<()>> + Send;

    /// Runs a task in the background.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static);

    /// Wakes a task that yields, after other tasks, timers and sockets have had their turn.
    fn wake_later(cx: &mut Context<'_>) {
        cx.waker().wake_by_ref();
    }

    /// Completes after `span`. Dropping the future cancels the timer.
    fn sleep(&self, span: Duration) -> impl Future<Output = ()> + Send;

    /// The monotonic time since this runtime was made.
    fn now(&self) -> Time;

    /// Runs blocking work where it does not hold up other tasks. Dropping the future does not
    /// interrupt work that has started. Work that is still queued may or may not run: tokio runs
    /// it, smol cancels it.
    ///
    /// # Errors
    /// When the work panicked or the runtime is shutting down.
    fn run_blocking(&self, work: Work) -> impl Future<Output = io::Result<()>> + Send;

    /// Like [`run_blocking`](Self::run_blocking), for work with a result. Dropping the future
    /// discards the result.
    ///
    /// # Errors
    /// When the work panicked or the runtime is shutting down.
    fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = io::Result<T>> + Send {
        let (sender, result) = oneshot::channel();
        let running = self.run_blocking(Box::new(move || drop(sender.send(work()))));
        async move {
            running.await?;
            result.await.map_err(io::Error::other)
        }
    }

    /// Returns random bytes for seeds and ids. The default uses the standard library's hash keys,
    /// which a simulation controls. A real runtime should return `tls::os_entropy()`.
    fn entropy(&self) -> [u8; 32] {
        hash_key_entropy()
    }

    /// Completes at `at`, at once if that is past. Dropping the future cancels the timer.
    fn sleep_until(&self, at: Time) -> impl Future<Output = ()> + Send {
        self.sleep(at.since(self.now()))
    }

    /// Returns the result of `work`, or drops it and returns `None` after `span`. Dropping the
    /// future drops `work`, too.
    fn within<T: Send>(
        &self,
        span: Duration,
        work: impl Future<Output = T> + Send,
    ) -> impl Future<Output = Option<T>> + Send {
        async move {
            let work = async { Some(work.await) };
            let timer = async {
                if span.is_zero() {
                    // The caller may try again at once, and smol's timer would not yield.
                    future::yield_now().await;
                }
                self.sleep(span).await;
                None
            };
            future::or(work, timer).await
        }
    }
}

/// Random bytes from the standard library's hash keys.
pub(crate) fn hash_key_entropy() -> [u8; 32] {
    let mut bytes = [0; 32];
    for (number, chunk) in bytes.as_chunks_mut().0.iter_mut().enumerate() {
        let mut hasher = RandomState::new().build_hasher();
        hasher.write_usize(number);
        *chunk = hasher.finish().to_le_bytes();
    }
    bytes
}

/// The clock, for callers outside the tasks.
pub(crate) type Clock = Arc<dyn Fn() -> Time + Send + Sync>;

/// The receiving half of a socket.
pub trait Reader: Send + 'static {
    /// Reads some bytes; 0 at the end of the stream. Cancel-safe.
    fn read(&mut self, buffer: &mut [u8]) -> impl Future<Output = io::Result<usize>> + Send;
}

/// The sending half of a socket.
pub trait Writer: Send + 'static {
    /// Writes all bytes and flushes them. Not cancel-safe: if the future is dropped, an unknown
    /// number of bytes was written, and the caller must close the connection.
    fn write_all(&mut self, bytes: &[u8]) -> impl Future<Output = io::Result<()>> + Send;

    /// Closes the sending direction, so that the other end reads the end of the stream. If the
    /// future is dropped, the direction may still be open until both halves are dropped. On tokio
    /// and smol it completes at its first poll.
    fn shutdown(&mut self) -> impl Future<Output = io::Result<()>> + Send;

    /// The descriptor of the socket, for options that only Linux has. Without one, a connection
    /// takes longer to recover from heavy packet loss, and reports less of it.
    #[cfg(target_os = "linux")]
    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn hundreds_of_connections_can_wait_to_be_accepted() {
        let listener = bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        for _ in 0..300 {
            // A closed connection stays in the queue.
            TcpStream::connect_timeout(&address, Duration::from_secs(10)).expect("there is room");
        }
    }
}
