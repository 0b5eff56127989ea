//! The checkers: one safety or liveness property per file.
//!
//! A checker observes the real state machines and keeps its own model; it shares no code with them.
//! It returns `Err` with a description of the violation. Each has tests with a trace it must reject
//! and one it must accept, because a wrong checker is the commonest false alarm.

/// Returns `Ok(())` if the condition holds, and otherwise the formatted message as an error.
macro_rules! must {
    ($holds:expr, $($seen:tt)+) => {
        if $holds {
            Ok(())
        } else {
            $crate::checkers::violated(format_args!($($seen)+))
        }
    };
}

pub mod accusations_are_confirmed;
pub mod accused_refute;
pub mod acknowledged_survive;
pub mod actions_per_step;
pub mod answered_once;
pub mod applied_agree;
pub mod applied_once;
pub mod arrives_once;
pub mod backlog_bounded;
pub mod beliefs_rise;
pub mod bootstrap_is_agreed;
pub(crate) mod bounds;
pub mod changes_wait;
pub mod commit_is_earned;
pub mod committed_is_durable;
pub mod core_goes_on;
pub mod crash_is_noticed;
pub mod critical_first;
pub mod cut_is_seen;
pub mod duplicates_settle;
pub mod durable_state;
pub mod elected_by_majority;
pub mod election_restriction;
pub mod event_rate;
pub mod exchange_is_full;
pub mod exclusive_roles_wait;
pub mod hostile_peer;
pub mod incarnation_is_own;
pub mod leader_is_kept;
pub mod leader_steps_down;
pub mod leavers_hand_over;
pub mod levels_are_kept;
pub mod link_delivers;
pub mod link_memory_bounded;
pub mod liveness_core;
pub mod log_matching;
pub mod membership_converges;
pub mod no_stale_epoch_write;
pub mod no_suspicion_without_faults;
pub mod one_leader_per_term;
pub mod one_vote_per_term;
pub mod outbox_bounded;
pub mod placement_settles;
pub mod progress;
pub mod promises_wait;
pub mod reads_are_linearizable;
pub mod rebuilding_nodes_are_passive;
pub mod relay_answers;
pub mod removes_only_conflicts;
pub mod restarts_take_turns;
pub mod roles_stay;
pub mod routes_are_current;
pub mod routes_are_steady;
pub mod sends_end;
pub mod services_recover;
pub mod sessions_go_on;
pub mod slow_reader_alone;
pub mod snapshots_match_the_log;
pub mod state_converges;
pub mod state_is_owned;
pub mod suspects_may_refute;
pub mod terms_are_obeyed;
pub mod transfer_targets_hold_the_log;
pub mod transfers_agree;
pub mod views_add_up;
pub mod witnesses_transfer_leadership;

use std::collections::BTreeMap;

use quorate_core::control::demotion_request;
use quorate_core::durable::Durable;
use quorate_core::id::{NodeId, Peer};
use serde::Serialize;

/// What one process sends to another host: the sending host, its boot, and the receiving host.
pub type Channel = (usize, u64, usize);

/// One direction of a session: a channel, and the sender's session id.
pub type Direction = (Channel, u64);

/// The result of a check. An error describes the violation.
pub type Verdict = Result<(), String>;

/// Keeps the formatting of a violation away from the code that runs at every step.
#[cold]
#[inline(never)]
fn violated(what: std::fmt::Arguments<'_>) -> Verdict {
    Err(what.to_string())
}

/// A violated property.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Violation {
    /// The name of the checker that found it.
    pub checker: &'static str,
    /// When, in simulated nanoseconds.
    pub at_ns: u64,
    /// A description of what the checker observed.
    pub what: String,
}

