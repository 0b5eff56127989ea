//! The simplifications of a plan other than dropping faults.
//!
//! Each step yields candidates that are strictly simpler than the plan, so shrinking terminates.

use crate::plan::{
    CrashPoint, DiskOutcome, Fault, Hostile, NodeCommand, Plan, Quality, ScheduledFault, Senders,
    Who,
};
use crate::span::Span;

/// Returns simpler variants of a plan, the largest simplification first.
pub(super) type Step = fn(&Plan) -> Vec<Plan>;

/// All steps, most useful first: fewer nodes and shorter runs make the later steps cheap.
pub(super) const STEPS: [Step; 8] = [
    fewer_nodes,
    earlier,
    fewer_clients,
    quiet_network,
    quiet_disk,
    plainer_faults,
    shorter_faults,
    fewer_nodes,
];

/// The steps that leave nodes, clients and moments as they are.
pub(super) const IN_PLACE: [Step; 4] = [quiet_network, quiet_disk, plainer_faults, shorter_faults];
/// Those that leave the faults as they are, too.
pub(super) const ENVIRONMENT: [Step; 2] = [quiet_network, quiet_disk];

/// Spans below this are no longer shortened.
const SHORT: Span = Span::from_ms(4);
/// An early-window plan runs this long after its last fault.
const WINDOW_TAIL: Span = Span::from_ms(3_000);

/// One, two or three neighbouring faults alone, during the first election or soon after it.
pub(super) fn early_windows(plan: &Plan) -> Vec<Plan> {
    let mut candidates: Vec<Plan> = Vec::new();
    for len in 1..=3.min(plan.faults.len().saturating_sub(1)) {
        for window in plan.faults.windows(len) {
            for start in [Span::from_ms(10), Span::from_ms(2_500)] {
                let mut plan = plan.clone();
                plan.faults = window.to_vec();
                let first = window[0].at;
                for scheduled in &mut plan.faults {
                    scheduled.at = scheduled.at.minus(first).plus(start);
                }
                let last = plan.faults.last().map_or(start, |scheduled| scheduled.at);
                plan.end_at_the_latest(last.plus(WINDOW_TAIL));
                let latest = plan.heal.unwrap_or(plan.end);
                if last <= latest && !candidates.contains(&plan) {
                    candidates.push(plan);
                }
            }
        }
    }
    candidates
}

fn fewer_nodes(plan: &Plan) -> Vec<Plan> {
    let nodes = (1..=plan.nodes).rev().filter(|_| plan.nodes > 1);
    nodes.map(|node| without_node(plan, node)).collect()
}

/// The plan without a node; the higher nodes are renumbered.
fn without_node(plan: &Plan, gone: u64) -> Plan {
    let mut plan = plan.clone();
    plan.faults
        .retain_mut(|scheduled| keeps(&mut scheduled.fault, gone));
    plan.link_profiles
        .retain_mut(|(links, _)| links.retain(|who| who_stays(who, gone)));
    plan.settings
        .retain_mut(|it| it.node.as_mut().is_none_or(|node| stays(node, gone)));
    let renumbered = |mut node| stays(&mut node, gone).then_some(node);
    plan.absent = plan.absent.iter().copied().filter_map(renumbered).collect();
    let place = usize::try_from(gone).unwrap_or(0).wrapping_sub(1);
    if place < plan.zones.len() {
        plan.zones.remove(place);
    }
    plan.nodes -= 1;
    plan.voters = (plan.voters - u64::from(gone <= plan.voters)).max(1);
    plan
}

/// Whether anything is left of a fault without the node.
fn keeps(fault: &mut Fault, gone: u64) -> bool {
    if let Fault::Ask(
        _,
        NodeCommand::Transfer(Some(of))
        | NodeCommand::AddVoter(of)
        | NodeCommand::RemoveVoter(of)
        | NodeCommand::RemoveNode(of)
        | NodeCommand::AdmitNode(of)
        | NodeCommand::Grant(_, of, _),
    )
    | Fault::Hostile(_, Hostile::CopyOf(of)) = fault
        && !stays(of, gone)
    {
        return false;
    }
    fault.retain(|who| who_stays(who, gone))
}

fn who_stays(who: &mut Who, gone: u64) -> bool {
    match who {
        Who::Node(node) => stays(node, gone),
        Who::Role(_) => true,
    }
}

/// Renumbers a node after the removal of `gone`. Returns false for `gone` itself.
fn stays(node: &mut u64, gone: u64) -> bool {
    let stays = *node != gone;
    *node -= u64::from(*node > gone);
    stays
}

/// The same faults, sooner: all of them, or those from one of them on.
fn earlier(plan: &Plan) -> Vec<Plan> {
    let (mut candidates, mut before) = (Vec::new(), Span::ZERO);
    for (from, first) in plan.faults.iter().enumerate() {
        let gap = first.at.minus(before);
        before = first.at;
        for less in [gap, gap.half()].into_iter().filter(|less| *less >= SHORT) {
            let mut plan = plan.clone();
            for scheduled in &mut plan.faults[from..] {
                scheduled.at = scheduled.at.minus(less);
            }
            candidates.push(plan);
        }
    }
    candidates
}

