//! Named scenarios: the texts in `sim/scenarios`, which are examples, too.

use crate::plan::Plan;
use crate::scenario::{Problems, Scenario};

/// A scenario that is compiled into the simulator.
#[derive(Clone, Copy, Debug)]
pub struct BuiltIn {
    /// Its name.
    pub name: &'static str,
    /// Its text.
    pub text: &'static str,
}

macro_rules! built_in {
    ($($name:literal,)+) => {
        /// All named scenarios.
        pub const ALL: &[BuiltIn] = &[$(BuiltIn {
            name: $name,
            text: include_str!(concat!("../scenarios/", $name, ".scenario")),
        },)+];
    };
}

built_in! {
    "split-brain",
    "leader-crash",
    "one-way-cut",
    "rolling-crashes",
    "rolling-restart",
    "quiet",
    "long-absence",
    "bridge",
    "rebuilt-voter",
    "orderly-leaves",
    "upgrade",
    "busy-machine",
    "isolated-member",
    "broken-link",
    "detour",
    "relayed-node-restarts",
    "sessions-drain",
    "sessions-spread",
    "hostile-peers",
    "zones-parted-for-43s",
    "half-dead-switch",
    "leader-and-follower-crash",
    "slow-voter-in-rolling-restart",
    "brownout-every-minute",
    "overloaded-leader",
    "old-leader-reads-its-own-state",
    "crash-before-acknowledgement",
    "lock-holder-paused",
    "both-halves-go-on",
    "crash-after-snapshot-in-join",
    "recovery-behind-full-queue",
    "replies-lost-at-commit",
    "clock-jump-and-pause",
    "quick-elections-on-uneven-disks",
    "old-address-after-two-switchovers",
    "coordinator-loses-its-disk",
    "leader-lost-three-ways",
    "leader-hangs-after-follower-paused",
    "flaky-leader",
    "all-disks-slow",
    "witness-with-slow-successor",
    "drain-to-a-distant-voter",
}

/// The scenario of that name.
#[must_use]
pub fn find(name: &str) -> Option<&'static BuiltIn> {
    ALL.iter().find(|it| it.name == name)
}

impl BuiltIn {
    /// Parses its text.
    ///
    /// # Errors
    /// None; a test reads them all.
    pub fn read(&self) -> Result<Scenario, Problems> {
        Scenario::parse(&format!("{}.scenario", self.name), self.text)
    }

    /// Its plan under a seed.
    ///
    /// # Panics
    /// Never; a test reads them all under many seeds.
    #[must_use]
    pub fn plan(&self, seed: u64) -> Plan {
        match self.read().and_then(|scenario| scenario.plan(seed)) {
            Ok(plan) => plan,
            Err(problems) => panic!("a built-in scenario is invalid: {problems}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_seeds_move_only_the_timing() {
        for it in ALL {
            let scenario = it.read().unwrap_or_else(|problems| panic!("{problems}"));
            assert_eq!(scenario.name, it.name);
            assert!(!scenario.about.is_empty());
            let (one, two) = (it.plan(1), it.plan(2));
            assert_eq!(one.nodes, two.nodes);
            assert_eq!(one.faults.len(), two.faults.len());
            assert!(
                one.faults.is_empty() || one.faults != two.faults,
                "{}",
                it.name
            );
            let heal = one.heal.expect("a heal");
            assert!(one.faults.iter().all(|scheduled| scheduled.at < heal));
            for seed in 0..200 {
                assert_eq!(scenario.plan(seed).map(|plan| plan.seed), Ok(seed));
            }
        }
    }
}
