//! Fits the time bounds of the checkers to the configuration and the clocks of a run.
//!
//! The constant in each checker holds for the preset `lan` and for clocks that are at most 5% slow,
//! which covers most plans that the search generates. A bound changes only for plans beyond that.
//! For example, `wan` has an election timeout of 2 s instead of 0.3 s, so a leader without a
//! majority must step down after 2 s + 2 × 1.7 s. A bound about one node follows only that node's
//! timers and clock.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::id::NodeId;
use quorate_core::node::ValidConfig;
use quorate_core::{gossip, membership, raft, transport};

use super::{
    Checkers, core_goes_on, crash_is_noticed, cut_is_seen, leader_is_kept, leader_steps_down,
    progress, relay_answers, state_converges, suspects_may_refute, witnesses_transfer_leadership,
};
use crate::plan::{Fault, Plan, ScheduledFault, Who};
use crate::scenario;
use crate::span::Span;

/// The constants allow for a clock that runs at this many millionths of the true pace.
const PACE_ALLOWED: u64 = 950_000;

/// Up to this many nodes, two of a node's own probe rounds and a suspicion fit into the bound of
/// `crash_is_noticed`. In a larger cluster it relies on the probes of the others.
const NOTICES_ALONE_MAX: u64 = 7;

/// The nanoseconds that are added to the bound of each node. Most runs add none.
#[derive(Clone, Debug, Default)]
pub(super) struct Extra(BTreeMap<NodeId, u64>);

impl Extra {
    pub(super) fn of(&self, node: NodeId) -> u64 {
        self.0.get(&node).copied().unwrap_or(0)
    }

    fn most(&self) -> u64 {
        self.0.values().copied().max().unwrap_or(0)
    }
}

impl Checkers {
    /// Creates the checkers for a plan whose nodes have these configurations.
    #[must_use]
    pub fn new(plan: &Plan, configs: &[&ValidConfig]) -> Checkers {
        type Setting = fn(&ValidConfig) -> u64;
        let most = |of: Setting| configs.iter().copied().map(of).max().unwrap_or(0);
        let least = |of: Setting| configs.iter().copied().map(of).min().unwrap_or(0);
        let drifts: Vec<_> = plan.faults.iter().filter_map(SlowClock::of).collect();
        // The time each node needs beyond `constant`, if it needs `time` with an accurate clock.
        let extra = |constant: u64, time: &dyn Fn(&ValidConfig) -> u64| {
            let needs = |it: &ValidConfig| slowed(time(it), &drifts, Some(it.node));
            let all = configs.iter().map(|it| (it.node, needs(it) - constant));
            Extra(all.filter(|(_, extra)| *extra > 0).collect())
        };
        let proposal: Setting = |it| ns(it.control.proposal_timeout);
        let report: Setting =
            |it| ns(it.transport.idle_timeout + it.health.unreachable_after + it.health.settle);
        let report = slowed(most(report), &drifts, None);
        let mut checkers = Checkers::default();
        let voters = (1..=plan.voters).map(NodeId).collect();
        checkers.snapshots_match_the_log.begins(voters);
        checkers.cut_is_seen.extra_ns = 2 * report.saturating_sub(ns(cut_is_seen::REPORT_DELAY));
        // A tenth is slack for slow clocks.
        checkers.answered_once.bound_ns = least(proposal) * 11 / 10;
        checkers.answered_once.extra_ns = extra(checkers.answered_once.bound_ns, &|it| {
            proposal(it) * 11 / 10
        });

        let timeout: Setting = |it| {
            let lan = raft::Config::LAN.election_timeout_max;
            ns(it.raft.election_timeout_max.saturating_sub(lan))
        };
        // A node may become a voter one timeout after its last answer, and the leader's next quorum
        // check may be another timeout away.
        let bound = leader_steps_down::BOUND_NS;
        checkers.leader_steps_down.extra_ns = extra(bound, &|it| bound + 2 * timeout(it));
        // One timeout to miss the leader, and three for split votes. Healed clocks do not drift.
        let elections = 4 * (most(timeout) + most(|it| ns(it.raft.election_priority_delay)));
        // A write may take four pauses of its client. The bounds allow for pauses of a second.
        let pauses = 4 * plan.workload.interval.ns().saturating_sub(1_000_000_000);
        checkers.progress.extra_ns = elections + pauses;
        checkers.core_goes_on.extra_ns = elections + pauses;
        checkers.hostile_peer.extra_ns = pauses;
        checkers.placement_settles.extra_ns = elections;
        checkers.transfers_agree.extra_ns = elections;
        // A half-open connection outlasts the heal, until it times out.
        let idle = most(|it| ns(it.transport.idle_timeout));
        let idle = idle.saturating_sub(ns(transport::Config::LAN.idle_timeout));
        checkers.services_recover.extra_ns = elections + idle;
        let bound = witnesses_transfer_leadership::BOUND_NS;
        checkers.witnesses_transfer_leadership.extra_ns =
            extra(bound, &|it| bound + 4 * timeout(it));
        checkers.leader_is_kept.less_ns =
            leader_is_kept::FRESH_NS.saturating_sub(least(|it| ns(it.raft.election_timeout_min)));

        let probe: Setting = |it| ns(it.membership.probe_interval);
        let lan = ns(membership::Config::LAN.probe_interval);
        let bound = relay_answers::BOUND_NS;
        checkers.relay_answers.extra_ns = extra(bound, &|it| bound + probe(it).saturating_sub(lan));
        let bound = crash_is_noticed::BOUND_NS;
        checkers.crash_is_noticed.extra_ns = if plan.nodes <= NOTICES_ALONE_MAX {
            extra(bound, &time_to_notice)
        } else {
            let slowest = slowed(most(time_to_notice), &drifts, None);
            let all = configs.iter().map(|it| (it.node, slowest - bound));
            Extra(all.collect())
        };
        checkers.suspects_may_refute.less_ns =
            suspects_may_refute::TIMEOUT_NS.saturating_sub(least(probe));

        checkers.beliefs_rise.may_forget =
            plan.nodes > 1 + least(|it| it.membership.tombstones_max as u64);

        let digest = most(|it| ns(it.gossip.digest_interval));
        let bound = state_converges::bound_ns(configs.len());
        checkers.state_converges.extra_ns =
            grown(bound, digest, ns(gossip::Config::LAN.digest_interval)) - bound;
        checkers
    }

