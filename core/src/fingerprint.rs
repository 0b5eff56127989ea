//! A Merkle tree (hash tree) over a table with one row per node: two nodes that hold such a table
//! find the rows in which they differ, at a cost that depends on the number of differences.
//!
//! The tree has one level: a root and 64 parts. A node's row belongs to the part that its hashed id
//! names. Example: of 1000 rows, one differs. The roots differ (8 bytes), one of 64 parts differs
//! (512 bytes), and some sixteen rows of that part are compared.
//!
//! A hash is the exclusive or of a number per row, so a change costs no scan and the order of
//! changes does not matter. `membership` hashes the incarnation of each live member, `gossip` the
//! version of each live member's state.

use crate::id::NodeId;

/// Parts of a table that are compared one by one.
pub const PARTS: usize = 64;

/// The hashes of a table.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct MerkleTree {
    parts: [u64; PARTS],
    root: u64,
}

impl Default for MerkleTree {
    fn default() -> MerkleTree {
        MerkleTree {
            parts: [0; PARTS],
            root: 0,
        }
    }
}

impl MerkleTree {
    /// Adds the row of `node` at `version`, or removes it.
    pub(crate) fn toggle(&mut self, node: NodeId, version: u64) {
        let hash = scramble(scramble(node.0) ^ version);
        self.parts[part_of(node)] ^= hash;
        self.root ^= hash;
    }

    /// The hash of the whole table.
    pub(crate) fn root(&self) -> u64 {
        self.root
    }

    /// The hash of each part.
    pub(crate) fn parts(&self) -> &[u64] {
        &self.parts
    }

    /// One bit per part whose hash differs from the other table's.
    pub(crate) fn differing(&self, others: &[u64]) -> u64 {
        let pairs = self.parts.iter().zip(others).enumerate();
        let unequal = pairs.filter(|(_, (ours, theirs))| ours != theirs);
        unequal.fold(0, |mask, (part, _)| mask | 1 << part)
    }
}

/// Whether the row of `node` belongs to one of `parts`, given as one bit each.
pub(crate) fn is_in(parts: u64, node: NodeId) -> bool {
    parts >> part_of(node) & 1 == 1
}

/// The part that a node belongs to.
pub(crate) fn part_of(node: NodeId) -> usize {
    usize::try_from(scramble(node.0) % PARTS as u64).unwrap_or(0)
}

/// Spreads the bits of a number over the whole word (the finalizer of SplitMix64).
pub(crate) const fn scramble(word: u64) -> u64 {
    let mut mixed = word.wrapping_add(0x9E37_79B9_7F4A_7C15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprints_are_equal_exactly_when_the_tables_are() {
        let (mut one, mut two) = (MerkleTree::default(), MerkleTree::default());
        (1..=200).for_each(|node| one.toggle(NodeId(node), 1));
        (1..=200).rev().for_each(|node| two.toggle(NodeId(node), 1));
        assert_eq!(one, two);
        two.toggle(NodeId(7), 1);
        two.toggle(NodeId(7), 2);
        assert_ne!(one.root(), two.root());
        let differing = one.differing(two.parts());
        assert_eq!(differing.count_ones(), 1);
        assert!(is_in(differing, NodeId(7)));
        let used = one.parts.iter().filter(|part| **part != 0).count();
        assert!(used > PARTS / 2, "the rows spread over the parts: {used}");
    }
}
