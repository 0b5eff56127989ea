//! A TCP proxy between two nodes. A test can cut its connections, which drops the bytes in flight.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

/// Forwards connections to one address. The threads of a connection end with its sockets.
pub struct Proxy {
    address: SocketAddr,
    sockets: Arc<Mutex<Vec<TcpStream>>>,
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
        let kept = sockets.clone();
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
                    thread::spawn(move || forward(from, to));
                }
                let mut kept = kept.lock().unwrap_or_else(PoisonError::into_inner);
                kept.extend([client, server]);
            }
        });
        Proxy { address, sockets }
    }

    /// Where it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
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
fn forward(mut from: TcpStream, mut to: TcpStream) {
    let mut buffer = [0; 1000];
    while let Ok(count) = from.read(&mut buffer) {
        if count == 0 || to.write_all(&buffer[..count]).is_err() {
            break;
        }
    }
    let _already_closed = to.shutdown(Shutdown::Both);
}
