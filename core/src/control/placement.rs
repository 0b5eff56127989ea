//! The replicated state that guides the placement of roles and leadership: roles created at run
//! time, leases, a pause, nodes that drain, and the plan of a rolling restart.
//!
//! Apply reads no clock. Anything that takes time (a pause, the lease of an exclusive role, a node
//! that restarts) ends by an entry of its own, which the leader proposes by its timer. A new leader
//! waits from the start again, except in a pause: it counts that from when it applied the entry.
//!
//! Example: the plan of a restart holds n1 to n3, each with its boot. `RestartNode(n2#4)` takes n2
//! out of the list, and the process that is the fourth boot of n2 restarts. Its fifth boot reads
//! the same entry and does nothing, whichever node leads by then.
//!
//! * I1: at most one plan runs, and a plan restarts each boot it lists at most once.
//! * I2: every command that refers to a plan or a pause names the entry that began it, so a late
//!   command of an earlier leader changes nothing.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ROLES_MAX, Refused, RoleState};
use crate::id::{Epoch, LogIndex, NodeId, Peer, RoleName, Zone};

/// Roles that are created at run time.
pub const CREATED_ROLES_MAX: usize = 256;
/// Nodes that one plan restarts, and nodes that drain.
pub const DRAINING_MAX: usize = 1024;
/// The lease of a boot that has announced none. All versions must agree on it.
pub(super) const LEASE_DEFAULT: Duration = Duration::from_secs(3);
/// The longest lease.
pub(super) const LEASE_MAX: Duration = Duration::from_mins(10);
/// Boots whose lease the state holds: enough for the holders of all roles, and all voters.
const LEASES_MAX: usize = ROLES_MAX + 64;

/// A role the cluster keeps placed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RoleSpec {
    /// Its name.
    pub name: RoleName,
    /// Where it should live.
    pub placement: Placement,
    /// Set this if the resource behind the role, such as a device, cannot check epochs. Then a lost
    /// holder is replaced only when it has confirmed that it stopped, or when its lease is over.
    #[serde(default)]
    pub exclusive: bool,
    /// The zone that it prefers.
    #[serde(default)]
    pub zone: Option<Zone>,
}

impl RoleSpec {
    /// A role that is fenced by its epoch, with no preference for a zone.
    #[must_use]
    pub const fn new(name: RoleName, placement: Placement) -> RoleSpec {
        RoleSpec {
            name,
            placement,
            exclusive: false,
            zone: None,
        }
    }
}

/// Where a role should live.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Placement {
    /// With the Raft leader: moves as fast as an election.
    Leader,
    /// On any live voter: moves when its holder is declared dead, not when leadership moves.
    Voter,
}

/// A change of [`PlacementState`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PlacementCommand {
    /// Keep a role placed from now on, or change how it is placed.
    CreateRole(RoleSpec),
    /// Take an exclusive role from a holder that did not confirm that it stopped.
    ExpireRole {
        /// The exclusive role whose lease is over.
        role: RoleName,
        /// Compare-and-set guard.
        expected: Epoch,
    },
    /// For a while the leader moves no role, vote or session, and a rolling restart waits.
    /// It still replaces the copies of sessions on a node that has restarted or left.
    Pause {
        /// The length of the pause.
        lasts: Duration,
    },
    /// End a pause.
    Resume {
        /// The entry that began it.
        pause: LogIndex,
    },
    /// Take leadership and roles from a boot of a node, and give it none.
    Drain {
        /// The boot to drain; the next boot of the node is not drained.
        peer: Peer,
    },
    /// End a drain: the boot may lead and hold roles again.
    EndDrain {
        /// The boot that was draining.
        peer: Peer,
    },
    /// Restart these boots one after the other.
    BeginRestart(RestartSchedule),
    /// Restart the next boot of the plan.
    RestartNode {
        /// The entry that began the plan.
        plan: LogIndex,
        /// The boot that must restart now.
        peer: Peer,
    },
    /// End the plan.
    EndRestart {
        /// The entry that began it.
        plan: LogIndex,
        /// How it ended.
        end: RestartEnd,
    },
    /// A node announces its `control.role_lease`, so that every leader knows how long it may act.
    SetLease {
        /// The boot that uses this lease.
        peer: Peer,
        /// The length of the lease.
        lease: Duration,
    },
    /// Delete a role. If a node may still act on it, it is only revoked now, and its next release
    /// deletes it: by its last holder, or by the leader after the lease.
    DeleteRole {
        /// The role to delete.
        role: RoleName,
    },
}

/// The last holder of a revoked role, which may still act on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Expired {
    /// The node, unless the role was free. It may release the role even without a vote.
    pub node: Option<NodeId>,
    /// The epoch under which it held the role.
    pub epoch: Epoch,
    /// The length of its lease.
    pub lease: Duration,
    /// The role is being deleted: its next release completes that.
    pub is_deleted: bool,
}

