//! The core's notices as log lines.
//!
//! In the whole crate, each event at `INFO` and above has a constant message of its own, because
//! operators alert on it. Details are fields. `docs/operations.md` lists the warnings and errors.

use std::time::Duration;

use quorate_core::health::PartitionStatus;
use quorate_core::id::NodeId;
use quorate_core::membership::{self, MemberEvent, View};
use quorate_core::notice::Notice;
use quorate_core::placement;
use quorate_core::raft;
use quorate_core::time::Time;

/// Lines of one kind that may come at once, as they do when a large cluster starts.
const BURST: u32 = 2000;
/// The minimum time between two lines of one kind after a burst.
const INTERVAL: Duration = Duration::from_secs(1);

/// Writes notices to the log, and limits the kinds that a peer can cause at will.
#[derive(Default)]
pub(crate) struct NoticeLog {
    members: RateLimiter,
    membership: RateLimiter,
    faults: RateLimiter,
}

#[derive(Default)]
struct RateLimiter {
    /// When the lines so far would be finished at a rate of one per [`INTERVAL`].
    spent_until: Time,
    omitted: u64,
}

impl RateLimiter {
    /// If a line may be written now, returns how many were omitted before it.
    fn take(&mut self, now: Time) -> Option<u64> {
        if self.spent_until.since(now) >= INTERVAL * BURST {
            self.omitted += 1;
            return None;
        }
        self.spent_until = self.spent_until.max(now) + INTERVAL;
        Some(std::mem::take(&mut self.omitted))
    }
}

impl NoticeLog {
    pub(crate) fn write(&mut self, now: Time, node: NodeId, notice: &Notice) {
        let budget = if let Notice::Member(_) | Notice::View(_) = notice {
            &mut self.members
        } else if let Notice::Membership(_) = notice {
            &mut self.membership
        } else if let Notice::GossipFault { .. } | Notice::Incompatible { .. } = notice {
            &mut self.faults
        } else {
            return line(node, notice);
        };
        if let Some(omitted) = budget.take(now) {
            if omitted > 0 {
                tracing::warn!(%node, omitted, "too many lines like the next one");
            }
            line(node, notice);
        }
    }
}

fn line(node: NodeId, notice: &Notice) {
    match notice {
        Notice::Started { incarnation } => tracing::info!(%node, %incarnation, "started"),
        Notice::Member(event) => member(node, event),
        Notice::View(view) => of_view(node, view),
        Notice::Membership(what) => of_membership(node, what),
        Notice::Leadership(soft_state) => tracing::info!(
            %node,
            term = %soft_state.term,
            role = ?soft_state.role,
            leader = ?soft_state.leader,
            "leadership"
        ),
        Notice::Voters(voters) => tracing::info!(%node, %voters, "voters"),
        Notice::Raft(what) => of_raft(node, what),
        Notice::Partition(PartitionStatus::Whole) => {
            tracing::info!(%node, "the cluster is whole again");
        }
        Notice::Partition(status) => tracing::warn!(%node, ?status, "partition"),
        Notice::State(what) => tracing::trace!(%node, ?what, "state"),
        Notice::GossipFault { from, fault } => {
            tracing::warn!(%node, %from, ?fault, "gossip: a peer broke a rule");
        }
        Notice::RoleChanged {
            role,
            holder,
            epoch,
        } => {
            tracing::info!(%node, %role, ?holder, %epoch, "role changed hands");
        }
        Notice::Placement(notice) => placement(node, notice),
        Notice::NotAdmitted { node: from } => {
            tracing::warn!(%node, %from, "dropped messages of a node that has not joined");
        }
        Notice::Removed { node: removed, at } => {
            tracing::info!(%node, %removed, %at, "removed from the cluster");
        }
        Notice::SessionsPlaced(buckets) => {
            tracing::info!(%node, buckets = buckets.len(), "buckets of sessions placed");
        }
        Notice::Coordinators(opened) => {
            tracing::debug!(%node, opened = opened.len(), "coordinators of transactions");
        }
        Notice::LevelRaised { level } => tracing::info!(%node, %level, "feature level raised"),
        Notice::Incompatible {
            node: incompatible,
            incompatible: why,
        } => {
            tracing::warn!(%node, %incompatible, %why, "incompatible node rejected");
        }
        Notice::Link(link) => {
            let (peer, state, quality) = (link.node, link.state, link.quality);
            tracing::info!(%node, %peer, ?state, quality, "link");
        }
        Notice::Route { node: to, relay } => match relay {
            Some(relay) => tracing::info!(%node, %to, %relay, "route through another member"),
            None => tracing::info!(%node, %to, "direct route"),
        },
        Notice::Reachability {
            node: to,
            has_route,
        } => match has_route {
            true => tracing::debug!(%node, %to, "the member is no longer without a route"),
            false => tracing::warn!(%node, %to, "no route to a live member, not even a relay"),
        },
        Notice::LinkUp { peer, address } => tracing::debug!(%node, %peer, %address, "connected"),
        Notice::LinkDown { peer } => tracing::debug!(%node, %peer, "disconnected"),
        Notice::UnknownEntry { index, error } => {
            tracing::warn!(%node, %index, %error, "skipped a committed entry of a newer version");
        }
        Notice::UnreadableSnapshot { from, index, error } => {
            tracing::warn!(%node, %from, %index, %error, "cannot read the leader's snapshot");
        }
        Notice::DiskStalled => tracing::warn!(%node, "the disk does not confirm writes"),
        Notice::OutboxDropped { to, messages } => {
            tracing::debug!(%node, %to, messages, "dropped messages that waited for a connection");
        }
    }
}

