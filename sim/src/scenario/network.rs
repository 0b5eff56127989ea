//! Parses the properties of network links: `latency 40ms jitter 10ms loss 1%`.

use super::clause::{Clause, Parsed, known};
use super::draft::Draft;
use super::values;
use crate::plan::Change;
use crate::span::Span;

/// The properties of a link.
const PROPERTIES: &str = "\
    latency delay loss duplication duplicate reordering reorder spikes bandwidth";

/// Whether a word is a property of a link.
pub(super) fn is_property(word: &str) -> bool {
    known(word, PROPERTIES).is_some()
}

impl Draft {
    /// One or more properties with their values.
    pub(super) fn change(&mut self, clause: &mut Clause<'_>) -> Parsed<Change> {
        let mut change = Change::default();
        loop {
            let property = clause.one_of("a property of the network", PROPERTIES)?;
            self.property(property, clause, &mut change)?;
            if !clause.word().is_some_and(is_property) {
                return Ok(change);
            }
        }
    }

    /// The value of one property.
    pub(super) fn property(
        &mut self,
        name: &str,
        clause: &mut Clause<'_>,
        change: &mut Change,
    ) -> Parsed<()> {
        match name {
            "latency" => change.latency = Some(latency(clause)?),
            "delay" => change.delay = Some(self.span(clause)?),
            "loss" => change.loss_permille = Some(values::permille(clause)?),
            "duplication" | "duplicate" => {
                change.duplication_permille = Some(values::permille(clause)?);
            }
            "reordering" | "reorder" => {
                change.reordering_permille = Some(values::permille(clause)?)
            }
            "spikes" => {
                let permille = values::permille(clause)?;
                clause.require("of")?;
                change.spikes = Some((permille, values::span(clause)?));
            }
            _ => change.bandwidth = Some(values::rate(clause)?),
        }
        Ok(())
    }
}

/// `200us..1ms`, or `40ms jitter 10ms`, which is `30ms..50ms`. Here the window is not drawn from:
/// each segment takes its own time within it.
fn latency(clause: &mut Clause<'_>) -> Parsed<(Span, Span)> {
    let low = values::span(clause)?;
    if let Some(high) = values::window_end(clause, "latency", low)? {
        return Ok((low, high));
    }
    if !clause.eat("jitter") {
        return Ok((low, low));
    }
    let jitter = values::span(clause)?;
    if jitter > low {
        let what = format!("a jitter of {jitter} exceeds the latency of {low}");
        return Err(clause.rejected(what));
    }
    Ok((low.minus(jitter), low.plus(jitter)))
}
