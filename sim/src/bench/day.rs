//! A leak test over one simulated day: the memory of a cluster's nodes, sessions and connections
//! must not grow with its age.
//!
//! Memory is counted as the bytes of the state they hold, not of their allocations. So the count is
//! the same on every machine, and excludes the allocator and the checkers.

use super::{Goal, Outcome, ratio};
use crate::engine::des;
use crate::meter::Meter;
use crate::plan::Plan;
use crate::span::Span;

const HOURS: usize = 24;
/// The interval between two memory measurements.
const CHECK_INTERVAL: Span = Span::from_ms(60_000);
/// The interval between two faults, in seconds.
const FAULT_EVERY_S: usize = 600;
/// The highest hourly figure of the second half may be this percentage of the highest of the first
/// half.
const GROWTH_MAX: f64 = 105.0;

/// Runs clients, readers and senders for 24 simulated hours, with a fault every ten minutes. Large
/// messages cause short peaks, so an hour's figure is the lowest total measured in it; leaked
/// memory would raise that minimum.
#[must_use]
pub fn day() -> Outcome {
    let plan = Plan::from_text("a day", &text()).expect("a test parses this text");
    let (mut hours, mut most) = ([u64::MAX; HOURS], 0);
    let meter = Meter::start();
    let report = des::sample_memory(&plan, CHECK_INTERVAL, |at, bytes| {
        let hour = usize::try_from(at.ms() / 3_600_000).unwrap_or(HOURS);
        let least = &mut hours[hour.min(HOURS - 1)];
        (*least, most) = (bytes.min(*least), bytes.max(most));
    });
    let used = meter.stop();
    let totals = report.totals.clone();
    let mut outcome = Outcome::new("a day of five nodes", &[report]);
    let kib = |bytes| ratio(bytes, 1 << 10);
    let highest = |hours: &[u64]| hours.iter().copied().max().unwrap_or(0);
    let (early, late) = hours.split_at(HOURS / 2);
    let growth = ratio(highest(late) * 100, highest(early));
    let simulated = ratio(totals.simulated_ns, 3_600_000_000_000);
    outcome.add("held in the first hour", kib(hours[0]), "KiB");
    outcome.add("held in the last hour", kib(hours[HOURS - 1]), "KiB");
    let name = "the second half against the first";
    outcome.add_with_goal(name, growth, "%", Goal::AtMost(GROWTH_MAX));
    outcome.add("held at most", kib(most), "KiB");
    outcome.add_with_goal("simulated time", simulated, "h", Goal::AtLeast(24.0));
    outcome.add("steps", ratio(totals.events, 1_000_000), "million");
    outcome.add_usage(&used);
    outcome
}

fn text() -> String {
    let mut text = String::from(
        r#"
        scenario "a day"
        nodes 5
        config raft.snapshot_bytes 65536
        clients 4 every 1s
        readers 2 every 2s
        senders 1 every 2s, large 1%, slow 5%, cancelled 5%
        "#,
    );
    let faults = [
        "crash leader, restart after 5s",
        "partition n1 n2 | n3 n4 n5 for 20s",
        "pause leader for 2s",
        "reset n1 <-> n2",
        "network all loss 5% for 30s",
        "crash n5 silently, restart after 40s",
    ];
    let (heal, end) = (HOURS * 3_600 - FAULT_EVERY_S, HOURS * 3_600);
    let moments = (FAULT_EVERY_S / 2..heal).step_by(FAULT_EVERY_S);
    for (at, fault) in moments.zip(faults.iter().cycle()) {
        text.push_str(&format!("at {at}s {fault}\n"));
    }
    text.push_str(&format!("heal at {heal}s\nend at {end}s\n"));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn day_scenario_has_a_fault_in_every_hour() {
        let plan = Plan::from_text("the test", &text()).expect("a scenario");
        assert_eq!(plan.end.ms(), 24 * 3_600_000);
        for hour in 0..23 {
            let within = |at: u64| (hour * 3_600_000..(hour + 1) * 3_600_000).contains(&at);
            assert!(plan.faults.iter().any(|it| within(it.at.ms())), "{hour}");
        }
    }
}
