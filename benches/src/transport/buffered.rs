//! The baseline "rustls, framed" on rustls' ordinary `Connection` instead of its unbuffered API.
//! Records, reads and writes have the same sizes.

use std::io::{BufRead, Read, Write};
use std::net::{TcpListener, TcpStream};

use rustls::{ClientConnection, Connection, ServerConnection};

use super::bare::{self, READ, RECORD, WRITE};
use super::certificates::{self, Certificates};

struct Pipe {
    socket: TcpStream,
    tls: Connection,
    /// Plain text that is sealed and not written yet.
    waiting: usize,
}

impl Pipe {
    fn new(mut socket: TcpStream, mut tls: Connection) -> Pipe {
        socket.set_nodelay(true).expect("a socket");
        tls.set_buffer_limit(None);
        tls.complete_io(&mut socket).expect("TLS");
        let waiting = 0;
        Pipe {
            socket,
            tls,
            waiting,
        }
    }

    fn seal(&mut self, record: &[u8]) {
        self.tls.writer().write_all(record).expect("open");
        self.waiting += record.len();
        if self.waiting >= WRITE {
            self.flush();
        }
    }

    fn flush(&mut self) {
        while self.tls.wants_write() {
            self.tls.write_tls(&mut self.socket).expect("a socket");
        }
        self.waiting = 0;
    }

    /// Feeds `bytes` to TLS and delivers all complete records, including those buffered earlier.
    fn open(&mut self, mut bytes: &[u8], mut deliver: impl FnMut(&[u8])) {
        loop {
            let mut reader = self.tls.reader();
            while let Ok(record @ [_, ..]) = reader.fill_buf() {
                let len = record.len();
                deliver(record);
                reader.consume(len);
            }
            if bytes.is_empty() {
                return;
            }
            self.tls.read_tls(&mut bytes).expect("room");
            self.tls.process_new_packets().expect("TLS");
        }
    }
}

pub fn one_way(certificates: &Certificates, len: usize, count: u64) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a port");
    let address = listener.local_addr().expect("an address");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let name = certificates::name(2).try_into().expect("a name");
            let tls = ClientConnection::new(certificates.nodes[0].client(), name).expect("TLS");
            let mut pipe = Pipe::new(TcpStream::connect(address).expect("it listens"), tls.into());
            let (body, mut record) = (vec![7; len], Vec::with_capacity(RECORD));
            for _ in 0..count {
                bare::frame(&mut record, &body, |full| pipe.seal(full));
            }
            pipe.seal(&record);
            pipe.flush();
            // Wait until the receiver closes the connection.
            let _session_tickets = pipe.socket.read_to_end(&mut Vec::new());
        });
        let tls = ServerConnection::new(certificates.nodes[1].server()).expect("TLS");
        let mut pipe = Pipe::new(listener.accept().expect("a connection").0, tls.into());
        let (mut buffer, mut read) = (vec![0; READ], 0);
        let mut bytes = 0;
        loop {
            pipe.open(&buffer[..read], |record| {
                bare::frames(record, |body| bytes += body.len() as u64);
            });
            if bytes == len as u64 * count {
                return;
            }
            read = pipe.socket.read(&mut buffer).expect("a socket");
            assert!(read > 0, "the sender has closed the connection");
        }
    });
}
