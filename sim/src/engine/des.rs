//! The discrete-event loop that runs a plan.
//!
//! * I1: a run is a function of its plan.

use std::time::Duration;

use quorate_core::id::{LinkId, LogIndex, Peer};

use super::memory;
use crate::host_state::StateFactory;
use crate::plan::Plan;
use crate::record::Record;
use crate::report::Report;
use crate::simulation::Simulation;
use crate::span::Span;

/// A scheduled event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Due {
    /// An event for one process. It is dropped if that boot has ended.
    Process {
        /// The index of the host.
        host: usize,
        /// The boot of that host's process.
        boot: u64,
        /// The event.
        what: ProcessDue,
    },
    /// A process with a slow CPU is ready for its next deferred event.
    CpuFree {
        /// The index of the host.
        host: usize,
    },
    /// A segment arrives at one end of a connection.
    Arrived {
        /// The index of the connection.
        conn: usize,
        /// The end of the connection: 0 dialled, 1 accepted.
        end: usize,
    },
    /// A full socket accepts bytes again.
    Writable {
        /// The index of the connection.
        conn: usize,
        /// The end of the connection: 0 dialled, 1 accepted.
        end: usize,
    },
    /// The client of a session acts.
    Session {
        /// Its index.
        client: usize,
        /// Its turn counter. The event is dropped if the counter has moved on.
        turn: u64,
    },
    /// A link's deadline expires.
    LinkTick {
        /// The index of the connection.
        conn: usize,
        /// The end of the connection: 0 dialled, 1 accepted.
        end: usize,
    },
    /// A connection attempt reaches its target address.
    Opened {
        /// The dialling host.
        from: usize,
        /// The boot of that host's process.
        boot: u64,
        /// The index into the process's dials.
        dial: usize,
    },
    /// The next fault of the plan, or its heal.
    PlanEvent,
    /// A hostile peer sends a forged message.
    Attack {
        /// The fault that made it hostile.
        fault: usize,
    },
    /// A process starts, for the first time or after it ended.
    Restart {
        /// The index of the host.
        host: usize,
        /// The boot that ended, or 0 for the first start.
        boot: u64,
    },
    /// The plan's timed fault with this index ends.
    FaultEnd(usize),
    /// A client acts.
    Client {
        /// Its index.
        client: usize,
        /// Its turn counter. The event is dropped if the counter has moved on.
        turn: u64,
    },
    /// A reader acts.
    Reader {
        /// Its index.
        reader: usize,
        /// Its turn counter. The event is dropped if the counter has moved on.
        turn: u64,
    },
    /// The checkers inspect the whole cluster.
    PeriodicCheck,
}

/// A scheduled event for one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessDue {
    /// The node's deadline expires.
    Wake,
    /// A disk sync completes.
    Synced {
        /// The number of that sync. The event is dropped if it has completed already.
        sync: u64,
    },
    /// A disk sync has taken long enough to be reported as stalled.
    Stalled {
        /// The number of that sync. The event is dropped if another one has begun.
        sync: u64,
    },
    /// The transaction and session machines have queued input or an expired deadline.
    ServiceWake,
    /// The host learns that a peer has stopped using the resource of the exclusive role.
    Release {
        /// The peer that stopped using it.
        holder: Peer,
    },
    /// A drained host checks whether its sessions are handed over.
    Drain {
        /// The rolling restart that the node drains for, if any.
        restart: Option<LogIndex>,
    },
    /// The host begins a transfer between accounts.
    Transfer,
    /// The host is done with slow work on a transaction.
    SlowWorkDone {
        /// The number of that work.
        number: u64,
    },
    /// The senders and readers of the message workload run.
    Workload,
    /// A dial fails.
    DialFailed {
        /// The index into the process's dials.
        dial: usize,
        /// The target refused the connection; otherwise the dial timed out.
        is_refused: bool,
    },
    /// The node gets `LinkDown` for a connection that it hung up.
    HungUp {
        /// The node's id for the connection.
        link: LinkId,
    },
    /// The host finishes saving its state machine for a snapshot.
    HostStateSaved,
    /// The node has started and joins the cluster.
    Join,
}

/// What a run collects in addition to its report.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Keep the lines of a timeline.
    pub timeline: bool,
}

/// Runs a plan.
#[must_use]
pub fn run(plan: &Plan, options: Options) -> Report {
    run_with(plan, StateFactory::default(), options)
}

/// Like [`run`], with a custom replicated state machine on the hosts.
pub(crate) fn run_with(plan: &Plan, begin: StateFactory, options: Options) -> Report {
    let mut simulation = Simulation::with_host_state(plan, begin);
    if options.timeline {
        simulation.keep_record();
    }
    run_to_end(plan, &mut simulation);
    simulation.finish()
}

/// Runs a plan and records everything that happens.
#[must_use]
pub fn record(plan: &Plan) -> (Report, Record) {
    let mut simulation = Simulation::new(plan);
    simulation.keep_record();
    run_to_end(plan, &mut simulation);
    // The last checks may add a violation, which belongs to the record as well.
    simulation.run_final_checks();
    let record = simulation.take_record().unwrap_or_default();
    (simulation.finish(), record)
}

/// Runs a plan and sums the wall-clock time of its steps, including the cost of reading the clock.
#[must_use]
pub fn time(plan: &Plan) -> (Report, Duration) {
    let mut simulation = Simulation::new(plan);
    simulation.stopwatch = Some(Duration::ZERO);
    run_to_end(plan, &mut simulation);
    let stopwatch = simulation.stopwatch.take().unwrap_or_default();
    (simulation.finish(), stopwatch)
}

/// Runs a plan, and passes `check` the time and the nodes' memory use in bytes at each interval.
#[must_use]
pub fn sample_memory(plan: &Plan, every: Span, mut check: impl FnMut(Span, u64)) -> Report {
    let (mut simulation, mut next) = (Simulation::new(plan), every);
    run_loop(plan, &mut simulation, |simulation, at| {
        if at >= next.ns() {
            check(next, simulation.held_bytes());
            next = next.plus(every);
        }
    });
    simulation.finish()
}

fn run_to_end(plan: &Plan, simulation: &mut Simulation) {
    run_loop(plan, simulation, |_, _| {});
}

/// Runs the event loop, and calls `observe` with the time of each event before handling it.
fn run_loop(plan: &Plan, simulation: &mut Simulation, mut observe: impl FnMut(&Simulation, u64)) {
    memory::prepare(plan.nodes);
    let end = plan.end.ns();
    simulation.catch_panic(|simulation| {
        while let Some((at, due)) = simulation.queue.pop() {
            if at > end || simulation.is_over() {
                break;
            }
            observe(simulation, at);
            simulation.evaluate_until(at);
            simulation.now = at;
            simulation.on_due(due);
            simulation.note_conditions();
        }
        if !simulation.is_over() {
            simulation.evaluate_until(end);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_ends_the_run_with_a_violation() {
        let (plan, every) = (Plan::quiet("the test", 1, 3), Span::from_ms(1_000));
        let report = sample_memory(&plan, every, |at, _| panic!("a bug at {} ms", at.ms()));
        let found = report.violation.expect("a violation");
        assert_eq!(
            (found.checker, &*found.what),
            ("no_panic", "a bug at 1000 ms")
        );
    }
}
