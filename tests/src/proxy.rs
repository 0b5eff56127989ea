//! A TCP proxy between two nodes. A test can cut its connections, which drops the bytes in flight.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

/// Forwards connections to one address. The threads of a connection end with its sockets.
pub struct Proxy {
    address: SocketAddr,
    sockets: Arc<Mutex<Vec<TcpStream>>>,
    fault: Arc<Fault>,
}

/// The next fault of a connection.
struct Fault {
    /// Bytes to forward before it.
    after: AtomicUsize,
    /// The proxy stops reading, and leaves the connection open.
    is_stall: AtomicBool,
}

impl Proxy {
    /// A proxy to `target`, on a free port.
    ///
    /// # Panics
    /// When no port is free.
    #[must_use]
    pub fn to(target: SocketAddr) -> Proxy {
        Proxy::at(
            TcpListener::bind(("127.0.0.1", 0)).expect("a free port"),
            target,
        )
    }

    /// A proxy to `target`, on an existing listener.
    ///
    /// # Panics
    /// When it does not listen.
    #[must_use]
    pub fn at(listener: TcpListener, target: SocketAddr) -> Proxy {
        let address = listener.local_addr().expect("an address");
        let sockets = Arc::new(Mutex::new(Vec::new()));
        let fault = Arc::new(Fault {
            after: AtomicUsize::new(usize::MAX),
            is_stall: AtomicBool::new(false),
        });
        let (kept, next) = (sockets.clone(), fault.clone());
        thread::spawn(move || {
            for stream in listener.incoming() {
                let (Ok(client), Ok(server)) = (stream, TcpStream::connect(target)) else {
                    return;
                };
                let halves = [(&client, &server), (&server, &client)];
                for (from, to) in halves {
                    let (Ok(from), Ok(to)) = (from.try_clone(), to.try_clone()) else {
                        return;
                    };
                    let next = next.clone();
                    thread::spawn(move || forward(from, to, &next));
                }
                let mut kept = kept.lock().unwrap_or_else(PoisonError::into_inner);
                kept.extend([client, server]);
            }
        });
        Proxy {
            address,
            sockets,
            fault,
        }
    }

    /// The address that the proxy listens on.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Cuts a connection, once, when the proxy has forwarded this many more bytes.
    pub fn cut_after(&self, bytes: usize) {
        self.fault.after.store(bytes, Relaxed);
    }

    /// Stops reading from a connection, once, when the proxy has forwarded this many more bytes.
    pub fn stall_after(&self, bytes: usize) {
        self.fault.is_stall.store(true, Relaxed);
        self.cut_after(bytes);
    }

    /// Closes all proxied connections, and returns their number.
    #[must_use]
    pub fn cut(&self) -> usize {
        let mut sockets = self.sockets.lock().unwrap_or_else(PoisonError::into_inner);
        let count = sockets.len() / 2;
        for socket in sockets.drain(..) {
            let _already_closed = socket.shutdown(Shutdown::Both);
        }
        count
    }
}

/// Copies in small chunks, so that a cut is likely to fall within a message.
fn forward(mut from: TcpStream, mut to: TcpStream, fault: &Fault) {
    let mut buffer = [0; 1000];
    while let Ok(count) = from.read(&mut buffer) {
        // The counter wraps, so that no second cut follows.
        let is_cut = fault.after.fetch_sub(count, Relaxed) < count;
        if is_cut && fault.is_stall.swap(false, Relaxed) {
            return;
        }
        if count == 0 || is_cut || to.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    let _already_closed = to.shutdown(Shutdown::Both);
}
