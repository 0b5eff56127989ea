//! How a source of addresses passes them to the node.

use std::net::SocketAddr;

use quorate_core::node::Command;

use crate::node_context::NodeContext;
use crate::runtime::Runtime;

/// Replaces the addresses that the node has from `source`. False when the node has stopped.
pub(super) async fn report_addresses<S: Runtime>(
    context: &NodeContext<S>,
    source: u32,
    addresses: Vec<SocketAddr>,
) -> bool {
    let command = Command::Discovered { source, addresses };
    context.command(command).await.is_some()
}
