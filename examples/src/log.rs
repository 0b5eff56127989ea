//! Prints the log of the library.
//!
//! A write to a pipe that nobody reads blocks, and the node would stall with it. So a thread writes
//! the lines. They wait in a queue, and are dropped when that is full.

use std::io::{self, Write};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

const LINES_MAX: usize = 1024;

/// Prints the levels `INFO` and above to stderr. Call it once.
///
/// # Errors
/// The system refuses a thread.
pub fn start() -> io::Result<()> {
    let (queue, lines) = sync_channel::<Vec<u8>>(LINES_MAX);
    thread::Builder::new().name("log".into()).spawn(move || {
        for line in lines {
            let _lost = io::stderr().write_all(&line);
        }
    })?;
    tracing_subscriber::fmt()
        .with_writer(move || Queue(queue.clone()))
        .with_ansi(false)
        .log_internal_errors(false)
        .init();
    Ok(())
}

struct Queue(SyncSender<Vec<u8>>);

impl Write for Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let _is_full = self.0.try_send(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
