//! A machine of the simulation: its disk stays when its process ends.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};

use quorate_core::id::{Epoch, LogIndex, NodeId, RoleName, Ticket};
use quorate_core::membership::State;
use quorate_core::node::{Command, Node, ValidConfig, View};
use quorate_core::raft::SoftState;
use quorate_core::seed::Seed;
use quorate_core::voters::Voters;

use super::clock::Clock;
use super::message_workload::ProcessWorkload;
use super::services::{Account, ProcessServices};
use super::sessions::Sessions;
use crate::disk::Disk;
use crate::engine::des::Due;
use crate::host_state::HostState;
use crate::plan::{Crash, Plan};
use crate::scenario;

const BEHIND_NS: u64 = 500_000_000;

/// A running process.
pub(super) struct Process {
    pub(super) node: Node,
    pub(super) clock: Clock,
    pub(super) started: bool,
    /// It was asked to leave, and has not begun to tell so.
    pub(super) is_leaving: bool,
    /// Why it ends by itself, if it does.
    pub(super) stops: Option<&'static str>,
    /// The heap entry armed for the node's deadline.
    pub(super) armed: u64,
    /// Connection and end of each link, by the link's number.
    pub(super) links: Vec<(usize, usize)>,
    /// Those that are not over.
    pub(super) open_links: BTreeSet<(usize, usize)>,
    pub(super) sessions: Sessions,
    pub(super) process_workload: ProcessWorkload,
    /// Each with the time at which it fails.
    pub(super) dials: Vec<(PendingDial, u64)>,
    pub(super) soft_state: SoftState,
    /// When it last received a message, by the host that sent it.
    pub(super) contacts: BTreeMap<NodeId, u64>,
    /// The epoch of the exclusive role that its host has released last: it does not act any more.
    pub(super) released: Epoch,
    /// The voters it goes by, as of its last step but the one being looked at.
    pub(super) voters: Voters,
    /// The last committed entry a checker has seen of this boot.
    pub(super) seen: LogIndex,
    /// The last snapshot a checker has seen of this boot.
    pub(super) snapshot_seen: LogIndex,
    /// How often the node had written of its own state when a checker last saw it.
    pub(super) state_writes: u64,
    /// The digest of the state that a checker has seen last.
    pub(super) state_seen: Option<u64>,
    /// The state of the member list that a look has read.
    pub(super) members_seen: Option<u64>,
    /// The replica of the host's own state.
    pub(super) host_state: Box<dyn HostState>,
    /// What it has saved for the next snapshot, until the node gets it.
    pub(super) saved: Option<(LogIndex, Vec<u8>)>,
    /// The state of the member list that was the truth, and which truth.
    pub(super) agreed: Option<(u64, u64)>,
    /// The machines beside the node, if hosts hold transactions or sessions.
    pub(super) services: Option<Box<ProcessServices>>,
}

/// A connection that a process asked for.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingDial {
    pub(super) address: SocketAddr,
    pub(super) expected: Option<NodeId>,
    /// The host that forwards the bytes, and whether that is a detour.
    pub(super) relay: Option<(usize, bool)>,
}

impl Process {
    /// Whether it tells the others that it has left.
    pub(super) fn has_left(&self) -> bool {
        let view = self.node.view();
        let own = view.membership().member(view.me().node);
        own.is_some_and(|own| own.state == State::Left)
    }
}

/// Whether a host can have a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    /// It can.
    Fine,
    /// It has not joined yet.
    Absent,
    /// It has left.
    Gone,
    /// Its disk has failed.
    Halted,
    /// Its log is damaged.
    Corrupt,
}

/// A machine: it keeps its disk when its process ends.
pub(super) struct Host {
    pub(super) id: NodeId,
    pub(super) config: ValidConfig,
    pub(super) seed: Seed,
    pub(super) process: Option<Process>,
    pub(super) boot: u64,
    /// It starts next from the oldest build.
    pub(super) is_older: bool,
    pub(super) disk: Disk,
    /// What the host keeps of its own state, if it does.
    pub(super) kept_state: Option<Vec<u8>>,
    pub(super) account: Account,
    pub(super) pending_crash: Option<Crash>,
    pub(super) paused: bool,
    /// By which fault.
    pub(super) paused_by: usize,
    pub(super) backlog: Vec<Due>,
    pub(super) commands: Vec<(Ticket, Command)>,
    pub(super) condition: Condition,
    /// How often it has got a new address.
    pub(super) moves: u8,
    /// Its machine is gone with its process: nobody is told anything.
    pub(super) is_silent: bool,
    /// What each event costs its process.
    pub(super) step_ns: u64,
    pub(super) cpu_slowed_by: usize,
    pub(super) busy_until: u64,
    /// What a slow process has not come to yet.
    pub(super) waiting: VecDeque<Due>,
    /// How many millionths faster its clock runs.
    pub(super) ppm: i64,
    pub(super) drifted_by: usize,
    /// No sync completes until then.
    pub(super) stalled_until: u64,
    pub(super) stalled_by: usize,
    pub(super) is_sync_held: bool,
    /// The next sync fails.
    pub(super) is_disk_failing: bool,
    /// A bit of its log is not what was written.
    pub(super) is_flipped: bool,
    pub(super) slow_sync_ns: u64,
    /// By which fault.
    pub(super) slowed_by: usize,
}

impl Host {
    /// Its process runs and may speak.
    pub(super) fn is_up(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.started)
    }

    /// Its node, if its process runs.
    pub(super) fn view(&self) -> Option<View<'_>> {
        Some(self.process.as_ref()?.node.view())
    }

    /// What a slow process has not come to yet will keep it busy for this long that it lives in the
    /// past.
    pub(super) fn is_behind(&self) -> bool {
        self.step_ns.saturating_mul(self.waiting.len() as u64) > BEHIND_NS
    }
}

pub(super) fn host(plan: &Plan, seed: &Seed, node: u64) -> Host {
    let config = match scenario::config(plan, node, 0) {
        Ok(config) => config,
        Err(error) => panic!("a plan's configuration was checked when it was read: {error}"),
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
            Condition::Fine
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
        is_sync_held: false,
        is_disk_failing: false,
        is_flipped: false,
        slow_sync_ns: 0,
        slowed_by: 0,
    }
}

/// The index of the host at an address, whether or not there is one.
pub(super) fn host_at(address: SocketAddr) -> Option<usize> {
    let IpAddr::V4(ip) = address.ip() else {
        return None;
    };
    let [net, a, b, c] = ip.octets();
    let node = usize::try_from(u32::from_be_bytes([0, a, b, c])).ok()?;
    node.checked_sub(1).filter(|_| net >= scenario::NET)
}

pub(super) fn name(text: &str) -> RoleName {
    match RoleName::new(text) {
        Ok(name) => name,
        Err(error) => panic!("a constant: {error}"),
    }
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
