//! A TCP proxy between two nodes. A test can cut its connections, which drops the bytes in flight.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

/// Forwards connections to one address. The threads of a connection end with its sockets.
pub struct Proxy {
    address: SocketAddr,
    sockets: Arc<Mutex<Vec<TcpStream>>>,
    /// Bytes to forward before the next cut.
    until_cut: Arc<AtomicUsize>,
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
        let until_cut = Arc::new(AtomicUsize::new(usize::MAX));
        let (kept, left) = (sockets.clone(), until_cut.clone());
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
                    let left = left.clone();
                    thread::spawn(move || forward(from, to, &left));
                }
                let mut kept = kept.lock().unwrap_or_else(PoisonError::into_inner);
                kept.extend([client, server]);
            }
        });
        Proxy {
            address,
            sockets,
            until_cut,
        }
    }

    /// Where it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Cuts a connection, once, when the proxy has forwarded this many more bytes.
    pub fn cut_after(&self, bytes: usize) {
        self.until_cut.store(bytes, Relaxed);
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
fn forward(mut from: TcpStream, mut to: TcpStream, until_cut: &AtomicUsize) {
    let mut buffer = [0; 1000];
    while let Ok(count) = from.read(&mut buffer) {
        // The counter wraps, so that no second cut follows.
        let is_cut = until_cut.fetch_sub(count, Relaxed) < count;
        if count == 0 || is_cut || to.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    let _already_closed = to.shutdown(Shutdown::Both);
}
