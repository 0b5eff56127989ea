//! When members last failed, so that a node that keeps failing is chosen last.
//!
//! Example: n5 crashes every 8 s. Each new boot holds nothing, and would be the best choice for
//! the roles and the sessions of the next node that dies. But while it has had two crashes in the
//! last minute, it gets them only if no other node is as fit.
//!
//! This records when boots ended. How long a voter was down decides when it is replaced, and is
//! kept in `voters`. When a node lost a role, which needs no failure, is kept in `roles`.

use alloc::collections::BTreeMap;
use core::time::Duration;

use crate::cluster::Cluster;
use crate::id::{NodeId, Peer};
use crate::time::Time;

/// A node that has failed twice within this time flaps.
const WINDOW: Duration = Duration::from_secs(60);

/// The last failure of each member that has had one, and the failure before that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Failures(BTreeMap<NodeId, (Time, Option<Time>)>);

impl Failures {
    /// A boot was declared dead, or has been replaced. That is no failure after a drain.
    pub(super) fn on_ended(&mut self, now: Time, peer: Peer, cluster: &Cluster<'_>) {
        self.0.retain(|node, _| cluster.membership.knows(*node));
        if !cluster.is_draining(peer) {
            self.0.insert(peer.node, (now, self.last(peer.node)));
        }
    }

    pub(super) fn last(&self, node: NodeId) -> Option<Time> {
        Some(self.0.get(&node)?.0)
    }

    pub(super) fn flaps(&self, now: Time, node: NodeId) -> bool {
        let earlier = self.0.get(&node).and_then(|it| it.1);
        earlier.is_some_and(|at| now.since(at) < WINDOW)
    }
}
