//! Fits the time bounds of the checkers to the configuration and the clocks of a run.
//!
//! The constant in each checker holds for the preset `lan` and for clocks that are at most 5% slow,
//! which covers all that the search draws. A bound moves only for what goes beyond that. For
//! example, `wan` has an election timeout of 2 s instead of 0.3 s, so a leader without a majority
//! must step down after 2 s + 2 × 1.7 s.

use std::time::Duration;

use quorate_core::node::ValidConfig;
use quorate_core::{membership, raft};

use super::{
    Checkers, answered_once, crash_is_noticed, cut_is_seen, leader_is_kept, leader_steps_down,
    relay_answers, suspects_may_refute, witnesses_transfer_leadership,
};
use crate::plan::{Fault, Plan, ScheduledFault};

/// The constants allow for a clock that runs at this many millionths of the true pace.
const PACE_ALLOWED: u64 = 950_000;

impl Checkers {
    /// Creates the checkers for a plan whose nodes have these configurations.
    #[must_use]
    pub fn new(plan: &Plan, configs: &[&ValidConfig]) -> Checkers {
        type Setting = fn(&ValidConfig) -> u64;
        let most = |of: Setting| configs.iter().copied().map(of).max().unwrap_or(0);
        let least = |of: Setting| configs.iter().copied().map(of).min().unwrap_or(0);
        let pace = plan.faults.iter().filter_map(pace_of).min();
        let slowed = |time| grown(time, PACE_ALLOWED, pace.unwrap_or(PACE_ALLOWED));
        let slowed_timer = |of: Setting| Duration::from_nanos(slowed(most(of)));
        let extra = |constant: u64, more: u64| slowed(constant + more) - constant;
        let mut checkers = Checkers {
            answered_once: answered_once::Checker::with_timeout(slowed_timer(|it| {
                ns(it.control.proposal_timeout)
            })),
            cut_is_seen: cut_is_seen::Checker::with_report_delay(slowed_timer(|it| {
                ns(it.transport.idle_timeout + it.health.unreachable_after + it.health.settle)
            })),
            ..Checkers::default()
        };

        let lan = ns(raft::Config::LAN.election_timeout_max);
        let timeout = most(|it| ns(it.raft.election_timeout_max)).saturating_sub(lan);
        // A node may become a voter one timeout after its last answer, and the leader's next quorum
        // check may be another timeout away.
        checkers.leader_steps_down.extra_ns = extra(leader_steps_down::BOUND_NS, 2 * timeout);
        // One timeout to miss the leader, and three for split votes. Healed clocks do not drift.
        let elections = 4 * (timeout + most(|it| ns(it.raft.election_priority_delay)));
        checkers.progress.extra_ns = elections;
        checkers.core_goes_on.extra_ns = elections;
        checkers.witnesses_transfer_leadership.extra_ns =
            extra(witnesses_transfer_leadership::BOUND_NS, 4 * timeout);
        checkers.leader_is_kept.less_ns =
            leader_is_kept::FRESH_NS.saturating_sub(least(|it| ns(it.raft.election_timeout_min)));

        let lan = membership::Config::LAN;
        let probe = most(|it| ns(it.membership.probe_interval));
        let longer = probe.saturating_sub(ns(lan.probe_interval));
        checkers.relay_answers.extra_ns = extra(relay_answers::BOUND_NS, longer);
        // The suspicion timeout is a product of these three.
        let permille = most(|it| it.membership.suspicion_permille.into());
        let stretch = most(|it| it.membership.suspicion_stretch.into());
        let noticed = grown(crash_is_noticed::BOUND_NS, probe, ns(lan.probe_interval));
        let noticed = grown(noticed, permille, lan.suspicion_permille.into());
        let noticed = grown(noticed, stretch, lan.suspicion_stretch.into());
        checkers.crash_is_noticed.extra_ns = slowed(noticed) - crash_is_noticed::BOUND_NS;
        checkers.suspects_may_refute.less_ns = suspects_may_refute::TIMEOUT_NS
            .saturating_sub(least(|it| ns(it.membership.probe_interval)));
        checkers
    }
}

/// The pace that a fault gives a clock, in millionths.
fn pace_of(scheduled: &ScheduledFault) -> Option<u64> {
    let Fault::Drift(_, ppm) = scheduled.fault else {
        return None;
    };
    Some(1_000_000_u64.saturating_add_signed(ppm).max(1))
}

/// `time` multiplied by `over / under`, if that makes it longer.
fn grown(time: u64, over: u64, under: u64) -> u64 {
    let grown = u128::from(time) * u128::from(over.max(under)) / u128::from(under);
    u64::try_from(grown).unwrap_or(u64::MAX)
}

