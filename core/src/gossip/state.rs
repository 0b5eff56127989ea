//! The state that one node writes about itself, and its size limits.
//!
//! A state is a set of keys under one version. Each write raises the version by one and stamps its
//! key with it. So the version says how much a copy holds: a copy at version 7 is the state as it
//! was after the owner's seventh write. A copy at version 5 needs the entries above 5 to reach 7.
//!
//! A deleted key leaves a *tombstone*, an entry without a value, so that copies learn of the
//! deletion. The owner keeps the last [`TOMBSTONES_MAX`] of them. The *tombstone watermark* is the
//! version of the last one it dropped. A copy below the watermark may hold a key whose tombstone is
//! gone: it receives the whole state and drops all keys that are not in it.
//!
//! Example: node 1 writes `a` (version 1) and `b` (2) and deletes `a` (3). A copy at version 2
//! receives `a` without a value. If the tombstone is dropped by then, the watermark is 3, and the
//! copy receives `b` alone, as the whole state.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::id::Peer;
use crate::payload::Payload;

/// Longest key, in bytes.
pub const KEY_BYTES_MAX: usize = 128;
/// Longest value, in bytes.
pub const VALUE_BYTES_MAX: usize = 4096;
/// Keys one node may have.
pub const NODE_KEYS_MAX: usize = 64;
/// Bytes that the keys and values of one node may have together.
pub const NODE_BYTES_MAX: usize = 16 * 1024;
/// Keys with this prefix belong to Quorate itself; the host can neither write nor list them.
pub const RESERVED_PREFIX: &str = "quorate/";
/// Tombstones that an owner keeps.
pub const TOMBSTONES_MAX: usize = 48;
/// Bytes of the largest state on the wire: the host's keys and values, the reserved keys and all
/// tombstones. One message has room for it.
pub const STATE_BYTES_MAX: usize = 32 * 1024;
/// Bytes of an entry on the wire beside its key and value.
const ENTRY_BYTES: usize = 25;

/// What one boot of a node wrote about itself, as of a version.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeState {
    /// The boot that wrote it.
    pub owner: Peer,
    /// The owner's writes so far.
    pub version: u64,
    /// The version of the last tombstone that was dropped; 0 if there is none.
    pub watermark: u64,
    /// The last write of each key.
    pub entries: BTreeMap<String, Entry>,
}

/// The last write of a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Entry {
    /// The owner's version of the write.
    pub version: u64,
    /// The value; `None` for a tombstone.
    pub value: Option<Payload>,
}

/// A delta that brings a copy of a node's state up to date.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Update {
    /// The copy must have this version or a later one. With 0 the update replaces any copy.
    pub since: u64,
    /// The state, without the entries up to `since`.
    pub state: NodeState,
}

impl NodeState {
    /// The state of a boot that has written nothing.
    pub(super) fn new(owner: Peer) -> NodeState {
        NodeState {
            owner,
            version: 0,
            watermark: 0,
            entries: BTreeMap::new(),
        }
    }

    /// The value of a key.
    pub(super) fn value(&self, key: &str) -> Option<&Payload> {
        self.entries.get(key)?.value.as_ref()
    }

    /// The keys that have another value in `old`, or in only one of the two, in order.
    pub(super) fn keys_changed_from<'a>(&'a self, old: &'a NodeState) -> Vec<&'a String> {
        let values = |state: &'a NodeState| {
            let entries = state.entries.iter();
            entries.filter_map(|(key, entry)| Some((key, entry.value.as_ref()?)))
        };
        let (mut old, mut changed) = (values(old).peekable(), Vec::new());
        for (key, value) in values(self) {
            while let Some((deleted, _)) = old.next_if(|(other, _)| *other < key) {
                changed.push(deleted);
            }
            if old.next_if(|(other, _)| *other == key) != Some((key, value)) {
                changed.push(key);
            }
        }
        changed.extend(old.map(|(deleted, _)| deleted));
        changed
    }

    /// Bytes of all entries on the wire.
    pub(super) fn bytes(&self) -> usize {
        let bytes = |(key, entry): (&String, &Entry)| {
            ENTRY_BYTES + key.len() + entry.value.as_ref().map_or(0, |value| value.len())
        };
        self.entries.iter().map(bytes).sum()
    }

    /// The owner writes a key, or deletes it with `None`.
    pub(super) fn write(&mut self, key: String, value: Option<Payload>) {
        self.version = self.version.saturating_add(1);
        let version = self.version;
        self.entries.insert(key, Entry { version, value });
        let entries = self.entries.values();
        let tombstones = entries.filter(|entry| entry.value.is_none());
        let versions = tombstones.map(|entry| entry.version);
        if versions.clone().count() > TOMBSTONES_MAX
            && let Some(oldest) = versions.min()
        {
            self.drop_tombstones(oldest);
        }
    }

    /// Drops the tombstones up to `watermark`.
    pub(super) fn drop_tombstones(&mut self, watermark: u64) {
        self.watermark = watermark;
        self.entries
            .retain(|_, entry| entry.value.is_some() || entry.version > watermark);
    }

    /// The update for a copy at `version`.
    pub(super) fn since(&self, version: u64) -> Update {
        let since = if version < self.watermark { 0 } else { version };
        let newer = self.entries.iter().filter(|(_, it)| it.version > since);
        let entries = newer.map(|(key, it)| (key.clone(), it.clone())).collect();
        let state = NodeState { entries, ..*self };
        Update { since, state }
    }

    /// Brings this copy up to date. An update that is not newer, or that leaves a gap, changes
    /// nothing.
    pub(super) fn apply(&mut self, update: Update) {
        let Update { since, state } = update;
        if state.version <= self.version || since > self.version {
            return;
        }
        if since == 0 {
            self.entries.clear();
        }
        self.entries.extend(state.entries);
        self.version = state.version;
        self.drop_tombstones(state.watermark);
    }

    /// Whether an honest owner can have such a state.
    pub(super) fn is_within_bounds(&self) -> bool {
        self.bytes() <= STATE_BYTES_MAX && self.entries.keys().all(|key| check_key(key).is_ok())
    }

    /// Whether the host may write a key of this state.
    pub(super) fn check_write(&self, key: &str, value: &Payload) -> Result<(), StateRefused> {
        check_key(key)?;
        check_not_reserved(key)?;
        if value.len() > VALUE_BYTES_MAX {
            return Err(StateRefused::Value { len: value.len() });
        }
        let (mut keys, mut len) = (1, key.len() + value.len());
        for (other, entry) in &self.entries {
            if let Some(value) = &entry.value
                && other != key
                && check_not_reserved(other).is_ok()
            {
                keys += 1;
                len += other.len() + value.len();
            }
        }
        if keys > NODE_KEYS_MAX {
            return Err(StateRefused::NodeKeys);
        }
        if len > NODE_BYTES_MAX {
            return Err(StateRefused::NodeBytes { len });
        }
        Ok(())
    }
}

