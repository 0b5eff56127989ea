//! Parses and prints the `senders` line.

use std::fmt;

use super::clause::{Clause, Parsed};
use super::print::percent;
use super::values;
use crate::plan::Senders;
use crate::span::Span;

/// The values of options that the line omits.
const DEFAULTS: Senders = Senders {
    per_node: 1,
    interval: Span::from_ms(100),
    sends: 0,
    large_permille: 10,
    slow_permille: 50,
    cancelled_permille: 50,
};
/// The shortest interval between two sends of a sender.
const INTERVAL_MIN: Span = Span::from_ms(1);

/// `2 every 50ms, 300 sends, large 2%, slow 20%, cancelled 5%`, or `none`.
pub(super) fn read(clause: &mut Clause<'_>) -> Parsed<Option<Senders>> {
    if clause.eat("none") {
        return Ok(None);
    }
    let per_node = values::number(clause, "a number of senders per node", 1, 100)?;
    let mut senders = Senders {
        per_node: u32::try_from(per_node).unwrap_or(1),
        ..DEFAULTS
    };
    while clause.peek().is_some() {
        if clause.eat("every") {
            senders.interval = values::span(clause)?.max(INTERVAL_MIN);
        } else if clause.eat("large") {
            senders.large_permille = values::permille(clause)?;
        } else if clause.eat("slow") {
            senders.slow_permille = values::permille(clause)?;
        } else if clause.eat("cancelled") {
            senders.cancelled_permille = values::permille(clause)?;
        } else {
            let what = "`every`, `large`, `slow`, `cancelled`, or a number of `sends`";
            senders.sends = values::number(clause, what, 1, 1_000_000)?;
            clause.require("sends")?;
        }
    }
    Ok(Some(senders))
}

impl fmt::Display for Senders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "senders {} every {}", self.per_node, self.interval)?;
        if self.sends > 0 {
            write!(f, ", {} sends", self.sends)?;
        }
        let (large, slow) = (percent(self.large_permille), percent(self.slow_permille));
        let cancelled = percent(self.cancelled_permille);
        write!(f, ", large {large}, slow {slow}, cancelled {cancelled}")
    }
}

#[cfg(test)]
mod tests {
    use crate::plan::Plan;

    fn round_trip(line: &str) -> String {
        let text = format!("scenario \"a\"\nnodes 2\n{line}\n");
        let plan = Plan::from_text("the test", &text).expect("a plan");
        let again = Plan::from_text("the test", &plan.to_text()).expect("a plan");
        assert_eq!(plan, again);
        let senders = plan.workload.senders;
        senders.map_or_default(|senders| senders.to_string())
    }

    #[test]
    fn omitted_options_get_defaults_and_given_ones_round_trip() {
        let defaults = "senders 2 every 100ms, large 1%, slow 5%, cancelled 5%";
        assert_eq!(round_trip("senders 2"), defaults);
        let all = "senders 3 every 20ms, 300 sends, large 2.5%, slow 0%, cancelled 100%";
        assert_eq!(round_trip(all), all);
        assert_eq!(round_trip("senders none"), "");
        let wrong = Plan::from_text("the test", "nodes 2\nsenders 2 fast\n");
        assert!(wrong.is_err());
    }
}