    /// Creates the checkers for a plan. Leaves out nodes whose configuration is invalid.
    pub(crate) fn of(plan: &Plan) -> Checkers {
        let config = |node| scenario::config(plan, node, 0).ok();
        let configs: Vec<_> = (1..=plan.nodes).filter_map(config).collect();
        Checkers::new(plan, &configs.iter().collect::<Vec<_>>())
    }

    /// The bounds that have grown: the checker, when its last wait starts, and the bound.
    pub(crate) fn grown_bounds(&self, plan: &Plan) -> Vec<(&'static str, Span, Span)> {
        let last = |is: fn(&Fault) -> bool| {
            let faults = plan.faults.iter().filter(|it| is(&it.fault));
            faults.map(|it| it.at).max()
        };
        let mut bounds = Vec::new();
        let mut add = |name, from: Option<Span>, constant: u64, extra: u64| {
            let bound = Span::from_ns(constant + extra);
            bounds.extend(from.filter(|_| extra > 0).map(|from| (name, from, bound)));
        };
        let extra = self.progress.extra_ns;
        add("progress", plan.heal, progress::BOUND_NS, extra);
        let mend = last(|it| matches!(it, Fault::Mend(_)));
        let extra = self.core_goes_on.extra_ns;
        add("core_goes_on", mend, core_goes_on::BOUND_NS, extra);
        let crash = last(|it| matches!(it, Fault::Crash(_, how) if how.restart.is_none()));
        // The heal restarts crashed nodes, so a later end would not help.
        let crash = crash.filter(|_| plan.heal.is_none());
        let extra = self.crash_is_noticed.extra_ns.most();
        add("crash_is_noticed", crash, crash_is_noticed::BOUND_NS, extra);
        let cut = last(|it| it.is_of_network() && !it.is_benign());
        let extra = self.leader_steps_down.extra_ns.most();
        add("leader_steps_down", cut, leader_steps_down::BOUND_NS, extra);
        bounds
    }
}

