//! Mutants: deliberate bugs that the simulator's checkers must catch. A checker that catches none
//! proves nothing.
//!
//! This file lists the mutants inside the core; the simulator defines more, as faulty hosts. In
//! production code a mutant is one `mutant!(Name)`, which is true while that mutant is active.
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

    /// Activates this mutant alone in the state machines that this thread steps. `None` restores
    /// the correct behaviour.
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

                /// A one-sentence description of the bug.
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
        /// A second change of the voters begins before the first is committed.
        ChangesOverlap => "changes-overlap",
        /// A voter leaves the cluster without handing over its vote.
        LeavesWithVote => "leaves-with-vote",
        /// An entry of an earlier term is committed by counting.
        CommitOldTerm => "commit-old-term",
        /// A leader counts on its lease for longer than its voters keep their promise.
        LeaseOutlivesPromise => "lease-outlives-promise",
        /// An old "alive" overrides a suspicion or a death of the same incarnation.
        OldAliveResurrects => "old-alive-resurrects",
        /// A node accepts any number of members that have never been in contact with it.
        TakesAllHearsay => "takes-all-hearsay",
        /// A refusal for a stale epoch is cached, and returned for every retry of the request.
        RemembersStaleRefusals => "remembers-stale-refusals",
        /// A write is accepted under any epoch.
        WriteWithoutEpochCheck => "write-without-epoch-check",
        /// A role is granted whatever its epoch is.
        GrantWithoutCompareAndSet => "grant-without-compare-and-set",
        /// The queue of messages that wait for a connection is unbounded.
        OutboxUnbounded => "outbox-unbounded",
        /// A node that reaches all members again does not withdraw its list of unreachable ones.
        UnreachableNeverWithdrawn => "unreachable-never-withdrawn",
        /// A connection delivers a message twice.
        DeliversTwice => "delivers-twice",
        /// A new connection does not retransmit the unacknowledged messages of the old one.
        ForgetsOnReconnect => "forgets-on-reconnect",
        /// The unread data of one stream uses up the credit of all messages of its class.
        StreamsShareCredit => "streams-share-credit",
        /// Bulk traffic keeps its turn until its queue is empty.
        BulkKeepsItsTurn => "bulk-keeps-its-turn",
    }
}
