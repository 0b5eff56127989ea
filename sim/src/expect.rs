//! Expectations: what one scenario must achieve, in addition to the invariants of every run.
//!
//! `simulation::expectations` evaluates them.

use quorate_core::membership::State;

use crate::plan::Who;
use crate::span::Span;
use crate::words::words;

/// One expectation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expectation {
    /// What must hold.
    pub claim: Claim,
    /// The time of the event that it follows. Anything earlier does not count.
    pub since: Span,
    /// When it must hold.
    pub when: When,
}

/// When a claim must hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// At some moment within this time after the event it follows.
    Within(Span),
    /// At this moment of the run.
    By(Span),
    /// All the time from the event it follows to this moment.
    Until(Span),
}

/// A condition on the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Claim {
    /// A counter, since the beginning of the run.
    Count(Count, Compare, u64),
    /// The longest time between two acknowledged writes.
    Gap(Compare, Span),
    /// Some node, or the named one, leads, and a majority of the voters that it can reach follows
    /// it.
    Leader(Option<Who>),
    /// No node leads in that sense.
    NoLeader,
    /// The node that led before the event still leads, and no other has led since.
    SameLeader,
    /// A node leads that did not lead before the event.
    NewLeader,
    /// The observers see a node in this state; `Alive` refers to its current boot.
    Belief(State, Who, Observers),
    /// Since the event, no node has moved the named node, or any node, to this state.
    Never(State, Option<Who>),
    /// Every running node sees exactly the running nodes as alive, in their current boots.
    Converged,
    /// A node's process is in this state.
    Process(Process, Who),
    /// Host messages from the first node to the second take this route.
    Route(Who, Who, RouteKind),
    /// The command given at the event has succeeded.
    Answered,
    /// That command was refused, with a reason that contains this text if one is given.
    Refused(Option<String>),
}

words! {
    /// A counter of a run.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Count {
        /// The highest term any node has been in.
        Terms = "terms",
        /// Terms that had a leader.
        Leaders = "leaders",
        /// Distinct acknowledged writes.
        Acknowledged = "acknowledged",
        /// Acknowledged writes that a running node lacks although it has applied past them.
        Lost = "acknowledged lost",
        /// Writes refused because their epoch was stale.
        Stale = "stale refused",
        /// Times a node suspected another.
        Suspicions = "suspicions",
        /// Times a node declared another dead.
        Deaths = "deaths",
        /// Sessions that a client found lost after one of its requests had been answered.
        SessionsLost = "sessions lost",
        /// Requests in sessions that were saved, as far as their host has learned.
        SessionsSaved = "sessions saved",
        /// Transactions whose coordinator has reported a commit.
        TransactionsCommitted = "transactions committed",
        /// Rolling restarts that ended with all their nodes restarted and healthy.
        RollingRestarts = "rolling restarts",
    }
}

words! {
    /// How two numbers must relate.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Compare {
        /// At most.
        AtMost = "<=",
        /// At least.
        AtLeast = ">=",
        /// Less.
        Below = "<",
        /// More.
        Above = ">",
        /// Equal.
        Equal = "=",
    }
}

impl Compare {
    /// Whether `found` relates to `wanted` in this way.
    #[must_use]
    pub fn holds<T: Ord>(self, found: T, wanted: T) -> bool {
        match self {
            Compare::AtMost => found <= wanted,
            Compare::AtLeast => found >= wanted,
            Compare::Below => found < wanted,
            Compare::Above => found > wanted,
            Compare::Equal => found == wanted,
        }
    }
}

/// The scenario keyword for a member state.
#[must_use]
pub fn belief(state: State) -> &'static str {
    match state {
        State::Alive => "alive",
        State::Suspect => "suspected",
        State::Dead => "dead",
        State::Left => "left",
    }
}

/// The nodes whose member lists a claim is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observers {
    /// Every other running node.
    Everywhere,
    /// At least one of them.
    Somewhere,
    /// The named node.
    On(Who),
}

/// A route between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteKind {
    /// A direct connection.
    Direct,
    /// Through any relay.
    Relayed,
    /// Through this relay.
    Through(Who),
}

words! {
    /// The state of a node's process.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Process {
        /// It runs.
        Running = "running",
        /// It is not running.
        Down = "down",
        /// It has left the cluster voluntarily.
        Gone = "gone",
        /// It has halted permanently because its disk failed.
        Halted = "halted",
        /// It refused to start because its log is damaged.
        Corrupt = "corrupt",
    }
}

impl Expectation {
    /// The default timing: until the end for claims that nothing changes, otherwise at the end.
    #[must_use]
    pub fn default_when(claim: &Claim, end: Span) -> When {
        if let Claim::SameLeader | Claim::Never(..) = claim {
            When::Until(end)
        } else {
            When::By(end)
        }
    }

    /// The time by which the expectation is decided.
    #[must_use]
    pub fn deadline(&self) -> Span {
        match self.when {
            When::Within(span) => self.since.plus(span),
            When::By(at) | When::Until(at) => at,
        }
    }

    /// A count at the end of a run.
    #[must_use]
    pub fn count(count: Count, compare: Compare, number: u64, end: Span) -> Expectation {
        Expectation {
            claim: Claim::Count(count, compare, number),
            since: Span::ZERO,
            when: When::By(end),
        }
    }
}
