//! Mutants: deliberate bugs that the simulator's checkers must catch. A checker that catches none
//! proves nothing.
//!
//! This file lists the mutants inside the core; the simulator's faulty hosts are the others. In
//! production code a mutant is only a `mutant!(Name)`, which is true while that mutant is active.
//! Each has one call, except `NoDedup` and `TwoGrantsUnderWay`: two places uphold their rules.
//!
//! One mutant at a time is active, in the thread that runs the simulation. Without the feature
//! `mutants` the macro is the constant `false`, and the rest of this file is not compiled.

/// Whether the mutant of that name is active.
#[cfg(not(feature = "mutants"))]
macro_rules! mutant {
    ($name:ident) => {
        false
    };
}

/// Whether the mutant of that name is active.
#[cfg(feature = "mutants")]
macro_rules! mutant {
    ($name:ident) => {
        $crate::mutant::is_active($crate::mutant::Mutant::$name)
    };
}

#[cfg(feature = "mutants")]
pub(crate) use list::is_active;
#[cfg(feature = "mutants")]
pub use list::{Mutant, activate};

#[cfg(feature = "mutants")]
mod list {
    use core::cell::Cell;

    std::thread_local! {
        static ACTIVE: Cell<Option<Mutant>> = const { Cell::new(None) };
    }

    /// From now on this mutant alone is active in the machines that this thread steps; with `None`
    /// they work as they should.
    pub fn activate(mutant: Option<Mutant>) {
        ACTIVE.set(mutant);
    }

    pub(crate) fn is_active(mutant: Mutant) -> bool {
        ACTIVE.get() == Some(mutant)
    }

    macro_rules! mutants {
        ($($(#[doc = $about:literal])+ $variant:ident => $name:literal,)+) => {
            /// A mutant.
            #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
            pub enum Mutant {
                $($(#[doc = $about])+ $variant,)+
            }

            impl Mutant {
                /// All mutants.
                pub const ALL: &[Mutant] = &[$(Mutant::$variant,)+];

                /// Its name, for the command line and for plans.
                #[must_use]
                pub const fn name(self) -> &'static str {
                    match self {
                        $(Mutant::$variant => $name,)+
                    }
                }

                /// What is wrong with it, in a sentence.
                #[must_use]
                pub const fn about(self) -> &'static str {
                    match self {
                        $(Mutant::$variant => concat!($($about),+),)+
                    }
                }

                /// The mutant of that name.
                #[must_use]
                pub fn find(name: &str) -> Option<Mutant> {
                    Mutant::ALL.iter().copied().find(|mutant| mutant.name() == name)
                }
            }
        };
    }

    mutants! {
        /// A granted vote leaves before it is durable.
        VoteBeforeDurable => "vote-before-durable",
        /// A granted vote is never made durable.
        VoteNotPersisted => "vote-not-persisted",
        /// A leader without any answers keeps leading.
        NoQuorumCheck => "no-quorum-check",
        /// A second change of the voters begins before the first is committed.
        ChangesOverlap => "changes-overlap",
        /// During a change of the voters the new ones alone elect.
        ElectedByNewVotersAlone => "elected-by-new-voters-alone",
        /// A voter leaves the cluster without handing over its vote.
        LeavesWithVote => "leaves-with-vote",
        /// The next node restarts before the last one is back.
        RestartHurries => "restart-hurries",
        /// An entry of an earlier term is committed by counting.
        CommitOldTerm => "commit-old-term",
        /// A leader commits only what every voter holds.
        CommitWaitsForAll => "commit-waits-for-all",
        /// A leader counts on its lease for longer than its voters keep their promise.
        LeaseOutlivesPromise => "lease-outlives-promise",
        /// A replica of the host's state applies entries whose effect it holds already.
        MachineRepeatsEntries => "machine-repeats-entries",
        /// A snapshot leaves out which requests have taken effect.
        SnapshotForgetsClients => "snapshot-forgets-clients",
        /// A node with a new log bootstraps the cluster before all initial voters have answered.
        BootstrapsUnasked => "bootstraps-unasked",
        /// A follower cuts its log where a repeated message begins.
        TruncatesOnDuplicate => "truncates-on-duplicate",
        /// A refutation does not raise the incarnation above the suspicion.
        RefutesWithoutRising => "refutes-without-rising",
        /// A node accepts its own death.
        BelievesOwnDeath => "believes-own-death",
        /// An old "alive" overrides a suspicion or a death of the same incarnation.
        OldAliveResurrects => "old-alive-resurrects",
        /// A member that answers is declared dead because others say so.
        BelievesOthersOverAnswers => "believes-others-over-answers",
        /// A node takes any number of members that have never been in contact with it.
        TakesAllHearsay => "takes-all-hearsay",
        /// A node asks the leader about reads before the level that brings this is in force.
        ForwardsReadsEarly => "forwards-reads-early",
        /// A repeated request takes effect again.
        NoDedup => "no-dedup",
        /// A refusal for a stale epoch answers every retry of the request.
        RemembersStaleRefusals => "remembers-stale-refusals",
        /// A write is accepted under any epoch.
        WriteWithoutEpochCheck => "write-without-epoch-check",
        /// A role is granted whatever its epoch is.
        GrantWithoutCompareAndSet => "grant-without-compare-and-set",
        /// What waits for a connection has no bound.
        OutboxUnbounded => "outbox-unbounded",
        /// A role is granted again while a grant of it is under way.
        TwoGrantsUnderWay => "two-grants-under-way",
        /// An owner writes again under the version of its last write.
        StateVersionReused => "state-version-reused",
        /// A node that reaches all members again does not withdraw its list of unreachable ones.
        UnreachableNeverWithdrawn => "unreachable-never-withdrawn",
        /// A connection delivers a message twice.
        DeliversTwice => "delivers-twice",
        /// A connection sends the least urgent first.
        PriorityInverted => "priority-inverted",
        /// A connection that takes over does not send again what is not acknowledged.
        ForgetsOnReconnect => "forgets-on-reconnect",
        /// What a stream's reader has not read counts against all messages of the class.
        StreamsShareCredit => "streams-share-credit",
        /// Bulk whose turn it is goes on until none of it waits.
        BulkKeepsItsTurn => "bulk-keeps-its-turn",
        /// A session is saved before the backup has it.
        SavesWithoutBackup => "saves-without-backup",
        /// A session takes what a former holder saves.
        SavesForFormerHolder => "saves-for-former-holder",
        /// A bucket of sessions switches over before its replicas have all sessions.
        SwitchoverBeforeCopies => "switchover-before-copies",
    }
}
