//! A runtime whose connections to chosen addresses fail, are slow or lose packets. Two nodes that
//! run on it have such a link between them, while their links to nodes on other runtimes work.
//! A test can also advance its clock, and make `accept` fail.

use std::any::TypeId;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use quorate_runtime::core::time::Time;
use quorate_runtime::runtime::{Reader, Runtime, Work};

/// The `S` of a `BrokenLink<S>`, and an address that it connects to.
type Link = (TypeId, SocketAddr);

/// What is wrong with a link.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// Connecting fails.
    Cut,
    /// Reads are delayed.
    Slow(Duration),
    /// This percentage of the arriving packets is dropped.
    #[cfg(target_os = "linux")]
    Lossy(u32),
}

/// All tests of a process share the map, but use different addresses.
static LINKS: Mutex<BTreeMap<Link, Fault>> = Mutex::new(BTreeMap::new());

thread_local! {
    static SKIPPED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static ABORTS: Cell<u32> = const { Cell::new(0) };
}

/// Each listener that [`BrokenLink`] opens on this thread first reports `count` connections that
/// were reset while they were queued, as BSD does.
pub fn abort_accepts(count: u32) {
    ABORTS.set(count);
}

/// Advances the clock of [`BrokenLink`] on this thread, as if it had worked for so long.
pub fn skip(span: Duration) {
    SKIPPED.set(SKIPPED.get() + span);
}

/// The runtime `S`, from which some addresses cannot be reached, or are slow.
#[derive(Clone, Debug, Default)]
pub struct BrokenLink<S>(S);

impl<S: Runtime> BrokenLink<S> {
    /// Makes new connections from this runtime to `address` fail.
    pub fn cut(address: SocketAddr) -> LinkGuard {
        Self::set(address, Fault::Cut)
    }

    /// Delays by `delay` all reads on new connections to `address`.
    pub fn slow(address: SocketAddr, delay: Duration) -> LinkGuard {
        Self::set(address, Fault::Slow(delay))
    }

    /// Has the system drop `percent` of the packets that arrive on new connections to `address`.
    #[cfg(target_os = "linux")]
    pub fn lossy(address: SocketAddr, percent: u32) -> LinkGuard {
        Self::set(address, Fault::Lossy(percent))
    }

    fn link(address: SocketAddr) -> Option<Fault> {
        let links = LINKS.lock().unwrap_or_else(PoisonError::into_inner);
        links.get(&(TypeId::of::<S>(), address)).copied()
    }

    fn set(address: SocketAddr, fault: Fault) -> LinkGuard {
        let link = (TypeId::of::<S>(), address);
        let mut links = LINKS.lock().unwrap_or_else(PoisonError::into_inner);
        links.insert(link, fault);
        LinkGuard(link)
    }
}

/// Attaches a socket filter (classic BPF), which needs no privileges.
#[cfg(target_os = "linux")]
fn drop_packets(writer: &impl quorate_runtime::runtime::Writer, percent: u32) {
    use socket2::{SockFilter, SockRef};

    const LOAD: u16 = 0x20;
    const JUMP_IF_AT_LEAST: u16 = 0x35;
    const KEEP_BYTES: u16 = 0x06;
    const RANDOM: u32 = 0xffff_f038;
    let program = [
        SockFilter::new(LOAD, 0, 0, RANDOM),
        SockFilter::new(JUMP_IF_AT_LEAST, 1, 0, u32::MAX / 100 * percent),
        SockFilter::new(KEEP_BYTES, 0, 0, 0),
        SockFilter::new(KEEP_BYTES, 0, 0, u32::MAX),
    ];
    let socket = writer.descriptor().expect("it is a socket of the system");
    (SockRef::from(&socket).attach_filter(&program)).expect("the filter is valid");
}

/// Restores a link when it is dropped, because a later test may get the same port.
#[derive(Debug)]
#[must_use]
pub struct LinkGuard(Link);

