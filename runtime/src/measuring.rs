//! Forwards the measurements of connections to the node, which rates the links with them.
//!
//! Each acknowledgement on a connection measures a round trip. The task samples one per
//! second and connection, and passes the samples to the node in batches. So a busy link costs no
//! more than any other. The node probes idle links itself. On Linux, a batch also has the packets
//! that each connection has sent and lost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::health::{Bandwidth, Measurement, Packets};
use quorate_core::id::NodeId;
use quorate_core::node::Command;
use quorate_core::transport::PathMeasurement;

use crate::mailbox::DriverEvent;
use crate::node_context::NodeContext;
use crate::runtime::Runtime;

/// The time between two round-trip samples of a connection.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Samples that are reported together; the highest one counts as the bandwidth.
const SAMPLES: usize = 5;

/// Passes measurements on until the node stops. Also shrinks the inbox, which has no task.
pub(crate) async fn run<S: Runtime>(context: Arc<NodeContext<S>>) {
    let mut measured: BTreeMap<NodeId, Measurement> = BTreeMap::new();
    for nth in 1usize.. {
        if !context.tasks.pause(SAMPLE_INTERVAL).await {
            return;
        }
        for peer in context.directory.all() {
            // A relayed connection says nothing about the direct link.
            let connections = peer.connections();
            for direct in connections.iter().filter(|it| it.relay().is_none()) {
                let (path, packets) = (direct.take_measurement(), direct.packets.take());
                if path.is_some() || packets.sent > 0 {
                    add(&mut measured, peer.node(), path, packets);
                }
            }
        }
        if nth % SAMPLES == 0 {
            context.inbox.shrink();
        }
        if nth % SAMPLES == 0 && !measured.is_empty() {
            let command = Command::Measured(std::mem::take(&mut measured).into_values().collect());
            let (answer, _nobody_waits) = async_channel::bounded(1);
            let _driver_gone = context
                .mailbox
                .send(DriverEvent::Command { command, answer })
                .await;
        }
    }
}

fn add(
    measured: &mut BTreeMap<NodeId, Measurement>,
    node: NodeId,
    path: Option<PathMeasurement>,
    packets: Packets,
) {
    let known = measured.entry(node).or_insert(Measurement {
        node,
        round_trips: Vec::new(),
        bandwidth: None,
        packets: Packets::default(),
    });
    known.packets.sent = known.packets.sent.saturating_add(packets.sent);
    known.packets.lost = known.packets.lost.saturating_add(packets.lost);
    let Some(path) = path else { return };
    known.round_trips.push(path.round_trip);
    let is_at_least = !path.is_saturated;
    let before = known.bandwidth;
    // A sample from a saturated link takes precedence over one from an idle link.
    if before.is_none_or(|before| {
        (!before.is_at_least, before.bytes_per_second) < (!is_at_least, path.bytes_per_second)
    }) {
        known.bandwidth = Some(Bandwidth {
            bytes_per_second: path.bytes_per_second,
            is_at_least,
        });
    }
}