fn ns(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use quorate_core::id::{NodeId, Peer, Ticket};

    use super::*;
    use crate::checkers::Verdict;
    use crate::checkers::liveness_core::LivenessCore;
    use crate::engine::des::{self, Options};
    use crate::{scenario, scenarios, swarm};

    const N1: NodeId = NodeId(1);
    const N2: NodeId = NodeId(2);

    fn plan(text: &str) -> Plan {
        Plan::from_text("the test", text).unwrap()
    }

    fn checkers(plan: &Plan) -> Checkers {
        let config = |node| scenario::config(plan, node, 0).unwrap();
        let configs: Vec<_> = (1..=plan.nodes).map(config).collect();
        Checkers::new(plan, &configs.iter().collect::<Vec<_>>())
    }

    #[test]
    fn correct_cluster_raises_no_alarm_with_unusual_settings_or_faults() {
        let cases = [
            "nodes 5\nconfig membership.probe_interval 600ms\nat 2s isolate n3\nend at 8s",
            "config raft.heartbeat_interval 400ms\nat 5s isolate leader\nend at 11s",
            "config raft.heartbeat_interval 10s\nheal at 1s\nend at 90s",
            "config raft.election_priority_delay 30s\nat 3s crash leader\nheal at 4s\nend at 45s",
            "config raft.heartbeat_interval 10ms\nconfig raft.election_timeout_min 40ms\n\
             config raft.election_timeout_max 80ms\nat 2s pause leader\nend at 3s",
            "preset wan\nseed 5\nnodes 4\nvoters 3\nat 4s crash n4 silently\n\
             at 6s isolate leader for 9s\nend at 40s",
            // The only voter hands its vote to a node that has been silent for half a second.
            "preset wan\nnodes 2\nvoters 1\nconfig voter_management.target 3\nclients none\n\
             at 1.505s half-open n2 <-> n1\nat 2.005s leave leader\nend at 9s",
            "at 2s clock all drift -15%\nat 3s partition n1 | n2 | n3\nend at 19s",
            // Such a clock really breaks the lease of an exclusive role, so that outlasts the run.
            "config control.role_lease 60s\nat 2s clock leader drift -90%\n\
             at 2100ms isolate leader\nend at 8s",
            "config membership.lifeguard.dogpile false\nnodes 4\nvoters 3\n\
             at 2s isolate leader for 3s\nend at 8s",
            "config membership.lifeguard.nacks false\nat 2s crash n3 silently\nend at 8s",
            "clients none\nsessions 3 every 1s\nat 3s clock all jump 61min\nend at 10s",
            "at 1s disk n1 slow 40s for 1s\nheal at 3s\nend at 28s",
            "at 1s disk n2 slow 60s\nheal at 3s\nend at 28s",
        ];
        let mut alarms = Vec::new();
        for case in cases {
            let mut plan = plan(case);
            (plan.readers.readers, plan.workload.messages) = (0, None);
            let violation = des::run(&plan, Options::default()).violation;
            alarms.extend(violation.map(|violation| (case, violation)));
        }
        assert_eq!(alarms, []);
    }

    #[test]
    fn no_bound_moves_for_the_search_or_a_built_in_scenario() {
        let drawn = (0..100).map(swarm::expand);
        let slowest = plan("at 1s clock all drift -5%");
        let built_in = scenarios::ALL.iter().map(|it| it.plan(1));
        for plan in drawn.chain(built_in).chain([slowest]) {
            let it = checkers(&plan);
            let moved = [
                it.leader_steps_down.extra_ns,
                it.progress.extra_ns,
                it.core_goes_on.extra_ns,
                it.witnesses_transfer_leadership.extra_ns,
                it.leader_is_kept.less_ns,
                it.relay_answers.extra_ns,
                it.crash_is_noticed.extra_ns,
                it.suspects_may_refute.less_ns,
            ];
            assert_eq!(moved, [0; 8], "{}", plan.to_text());
        }
    }

    /// Asserts that `check` changes its verdict from `is_ok` right after `ms`.
    #[track_caller]
    fn turns(text: &str, ms: u64, is_ok: bool, check: fn(&mut Checkers, u64) -> Verdict) {
        let at = |now| check(&mut checkers(&plan(text)), now).is_ok();
        let (before, after) = ((ms - 1) * 1_000_000, (ms + 1) * 1_000_000);
        assert_eq!((at(before), at(after)), (is_ok, !is_ok));
    }

    #[test]
    fn derived_upper_bounds_fire_when_exceeded() {
        let (wan, slow) = ("preset wan", "at 1s clock n1 drift -90%");
        for (text, ms) in [(wan, 5_400), (slow, 19_000)] {
            turns(text, ms, true, |it, now| {
                it.leader_steps_down.check(0, N1, Some(0))?;
                it.leader_steps_down.check(now, N1, Some(0))
            });
        }
        turns(wan, 21_800, true, |it, now| {
            it.progress.core = LivenessCore::of([N1].into());
            it.progress.check(now)
        });
        turns(wan, 21_800, true, |it, now| {
            it.core_goes_on.mended(0, LivenessCore::of([N1].into()));
            it.core_goes_on.check(now)
        });
        turns(wan, 16_800, true, |it, now| {
            it.witnesses_transfer_leadership.check(0, N1, &[N2])?;
            it.witnesses_transfer_leadership.check(now, N1, &[N2])
        });
        turns(wan, 6_000, true, |it, now| {
            it.relay_answers.asked(N1, N2, 1, 0);
            it.relay_answers.check(now)
        });
        turns(wan, 100_000, true, |it, now| {
            it.crash_is_noticed.check(0, (N1, N2), true, 0)?;
            it.crash_is_noticed.check(now, (N1, N2), true, 0)
        });
        turns(slow, 104_500, true, |it, now| {
            it.answered_once.asked(N1, Ticket(1), 0);
            it.answered_once.check(now)
        });
    }

    #[test]
    fn derived_lower_bounds_fire_when_undercut() {
        let text = "config membership.probe_interval 600ms on n2\n\
                    config raft.heartbeat_interval 10ms\nconfig raft.election_timeout_min 40ms";
        turns(text, 600, false, |it, now| {
            let peer = Peer { node: N2, boot: 1 };
            it.suspects_may_refute.suspected(peer, 0);
            it.suspects_may_refute.died(N1, peer, now)
        });
        turns(text, 40, false, |it, now| {
            it.leader_is_kept.heard(N1, N2, 0);
            it.leader_is_kept.granted_vote(N1, NodeId(3), now, false)
        });
    }
}