fn placement(node: NodeId, notice: &placement::Notice) {
    match notice {
        placement::Notice::Drained { restart } => tracing::info!(%node, ?restart, "drained"),
        placement::Notice::Restart(plan) => match &plan.end {
            Some(end) => {
                let (plan, done) = (plan.id, plan.done);
                tracing::info!(%node, %plan, done, %end, "rolling restart ended");
            }
            None => tracing::info!(
                %node,
                plan = %plan.id,
                done = plan.done,
                left = plan.schedule.nodes.len(),
                current = ?plan.current,
                "rolling restart"
            ),
        },
        placement::Notice::FailedOver(failover) => tracing::info!(
            %node,
            from = %failover.from,
            to = %failover.to,
            noticed = ?failover.noticed,
            elected = ?failover.elected,
            granted = ?failover.granted,
            "failed over"
        ),
        placement::Notice::Advice {
            verdict,
            strategy,
            members,
            reachable,
            has_quorum,
        } => tracing::warn!(
            %node,
            ?verdict,
            ?strategy,
            members = members.len(),
            ?reachable,
            has_quorum,
            "split brain"
        ),
    }
}

fn of_membership(node: NodeId, notice: &membership::Notice) {
    match notice {
        membership::Notice::Refuting {
            accuser,
            incarnation,
        } => tracing::warn!(%node, ?accuser, %incarnation, "refuted a suspicion"),
        membership::Notice::FlapDamped { accuser } => {
            tracing::warn!(%node, ?accuser, "declared dead too often");
        }
        membership::Notice::JoinRejected { by, reason } => {
            tracing::warn!(%node, %by, %reason, "join rejected");
        }
        membership::Notice::PeerFault { from, fault } => {
            tracing::warn!(%node, %from, ?fault, "membership: a peer broke a rule");
        }
    }
}

fn of_view(node: NodeId, view: &View) {
    tracing::info!(
        %node,
        number = view.number,
        size = view.size,
        joined = view.joined.len(),
        left = view.left.len(),
        died = view.died.len(),
        "view"
    );
}