impl Drop for LinkGuard {
    fn drop(&mut self) {
        let mut links = LINKS.lock().unwrap_or_else(PoisonError::into_inner);
        links.remove(&self.0);
    }
}

/// The read half of a socket, which delays what it receives.
#[derive(Debug)]
pub struct DelayedReader<S: Runtime> {
    runtime: S,
    reader: S::Reader,
    delay: Duration,
    /// The received bytes, and when they may be read.
    held: (Vec<u8>, Time),
}

impl<S: Runtime> Reader for DelayedReader<S> {
    async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.held.0.is_empty() {
            let received = self.reader.read(buffer).await?;
            if received == 0 || self.delay.is_zero() {
                return Ok(received);
            }
            let due = self.runtime.now() + self.delay;
            self.held = (buffer[..received].to_vec(), due);
        }
        let (bytes, due) = &mut self.held;
        self.runtime.sleep(due.since(self.runtime.now())).await;
        let count = bytes.len().min(buffer.len());
        buffer[..count].copy_from_slice(&bytes[..count]);
        bytes.drain(..count);
        Ok(count)
    }
}

impl<S: Runtime> Runtime for BrokenLink<S> {
    /// A listener, with the number of `accept` calls that still have to fail.
    type Listener = (S::Listener, AtomicU32);
    type Stream = (S::Stream, Option<Fault>);
    type Reader = DelayedReader<S>;
    type Writer = S::Writer;
    type Datagrams = S::Datagrams;

    async fn connect(&self, address: SocketAddr) -> io::Result<Self::Stream> {
        match Self::link(address) {
            Some(Fault::Cut) => Err(io::ErrorKind::HostUnreachable.into()),
            fault => Ok((self.0.connect(address).await?, fault)),
        }
    }

    async fn listen(&self, address: SocketAddr) -> io::Result<Self::Listener> {
        Ok((self.0.listen(address).await?, ABORTS.get().into()))
    }

    fn local_addr(&self, (listener, _): &Self::Listener) -> io::Result<SocketAddr> {
        self.0.local_addr(listener)
    }

    async fn accept(&self, listener: &Self::Listener) -> io::Result<(Self::Stream, SocketAddr)> {
        let (listener, aborts) = listener;
        if aborts.load(Relaxed) > 0 {
            aborts.fetch_sub(1, Relaxed);
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        let (stream, address) = self.0.accept(listener).await?;
        Ok(((stream, None), address))
    }

    fn split(&self, (stream, fault): Self::Stream) -> (Self::Reader, S::Writer) {
        let (reader, writer) = self.0.split(stream);
        let mut delay = Duration::ZERO;
        match fault {
            Some(Fault::Slow(span)) => delay = span,
            #[cfg(target_os = "linux")]
            Some(Fault::Lossy(percent)) => drop_packets(&writer, percent),
            Some(Fault::Cut) | None => {}
        }
        let late = DelayedReader {
            runtime: self.0.clone(),
            reader,
            delay,
            held: (Vec::new(), Time::ZERO),
        };
        (late, writer)
    }

    fn datagrams(&self, socket: UdpSocket) -> io::Result<S::Datagrams> {
        self.0.datagrams(socket)
    }

    fn receive_from(
        &self,
        socket: &S::Datagrams,
        buffer: &mut [u8],
    ) -> impl Future<Output = io::Result<(usize, SocketAddr)>> + Send {
        self.0.receive_from(socket, buffer)
    }

    fn send_to(
        &self,
        socket: &S::Datagrams,
        bytes: &[u8],
        to: SocketAddr,
    ) -> impl Future<Output = io::Result<()>> + Send {
        self.0.send_to(socket, bytes, to)
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.spawn(task);
    }

    fn sleep(&self, span: Duration) -> impl Future<Output = ()> + Send {
        self.0.sleep(span)
    }

    fn now(&self) -> Time {
        self.0.now() + SKIPPED.get()
    }

    fn run_blocking(&self, work: Work) -> impl Future<Output = io::Result<()>> + Send {
        self.0.run_blocking(work)
    }
}
