//! A node that is to be stopped gives away leadership and roles first.
//!
//! Draining is an entry of the log, so that every node knows it: Raft on this node hands over
//! leadership, the leader moves the roles, and requests go elsewhere.

use alloc::vec::Vec;

use super::{Notice, Output};
use crate::cluster::Cluster;
use crate::id::LogIndex;

/// Tells the host when this node has nothing left to give away, and again when its turn in a
/// rolling restart begins or ends while it still drains.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct OwnDrain {
    /// The restart plan of the last notice about the present drain.
    reported: Option<Option<LogIndex>>,
}

impl OwnDrain {
    pub(super) fn review(&mut self, cluster: &Cluster<'_>, out: &mut Vec<Output>) {
        let placement = cluster.state.placement();
        if !placement.is_draining(cluster.me) {
            self.reported = None;
            return;
        }
        let restart = placement.restart_of(cluster.me).map(|plan| plan.id);
        let is_leader = cluster.leader == Some(cluster.me.node);
        if self.reported != Some(restart) && !cluster.holds_any_role() && !is_leader {
            self.reported = Some(restart);
            out.push(Output::Notify(Notice::Drained { restart }));
        }
    }
}