fn of_raft(node: NodeId, notice: &raft::Notice) {
    match notice {
        raft::Notice::RoleChanged {
            from,
            to,
            term,
            cause,
        } => tracing::info!(%node, %term, ?from, ?to, ?cause, "raft role changed"),
        raft::Notice::ElectionRepeated {
            term,
            attempts,
            granted,
            refused,
        } => tracing::warn!(%node, %term, attempts, granted, refused, "election failed"),
        raft::Notice::TransferBegun { to, why } => {
            tracing::info!(%node, %to, cause = ?why, "transferring leadership");
        }
        raft::Notice::TransferEnded { to, outcome } => match outcome {
            Ok(()) => tracing::info!(%node, %to, "leadership transferred"),
            Err(reason) => tracing::info!(%node, %to, %reason, "leadership not transferred"),
        },
        raft::Notice::Removed { term } => {
            tracing::info!(%node, %term, "lost its vote and steps down");
        }
        raft::Notice::SnapshotTaken { index, bytes } => {
            tracing::debug!(%node, %index, bytes, "snapshot");
        }
        raft::Notice::SnapshotInstalled { from, index, bytes } => {
            tracing::info!(%node, %from, %index, bytes, "snapshot installed");
        }
        raft::Notice::Rebuilding { leader } => tracing::warn!(%node, %leader, "rebuilding"),
        raft::Notice::Rebuilt { at } => tracing::info!(%node, %at, "rebuilt"),
        raft::Notice::Bootstrapped => tracing::info!(%node, "bootstrapped"),
        raft::Notice::Waiting(reason) => tracing::warn!(%node, %reason, "not taking part yet"),
        raft::Notice::PeerFault { from, fault } => {
            tracing::warn!(%node, %from, ?fault, "raft: a peer broke a rule");
        }
    }
}

fn member(node: NodeId, event: &MemberEvent) {
    match event {
        MemberEvent::Joined(member) => {
            tracing::info!(%node, member = %member.peer(), address = %member.address, "joined");
        }
        MemberEvent::Suspected { peer, evidence } => {
            tracing::warn!(%node, member = %peer, %evidence, "suspected");
        }
        MemberEvent::Refuted { peer } => tracing::info!(%node, member = %peer, "alive after all"),
        MemberEvent::Died { peer, evidence } => {
            tracing::warn!(%node, member = %peer, %evidence, "declared dead");
        }
        MemberEvent::Left { peer } => tracing::info!(%node, member = %peer, "left"),
        MemberEvent::Moved { peer, address } => {
            tracing::info!(%node, member = %peer, %address, "moved");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    use super::*;

    /// The messages of all events of one level in the sources below `path`.
    fn messages(path: &Path, level: &str) -> Vec<String> {
        if let Ok(entries) = fs::read_dir(path) {
            let paths = entries.map(|entry| entry.expect("an entry").path());
            return paths.flat_map(|path| messages(&path, level)).collect();
        }
        let message = |call: &str| {
            let (_fields, rest) = call.split_once(" \"").expect("a message after the fields");
            rest.split('"').take(1).collect()
        };
        let source = fs::read_to_string(path).expect("text");
        let start = format!("tracing::{level}!(");
        source.split(&start).skip(1).map(message).collect()
    }

    #[test]
    fn messages_are_constant_and_distinct_and_warnings_are_documented() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let of = |level| messages(&root.join("src"), level);
        let mut seen = BTreeSet::new();
        for message in ["info", "warn", "error"].map(of).concat() {
            assert!(!message.contains(['{', '\n']), "{message}: use fields");
            assert!(seen.insert(message.clone()), "{message}: used twice");
        }
        let page = fs::read_to_string(root.join("../docs/operations.md")).expect("the page");
        for level in ["warn", "error"] {
            let header = format!("| message at `{}` |", level.to_uppercase());
            let rows = page.lines().skip_while(|it| !it.starts_with(&header));
            let cells = rows.skip(1).map_while(|row| row.split('|').nth(1));
            let quoted = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
            let listed: BTreeSet<_> = quoted.map(str::to_owned).collect();
            let logged = BTreeSet::from_iter(of(level));
            let differing: Vec<_> = listed.symmetric_difference(&logged).collect();
            assert!(differing.is_empty(), "docs/operations.md: {differing:?}");
        }
    }

    #[test]
    fn flood_is_logged_once_a_second_after_a_burst() {
        let (mut budget, start) = (RateLimiter::default(), Time::from_millis(5));
        let mut flood = |now| -> Vec<u64> { (0..3000).filter_map(|_| budget.take(now)).collect() };
        assert_eq!(flood(start).len(), 2000);
        assert_eq!(flood(start + INTERVAL), [1000]);
        assert_eq!(flood(start + INTERVAL * 10_000).len(), 2000);
    }
}
