//! The watchdog of `quorate-postgres`.
#![cfg(target_os = "linux")]

use std::io::{BufRead, BufReader, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

#[test]
fn lease_ends_although_the_log_blocks() {
    let (mut log, _unread) = UnixStream::pair().expect("two sockets");
    log.set_nonblocking(true).expect("a socket");
    while log.write(&[0; 1024]).is_ok() {}
    log.set_nonblocking(false).expect("a socket");
    let mut watchdog = Command::new(env!("CARGO_BIN_EXE_quorate-postgres"))
        .args([
            "watchdog",
            "0",
            "sh",
            "-c",
            "echo $$; exec tail -f /dev/null",
        ])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(OwnedFd::from(log))
        .spawn()
        .expect("it runs");
    let mut lines = BufReader::new(watchdog.stdout.take().expect("a pipe")).lines();
    let child = Path::new("/proc").join(lines.next().expect("a line").expect("its id"));
    writeln!(watchdog.stdin.as_mut().expect("a pipe"), "until 1").expect("it reads");
    let since = Instant::now();
    while child.exists() && since.elapsed() < Duration::from_secs(20) {
        std::thread::yield_now();
    }
    let has_survived = child.exists();
    watchdog.kill().expect("it waits for its log");
    watchdog.wait().expect("it ends");
    assert!(!has_survived);
}

#[test]
fn watchdog_does_not_panic_when_its_log_is_full() {
    let log = std::fs::File::create("/dev/full").expect("a device");
    let status = Command::new(env!("CARGO_BIN_EXE_quorate-postgres"))
        .args(["watchdog", "1", "tail", "-f", "/dev/null"])
        .stderr(log)
        .status();
    assert!(status.expect("it runs").success());
}

#[test]
fn watchdog_kills_its_child_when_it_cannot_start_a_thread() {
    let (mut output, childs_end) = UnixStream::pair().expect("two sockets");
    let status = Command::new(env!("CARGO_BIN_EXE_quorate-postgres"))
        .args(["watchdog", "0", "tail", "-f", "/dev/null"])
        // No address space has room for such a stack.
        .env("RUST_MIN_STACK", (1_u64 << 60).to_string())
        .stdout(OwnedFd::from(childs_end))
        .stderr(Stdio::null())
        .status();
    let limit = Some(Duration::from_secs(20));
    output.set_read_timeout(limit).expect("a socket");
    assert_eq!(output.read(&mut [0]).expect("the child has ended"), 0);
    assert_eq!(status.expect("it runs").code(), Some(1));
}