/// The parameters of a rolling restart.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RestartSchedule {
    /// The boots to restart; the leader is the last, wherever it is in the list.
    pub nodes: Vec<Peer>,
    /// How long a restarted node must be healthy before the next one's turn.
    pub verify: Duration,
    /// How long to wait for a node to drain and return, and until the cluster can spare it.
    pub timeout: Duration,
}

/// A rolling restart.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RestartPlan {
    /// The entry that began it.
    pub id: LogIndex,
    /// Its parameters; `nodes` holds the boots that still wait for their turn.
    pub schedule: RestartSchedule,
    /// The boot that restarts now.
    pub current: Option<Peer>,
    /// The boots whose turn has begun, in that order.
    pub turns: Vec<Peer>,
    /// How many have restarted and are healthy again.
    pub done: u32,
    /// How it ended, if it did.
    pub end: Option<RestartEnd>,
}

/// How a rolling restart ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RestartEnd {
    /// All nodes have restarted and are healthy.
    Finished,
    /// The cluster could not spare a node.
    TooFewVoters {
        /// The next node, or the one whose turn it was. It has not restarted.
        node: NodeId,
        /// The healthy voters, not counting that node.
        healthy: u32,
        /// How many healthy voters are needed.
        needed: u32,
    },
    /// A node did not come back, or was not healthy.
    NotBack {
        /// A node that was restarted, or was to be next.
        node: NodeId,
    },
    /// An operator or a host cancelled it.
    Cancelled,
}

impl fmt::Display for RestartEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestartEnd::Finished => f.write_str("all nodes are restarted and healthy"),
            RestartEnd::TooFewVoters {
                node,
                healthy,
                needed,
            } => write!(
                f,
                "stopped before {node}: without it {healthy} voters are healthy, and {needed} must \
                 be; a rolling restart needs at least three voters; if there are that many, see \
                 what is wrong with the others, then begin again"
            ),
            RestartEnd::NotBack { node } => write!(
                f,
                "stopped: {node} did not come back in time, or was dead, removed, suspected, \
                 behind, draining or the only link between the other voters; see its log and \
                 whether a supervisor starts it, then begin again"
            ),
            RestartEnd::Cancelled => f.write_str("cancelled"),
        }
    }
}

/// The replicated placement state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PlacementState {
    /// Roles that were created at run time.
    pub roles: Vec<RoleSpec>,
    /// Revoked roles whose last holder did not confirm that it stopped.
    pub expired: BTreeMap<RoleName, Expired>,
    /// The leases that boots have announced.
    pub leases: BTreeMap<Peer, Duration>,
    /// The pause in force: the entry that began it, and how long it lasts.
    pub pause: Option<(LogIndex, Duration)>,
    /// The boots that drain.
    pub draining: BTreeMap<NodeId, u64>,
    /// The last rolling restart.
    pub restart: Option<RestartPlan>,
}

impl PlacementState {
    /// Whether the deletion of a role waits for its last holder to stop.
    #[must_use]
    pub fn is_being_deleted(&self, role: &RoleName) -> bool {
        self.expired.get(role).is_some_and(|last| last.is_deleted)
    }

    /// The rolling restart under way.
    #[must_use]
    pub fn running_restart(&self) -> Option<&RestartPlan> {
        self.restart.as_ref().filter(|plan| plan.end.is_none())
    }

    /// The rolling restart that wants this boot to restart now.
    #[must_use]
    pub fn restart_of(&self, peer: Peer) -> Option<&RestartPlan> {
        let plan = self.running_restart();
        plan.filter(|plan| plan.current == Some(peer))
    }

    /// Whether a boot drains: it must neither lead nor hold a role.
    #[must_use]
    pub fn is_draining(&self, peer: Peer) -> bool {
        self.has_drain(peer) || self.restart_of(peer).is_some()
    }

    /// Whether a [`PlacementCommand::Drain`] names a boot. Unlike a turn in a rolling restart, that
    /// does not end by itself.
    #[must_use]
    pub fn has_drain(&self, peer: Peer) -> bool {
        self.draining.get(&peer.node) == Some(&peer.boot)
    }

    /// The boots that a [`PlacementCommand::Drain`] names, without one that a plan restarts.
    pub(crate) fn draining_boots(&self) -> impl Iterator<Item = Peer> {
        (self.draining.iter()).map(|(&node, &boot)| Peer { node, boot })
    }

    /// How long a boot may act on a role after it last asked whether it still holds it.
    #[must_use]
    pub fn lease_of(&self, peer: Peer) -> Duration {
        self.leases.get(&peer).copied().unwrap_or(LEASE_DEFAULT)
    }

