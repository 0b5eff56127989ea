//! The messages of gossip; each has a type code in `wire`.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::state::Update;
use crate::id::Peer;

/// A message from the gossip of one node to that of another.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// Opens a comparison of all versions.
    Digest(Digest),
    /// Continues the comparison when the digests differ.
    PartHashes(PartHashes),
    /// Lists the versions that the sender holds.
    Summary(Summary),
    /// Carries the writes that the receiver lacks.
    Updates(Updates),
}

/// A hash of all versions that the sender holds. No reply means that the receiver's is equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Digest {
    /// The root of the sender's hash tree.
    pub root: u64,
}

/// The hash of each part of the sender's hash tree.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PartHashes {
    /// In order of the parts.
    pub hashes: Vec<u64>,
}

/// Versions that the sender holds. The receiver sends updates where the sender is behind, and
/// replies with a summary of its own where it is behind itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Summary {
    /// Parts of the hash tree that are listed completely, one bit each. The sender holds no state
    /// of unlisted nodes in these parts.
    pub parts: u64,
    /// The version of each node's state.
    pub versions: BTreeMap<Peer, u64>,
}

/// The writes that the receiver lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Updates {
    /// One for each node.
    pub updates: Vec<Update>,
    /// Not all updates fit into this message, so the receiver compares again at once.
    pub more: bool,
}