/// The bound of `crash_is_noticed` under a configuration.
fn time_to_notice(config: &ValidConfig) -> u64 {
    let (own, lan) = (&config.membership, membership::Config::LAN);
    // The suspicion timeout is a product of these three.
    let factors = [
        (ns(own.probe_interval), ns(lan.probe_interval)),
        (own.suspicion_permille.into(), lan.suspicion_permille.into()),
        (own.suspicion_stretch.into(), lan.suspicion_stretch.into()),
    ];
    let grow = |time, (own, lan)| grown(time, own, lan);
    factors.into_iter().fold(crash_is_noticed::BOUND_NS, grow)
}

/// A drift beyond what the constants allow for.
struct SlowClock {
    who: Who,
    /// In millionths of the true pace.
    pace: u64,
    /// How far it falls behind a clock of the allowed pace until the drift ends.
    loses_ns: u64,
}

impl SlowClock {
    fn of(scheduled: &ScheduledFault) -> Option<SlowClock> {
        let Fault::Drift(who, ppm) = scheduled.fault else {
            return None;
        };
        let pace = 1_000_000_u64.saturating_add_signed(ppm).max(1);
        let behind = PACE_ALLOWED.checked_sub(pace)?;
        let loses = |lasts: Span| lasts.ns().div_ceil(PACE_ALLOWED).saturating_mul(behind);
        let loses_ns = scheduled.lasts.map_or(u64::MAX, loses);
        Some(SlowClock {
            who,
            pace,
            loses_ns,
        })
    }
}

/// How long `time` may take on the clock of a node, or of any node.
fn slowed(time: u64, drifts: &[SlowClock], node: Option<NodeId>) -> u64 {
    // `leader` and `follower` may turn out to be any node.
    let is_hit = |it: &&SlowClock| match (it.who, node) {
        (Who::Node(hit), Some(node)) => hit == node.0,
        (Who::Role(_), _) | (_, None) => true,
    };
    let own = || drifts.iter().filter(is_hit);
    let pace = own().map(|it| it.pace).min().unwrap_or(PACE_ALLOWED);
    let with_losses = own().map(|it| it.loses_ns).fold(time, u64::saturating_add);
    grown(time, PACE_ALLOWED, pace).min(with_losses)
}

/// `time` multiplied by `over / under`, if that makes it longer.
fn grown(time: u64, over: u64, under: u64) -> u64 {
    let grown = u128::from(time) * u128::from(over.max(under)) / u128::from(under);
    u64::try_from(grown).unwrap_or(u64::MAX)
}