    /// Makes room for another lease. A voter that still runs announces its own again.
    pub(super) fn forget_unused_leases(&mut self, roles: &BTreeMap<RoleName, RoleState>) {
        if self.leases.len() >= LEASES_MAX {
            let holders: BTreeSet<Peer> = roles.values().filter_map(|it| it.holder).collect();
            self.leases.retain(|peer, _| holders.contains(peer));
        }
    }

    /// Whether it is within its bounds, and names no entry after `applied`.
    pub(super) fn is_possible(&self, applied: LogIndex) -> bool {
        let plan = self.restart.as_ref();
        let expired = self.expired.values().map(|it| &it.lease);
        self.roles.len() <= CREATED_ROLES_MAX
            && self.leases.len() <= LEASES_MAX
            && expired
                .chain(self.leases.values())
                .all(|it| *it <= LEASE_MAX)
            && self.draining.len() <= DRAINING_MAX
            && self.pause.is_none_or(|(at, _)| at <= applied)
            && plan.is_none_or(|it| {
                it.id <= applied && it.turns.len() + it.schedule.nodes.len() <= DRAINING_MAX
            })
    }

    pub(super) fn apply(
        &mut self,
        index: LogIndex,
        command: &PlacementCommand,
    ) -> Result<(), Refused> {
        match command {
            PlacementCommand::CreateRole(spec) => {
                match self.roles.iter().position(|it| it.name == spec.name) {
                    Some(known) => self.roles[known] = spec.clone(),
                    None if self.roles.len() >= CREATED_ROLES_MAX => return Err(Refused::Full),
                    None => self.roles.push(spec.clone()),
                }
                if let Some(last) = self.expired.get_mut(&spec.name) {
                    last.is_deleted = false;
                }
            }
            // They change the holder of a role, so `State` applies them.
            PlacementCommand::ExpireRole { .. } | PlacementCommand::DeleteRole { .. } => {}
            PlacementCommand::SetLease { peer, lease } => _ = self.leases.insert(*peer, *lease),
            PlacementCommand::Pause { lasts } => self.pause = Some((index, *lasts)),
            PlacementCommand::Resume { pause } => _ = self.pause.take_if(|(at, _)| at == pause),
            PlacementCommand::Drain { peer } => {
                let is_new = !self.draining.contains_key(&peer.node);
                if is_new && self.draining.len() >= DRAINING_MAX {
                    return Err(Refused::Full);
                }
                self.draining.insert(peer.node, peer.boot);
            }
            PlacementCommand::EndDrain { peer } => {
                if self.has_drain(*peer) {
                    self.draining.remove(&peer.node);
                }
            }
            PlacementCommand::BeginRestart(schedule) => self.begin_restart(index, schedule)?,
            PlacementCommand::RestartNode { plan, peer } => {
                let plan = self.plan(*plan)?;
                let place = plan.schedule.nodes.iter().position(|it| it == peer);
                let place = place.ok_or(Refused::NoSuchRestart)?;
                plan.schedule.nodes.remove(place);
                plan.done = plan.done.saturating_add(u32::from(plan.current.is_some()));
                plan.current = Some(*peer);
                plan.turns.push(*peer);
            }
            PlacementCommand::EndRestart { plan, end } => {
                let plan = self.plan(*plan)?;
                let is_done = |current: Peer| match *end {
                    RestartEnd::Finished => true,
                    RestartEnd::TooFewVoters { node, .. } | RestartEnd::NotBack { node } => {
                        node != current.node
                    }
                    RestartEnd::Cancelled => false,
                };
                let last = u32::from(plan.current.is_some_and(is_done));
                plan.done = plan.done.saturating_add(last);
                plan.current = None;
                plan.end = Some(*end);
            }
        }
        Ok(())
    }

    /// Ends the pause, the drains and the rolling restart when a new generation begins. They were
    /// meant for processes that have ended, and a pause would keep the new generation from getting
    /// voters.
    pub(super) fn end_maintenance(&mut self) {
        self.pause = None;
        self.draining.clear();
        if let Some(plan) = self.restart.as_mut().filter(|plan| plan.end.is_none()) {
            (plan.current, plan.end) = (None, Some(RestartEnd::Cancelled));
        }
    }

    fn begin_restart(
        &mut self,
        index: LogIndex,
        schedule: &RestartSchedule,
    ) -> Result<(), Refused> {
        if let Some(plan) = self.running_restart() {
            return Err(Refused::RestartUnderWay { plan: plan.id });
        }
        if schedule.nodes.len() > DRAINING_MAX {
            return Err(Refused::OutOfBounds);
        }
        self.restart = Some(RestartPlan {
            id: index,
            schedule: schedule.clone(),
            current: None,
            turns: Vec::new(),
            done: 0,
            end: None,
        });
        Ok(())
    }

