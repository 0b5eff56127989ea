//! Coverage marks: named situations that a run can reach. A soak that never reaches one proves
//! nothing about it.

use serde::{Serialize, Serializer};

use crate::words::words;

macro_rules! marks {
    ($($(#[doc = $about:literal])+ $mark:ident => $name:literal,)+) => {
        words! {
            /// A coverage mark.
            #[derive(Clone, Copy, Debug, PartialEq, Eq)]
            pub enum Mark {
                $($(#[doc = $about])+ $mark = $name,)+
            }
        }

        impl Mark {
            /// A one-sentence description.
            #[must_use]
            pub const fn about(self) -> &'static str {
                match self {
                    $(Mark::$mark => concat!($($about),+),)+
                }
            }
        }
    };
}

marks! {
    /// A candidate was not elected.
    VoteSplit => "vote-split",
    /// A pre-candidate lost its pre-vote.
    PreVoteRefused => "pre-vote-refused",
    /// A leader stepped down because no majority answered.
    QuorumLost => "quorum-lost",
    /// A leader stepped down because it saw a higher term.
    LeaderDeposed => "leader-deposed",
    /// A change of the voters began.
    ChangeBegun => "change-begun",
    /// A change of the voters ended.
    ChangeEnded => "change-ended",
    /// A leader sent `TimeoutNow` to its transfer target.
    TimeoutNowSent => "timeout-now-sent",
    /// A transfer target campaigned.
    TransferTargetCampaigned => "transfer-target-campaigned",
    /// A leader whose disk stalled found no transfer target in time, and stepped down.
    StalledLeaderSteppedDown => "stalled-leader-stepped-down",
    /// The failure detector or a broken connection made a node campaign.
    ElectionExpedited => "election-expedited",
    /// A leader reported that it had stepped down, which made a node campaign.
    StepDownReceived => "step-down-received",
    /// A node took a snapshot and compacted its log.
    SnapshotTaken => "snapshot-taken",
    /// A follower installed a snapshot from the leader.
    SnapshotInstalled => "snapshot-installed",
    /// A node that lost its disk is rebuilt.
    Rebuilt => "rebuilt",
    /// A follower truncated conflicting entries.
    ConflictCut => "conflict-cut",
    /// A member refuted an accusation.
    Refutation => "refutation",
    /// A running process was declared dead.
    FalseDeath => "false-death",
    /// A new boot of a node was seen before the old one was declared dead.
    BootReplaced => "boot-replaced",
    /// An ack through a relay prevented a suspicion.
    RelaySaved => "relay-saved",
    /// A node kept the older of two duplicate connections.
    DuplicateKeptOld => "duplicate-kept-old",
    /// A node kept the newer of two duplicate connections.
    DuplicateKeptNew => "duplicate-kept-new",
    /// A connection was kept as a spare beside a newer one of the same dialler.
    SpareKept => "spare-kept",
    /// Two nodes without a direct path between them were connected through a third.
    RelayedConnection => "relayed-connection",
    /// A route through a third node was faster than the direct one.
    Detour => "detour",
    /// A half-open connection was closed because it was silent.
    HalfOpenClosed => "half-open-closed",
    /// Messages that waited for a connection were dropped.
    OutboxDropped => "outbox-dropped",
    /// A starting node truncated a torn record.
    TornTail => "torn-tail",
    /// A process crashed between writing a record and sending the messages that waited for it.
    CrashBeforePromise => "crash-before-promise",
    /// A process crashed right after it sent its vote.
    CrashAfterVote => "crash-after-vote",
    /// A paused process resumed with a backlog of events.
    Backlog => "backlog",
    /// A proposal was forwarded to a new leader.
    ProposalResent => "proposal-resent",
    /// A proposal ended with an unknown outcome.
    ProposalUnknown => "proposal-unknown",
    /// A read was confirmed.
    ReadConfirmed => "read-confirmed",
    /// A read was answered by a lease.
    ReadByLease => "read-by-lease",
    /// A read was confirmed at a node that did not lead.
    ReadElsewhere => "read-elsewhere",
    /// A read was refused because no leader was known or too many reads were pending.
    ReadRefused => "read-refused",
    /// A read failed because the leader changed.
    ReadLostLeader => "read-lost-leader",
    /// A read failed because the connection to the leader broke.
    ReadLostConnection => "read-lost-connection",
    /// The leader could not confirm a read for another node.
    ReadRefusedByLeader => "read-refused-by-leader",
    /// A read was refused because the feature level lets only the leader answer.
    ReadTooEarly => "read-too-early",
    /// A read took too long.
    ReadTooLate => "read-too-late",
    /// A leader rejected a proposal because too much was uncommitted.
    ProposalRejected => "proposal-rejected",
    /// A write was refused because its epoch was stale.
    StaleEpochRefused => "stale-epoch-refused",
    /// A role moved off a holder that was gone.
    RoleMoved => "role-moved",
    /// The deletion of a role waited for the lease of its last holder.
    DeletionWaited => "deletion-waited",
    /// A rolling restart gave a node its turn.
    RestartTurn => "restart-turn",
    /// The feature level was raised manually.
    LevelRaised => "level-raised",
    /// A manual raise of the feature level was refused.
    LevelRefused => "level-refused",
    /// A node stopped, because its build does not know the feature level in force.
    OldBuildStopped => "old-build-stopped",
    /// A node found the cluster split into groups.
    SplitSeen => "split-seen",
    /// A node found a partial partition: the cluster is connected, but some links are down.
    BridgeSeen => "bridge-seen",
    /// A node dropped tombstones of its deleted keys.
    TombstoneDropped => "tombstone-dropped",
    /// A node received another node's state.
    StateUpdated => "state-updated",
    /// The state of a dead or former boot was dropped.
    StateForgotten => "state-forgotten",
    /// A slow process handled an event that had been queued.
    SlowTurn => "slow-turn",
    /// A sync was held by a stalled disk.
    DiskStalled => "disk-stalled",
    /// A sync failed and its node halted permanently.
    DiskFailed => "disk-failed",
    /// A node refused to start from a log with a flipped bit.
    BitFlipCaught => "bit-flip-caught",
    /// A machine crashed without closing its connections.
    SilentCrash => "silent-crash",
    /// A connection was broken at both ends.
    ConnectionReset => "connection-reset",
    /// A stalled link delivered its held data in one burst.
    Burst => "burst",
    /// A send ended with an unknown outcome.
    SendUnknown => "send-unknown",
    /// A send waited too long for room in a full queue.
    SendFoundNoRoom => "send-found-no-room",
    /// A request timed out before its reply arrived.
    RequestLate => "request-late",
    /// A reader stopped reading for a while.
    ReaderStopped => "reader-stopped",
    /// A reader refused the rest of a stream.
    StreamRefused => "stream-refused",
    /// A node left the cluster voluntarily.
    Departure => "departure",
    /// A node could not leave, because it still votes or is the only bridge between other nodes.
    DepartureRefused => "departure-refused",
    /// A transfer between hosts took effect.
    TransactionCommitted => "transaction-committed",
    /// A transaction was aborted by participants that had lost contact with its coordinator.
    TransactionResolved => "transaction-resolved",
    /// A client repeated a completed request and received the stored reply.
    SessionReplyRepeated => "session-reply-repeated",
    /// A session was lost with both nodes that held it.
    SessionLost => "session-lost",
    /// An owner finished copying session buckets to their target, and proposed the switchover.
    SessionsMoved => "sessions-moved",
}

/// A set of marks that were hit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Marks(u128);

impl Marks {
    /// Records that a situation occurred.
    pub fn hit(&mut self, mark: Mark) {
        self.0 |= 1 << mark as u32;
    }

    /// Adds the marks of another run.
    pub fn add(&mut self, others: Marks) {
        self.0 |= others.0;
    }

    /// Whether this mark was hit.
    #[must_use]
    pub fn has(self, mark: Mark) -> bool {
        self.0 & (1 << mark as u32) != 0
    }

    /// The number of marks that were hit.
    #[must_use]
    pub fn count(self) -> usize {
        usize::try_from(self.0.count_ones()).unwrap_or(0)
    }

    /// The marks that were not hit.
    pub fn missing(self) -> impl Iterator<Item = Mark> {
        Mark::ALL
            .iter()
            .copied()
            .filter(move |mark| !self.has(*mark))
    }
}

impl Serialize for Marks {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let hit = Mark::ALL.iter().filter(|mark| self.has(**mark));
        to.collect_seq(hit.map(|mark| mark.name()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_of_several_runs_add_up() {
        let (mut one, mut two) = (Marks::default(), Marks::default());
        one.hit(Mark::VoteSplit);
        two.hit(Mark::RoleMoved);
        two.hit(Mark::RoleMoved);
        one.add(two);
        assert!(one.has(Mark::RoleMoved) && one.has(Mark::VoteSplit));
        assert_eq!(
            (one.count(), one.missing().count()),
            (2, Mark::ALL.len() - 2)
        );
        assert!(Mark::ALL.len() <= 128);
    }
}
