//! When the workloads run, and warnings of a plan that tests less than it seems to.
//!
//! Workloads stop before the end of a run, because the last check needs their operations to be
//! complete on every node. With `end at 10s`, clients stop at 7 s: a crash at 8 s hits no writes,
//! and `expect gap <= 500ms` is met whatever the crash does.

use crate::checkers::Checkers;
use crate::expect::{Claim, Compare, Count, Expectation, When};
use crate::plan::{Fault, Hostile, NodeCommand, Plan, Setting, Who};
use crate::span::Span;

/// When the first reader begins.
pub(crate) const READERS_BEGIN: Span = Span::from_ms(1_000);
/// When the first client with a session begins.
pub(crate) const SESSIONS_BEGIN: Span = Span::from_ms(1_500);
/// Clients, readers and sessions send and retry nothing during this final part of a run.
pub(crate) const CLIENTS_MARGIN: Span = Span::from_ms(3_000);
/// No transaction begins during this final part of a run.
pub(crate) const TRANSACTIONS_MARGIN: Span = Span::from_ms(15_000);

/// One sentence for each part of a plan that tests less than it seems to, or nothing.
pub(crate) fn warnings(plan: &Plan) -> Vec<String> {
    let (workload, end) = (&plan.workload, plan.end);
    let has_clients = workload.clients + workload.zombies > 0;
    let mut warnings = Vec::new();
    let mut check = |name: &str, begin: Span, margin: Span| {
        if begin.plus(margin) >= end {
            warnings.push(format!(
                "{name} have no time to run: they begin at {begin}, and stop {margin} before the \
                 end at {end}"
            ));
        }
    };
    if has_clients {
        check("clients", workload.begin, CLIENTS_MARGIN);
    }
    if plan.readers.readers > 0 {
        check("readers", READERS_BEGIN, CLIENTS_MARGIN);
    }
    if workload.sessions.is_some() {
        check("sessions", SESSIONS_BEGIN, CLIENTS_MARGIN);
    }
    if workload.transactions.is_some() {
        check("transactions", Span::ZERO, TRANSACTIONS_MARGIN);
    }
    let stop = end.minus(CLIENTS_MARGIN);
    let margin = format!("{stop}, {CLIENTS_MARGIN} before the end");
    if has_clients {
        let late = fault_after(plan, stop, is_about_writes);
        warnings.extend(late.map(|it| format!("{it} hits no writes: clients stop at {margin}")));
    } else if let Some(it) = plan.expect.iter().find(|it| is_about_writes(&it.claim)) {
        warnings.push(format!(
            "`expect {it}` sees no writes: there are no clients"
        ));
    }
    if let Some(it) = plan.expect.iter().find(|it| is_met_at_once(it)) {
        warnings.push(format!(
            "`expect {it}` is met immediately: write `for` if it must hold all the time"
        ));
    }
    if let Some(it) = plan.expect.iter().find(|it| covers_no_time(it)) {
        warnings.push(format!(
            "`expect {it}` covers no time: add `for`, or write it on a line of its own"
        ));
    } else if let Some(it) = plan.expect.iter().find(|it| precedes_its_event(plan, it)) {
        warnings.push(format!(
            "`expect {it}` sees the cluster before the events at {}: add `within` to see their \
             effect",
            it.since
        ));
    }
    let mut faults = plan.faults.iter().map(|it| &it.fault);
    if let Some(it) = faults.find(|it| matches!(it, Fault::Restart(Some(Who::Role(_)), _))) {
        warnings.push(format!(
            "`{it}` does nothing, because that node runs: write `restart all` or `restart after`"
        ));
    }
    let links = plan.link_profiles.iter().map(|(links, _)| links);
    if (links.flat_map(|it| it.from.iter().chain(&it.to))).any(|it| matches!(it, Who::Role(_))) {
        warnings.push("`network` applies before any election: name nodes or zones in it".into());
    }
    let counts_sessions = |it: &Claim| matches!(it, Claim::Count(Count::SessionsLost, ..));
    if workload.sessions.is_some() {
        let late = fault_after(plan, stop, counts_sessions);
        warnings.extend(late.map(|it| format!("{it} hits no sessions: sessions stop at {margin}")));
    } else if plan.expect.iter().any(|it| counts_sessions(&it.claim)) {
        warnings.push("`sessions lost` stays 0 without a line such as `sessions 4`".into());
    }
    warnings.extend(hostile_voter(plan));
    for (checker, from, bound) in Checkers::of(plan).grown_bounds(plan) {
        if from.plus(bound) >= end {
            warnings.push(format!(
                "`{checker}` has no time to judge: with these timers and clocks it waits up to \
                 {bound} from {from}, and the run ends at {end}"
            ));
        }
    }
    warnings
}

