//! The view model of a page: the states, events, cuts and messages of a run, in order of time.
//!
//! All moments are in microseconds since the start of the run. Nodes are named by their lane, which
//! counts from 1; 0 is the simulation.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::id::NodeId;

use serde_json::{Map, Value};

/// Whether a process runs. The page gets the number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProcessState {
    /// There is no process.
    #[default]
    Down = 0,
    /// It runs but may not send yet, because its start is not durable.
    Starting = 1,
    /// It runs.
    Running = 2,
    /// Its recording ended while it ran.
    Unrecorded = -1,
}

/// A node at one moment, as far as the page shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// Whether its process runs.
    pub up: ProcessState,
    /// Which boot of the process this is, from 1.
    pub boot: u64,
    /// Whether the process is paused.
    pub paused: bool,
    /// Its disk is slowed down.
    pub is_disk_slow: bool,
    /// Its term.
    pub term: u64,
    /// Its Raft role.
    pub role: &'static str,
    /// The leader that it knows of.
    pub leader: Option<u64>,
    /// Whether it is the leader and in contact with a majority.
    pub has_quorum: bool,
    /// Its commit index.
    pub commit: u64,
    /// The index of its last log entry.
    pub last: u64,
    /// Its SWIM incarnation.
    pub incarnation: String,
    /// The state of each member in its view: `a`live, `s`uspect, `d`ead or `l`eft.
    pub members: BTreeMap<u64, char>,
    /// Holder and epoch of each role.
    pub roles: BTreeMap<String, (Option<String>, u64)>,
    /// The nodes to which it has an active connection.
    pub links: Vec<u64>,
}

impl State {
    /// The state as flat fields: one for each member (`m3`) and role (`r:primary`).
    fn fields(&self) -> Map<String, Value> {
        let mut fields = Map::new();
        let mut put = |key: &str, value: Value| fields.insert(key.to_string(), value);
        put("up", (self.up as i8).into());
        put("boot", self.boot.into());
        put("paused", self.paused.into());
        put("slow", self.is_disk_slow.into());
        put("term", self.term.into());
        put("role", self.role.into());
        put("leader", self.leader.into());
        put("quorum", self.has_quorum.into());
        put("commit", self.commit.into());
        put("last", self.last.into());
        put("inc", self.incarnation.as_str().into());
        put("links", self.links.clone().into());
        for (member, state) in &self.members {
            put(&format!("m{member}"), state.to_string().into());
        }
        for (role, (holder, epoch)) in &self.roles {
            put(&format!("r:{role}"), serde_json::json!([holder, epoch]));
        }
        fields
    }

    /// The fields that differ from an earlier state; null for one that is gone.
    #[must_use]
    pub fn changes_since(&self, earlier: &State) -> Map<String, Value> {
        let (new, old) = (self.fields(), earlier.fields());
        let gone = old.keys().filter(|key| !new.contains_key(*key));
        let mut changes: Map<String, Value> = gone.map(|k| (k.clone(), Value::Null)).collect();
        let is_changed = |(key, value): &(String, Value)| old.get(key) != Some(value);
        changes.extend(new.into_iter().filter(is_changed));
        changes
    }
}

/// The history of one node's state during the run.
#[derive(Clone, Debug, Default)]
pub struct Lane {
    /// The latest state.
    pub state: State,
    /// Each change: when, and the fields that changed. The first is against an empty state.
    pub changes: Vec<(u64, Map<String, Value>)>,
}

/// An event that the page marks on a lane.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The time of the event.
    pub at: u64,
    /// The lane of its node, or 0 for the simulation.
    pub lane: u64,
    /// A short stable name.
    pub kind: &'static str,
    /// A description for the reader.
    pub text: String,
}

/// A link from one node to another was cut or restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The time of the change.
    pub at: u64,
    /// The sender.
    pub from: u64,
    /// The receiver.
    pub to: u64,
    /// True if the link was cut, false if it was restored.
    pub is_cut: bool,
}

/// Whether and when a message arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// It reached the other node after this many microseconds.
    Delivered(u64),
    /// Its connection ended, or took no more messages, before it was read.
    Lost,
    /// Its connection still held it when the run ended.
    InFlight,
    /// The receiver's recording ended too early to show it.
    Unknown,
}

/// A message between two nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sent {
    /// When it was handed to the connection.
    pub at: u64,
    /// The sender.
    pub from: u64,
    /// The receiver.
    pub to: u64,
    /// Its name, and the family that decides its colour.
    pub kind: (&'static str, &'static str),
    /// Routine: a heartbeat, a probe, or an acknowledgement of one.
    pub is_folded: bool,
    /// A summary of its content.
    pub text: String,
    /// Whether and when it arrived.
    pub delivery: Delivery,
}

/// Everything that the page shows of a run.
#[derive(Clone, Debug, Default)]
pub struct ViewModel {
    /// The nodes in ascending order, a lane for each.
    pub nodes: Vec<NodeId>,
    /// The voters among them.
    pub voters: BTreeSet<NodeId>,
    /// One lane for each of `nodes`, in the same order.
    pub lanes: Vec<Lane>,
    /// The events of all lanes, in time order.
    pub events: Vec<Event>,
    /// The link changes, in time order.
    pub cuts: Vec<Cut>,
    /// The messages to nodes that have a lane, by the time of sending.
    pub messages: Vec<Sent>,
    /// When the run ended.
    pub end: u64,
}

impl ViewModel {
    /// The number of a node's lane. A node that never started has none.
    pub(super) fn lane_of(&self, node: NodeId) -> Option<u64> {
        let index = self.nodes.binary_search(&node).ok()?;
        Some(index as u64 + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_list_modified_and_removed_fields() {
        let mut earlier = State {
            role: "follower",
            ..State::default()
        };
        earlier.members.insert(2, 'a');
        let mut later = State {
            term: 4,
            ..earlier.clone()
        };
        assert!(later.changes_since(&later).is_empty());
        later.members.clear();
        later
            .roles
            .insert("primary".into(), (Some("n1#1".into()), 7));
        let changes = Value::Object(later.changes_since(&earlier));
        let expected = serde_json::json!({ "term": 4, "m2": null, "r:primary": ["n1#1", 7] });
        assert_eq!(changes, expected);
    }
}
