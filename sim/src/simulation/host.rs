//! Simulated hosts and the processes that run on them.

use std::collections::{BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use quorate_core::balance::Snapshot;
use quorate_core::id::{Epoch, LogIndex, NodeId, RoleName, Term, Ticket};
use quorate_core::id_map::IdMap;
use quorate_core::membership::State;
use quorate_core::node::{Command, Node, ValidConfig, View};
use quorate_core::raft::{Role, SoftState};
use quorate_core::seed::Seed;
use quorate_core::time::Time;
use quorate_core::transport;
use quorate_core::voters::Voters;

use super::clock::Clock;
use super::message_workload::ProcessWorkload;
use super::services::{Account, ProcessServices};
use super::sessions::Sessions;
use crate::checkers::Channel;
use crate::disk::Disk;
use crate::engine::Due;
use crate::host_state::HostState;
use crate::plan::{Crash, Plan};
use crate::scenario;

/// A slow process with more waiting work than this cannot be expected to answer in time.
const BEHIND_NS: u64 = 500_000_000;

/// A running process.
pub(super) struct Process {
    pub(super) node: Node,
    pub(super) clock: Clock,
    /// The node has reported `Started`.
    pub(super) started: bool,
    /// The node was asked to leave and has not announced it yet.
    pub(super) is_leaving: bool,
    /// It drains only because it was asked to leave.
    pub(super) drains_to_leave: bool,
    /// Set if the process exits on its own rather than crashing.
    pub(super) stop_reason: Option<&'static str>,
    /// Its node has halted, so it sends nothing more, not even a goodbye.
    pub(super) has_halted: bool,
    /// The time of the queued wake-up for the node's deadline, or `NEVER`.
    pub(super) armed: u64,
    /// Connection and end of each link, by the link's number.
    pub(super) links: Vec<(usize, usize)>,
    /// The links whose connection is still open at either end.
    pub(super) open_links: BTreeSet<(usize, usize)>,
    /// Shared by its links and sessions.
    pub(super) transport: Arc<transport::Config>,
    pub(super) sessions: Sessions,
    pub(super) workload: ProcessWorkload,
    /// All dials of this boot, each with the time at which it times out.
    pub(super) dials: Vec<(PendingDial, u64)>,
    /// The time of the last message from each peer.
    pub(super) contacts: IdMap<NodeId, u64>,
    /// The epoch of the exclusive role that this process last released and no longer acts under.
    pub(super) released: Epoch,
    /// The end of its lease when that was last checked.
    pub(super) lease_end: Option<Time>,
    /// The node's voters. While a step is being checked, these are the voters before that step.
    pub(super) voters: Voters,
    /// The last committed entry a checker has seen of this boot.
    pub(super) seen: LogIndex,
    /// The last snapshot a checker has seen of this boot.
    pub(super) snapshot_seen: LogIndex,
    /// The node's count of gossip state writes at the last check.
    pub(super) state_writes: u64,
    /// The gossip digest at the last check.
    pub(super) state_seen: Option<u64>,
    /// The member list's change count at the last check.
    pub(super) members_seen: Option<u64>,
    /// This process's replica of the application state machine.
    pub(super) host_state: Box<dyn HostState>,
    /// The state saved for the next snapshot, until it is passed to the node.
    pub(super) saved: Option<(LogIndex, Vec<u8>)>,
    /// The member list's change count and `process_changes` when the list was last correct.
    pub(super) agreed: Option<(u64, u64)>,
    /// The routing table that the node published last.
    pub(super) routes: Arc<Snapshot>,
    /// The transaction and session machines, if the workload uses them.
    pub(super) services: Option<Box<ProcessServices>>,
}

/// A connection that a process asked for.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingDial {
    pub(super) address: SocketAddr,
    pub(super) expected: Option<NodeId>,
    /// The host that forwards the bytes, and whether that is a detour.
    pub(super) relay: Option<(usize, bool)>,
    /// The node gets `DialFailed` if it fails: it is direct, and not for a send of the application.
    pub(super) is_solicited: bool,
}

impl Process {
    /// Its channel to another host.
    pub(super) fn channel_to(&self, host: usize) -> Channel {
        let me = self.node.view().me();
        (Host::index_of(me.node), me.boot, host)
    }

    /// The node's term, role and leader.
    pub(super) fn soft_state(&self) -> SoftState {
        self.node.view().raft().soft_state()
    }

    /// The term that the node leads, if it does.
    pub(super) fn led_term(&self) -> Option<Term> {
        let SoftState { term, role, .. } = self.soft_state();
        (role == Role::Leader).then_some(term)
    }

    /// Whether the node is in `term` and knows `leader` as its leader.
    pub(super) fn follows(&self, leader: NodeId, term: Term) -> bool {
        let own = self.soft_state();
        (own.leader, own.term) == (Some(leader), term)
    }

    /// Whether the node has marked itself as left.
    pub(super) fn has_left(&self) -> bool {
        let view = self.node.view();
        let own = view.membership().member(view.me().node);
        own.is_some_and(|own| own.state == State::Left)
    }
}

/// Whether a host can have a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    /// It can start a process.
    Ready,
    /// It has not joined yet.
    Absent,
    /// It has left the cluster, or was a hostile peer.
    Gone,
    /// Its disk has failed.
    Halted,
    /// Its log is damaged.
    Corrupt,
}

