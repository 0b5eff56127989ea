//! The parent process of PostgreSQL. It kills PostgreSQL when the lease of a primary ends and no
//! renewal has arrived, for whatever reason: the node is cut off, hangs, or is gone.
//!
//! Example: n1 may be the primary until 10.0 s, and no renewal arrives before then. At 10.0 s
//! everything that belongs to PostgreSQL gets SIGKILL. The cluster lets no other node be the
//! primary before 10.2 s.
//!
//! Orders come as lines on the standard input: `until NANOSECONDS` (0: for ever), `reload`, `hold`
//! (no new client can connect), `stop` and `kill`. When the input ends, the node is gone: a primary
//! keeps running until its lease ends, a standby stops. If the watchdog itself is killed, the
//! kernel has PostgreSQL stop at once.

use std::io::{self, BufRead, stdin};
use std::process::{Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions};
use rustix::process::{getpid, kill_process, wait};
use rustix::time::{ClockId, clock_gettime};

enum Event {
    Order(String),
    NodeGone,
    /// The first process of PostgreSQL, its postmaster, has ended.
    PostmasterEnded,
    AllEnded,
}

/// Nanoseconds since the machine started, the same for all processes.
pub(crate) fn clock() -> u64 {
    #[cfg(target_os = "linux")]
    let now = clock_gettime(ClockId::Boottime);
    // Only so that the workspace compiles: the program refuses to run there.
    #[cfg(not(target_os = "linux"))]
    let now = clock_gettime(ClockId::Monotonic);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    seconds * 1_000_000_000 + u64::try_from(now.tv_nsec).unwrap_or(0)
}

/// Runs PostgreSQL until it has ended, the last of its processes included.
pub(crate) fn run(mut until: u64, program: &[String]) -> io::Result<()> {
    // Processes whose postmaster has ended become children of this one.
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(getpid()))?;
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "QUIT"]).args(program);
    let postmaster = Pid::from_child(&command.stdin(Stdio::null()).spawn()?);
    let (sender, events) = channel();
    let orders = sender.clone();
    thread::Builder::new()
        .spawn(move || read_orders(&orders))
        .and_then(|_| thread::Builder::new().spawn(move || await_children(postmaster, &sender)))
        // This process may exit before `setpriv` has asked the kernel for a signal.
        .inspect_err(|_| signal(postmaster, Signal::KILL))?;

    let (mut is_over, mut has_expired) = (false, false);
    loop {
        let left = match until {
            _ if is_over => Duration::from_millis(1),
            0 => Duration::MAX,
            _ => Duration::from_nanos(until.saturating_sub(clock())),
        };
        match events.recv_timeout(left) {
            Ok(Event::AllEnded) | Err(RecvTimeoutError::Disconnected) => break,
            Ok(Event::PostmasterEnded) => is_over = true,
            Ok(Event::NodeGone) if until == 0 => signal(postmaster, Signal::INT),
            Ok(Event::NodeGone) => {}
            Ok(Event::Order(order)) => match order.split_once(' ') {
                // A lease that has ended is not renewed.
                Some(("until", end)) if until == 0 || clock() < until => {
                    until = end.parse().unwrap_or(until);
                }
                None if order == "reload" => signal(postmaster, Signal::HUP),
                None if order == "hold" => signal(postmaster, Signal::STOP),
                None if order == "stop" => {
                    signal(postmaster, Signal::INT);
                    signal(postmaster, Signal::CONT);
                }
                None if order == "kill" => signal(postmaster, Signal::KILL),
                Some(_) | None => {}
            },
            Err(RecvTimeoutError::Timeout) if is_over => {}
            Err(RecvTimeoutError::Timeout) => {
                signal(postmaster, Signal::KILL);
                (is_over, has_expired) = (true, true);
            }
        }
        if is_over {
            let kill = |it| signal(it, Signal::KILL);
            children(getpid())?.into_iter().for_each(kill);
        }
    }
    if has_expired {
        log!("the lease of this primary has ended: PostgreSQL is killed");
    }
    Ok(())
}

fn signal(process: Pid, signal: Signal) {
    let _gone = kill_process(process, signal);
}

fn read_orders(events: &Sender<Event>) {
    for line in stdin().lock().lines().map_while(Result::ok) {
        let _over = events.send(Event::Order(line));
    }
    let _over = events.send(Event::NodeGone);
}

fn await_children(postmaster: Pid, events: &Sender<Event>) {
    while let Ok(ended) = wait(WaitOptions::empty()) {
        if ended.is_some_and(|(process, _)| process == postmaster) {
            let _over = events.send(Event::PostmasterEnded);
        }
    }
    let _over = events.send(Event::AllEnded);
}

/// Kills a process and its descendants. It stops each first, so that none starts another one.
pub(crate) fn kill_tree(process: Pid) {
    signal(process, Signal::STOP);
    children(process).into_iter().flatten().for_each(kill_tree);
    signal(process, Signal::KILL);
}

pub(crate) fn children(parent: Pid) -> io::Result<Vec<Pid>> {
    let parent = parent.as_raw_nonzero().to_string();
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let Some(process) = name.to_str().and_then(|it| it.parse().ok()) else {
            continue;
        };
        // `PID (NAME) STATE PARENT …`; a process that has just ended has no such file.
        let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
        let fields = stat.rsplit_once(") ").map_or_default(|(_, fields)| fields);
        if fields.split(' ').nth(1) == Some(&parent) {
            found.extend(Pid::from_raw(process));
        }
    }
    Ok(found)
}
