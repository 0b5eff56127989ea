//! The periods in which the faults of the plan were in force.

use quorate_core::id::NodeId;

use crate::plan::{Fault, Lasting};
use crate::record::{TraceEvent, What};

/// The period in which a fault of the plan was in force.
pub(super) struct FaultPeriod<'a> {
    pub(super) number: usize,
    /// The nodes that it affected; empty means all.
    pub(super) hits: &'a [NodeId],
    pub(super) from_ns: u64,
    pub(super) until_ns: u64,
    is_cut: bool,
}

/// The periods of all lasting faults that were injected in these events.
pub(super) fn periods(all: &[TraceEvent]) -> Vec<FaultPeriod<'_>> {
    let mut periods: Vec<FaultPeriod<'_>> = Vec::new();
    let end = |periods: &mut Vec<FaultPeriod<'_>>, at: u64, is: fn(&FaultPeriod<'_>) -> bool| {
        let ended = periods.iter_mut().filter(|period| is(period));
        ended.for_each(|period| period.until_ns = period.until_ns.min(at));
    };
    for (number, this) in all.iter().enumerate() {
        if let What::Healed = this.what {
            end(&mut periods, this.at_ns, |_| true);
        }
        let What::FaultInjected {
            scheduled, hits, ..
        } = &this.what
        else {
            continue;
        };
        let fault = &scheduled.fault;
        let is_partition = matches!(fault, Fault::Partition(_));
        if is_partition || *fault == Fault::heal_all() {
            end(&mut periods, this.at_ns, |period| period.is_cut);
        }
        // Instant faults have no period. Healing single links is not certain to end a period.
        if fault.lasting() == Lasting::Never {
            continue;
        }
        let lasts = scheduled.lasts.map_or(u64::MAX, |lasts| lasts.ns());
        periods.push(FaultPeriod {
            number,
            // A partition concerns all.
            hits: if is_partition { &[] } else { hits },
            from_ns: this.at_ns,
            until_ns: this.at_ns.saturating_add(lasts),
            is_cut: is_partition || matches!(fault, Fault::Cut(_)),
        });
    }
    periods
}