/// A machine: it keeps its disk when its process ends.
///
/// A field that ends in `_by` holds the index of the last fault of that kind. When an earlier
/// one ends, the effect stays.
pub(super) struct Host {
    pub(super) id: NodeId,
    pub(super) config: ValidConfig,
    pub(super) seed: Seed,
    pub(super) process: Option<Process>,
    /// How many processes have started on it.
    pub(super) boot: u64,
    /// The next start uses the oldest build.
    pub(super) is_older: bool,
    pub(super) disk: Disk,
    /// The application state that the host has persisted, if any.
    pub(super) kept_state: Option<Vec<u8>>,
    pub(super) account: Account,
    /// How its process will end, once the crash point is reached.
    pub(super) pending_crash: Option<Crash>,
    pub(super) paused: bool,
    pub(super) paused_by: usize,
    /// The events that wait for the end of the pause.
    pub(super) backlog: Vec<Due>,
    /// The commands that wait for the end of the pause.
    pub(super) commands: Vec<(Ticket, Command)>,
    pub(super) condition: Condition,
    /// The number of address changes.
    pub(super) moves: u8,
    /// The whole machine crashed, so it neither closes nor refuses connections.
    pub(super) is_silent: bool,
    /// The CPU time per event; 0 unless the CPU is slowed.
    pub(super) step_ns: u64,
    pub(super) cpu_slowed_by: usize,
    /// When the slow CPU is done with its current event.
    pub(super) busy_until: u64,
    /// Events that wait for the slow CPU.
    pub(super) waiting: VecDeque<Due>,
    /// The clock drift, in parts per million.
    pub(super) ppm: i64,
    pub(super) drifted_by: usize,
    /// No sync completes until then.
    pub(super) stalled_until: u64,
    pub(super) stalled_by: usize,
    /// Counts the syncs that have begun.
    pub(super) syncs: u64,
    /// The sync in progress is due, and the stall holds it back.
    pub(super) is_sync_held: bool,
    /// The next sync fails.
    pub(super) is_disk_failing: bool,
    /// The time that a fault adds to each sync.
    pub(super) slow_sync_ns: u64,
    pub(super) slowed_by: usize,
}

impl Host {
    /// The id of the host with this index.
    pub(super) fn id_of(index: usize) -> NodeId {
        NodeId(index as u64 + 1)
    }

    /// The index that a host with this id would have.
    pub(super) fn index_of(node: NodeId) -> usize {
        usize::try_from(node.0.wrapping_sub(1)).unwrap_or(usize::MAX)
    }

    /// Whether its process runs and the node has reported `Started`.
    pub(super) fn is_up(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.started)
    }

    /// Its process, unless that is paused.
    pub(super) fn running(&self) -> Option<&Process> {
        self.process.as_ref().filter(|_| !self.paused)
    }

    /// Whether it is up and not paused.
    pub(super) fn is_active(&self) -> bool {
        self.is_up() && !self.paused
    }

    /// Whether it cannot answer in time: it is not up, is paused, or is far behind.
    pub(super) fn is_stalled(&self) -> bool {
        !self.is_active() || self.is_behind()
    }

    /// Whether the sync with this number is in progress.
    pub(super) fn is_syncing(&self, sync: u64) -> bool {
        self.disk.is_syncing() && self.syncs == sync
    }

    /// Its node, if its process runs.
    pub(super) fn view(&self) -> Option<View<'_>> {
        Some(self.process.as_ref()?.node.view())
    }

    /// Whether the events that wait for the slow CPU amount to more than `BEHIND_NS` of work.
    pub(super) fn is_behind(&self) -> bool {
        self.step_ns.saturating_mul(self.waiting.len() as u64) > BEHIND_NS
    }
}

/// The host of a node, before its first process starts.
pub(super) fn host(plan: &Plan, seed: &Seed, node: u64) -> Host {
    let config = match scenario::config(plan, node, 0) {
        Ok(config) => config,
        Err(error) => panic!("a plan that was validated has an invalid configuration: {error}"),
    };
    Host {
        id: NodeId(node),
        config,
        seed: seed.part(node),
        process: None,
        boot: 0,
        is_older: false,
        disk: Disk::default(),
        kept_state: None,
        account: Account::default(),
        pending_crash: None,
        paused: false,
        paused_by: 0,
        backlog: Vec::new(),
        commands: Vec::new(),
        condition: if plan.is_there(node) {
            Condition::Ready
        } else {
            Condition::Absent
        },
        moves: 0,
        is_silent: false,
        step_ns: 0,
        cpu_slowed_by: 0,
        busy_until: 0,
        waiting: VecDeque::new(),
        ppm: 0,
        drifted_by: 0,
        stalled_until: 0,
        stalled_by: 0,
        syncs: 0,
        is_sync_held: false,
        is_disk_failing: false,
        slow_sync_ns: 0,
        slowed_by: 0,
    }
}

/// The host index that an address encodes. That host may not exist.
pub(super) fn host_at(address: SocketAddr) -> Option<usize> {
    let IpAddr::V4(ip) = address.ip() else {
        return None;
    };
    let [net, a, b, c] = ip.octets();
    let node = usize::try_from(u32::from_be_bytes([0, a, b, c])).ok()?;
    node.checked_sub(1).filter(|_| net >= scenario::NET)
}

pub(super) fn name(text: &str) -> RoleName {
    RoleName::new(text).expect("a valid name")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_has_an_address_of_its_own() {
        for node in [1, 254, 255, 256, 257, 10_000] {
            let index = usize::try_from(node).unwrap() - 1;
            assert_eq!(host_at(scenario::address(node, 0)), Some(index));
        }
        assert_eq!(scenario::address(10_000, 0).to_string(), "10.0.39.16:7000");
        assert_eq!(host_at(SocketAddr::from(([10, 0, 0, 0], 7000))), None);
        assert_eq!(host_at(scenario::address(3, 2)), Some(2), "after two moves");
        assert_eq!(host_at(SocketAddr::from(([9, 0, 0, 1], 7000))), None);
    }
}