fn check_key(key: &str) -> Result<(), StateRefused> {
    let is_sound =
        !key.is_empty() && key.len() <= KEY_BYTES_MAX && !key.chars().any(char::is_control);
    is_sound.ok_or(StateRefused::Key)
}

/// Refuses the keys that belong to Quorate itself.
pub(super) fn check_not_reserved(key: &str) -> Result<(), StateRefused> {
    let is_reserved = key.starts_with(RESERVED_PREFIX);
    (!is_reserved).ok_or(StateRefused::Reserved)
}

/// Why a write of the host is refused.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum StateRefused {
    /// A key has 1 to [`KEY_BYTES_MAX`] bytes, none of them a control character.
    #[error("a key has 1 to {KEY_BYTES_MAX} bytes, none of them a control character")]
    Key,
    /// The key begins with [`RESERVED_PREFIX`], or is that of a report for a role.
    #[error("keys that begin with {RESERVED_PREFIX} or role/ are reserved")]
    Reserved,
    /// The value is longer than [`VALUE_BYTES_MAX`].
    #[error("the value has {len} bytes, at most {VALUE_BYTES_MAX} are allowed")]
    Value {
        /// The length of the value, in bytes.
        len: usize,
    },
    /// This node has [`NODE_KEYS_MAX`] keys already.
    #[error("this node has {NODE_KEYS_MAX} keys already; delete one first")]
    NodeKeys,
    /// The keys and values of this node would have more than [`NODE_BYTES_MAX`] bytes.
    #[error(
        "the keys and values of this node would have {len} bytes, at most {NODE_BYTES_MAX} are \
         allowed"
    )]
    NodeBytes {
        /// Their total size after the write, in bytes.
        len: usize,
    },
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::vec;

    use super::*;
    use crate::id::NodeId;
    use crate::seed::{Seed, Stream};

    fn written(writes: &[(&str, Option<&str>)]) -> NodeState {
        let node = NodeId(1);
        let mut state = NodeState::new(Peer { node, boot: 1 });
        for (key, value) in writes {
            let value = value.map(|value| Payload::copy_from(value.as_bytes()));
            state.write((*key).into(), value);
        }
        state
    }

    /// The example of the module.
    #[test]
    fn a_copy_below_the_tombstone_watermark_receives_the_whole_state() {
        let mut owner = written(&[("a", Some("x")), ("b", Some("y"))]);
        let copy = owner.clone();
        owner.write("a".into(), None);
        let update = owner.since(copy.version);
        assert!(update.since == 2 && update.state.entries.keys().eq(["a"]));
        owner.drop_tombstones(3);
        let update = owner.since(copy.version);
        assert!(update.since == 0 && update.state.entries.keys().eq(["b"]));
        let mut copy = copy;
        copy.apply(update);
        assert_eq!(copy, owner);
    }

    /// Copies take updates from the owner and from each other, early, late, repeated and meant for
    /// another copy.
    #[test]
    fn a_copy_always_equals_what_the_owner_had_at_its_version() {
        let mut random = Seed::from_number(21).stream(Stream::Plan);
        for _ in 0..10 {
            let mut history = vec![written(&[])];
            for number in 0..300 {
                let mut next = history[number].clone();
                let value = random.chance(400);
                let value = value.then(|| Payload::copy_from(&number.to_le_bytes()));
                next.write(format!("k{}", random.below(200)), value);
                history.push(next);
            }
            assert!(history[300].watermark > 0);
            let mut copies = vec![history[0].clone(); 5];
            for _ in 0..200 {
                let source = if random.chance(300) {
                    &history[random.index(301)]
                } else {
                    &copies[random.index(5)]
                };
                let update = source.since(copies[random.index(5)].version);
                let copy = &mut copies[random.index(5)];
                let before = copy.version;
                copy.apply(update);
                assert!(copy.version >= before);
                assert_eq!(*copy, history[usize::try_from(copy.version).unwrap()]);
            }
        }
    }

    #[test]
    fn old_tombstones_are_dropped() {
        let mut state = written(&[("stays", Some("here"))]);
        for number in 0..1_000 {
            state.write(format!("k{number}"), None);
        }
        assert_eq!(state.entries.len(), 1 + TOMBSTONES_MAX);
        assert_eq!(state.watermark, 1_001 - TOMBSTONES_MAX as u64);
        assert!(state.value("stays").is_some());
    }
}
