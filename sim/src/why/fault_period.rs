//! The periods in which the faults of the plan were in force.

use quorate_core::id::NodeId;

use crate::plan::{Fault, Lasting, NetworkLinks};
use crate::record::{TraceEvent, What};

/// The period in which a fault of the plan was in force.
pub(super) struct FaultPeriod<'a> {
    pub(super) number: usize,
    /// The nodes that it affected; empty means all.
    pub(super) hits: &'a [NodeId],
    pub(super) from_ns: u64,
    pub(super) until_ns: u64,
    fault: &'a Fault,
}

impl FaultPeriod<'_> {
    /// Whether a later event certainly ends the fault. A repair of single links may not.
    fn is_ended_by(&self, later: &Fault, hits: &[NodeId]) -> bool {
        let all = NetworkLinks::default();
        let is_mended = !self.hits.is_empty() && self.hits.iter().all(|it| hits.contains(it));
        match (self.fault, later) {
            (Fault::Cut(_) | Fault::Partition(_), Fault::Partition(_)) => true,
            (Fault::Cut(_) | Fault::Partition(_), Fault::Heal(links))
            | (Fault::Network(..), Fault::Calm(links)) => *links == all,
            (Fault::Pause(_), Fault::Resume(_)) => self.hits == hits,
            (Fault::Cut(links) | Fault::Network(links, _), Fault::Mend(_)) => {
                is_mended && !links.from.is_empty() && !links.to.is_empty()
            }
            (Fault::Hostile(..), _) => false,
            (fault, Fault::Mend(_)) => is_mended && !fault.is_of_network(),
            (_, _) => false,
        }
    }
}

/// The periods of the faults that were injected in these events. That of an instant fault, such as
/// a reset, is its moment.
pub(super) fn periods(all: &[TraceEvent]) -> Vec<FaultPeriod<'_>> {
    let mut periods: Vec<FaultPeriod<'_>> = Vec::new();
    let end =
        |periods: &mut Vec<FaultPeriod<'_>>, at: u64, is: &dyn Fn(&FaultPeriod<'_>) -> bool| {
            let ended = periods.iter_mut().filter(|period| is(period));
            ended.for_each(|period| period.until_ns = period.until_ns.min(at));
        };
    for (number, this) in all.iter().enumerate() {
        if let What::Healed = this.what {
            end(&mut periods, this.at_ns, &|_| true);
        }
        let What::FaultInjected {
            scheduled, hits, ..
        } = &this.what
        else {
            continue;
        };
        let fault = &scheduled.fault;
        let is_partition = matches!(fault, Fault::Partition(_));
        end(&mut periods, this.at_ns, &|it| it.is_ended_by(fault, hits));
        // A crash is shown as the cause of the end of its process.
        if fault.is_benign() || matches!(fault, Fault::Crash(..)) {
            continue;
        }
        let lasts = match fault.lasting() == Lasting::Never {
            true => 0,
            false => scheduled.lasts.map_or(u64::MAX, |lasts| lasts.ns()),
        };
        periods.push(FaultPeriod {
            number,
            // A partition concerns all.
            hits: if is_partition { &[] } else { hits },
            from_ns: this.at_ns,
            until_ns: this.at_ns.saturating_add(lasts),
            fault,
        });
    }
    periods
}