pub(crate) fn ns(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use quorate_core::id::{Peer, Ticket};

    use super::*;
    use crate::checkers::Verdict;
    use crate::checkers::liveness_core::LivenessCore;
    use crate::engine::des::{self, Options};
    use crate::plan::Preset;
    use crate::{margins, scenarios, swarm};

    const N1: NodeId = NodeId(1);
    const N2: NodeId = NodeId(2);

    fn plan(text: &str) -> Plan {
        Plan::from_text("the test", text).unwrap()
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
            "config control.proposal_timeout 1s\nat 2s isolate n3\nat 3s leave n3\nend at 9s",
            "nodes 28\nconfig membership.tombstones_max 16\nat 2s partition leader + 9 | rest\n\
             heal at 40s\nend at 50s",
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
    fn no_bound_moves_for_a_plan_with_the_timers_of_lan_or_a_built_in_scenario() {
        let timers = [
            "raft.election_timeout_max",
            "raft.election_priority_delay",
            "control.proposal_timeout",
        ];
        let keeps_timers =
            |plan: &Plan| plan.preset != Preset::Wan && !timers.iter().any(|key| plan.is_set(key));
        let drawn = (0..130).map(swarm::expand).filter(keeps_timers);
        let slowest = plan("at 1s clock all drift -5%");
        let built_in = scenarios::ALL.iter().map(|it| it.plan(1));
        for plan in drawn.chain(built_in).chain([slowest]) {
            let it = Checkers::of(&plan);
            let moved = [
                it.state_converges.extra_ns,
                it.leader_steps_down.extra_ns.most(),
                it.progress.extra_ns,
                it.core_goes_on.extra_ns,
                it.witnesses_transfer_leadership.extra_ns.most(),
                it.leader_is_kept.less_ns,
                it.relay_answers.extra_ns.most(),
                it.crash_is_noticed.extra_ns.most(),
                it.suspects_may_refute.less_ns,
                it.answered_once.extra_ns.most(),
            ];
            assert_eq!(moved, [0; 10], "{}", plan.to_text());
            assert!(!it.beliefs_rise.may_forget);
        }
    }

    /// Asserts that `check` changes its verdict from `is_ok` right after `ms`.
    #[track_caller]
    fn turns(text: &str, ms: u64, is_ok: bool, check: fn(&mut Checkers, u64) -> Verdict) {
        let at = |now| check(&mut Checkers::of(&plan(text)), now).is_ok();
        let (before, after) = ((ms - 1) * 1_000_000, (ms + 1) * 1_000_000);
        assert_eq!((at(before), at(after)), (is_ok, !is_ok));
    }

    #[test]
    fn gossiped_state_gets_three_rounds_of_its_digest_interval() {
        for (preset, ms) in [("preset lan", 22_500), ("preset wan", 67_500)] {
            turns(preset, ms, true, |it, now| {
                let digests = [(N1, 7), (N2, 8)].into_iter();
                it.state_converges.check(now, 5, digests, || Some(now))
            });
        }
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
            it.core_goes_on.mended(0, LivenessCore::of([N1].into()), 1);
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
            it.answered_once.asked(N1, Ticket(1), 0, 0);
            it.answered_once.check(now)
        });
    }

    #[test]
    fn bound_of_a_node_grows_only_by_its_own_timers_and_what_its_clock_loses() {
        let of_another = "at 1s clock n2 drift -90%\nconfig raft.election_timeout_max 10s on n2\n\
                          config membership.probe_interval 5s on n2\n\
                          config control.proposal_timeout 30s on n2";
        let brief = "at 1s clock n1 drift -90% for 950ms";
        for (text, more) in [(of_another, 0), (brief, 850)] {
            turns(text, 2_000 + more, true, |it, now| {
                it.leader_steps_down.check(0, N1, Some(0))?;
                it.leader_steps_down.check(now, N1, Some(0))
            });
            turns(text, 10_000 + more, true, |it, now| {
                it.witnesses_transfer_leadership.check(0, N1, &[N2])?;
                it.witnesses_transfer_leadership.check(now, N1, &[N2])
            });
            turns(text, 2_000 + more, true, |it, now| {
                it.relay_answers.asked(N1, N2, 1, 0);
                it.relay_answers.check(now)
            });
            turns(text, 20_000 + more, true, |it, now| {
                it.crash_is_noticed.check(0, (N1, N2), true, 0)?;
                it.crash_is_noticed.check(now, (N1, N2), true, 0)
            });
            turns(text, 11_000 + more, true, |it, now| {
                it.answered_once.asked(N1, Ticket(1), 0, 0);
                it.answered_once.check(now)
            });
        }
    }

    #[test]
    fn default_end_follows_the_bound_and_an_earlier_end_is_warned_of() {
        assert_eq!(
            plan("preset wan\nheal at 5s").end.ms(),
            5_000 + 21_800 + 15_000
        );
        let warnings = |text: &str| margins::warnings(&plan(text)).concat();
        for (events, checker) in [
            ("heal at 5s\nend at 25s", "`progress`"),
            ("at 5s crash n1\nend at 60s", "`crash_is_noticed`"),
            ("at 5s isolate n1\nend at 9s", "`leader_steps_down`"),
        ] {
            assert!(warnings(&format!("preset wan\n{events}")).contains(checker));
            assert_eq!(warnings(events), "");
        }
        assert_eq!(warnings("preset wan\nat 1s crash n1\nheal at 5s"), "");
    }

    #[test]
    fn derived_lower_bounds_fire_when_undercut() {
        let text = "config membership.probe_interval 600ms on n2\n\
                    config raft.heartbeat_interval 10ms\nconfig raft.election_timeout_min 40ms";
        turns(text, 600, false, |it, now| {
            let peer = Peer { node: N2, boot: 1 };
            it.suspects_may_refute
                .suspected(peer, Default::default(), 0);
            it.suspects_may_refute
                .died(N1, peer, Default::default(), now)
        });
        turns(text, 40, false, |it, now| {
            it.leader_is_kept.on_contact(N1, N2, 0);
            it.leader_is_kept.granted_vote(N1, NodeId(3), now, false)
        });
    }
}
