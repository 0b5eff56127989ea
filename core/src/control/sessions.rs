//! Which node holds the sessions of each bucket, and which one keeps a copy.
//!
//! A session belongs to one of [`BUCKETS`] buckets by its id. The log names the owner of each
//! bucket and its backup, so 10 000 sessions of a dead node move with an entry or two. The sessions
//! themselves never pass through the log.
//!
//! Example: entry 40 places bucket 7 on n1 with n2 as its backup. n1 dies. Entry 55 makes n2 the
//! owner and n3 the backup. n2 has held its copy since entry 40, so it continues from that copy; n3
//! starts empty at 55. If n1 is still alive, it writes under epoch 40, and n2 refuses that.
//!
//! n1 restarts and holds nothing, so the leader spreads the buckets. Entry 70 makes n1 the target
//! of bucket 7. n2 copies the sessions to n1, while n3 stays the backup. Then n2 proposes entry 71,
//! which makes n1 the backup. If the target is the backup already, the two change places instead.
//!
//! * I1: a bucket changes only under its epoch in force; its next epoch is that of the entry.
//! * I2: owner and backup are two nodes. The target is the backup or a third node.
//! * I3: a node that was not a replica for a while starts with an empty bucket; `since` shows that.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::id::{Epoch, Peer};
use crate::wire::codec;

/// Buckets of sessions.
pub const BUCKETS: u16 = 1024;
/// Buckets that one command changes.
pub const PLACED_MAX: usize = 256;
/// Bytes of an entry apart from its buckets, at most.
const ENTRY_MARGIN: usize = 80;

/// A process that holds the sessions of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Replica {
    /// The boot that holds them in memory.
    pub peer: Peer,
    /// The entry since which it holds them without a gap.
    pub since: Epoch,
}

/// A bucket of sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Bucket {
    /// The epoch in force.
    pub epoch: Epoch,
    /// The owner, which serves its sessions.
    pub owner: Replica,
    /// The backup, which copies each session and takes over when the owner is gone.
    pub backup: Option<Replica>,
    /// Where the bucket is moving. Once the target has every session, it becomes the backup, or the
    /// owner if it is the backup already.
    pub target: Option<Replica>,
}

impl Bucket {
    /// The replica of a process, if it is the owner, the backup or the target.
    #[must_use]
    pub fn replica(&self, peer: Peer) -> Option<Replica> {
        self.replicas().find(|it| it.peer == peer)
    }

    /// The replicas that get copies from the owner: the backup, and a target that is a third node.
    pub fn receivers(&self) -> impl Iterator<Item = Replica> + use<> {
        self.backup.into_iter().chain(self.next_backup())
    }

    /// The target, unless it is the backup already.
    fn next_backup(&self) -> Option<Replica> {
        self.target.filter(|it| Some(*it) != self.backup)
    }

    /// The owner, the backup and the target, in the order of [`BucketCounts`].
    fn replicas(&self) -> impl Iterator<Item = Replica> {
        let others = self.backup.into_iter().chain(self.target);
        [self.owner].into_iter().chain(others)
    }
}

/// Whether these processes can be the owner, the backup and the target of one bucket (I2).
fn are_apart(owner: Peer, backup: Option<Peer>, target: Option<Peer>) -> bool {
    let Some(backup) = backup else {
        return target.is_none();
    };
    let is_third = |it: Peer| it.node != owner.node && it.node != backup.node;
    backup.node != owner.node && target.is_none_or(|it| it == backup || is_third(it))
}

/// How many buckets a process holds, as owner, as backup and as target.
pub type BucketCounts = [usize; 3];
/// The index of the buckets that it owns in [`BucketCounts`].
pub const AS_OWNER: usize = 0;
/// The index of those that it is the backup of.
pub const AS_BACKUP: usize = 1;
/// The index of those that move to it.
pub const AS_TARGET: usize = 2;

/// The new placement of one bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Placement {
    /// The number of the bucket, below [`BUCKETS`].
    pub bucket: u16,
    /// Compare-and-set guard: its epoch, 0 if it was never placed.
    pub expected: Epoch,
    /// The new owner.
    pub owner: Peer,
    /// The new backup, if there is a node for it.
    pub backup: Option<Peer>,
    /// Where the bucket is to move. Every placement cancels an earlier move.
    pub target: Option<Peer>,
}

/// A command of the log that places buckets.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SessionCommand {
    /// The cluster holds sessions from now on.
    Start,
    /// Place buckets, at most [`PLACED_MAX`]. A bucket whose epoch has changed is skipped.
    Place {
        /// Their new owners and backups.
        buckets: Vec<Placement>,
    },
    /// The owner of these buckets, at most [`PLACED_MAX`], has copied every session. A target that
    /// is a third node replaces the backup. Otherwise the owner changes places with the backup.
    Switchover {
        /// The present owner.
        from: Peer,
        /// The buckets and their epochs.
        buckets: Vec<(u16, Epoch)>,
    },
}

