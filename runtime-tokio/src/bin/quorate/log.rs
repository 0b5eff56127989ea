//! The output of `quorate agent`, written by a thread of its own.
//!
//! A write to a pipe that nobody reads blocks, and `println!` panics on a full disk. Either would
//! stop the agent, and its program would run on while another machine starts it. So lines wait in a
//! queue, and are dropped when that is full.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::OnceLock;
use std::sync::mpsc::{self, Sender, SyncSender};
use std::thread;
use std::time::Duration;

const LINES_MAX: usize = 1024;
/// How long an agent that ends waits for its last lines to be written.
const FLUSH: Duration = Duration::from_secs(1);

static QUEUE: OnceLock<SyncSender<Job>> = OnceLock::new();

/// Where a line goes. Writing never blocks and never fails.
#[derive(Clone, Copy)]
pub(crate) enum Log {
    Stdout,
    Stderr,
}

enum Job {
    Write(Log, Vec<u8>),
    Confirm(Sender<()>),
}

/// Waits for the last lines when it is dropped.
pub(crate) struct Flush(SyncSender<Job>);

/// Starts the thread, and sends it the log of the node.
pub(crate) fn start() -> io::Result<Flush> {
    // A thread that blocks in `io::stdout()` holds its lock, which `main` needs to end.
    let mut stdout = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    let mut stderr = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    let (queue, jobs) = mpsc::sync_channel(LINES_MAX);
    thread::Builder::new().name("log".into()).spawn(move || {
        for job in jobs {
            match job {
                Job::Write(Log::Stdout, line) => _ = stdout.write_all(&line),
                Job::Write(Log::Stderr, line) => _ = stderr.write_all(&line),
                Job::Confirm(written) => _ = written.send(()),
            }
        }
    })?;
    tracing_subscriber::fmt()
        .with_writer(|| Log::Stderr)
        .with_ansi(io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none())
        .log_internal_errors(false)
        .init();
    Ok(Flush(QUEUE.get_or_init(|| queue).clone()))
}

/// Queues a line, or drops it if the queue is full.
pub(crate) fn say(mut to: Log, line: &str) {
    let _never_fails = to.write_all(format!("{line}\n").as_bytes());
}

/// Writes a warning of a command. Unlike `eprintln!`, it does not panic if stderr is closed.
pub(crate) fn warn(text: &str) {
    let _nowhere_to_report = writeln!(io::stderr(), "quorate: {text}");
}

/// Writes the error that ends the process. An agent must end even if nobody reads it.
pub(crate) fn say_last(line: String) {
    let (written, confirmed) = mpsc::channel();
    let write = move || written.send(writeln!(io::stderr(), "{line}"));
    if QUEUE.get().is_none() {
        let _nowhere_to_report = write();
    } else if thread::Builder::new().spawn(write).is_ok() {
        let _nobody_reads = confirmed.recv_timeout(FLUSH);
    }
}

impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if let Some(queue) = QUEUE.get() {
            let _is_full = queue.try_send(Job::Write(*self, line.to_vec()));
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Flush {
    fn drop(&mut self) {
        let (written, confirmed) = mpsc::channel();
        if self.0.try_send(Job::Confirm(written)).is_ok() {
            let _nobody_reads = confirmed.recv_timeout(FLUSH);
        }
    }
}