/// All checkers of a run. The module of the same name describes each property.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs)]
pub struct Checkers {
    pub one_leader_per_term: one_leader_per_term::Checker,
    pub one_vote_per_term: one_vote_per_term::Checker,
    pub log_matching: log_matching::Checker,
    pub applied_agree: applied_agree::Checker,
    pub applied_once: applied_once::Checker,
    pub no_stale_epoch_write: no_stale_epoch_write::Checker,
    pub acknowledged_survive: acknowledged_survive::Checker,
    pub leader_steps_down: leader_steps_down::Checker,
    pub membership_converges: membership_converges::Checker,
    pub placement_settles: placement_settles::Checker,
    pub services_recover: services_recover::Checker,
    pub progress: progress::Checker,
    pub core_goes_on: core_goes_on::Checker,
    pub event_rate: event_rate::Checker,
    pub answered_once: answered_once::Checker,
    pub beliefs_rise: beliefs_rise::Checker,
    pub bootstrap_is_agreed: bootstrap_is_agreed::Checker,
    pub crash_is_noticed: crash_is_noticed::Checker,
    pub cut_is_seen: cut_is_seen::Checker,
    pub duplicates_settle: duplicates_settle::Checker,
    pub elected_by_majority: elected_by_majority::Checker,
    pub transfer_targets_hold_the_log: transfer_targets_hold_the_log::Checker,
    pub hostile_peer: hostile_peer::Checker,
    pub incarnation_is_own: incarnation_is_own::Checker,
    pub leader_is_kept: leader_is_kept::Checker,
    pub exclusive_roles_wait: exclusive_roles_wait::Checker,
    pub leavers_hand_over: leavers_hand_over::Checker,
    pub reads_are_linearizable: reads_are_linearizable::Checker,
    pub relay_answers: relay_answers::Checker,
    pub removes_only_conflicts: removes_only_conflicts::Checker,
    pub rebuilding_nodes_are_passive: rebuilding_nodes_are_passive::Checker,
    pub restarts_take_turns: restarts_take_turns::Checker,
    pub roles_stay: roles_stay::Checker,
    pub routes_are_steady: routes_are_steady::Checker,
    pub suspects_may_refute: suspects_may_refute::Checker,
    pub views_add_up: views_add_up::Checker,
    pub witnesses_transfer_leadership: witnesses_transfer_leadership::Checker,
    pub snapshots_match_the_log: snapshots_match_the_log::Checker,
    pub state_converges: state_converges::Checker,
    pub state_is_owned: state_is_owned::Checker,
    pub durable_state: durable_state::DurableState,
    pub link_delivers: BTreeMap<Direction, link_delivers::Checker>,
    pub arrives_once: arrives_once::Checker,
    /// By sender and receiver.
    pub critical_first: BTreeMap<(usize, usize), critical_first::Checker>,
    pub sends_end: sends_end::Checker,
    pub slow_reader_alone: slow_reader_alone::Checker,
    pub transfers_agree: transfers_agree::Checker,
    pub sessions_go_on: sessions_go_on::Checker,
    /// The running nodes that were asked to drain, and whether the drain may still be in force.
    drains: BTreeMap<NodeId, bool>,
}

impl Checkers {
    /// A process has started from the state on its disk. `lost` is the rebuild token if an earlier
    /// disk was lost, or may have been; the node then stays out of consensus for now.
    pub fn started(&mut self, boot: Peer, found: &Durable, lost: Option<u64>) {
        let node = boot.node;
        self.restarts_take_turns.started(boot);
        self.durable_state.started(node, found, lost);
        let client = lost.map(|token| demotion_request(node, token).0.0);
        self.rebuilding_nodes_are_passive.started(node, client);
        self.bootstrap_is_agreed.started(node, &found.raft);
        self.removes_only_conflicts.started(node, &found.raft.log);
        self.beliefs_rise.started(node);
        self.state_is_owned.started(node);
        self.crash_is_noticed.started(node);
        self.drains.remove(&node);
    }

    /// A node is asked to drain. It may hold no role from now on, so no progress may depend on it.
    pub fn drains(&mut self, node: NodeId) {
        self.drains.insert(node, true);
        self.core_goes_on.core.ended(node);
        self.progress.core.ended(node);
    }

    /// A running node's `Drain` or `EndDrain` is committed. The two may commit out of order.
    pub fn drain_committed(&mut self, node: NodeId, begins: bool) {
        match self.drains.get_mut(&node) {
            Some(false) if begins => self.drains(node),
            Some(is_draining) => *is_draining = begins,
            None => {}
        }
    }

    /// Whether a node was asked to drain, and that drain has not ended.
    #[must_use]
    pub fn is_draining(&self, node: NodeId) -> bool {
        self.drains.get(&node) == Some(&true)
    }

    /// A plan pauses placement, so a failover may take that much longer.
    pub fn pauses(&mut self, lasts_ns: u64) {
        self.core_goes_on.extra_ns += lasts_ns;
        self.progress.extra_ns += lasts_ns;
    }

    /// A process has ended.
    pub fn ended(&mut self, boot: Peer) {
        let node = boot.node;
        self.roles_stay.gone(boot);
        self.sends_end.gone(boot);
        self.leader_is_kept.ended(node);
        self.relay_answers.excused(node, None);
        self.answered_once.ended(node);
        self.duplicates_settle.ended(node);
        self.crash_is_noticed.ended(node);
        self.suspects_may_refute.ended(boot);
        self.core_goes_on.core.ended(node);
        self.progress.core.ended(node);
    }
}
