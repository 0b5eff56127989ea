//! What this engine cannot do, and why.
//!
//! It has no per-link quality and no crash points within a step. Its disk keeps exactly what was
//! synced. It observes public events, not the internal state of a node.

use quorate_sim::expect::{Claim, Count, Expectation, When};
use quorate_sim::plan::{CrashPoint, DiskOutcome, Fault, Plan, Quality};
use quorate_sim::scenario::Limits;
use quorate_sim::span::Span;

/// The checks that refuse unsupported plans.
pub const LIMITS: Limits = Limits {
    engine: "madsim",
    fault,
    claim,
    head,
};

fn fault(fault: &Fault) -> Option<&'static str> {
    match fault {
        Fault::Crash(_, crash) if crash.silent => Some("its peers notice every crash"),
        Fault::Crash(_, crash) => match (crash.moment, crash.disk_outcome) {
            (CrashPoint::Now, DiskOutcome::Lost) => None,
            (CrashPoint::Now, DiskOutcome::Torn) => Some("its disk never tears a record"),
            (CrashPoint::Now, DiskOutcome::Kept) => Some("its disk keeps only what was synced"),
            (CrashPoint::Now, DiskOutcome::Wiped | DiskOutcome::Rebuilt) => {
                Some("its disk cannot be lost")
            }
            (
                CrashPoint::Persist(_)
                | CrashPoint::Vote(_)
                | CrashPoint::VoteSent(_)
                | CrashPoint::Synced(_),
                _,
            ) => Some("it crashes a node only at a given time, not within a step"),
        },
        Fault::Network(..) | Fault::Calm(_) => Some("its links are all alike and never change"),
        Fault::SlowDisk(..) | Fault::StallDisk(_) => Some("its disk has one speed"),
        Fault::FailDisk(_) | Fault::FlipBit(_) => Some("its disk never fails"),
        Fault::HalfOpen(_) => Some("its connections are never half-open"),
        Fault::Reject(_) => Some("its network only drops, and never rejects"),
        Fault::Reset(_) => Some("it cannot reset a single connection"),
        Fault::Stall(_) => Some("its network cannot release held data in one burst"),
        Fault::SlowCpu(..) => Some("its processors are all alike"),
        Fault::Drift(..) | Fault::Jump(..) => Some("its nodes have one clock"),
        Fault::Restart(_, back) if back.moved => Some("its nodes keep their addresses"),
        Fault::Restart(_, back) if back.older => Some("its nodes all run the same build"),
        Fault::Restart(_, back) if back.disk_outcome.is_some() => {
            Some("only the crash decides what a disk keeps")
        }
        Fault::Mend(_) => Some("it heals all nodes or none"),
        Fault::Hostile(..) => Some("its nodes are all honest"),
        Fault::Join(_) | Fault::Ask(..) => Some("its nodes all join and take no commands"),
        Fault::Cut(_)
        | Fault::Heal(_)
        | Fault::Partition(_)
        | Fault::Restart(..)
        | Fault::Pause(_)
        | Fault::Resume(_) => None,
    }
}

fn claim(expectation: &Expectation, end: Span) -> Option<&'static str> {
    match (&expectation.claim, expectation.when) {
        (Claim::Count(Count::Leaders | Count::Acknowledged, ..), When::By(_)) => None,
        (Claim::Count(Count::Leaders | Count::Acknowledged, ..), _) => {
            Some("it reads a count only at a given moment")
        }
        (Claim::Count(Count::Stale, ..), when) => {
            (when != When::By(end)).then_some("it writes under stale epochs only at the end")
        }
        (Claim::Count(..) | Claim::Gap(..), _) => Some("it does not count that"),
        (
            Claim::Leader(_)
            | Claim::NoLeader
            | Claim::SameLeader
            | Claim::NewLeader
            | Claim::Belief(..)
            | Claim::Never(..)
            | Claim::Converged
            | Claim::Route(..)
            | Claim::Answered
            | Claim::Refused(_)
            | Claim::Process(..),
            _,
        ) => Some("it does not observe that"),
    }
}

fn head(plan: &Plan) -> Vec<(&'static str, &'static str)> {
    let quiet = Plan::quiet("", 0, 1);
    let mut found = Vec::new();
    let plain = Quality {
        latency_min: plan.network.latency_min,
        latency_max: plan.network.latency_max,
        ..quiet.network
    };
    if plan.network != plain || !plan.link_profiles.is_empty() {
        found.push(("network", "its links are all alike and have only a latency"));
    }
    if plan.heal.is_none() {
        found.push((
            "heal",
            "its checks need one, to know when the cluster must recover",
        ));
    }
    if plan.disk != quiet.disk {
        found.push(("disk", "its disk has one speed"));
    }
    if !plan.absent.is_empty() {
        found.push(("absent", "its nodes all join"));
    }
    if plan.discovery {
        found.push(("discovery", "its hosts call `join_cluster`"));
    }
    if plan.workload.requests > 0 || plan.workload.begin != quiet.workload.begin {
        found.push(("clients", "its clients write from the start until the end"));
    }
    if plan.readers != quiet.readers && plan.readers.readers > 0 {
        found.push(("readers", "it has none"));
    }
    if ![None, quiet.workload.messages].contains(&plan.workload.messages) {
        found.push(("messages", "its hosts send messages only through `senders`"));
    }
    if plan.mutant.is_some() {
        found.push(("mutant", "its build has no mutants"));
    }
    found
}