impl SessionCommand {
    /// Leaves out buckets until the entry has at most `bytes_max` bytes; they are proposed again.
    /// A larger entry would wait for an empty backlog, which steady writes never leave.
    pub(crate) fn shorten(&mut self, bytes_max: usize) {
        fn shorten<T: Serialize>(buckets: &mut Vec<T>, bytes_max: usize) {
            while buckets.len() > 1 && codec::encoded_len(buckets) + ENTRY_MARGIN > bytes_max {
                buckets.truncate(buckets.len() / 2);
            }
        }
        match self {
            SessionCommand::Start => {}
            SessionCommand::Place { buckets } => shorten(buckets, bytes_max),
            SessionCommand::Switchover { buckets, .. } => shorten(buckets, bytes_max),
        }
    }

    pub(super) fn is_within_bounds(&self) -> bool {
        match self {
            SessionCommand::Start => true,
            SessionCommand::Place { buckets } => {
                let is_possible = |it: &Placement| {
                    it.bucket < BUCKETS && are_apart(it.owner, it.backup, it.target)
                };
                buckets.len() <= PLACED_MAX && buckets.iter().all(is_possible)
            }
            SessionCommand::Switchover { buckets, .. } => buckets.len() <= PLACED_MAX,
        }
    }
}

/// The effect of a [`SessionCommand`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SessionEffect {
    /// The cluster holds sessions.
    Started,
    /// This many buckets have changed.
    Placed {
        /// The number of buckets.
        buckets: u16,
    },
}

/// All buckets of sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Buckets {
    pub(super) is_started: bool,
    pub(super) placed: BTreeMap<u16, Bucket>,
    /// How many buckets each process holds.
    holders: BTreeMap<Peer, BucketCounts>,
}

impl Buckets {
    /// Whether the cluster holds sessions.
    #[must_use]
    pub fn is_started(&self) -> bool {
        self.is_started
    }

    /// A bucket, if it was ever placed.
    #[must_use]
    pub fn get(&self, bucket: u16) -> Option<&Bucket> {
        self.placed.get(&bucket)
    }

    /// All buckets that were ever placed.
    #[must_use]
    pub fn all(&self) -> &BTreeMap<u16, Bucket> {
        &self.placed
    }

    /// How many buckets each process holds.
    #[must_use]
    pub fn holders(&self) -> &BTreeMap<Peer, BucketCounts> {
        &self.holders
    }

    fn insert(&mut self, number: u16, bucket: Bucket) {
        let before = self.placed.insert(number, bucket);
        for (part, replica) in bucket.replicas().enumerate() {
            self.holders.entry(replica.peer).or_default()[part] += 1;
        }
        for (part, replica) in before.iter().flat_map(Bucket::replicas).enumerate() {
            if let Some(held) = self.holders.get_mut(&replica.peer) {
                held[part] -= 1;
                if *held == BucketCounts::default() {
                    self.holders.remove(&replica.peer);
                }
            }
        }
    }

    /// The buckets that the entry of this epoch has changed.
    #[must_use]
    pub fn changed_at(&self, epoch: Epoch) -> Vec<(u16, Bucket)> {
        let all = self.placed.iter().map(|(number, it)| (*number, *it));
        all.filter(|(_, it)| it.epoch == epoch).collect()
    }

    pub(super) fn apply(&mut self, epoch: Epoch, command: &SessionCommand) -> SessionEffect {
        let changed = match command {
            SessionCommand::Start => {
                self.is_started = true;
                return SessionEffect::Started;
            }
            SessionCommand::Place { buckets } => {
                buckets.iter().filter(|it| self.place(epoch, it)).count()
            }
            SessionCommand::Switchover { from, buckets } => {
                let switch_over = |it: &&(u16, Epoch)| self.switch_over(epoch, *from, **it);
                buckets.iter().filter(switch_over).count()
            }
        };
        let buckets = u16::try_from(changed).unwrap_or(u16::MAX);
        SessionEffect::Placed { buckets }
    }

    fn place(&mut self, epoch: Epoch, placement: &Placement) -> bool {
        let before = self.placed.get(&placement.bucket);
        if before.map_or(Epoch(0), |it| it.epoch) != placement.expected {
            return false;
        }
        let replica = |peer| {
            // The copy of a cancelled move may be incomplete.
            let held = before.and_then(|it| it.replica(peer));
            let held = held.filter(|it| Some(*it) != before.and_then(Bucket::next_backup));
            held.unwrap_or(Replica { peer, since: epoch })
        };
        let bucket = Bucket {
            epoch,
            owner: replica(placement.owner),
            backup: placement.backup.map(replica),
            target: placement.target.map(replica),
        };
        self.insert(placement.bucket, bucket);
        true
    }

    fn switch_over(&mut self, epoch: Epoch, from: Peer, (number, expected): (u16, Epoch)) -> bool {
        if let Some(mut bucket) = self.placed.get(&number).copied()
            && (bucket.epoch, bucket.owner.peer) == (expected, from)
            && let Some(backup) = &mut bucket.backup
        {
            match bucket.target.take() {
                Some(target) if target != *backup => *backup = target,
                Some(_) | None => core::mem::swap(&mut bucket.owner, backup),
            }
            self.insert(number, Bucket { epoch, ..bucket });
            return true;
        }
        false
    }