    fn plan(&mut self, id: LogIndex) -> Result<&mut RestartPlan, Refused> {
        let plan = self.restart.as_mut();
        let plan = plan.filter(|plan| plan.id == id && plan.end.is_none());
        plan.ok_or(Refused::NoSuchRestart)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(node: u64, boot: u64) -> Peer {
        let node = NodeId(node);
        Peer { node, boot }
    }

    fn schedule(nodes: &[Peer]) -> PlacementCommand {
        PlacementCommand::BeginRestart(RestartSchedule {
            nodes: nodes.to_vec(),
            verify: Duration::from_secs(30),
            timeout: Duration::from_secs(60),
        })
    }

    #[test]
    fn plan_restarts_each_boot_once_and_no_second_plan_begins() {
        let mut state = PlacementState::default();
        let mut apply = |index, command| state.apply(LogIndex(index), &command);
        let (first, second) = (peer(1, 4), peer(2, 7));
        let turn = |plan, peer| PlacementCommand::RestartNode {
            plan: LogIndex(plan),
            peer,
        };
        assert_eq!(apply(3, schedule(&[first, second])), Ok(()));
        let under_way = Refused::RestartUnderWay { plan: LogIndex(3) };
        assert_eq!(apply(4, schedule(&[first])), Err(under_way));
        assert_eq!(apply(5, turn(3, second)), Ok(()));
        let again = Err(Refused::NoSuchRestart);
        assert_eq!(apply(6, turn(3, second)), again, "its turn is over");
        assert_eq!(apply(7, turn(2, first)), again, "another plan");
        assert!(state.is_draining(second) && !state.is_draining(peer(2, 8)));

        let mut apply = |index, command| state.apply(LogIndex(index), &command);
        assert_eq!(apply(8, turn(3, first)), Ok(()));
        let (plan, end) = (LogIndex(3), RestartEnd::Finished);
        assert_eq!(apply(9, PlacementCommand::EndRestart { plan, end }), Ok(()));
        let plan = state.restart.as_ref().map(|plan| (plan.done, plan.end));
        assert_eq!(plan, Some((2, Some(end))));
        assert!(!state.is_draining(first));
        assert_eq!(
            state.apply(LogIndex(10), &schedule(&[])),
            Ok(()),
            "a new one"
        );
    }

    /// Otherwise a follower would try to forward a command that fits into no message.
    #[test]
    fn schedule_with_too_many_nodes_is_refused_before_it_is_proposed() {
        let check = |nodes| crate::control::Command::Placement(schedule(nodes)).check();
        let nodes = [peer(1, 1); DRAINING_MAX + 1];
        assert_eq!(check(&nodes[1..]), Ok(()));
        assert_eq!(check(&nodes), Err(Refused::OutOfBounds));
    }

    #[test]
    fn count_of_restarts_from_a_forged_snapshot_does_not_overflow() {
        let mut state = PlacementState::default();
        let (plan, peers, end) = (LogIndex(1), [peer(1, 1), peer(2, 1)], RestartEnd::Finished);
        assert_eq!(state.apply(plan, &schedule(&peers)), Ok(()));
        state.restart.as_mut().unwrap().done = u32::MAX;
        let [first, second] = peers.map(|peer| PlacementCommand::RestartNode { plan, peer });
        let last = PlacementCommand::EndRestart { plan, end };
        for (index, command) in [(2, first), (3, second), (4, last)] {
            assert_eq!(state.apply(LogIndex(index), &command), Ok(()));
        }
        assert_eq!(state.restart.map(|plan| plan.done), Some(u32::MAX));
    }

    #[test]
    fn late_end_of_a_pause_does_not_end_the_next_one() {
        let mut state = PlacementState::default();
        let lasts = Duration::from_secs(9);
        let pause = PlacementCommand::Pause { lasts };
        let resume = |pause| PlacementCommand::Resume {
            pause: LogIndex(pause),
        };
        for (index, command) in [(1, &pause), (2, &pause), (3, &resume(1))] {
            assert_eq!(state.apply(LogIndex(index), command), Ok(()));
        }
        assert_eq!(state.pause, Some((LogIndex(2), lasts)));
        assert_eq!(state.apply(LogIndex(4), &resume(2)), Ok(()));
        assert_eq!(state.pause, None);
    }

    #[test]
    fn drain_is_about_one_boot() {
        let mut state = PlacementState::default();
        let (old, new) = (peer(1, 1), peer(1, 2));
        let drain = PlacementCommand::Drain { peer: old };
        assert_eq!(state.apply(LogIndex(1), &drain), Ok(()));
        assert!(state.is_draining(old) && !state.is_draining(new));
        let end = PlacementCommand::EndDrain { peer: new };
        assert_eq!(state.apply(LogIndex(2), &end), Ok(()));
        assert!(state.is_draining(old), "it names another boot");
    }
}