pub(super) fn fewer_clients(plan: &Plan) -> Vec<Plan> {
    let mut candidates = Vec::new();
    for (clients, zombies) in [(0, 0), (1, 0), (1, 1), (u32::MAX, 0)] {
        candidates.extend(changed(plan, |it| {
            it.workload.clients = it.workload.clients.min(clients);
            it.workload.zombies = it.workload.zombies.min(zombies);
        }));
    }
    for readers in 0..plan.readers.readers.min(2) {
        candidates.extend(changed(plan, |it| it.readers.readers = readers));
    }
    candidates.extend(changed(plan, |it| it.workload.transactions = None));
    candidates.extend(changed(plan, |it| it.workload.sessions = None));
    let Some(senders) = plan.workload.senders else {
        return candidates;
    };
    let plainer = Senders {
        large_permille: 0,
        slow_permille: 0,
        cancelled_permille: 0,
        ..senders
    };
    let fewer = Senders {
        per_node: 1,
        ..senders
    };
    for senders in [None, Some(plainer), Some(fewer)] {
        candidates.extend(changed(plan, |it| it.workload.senders = senders));
    }
    candidates
}

fn quiet_network(plan: &Plan) -> Vec<Plan> {
    let (own, quiet) = (plan.network, Plan::quiet("", 0, 1).network);
    let mut candidates = Vec::new();
    for (latency, rest) in [(quiet, quiet), (own, quiet), (quiet, own), (own, own)] {
        candidates.extend(changed(plan, |it| {
            it.link_profiles.clear();
            it.network = Quality {
                latency_min: latency.latency_min,
                latency_max: latency.latency_max,
                ..rest
            };
        }));
    }
    candidates
}

fn quiet_disk(plan: &Plan) -> Vec<Plan> {
    Vec::from_iter(changed(plan, |it| it.disk = Plan::quiet("", 0, 1).disk))
}

/// One fault a little plainer: a cut that drops, an untorn crash, a crash at the first such moment.
fn plainer_faults(plan: &Plan) -> Vec<Plan> {
    each_fault(plan, |scheduled| {
        if let Fault::Reject(links) = &scheduled.fault {
            scheduled.fault = Fault::Cut(links.clone());
        }
        let Fault::Crash(_, crash) = &mut scheduled.fault else {
            return;
        };
        crash.disk_outcome = DiskOutcome::Lost;
        match &mut crash.moment {
            CrashPoint::Persist(nth) | CrashPoint::Synced(nth) => *nth = 1,
            CrashPoint::Vote(nth) | CrashPoint::VoteSent(nth) => *nth = 1,
            CrashPoint::Now => {}
        }
    })
}

/// One fault half as long.
fn shorter_faults(plan: &Plan) -> Vec<Plan> {
    each_fault(plan, |scheduled| {
        let lasts = match (&mut scheduled.fault, &mut scheduled.lasts) {
            (Fault::Crash(_, crash), _) if crash.restart.is_some() => &mut crash.restart,
            (_, lasts) => lasts,
        };
        if let Some(span) = lasts.as_mut().filter(|it| **it > SHORT) {
            *span = Span::from_ms(span.half().ms());
        }
    })
}

fn each_fault(plan: &Plan, change: fn(&mut ScheduledFault)) -> Vec<Plan> {
    let candidate = |index| changed(plan, |it| change(&mut it.faults[index]));
    (0..plan.faults.len()).filter_map(candidate).collect()
}

/// The plan after a change, unless the change has no effect.
fn changed(plan: &Plan, change: impl FnOnce(&mut Plan)) -> Option<Plan> {
    let mut simpler = plan.clone();
    change(&mut simpler);
    (simpler != *plan).then_some(simpler)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::PartitionMember;

    #[test]
    fn candidates_are_valid_plans_and_simplifying_terminates() {
        for seed in 0..60 {
            let first = crate::swarm::expand(seed);
            for step in STEPS {
                let (mut plan, mut taken) = (first.clone(), 0);
                // The longest fault is halved 13 times until it is short.
                let most = 100 + 16 * first.faults.len();
                while let Some(next) = step(&plan).into_iter().next() {
                    assert_ne!(next, plan);
                    assert_eq!(Plan::from_text("x", &next.to_text()).as_ref(), Ok(&next));
                    (plan, taken) = (next, taken + 1);
                    assert!(taken < most, "seed {seed}: no end after {taken}");
                }
            }
        }
    }

    #[test]
    fn a_removed_node_takes_its_faults_along_and_the_others_keep_theirs() {
        let mut plan = Plan::quiet("q", 1, 5);
        for node in [2, 4] {
            plan.schedule(1_000, Fault::Pause(Who::Node(node)));
        }
        let partition_members = |nodes: &[u64]| {
            nodes
                .iter()
                .map(|n| PartitionMember::One(Who::Node(*n)))
                .collect()
        };
        let groups = vec![partition_members(&[1, 2]), partition_members(&[3, 4, 5])];
        plan.schedule(2_000, Fault::Partition(groups));
        let small = without_node(&plan, 2);
        assert_eq!((small.nodes, small.voters), (4, 4));
        let groups = vec![partition_members(&[1]), partition_members(&[2, 3, 4])];
        let faults: Vec<Fault> = small
            .faults
            .into_iter()
            .map(|scheduled| scheduled.fault)
            .collect();
        assert_eq!(
            faults,
            [Fault::Pause(Who::Node(3)), Fault::Partition(groups)]
        );
    }
}
