//! A backup: the replicated state of a cluster as one file, from which another cluster can begin.
//!
//! ```text
//! magic   8 bytes   "QUORBAK" and the format, 1
//! head              a frame (see `frame`), numbered by the last entry that the state covers; its
//!                   body names the cluster and the snapshot, through the codec
//! state             the bytes of the snapshot (see `snapshot_encoding`), whose length and
//!                   checksum the head names
//! ```
//!
//! Later versions read this format, and older ones refuse a later format.

use alloc::vec::Vec;

use super::frame::{self, Frame};
use super::snapshot_encoding::{self, SnapshotError};
use crate::id::ClusterId;
use crate::payload::Payload;
use crate::raft::{Assembly, Snapshot, SnapshotMeta};
use crate::sum;
use crate::wire::codec;

const MAGIC: &[u8] = b"QUORBAK";
const FORMAT: u8 = 1;

/// The replicated state of a cluster: the control state and those of the host's state machines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// The cluster that it was taken from.
    pub cluster: ClusterId,
    /// The state, with the index and term of its last entry.
    pub snapshot: Snapshot,
}

/// Why bytes cannot be used as a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The bytes do not begin like a backup.
    #[error("not a backup that `quorate backup` made")]
    NoBackup,
    /// A newer version wrote them, in this format.
    #[error("the backup has format {0}, this version reads {FORMAT}; a newer version wrote it")]
    Format(u8),
    /// The backup is truncated or damaged.
    #[error("the backup is damaged, or was copied in part: its checksum does not match")]
    Damaged,
    /// This version cannot read the state in the backup.
    #[error("{0}")]
    Unreadable(SnapshotError),
}

impl Backup {
    /// Encodes the backup as the contents of a file.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (meta, state) = (self.snapshot.meta(), self.snapshot.state());
        let (head, mut bytes) = ((&self.cluster, meta), [MAGIC, &[FORMAT]].concat());
        // A name and a set of voters always fit into a frame.
        let _fits = frame::append(meta.index.0, &head, sum::crc32c, &mut bytes);
        bytes.extend_from_slice(state);
        bytes
    }

    /// Decodes a backup, and checks that this version can read its state.
    ///
    /// # Errors
    /// [`BackupError`]. No input causes a panic.
    pub fn decode(bytes: &[u8]) -> Result<Backup, BackupError> {
        let rest = bytes.strip_prefix(MAGIC).ok_or(BackupError::NoBackup)?;
        let (format, rest) = rest.split_first().ok_or(BackupError::Damaged)?;
        if *format != FORMAT {
            return Err(BackupError::Format(*format));
        }
        let frame = Frame::read(rest, sum::crc32c).ok_or(BackupError::Damaged)?;
        let head = codec::decode::<(ClusterId, SnapshotMeta)>(frame.body());
        let (cluster, meta) = head.map_err(|_| BackupError::Damaged)?;
        let state = Payload::copy_from(&rest[frame.len()..]);
        let snapshot = Snapshot::new(meta.index, meta.term, meta.voters.clone(), state);
        if *snapshot.meta() != meta || Assembly::of(&meta).is_none() {
            return Err(BackupError::Damaged);
        }
        snapshot_encoding::read(&snapshot).map_err(BackupError::Unreadable)?;
        Ok(Backup { cluster, snapshot })
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::{BTreeMap, BTreeSet};
    use alloc::format;
    use alloc::string::String;

    use super::*;
    use crate::control::State;
    use crate::id::{LogIndex, NodeId, Term};

    fn backup() -> Backup {
        backup_at(LogIndex(7))
    }

    fn backup_at(index: LogIndex) -> Backup {
        let voters = BTreeSet::from([NodeId(1), NodeId(2)]);
        let control = snapshot_encoding::encode(&State::empty_at(index));
        let state = snapshot_encoding::join(&control, &BTreeMap::new());
        Backup {
            cluster: ClusterId::new("prod-a").unwrap(),
            snapshot: Snapshot::new(index, Term(3), voters, state),
        }
    }

    #[test]
    fn backup_keeps_its_bytes() {
        let bytes = backup().encode();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, GOLDEN);
        assert_eq!(Backup::decode(&bytes), Ok(backup()));
    }

    /// Magic and format; length, checksum and number of the head; the cluster; entry, term, voters,
    /// length and checksum of the state; the state.
    const GOLDEN: &str = concat!(
        "51554f5242414b01",
        "42000000",
        "caaa0556",
        "0700000000000000",
        "060000000000000070726f642d61",
        "0700000000000000",
        "0300000000000000",
        "020000000000000001000000000000000200000000000000",
        "1400000000000000",
        "e7921115",
        "0c00000000000000",
        "010000000700000000000000",
    );

    #[test]
    fn backup_that_leaves_no_index_for_further_entries_is_refused() {
        let bytes = backup_at(LogIndex(u64::MAX - 2)).encode();
        assert_eq!(Backup::decode(&bytes), Err(BackupError::Damaged));
    }

    #[test]
    fn any_damage_is_noticed() {
        let bytes = backup().encode();
        for len in 0..bytes.len() {
            assert!(Backup::decode(&bytes[..len]).is_err(), "cut to {len}");
        }
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Backup::decode(&flipped).is_err(), "bit {bit}");
        }
        let mut newer = bytes;
        newer[7] = 2;
        assert_eq!(Backup::decode(&newer), Err(BackupError::Format(2)));
    }
}