    /// Adds a bucket of a snapshot. False if it cannot belong there.
    pub(super) fn add(&mut self, number: u16, bucket: Bucket, applied: Epoch) -> bool {
        let is_next = self.placed.keys().next_back() < Some(&number);
        let [backup, target] = [bucket.backup, bucket.target].map(|it| Some(it?.peer));
        let is_apart = are_apart(bucket.owner.peer, backup, target);
        self.insert(number, bucket);
        is_next && is_apart && number < BUCKETS && bucket.epoch <= applied
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::control::{Command, Refused};
    use crate::id::NodeId;

    fn peer(node: u64) -> Peer {
        let node = NodeId(node);
        Peer { node, boot: 1 }
    }

    fn place(bucket: u16, expected: u64, owner: u64, backup: u64) -> SessionCommand {
        place_moving(bucket, expected, [owner, backup], None)
    }

    fn place_moving(bucket: u16, expected: u64, pair: [u64; 2], to: Option<u64>) -> SessionCommand {
        let placement = Placement {
            bucket,
            expected: Epoch(expected),
            owner: peer(pair[0]),
            backup: Some(peer(pair[1])),
            target: to.map(peer),
        };
        let buckets = vec![placement];
        SessionCommand::Place { buckets }
    }

    fn replica(node: u64, since: u64) -> Replica {
        Replica {
            peer: peer(node),
            since: Epoch(since),
        }
    }

    #[test]
    fn backup_that_takes_over_keeps_its_copy_and_a_new_one_begins_anew() {
        let mut buckets = Buckets::default();
        let placed = |buckets| SessionEffect::Placed { buckets };
        assert_eq!(buckets.apply(Epoch(40), &place(7, 0, 1, 2)), placed(1));
        assert_eq!(buckets.apply(Epoch(55), &place(7, 40, 2, 3)), placed(1));
        let bucket = *buckets.get(7).unwrap();
        assert_eq!(bucket.epoch, Epoch(55));
        assert_eq!(bucket.owner, replica(2, 40));
        assert_eq!(bucket.backup, Some(replica(3, 55)));
        let late = buckets.apply(Epoch(56), &place(7, 40, 1, 2));
        assert_eq!(late, placed(0), "compare-and-set");
        // n1 returns after an absence, so its old copy is discarded.
        buckets.apply(Epoch(60), &place(7, 55, 2, 1));
        assert_eq!(buckets.get(7).unwrap().backup, Some(replica(1, 60)));
        assert_eq!(buckets.changed_at(Epoch(60)).len(), 1);
    }

    #[test]
    fn only_the_owner_hands_a_bucket_over_and_only_to_its_backup() {
        let mut buckets = Buckets::default();
        buckets.apply(Epoch(40), &place(7, 0, 1, 2));
        let switch_over = |from, epoch| SessionCommand::Switchover {
            from: peer(from),
            buckets: vec![(7, Epoch(epoch)), (8, Epoch(epoch))],
        };
        let placed = |buckets| SessionEffect::Placed { buckets };
        assert_eq!(buckets.apply(Epoch(41), &switch_over(2, 40)), placed(0));
        assert_eq!(buckets.apply(Epoch(42), &switch_over(1, 39)), placed(0));
        assert_eq!(buckets.apply(Epoch(43), &switch_over(1, 40)), placed(1));
        let bucket = buckets.get(7).unwrap();
        assert_eq!(bucket.owner, replica(2, 40));
        assert_eq!(bucket.backup, Some(replica(1, 40)));
    }

    #[test]
    fn target_keeps_its_copy_only_if_the_owner_ends_the_move() {
        let mut buckets = Buckets::default();
        buckets.apply(Epoch(40), &place(7, 0, 1, 2));
        buckets.apply(Epoch(41), &place_moving(7, 40, [1, 2], Some(3)));
        let mut cancelled = buckets.clone();
        cancelled.apply(Epoch(42), &place(7, 41, 2, 3));
        assert_eq!(cancelled.get(7).unwrap().backup, Some(replica(3, 42)));
        let (from, moved) = (peer(1), vec![(7, Epoch(41))]);
        let switchover = SessionCommand::Switchover {
            from,
            buckets: moved,
        };
        buckets.apply(Epoch(42), &switchover);
        let replicas: Vec<_> = buckets.get(7).unwrap().replicas().collect();
        assert_eq!(replicas, [replica(1, 40), replica(3, 41)]);
        assert_eq!(buckets.holders().len(), 2);
    }

    #[test]
    fn impossible_placements_are_refused() {
        let check = |it| Command::Sessions(it).check();
        let to_owner = place_moving(7, 0, [1, 2], Some(1));
        assert_eq!(check(to_owner), Err(Refused::OutOfBounds));
        assert_eq!(check(place(7, 0, 1, 1)), Err(Refused::OutOfBounds));
        assert_eq!(check(place(BUCKETS, 0, 1, 2)), Err(Refused::OutOfBounds));
        assert_eq!(check(place(7, 0, 1, 2)), Ok(()));
    }
}