/// Whether an expectation says that nothing or little happens, but only `within` a time.
fn is_met_at_once(expectation: &Expectation) -> bool {
    let is_negative = matches!(
        expectation.claim,
        Claim::SameLeader
            | Claim::Never(..)
            | Claim::Gap(Compare::AtMost | Compare::Below, _)
            | Claim::Count(_, Compare::AtMost | Compare::Below, _)
            | Claim::Count(_, Compare::Equal, 0)
    );
    is_negative && matches!(expectation.when, When::Within(_))
}

/// Whether an expectation says that nothing happens from its event until that same moment.
fn covers_no_time(expectation: &Expectation) -> bool {
    matches!(expectation.claim, Claim::SameLeader | Claim::Never(..))
        && expectation.deadline() == expectation.since
}

/// Whether an expectation is written after an event, but evaluated just before it.
fn precedes_its_event(plan: &Plan, expectation: &Expectation) -> bool {
    let since = expectation.since;
    expectation.deadline() == since && plan.faults.iter().any(|it| it.at == since)
}

fn hostile_voter(plan: &Plan) -> Option<String> {
    let is_target = |it: &Setting| it.key == "voter_management.target" && it.value != "0";
    let has_target = plan.settings.iter().any(is_target);
    let fault = plan.faults.iter().find(|it| {
        let Fault::Hostile(who, kind) = it.fault else {
            return false;
        };
        let is_promoted = plan.faults.iter().any(|it| {
            matches!(it.fault, Fault::Ask(_, NodeCommand::AddVoter(node)) if who == Who::Node(node))
        });
        (matches!(who, Who::Role(_)) || has_target || is_promoted) && kind != Hostile::Client
    })?;
    Some(format!(
        "`{fault}` may hit a voter, and Raft does not tolerate Byzantine voters"
    ))
}

/// Warns of a fault after the clients have made all their requests, the last one at `done`.
pub(crate) fn fault_after_last_request(plan: &Plan, done: Span) -> Option<String> {
    let late = fault_after(plan, done, is_about_writes)?;
    let requests = plan.workload.requests;
    Some(format!(
        "{late} hits no writes: the clients have made their {requests} requests at {done}"
    ))
}

/// Names the first fault after `stop` whose effect one of these claims should judge.
fn fault_after(plan: &Plan, stop: Span, is_meant: impl Fn(&Claim) -> bool) -> Option<String> {
    let expectations = plan.expect.iter().filter(|it| is_meant(&it.claim));
    let deadline = expectations.map(Expectation::deadline).max()?;
    let late = (plan.faults.iter()).filter(|it| (stop..deadline).contains(&it.at));
    let first = late
        .filter(|it| may_delay_writes(&it.fault))
        .min_by_key(|it| it.at)?;
    Some(format!("`{first}` at {}", first.at))
}

fn is_about_writes(claim: &Claim) -> bool {
    matches!(
        claim,
        Claim::Gap(..) | Claim::Count(Count::Acknowledged | Count::Lost | Count::Stale, ..)
    )
}

fn may_delay_writes(fault: &Fault) -> bool {
    let may_change_leader = matches!(
        fault,
        Fault::Ask(
            _,
            NodeCommand::Leave
                | NodeCommand::RemoveNode(_)
                | NodeCommand::Transfer(_)
                | NodeCommand::RollingRestart(_)
                | NodeCommand::Drain
        )
    );
    may_change_leader || !fault.is_benign()
}
