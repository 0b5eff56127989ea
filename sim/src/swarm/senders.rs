//! Draws the transport workload: the rate of sends, the share of slow readers, and limits that are
//! small enough to be reached.

use quorate_core::seed::Random;

use super::{ms, pick};
use crate::plan::{Plan, Senders};

/// Bounds of queues and of credit, in bytes: from the least that is allowed to the default.
const BYTES: [u64; 4] = [64 << 10, 128 << 10, 512 << 10, 4 << 20];
/// Streams open at once.
const STREAMS: [u64; 3] = [1, 8, 100];

/// On a link that is always busy, a higher loss rate would delay every heartbeat.
const LOSS_PERMILLE_MAX: u16 = 10;

/// Adds senders and random transport limits to a plan.
pub(super) fn add(plan: &mut Plan, random: &mut Random) {
    let network = &mut plan.network;
    network.loss_permille = network.loss_permille.min(LOSS_PERMILLE_MAX);
    let large_permille = pick(&[0, 10, 60], random);
    let slow_permille = pick(&[0, 60, 250], random);
    let cancelled_permille = pick(&[0, 60, 200], random);
    plan.workload.senders = Some(Senders {
        per_node: u32::try_from(random.within(1..=3)).unwrap_or(1),
        interval: ms(random.within(20..=200)),
        sends: 0,
        large_permille,
        slow_permille,
        cancelled_permille,
    });
    plan.set("transport.queue_bytes_max", pick(&BYTES, random), None);
    plan.set("transport.credit_bytes", pick(&BYTES, random), None);
    plan.set("transport.streams_max", pick(&STREAMS, random), None);
}
