//! The watchdog of `quorate-postgres`.
#![cfg(target_os = "linux")]

use std::io::{BufRead, BufReader, Write};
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
