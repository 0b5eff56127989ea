//! The interface that lets the same benchmarks drive our Raft and raft-rs.
//!
//! Both persist instantly, so nothing ever waits for a disk.

use std::time::Duration;

use quorate_core::time::Time;

/// A node's index in its cluster.
pub type Node = usize;

/// Outgoing messages, each with its recipient.
pub type Outbox<M> = Vec<(Node, M)>;

/// The most unacknowledged appends per follower.
pub const IN_FLIGHT: usize = 256;
/// The size limit of one append message.
pub const MESSAGE_BYTES: usize = 1 << 20;

/// What the machines of a cluster are built from.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The number of nodes, all of them voters.
    pub nodes: usize,
    /// The leader's heartbeat interval.
    pub heartbeat: Duration,
    /// The minimum and maximum election timeout.
    pub timeout: (Duration, Duration),
    /// Enables pre-vote and check-quorum in raft-rs. Ours always has both.
    pub has_pre_vote: bool,
    /// The seed of all random choices.
    pub seed: u64,
}

impl Setup {
    /// Heartbeats of 50 ms, timeouts of 150 to 300 ms, with pre-vote and check-quorum.
    pub fn lan(nodes: usize, seed: u64) -> Setup {
        Setup {
            nodes,
            heartbeat: Duration::from_millis(50),
            timeout: (Duration::from_millis(150), Duration::from_millis(300)),
            has_pre_vote: true,
            seed,
        }
    }
}

/// One node of a Raft implementation.
pub trait Machine: Sized {
    /// The messages between nodes.
    type Message;

    /// Its name in the figures.
    const NAME: &'static str;

    /// Starts with an empty log.
    fn new(node: Node, setup: &Setup) -> Self;

    /// When `tick` must be called next.
    fn due(&self) -> Option<Time>;

    /// Fires the timers that are due.
    fn tick(&mut self, now: Time);

    /// A message arrives.
    fn receive(&mut self, now: Time, from: Node, message: Self::Message);

    /// Reports that the connection to `peer` broke.
    fn peer_down(&mut self, now: Time, peer: Node);

    /// A leader appends a command.
    fn propose(&mut self, now: Time, data: &[u8]);

    /// Appends the messages produced since the last call to `outbox`.
    fn flush(&mut self, outbox: &mut Outbox<Self::Message>);

    fn is_leader(&self) -> bool;

    /// The current term.
    fn term(&self) -> u64;

    /// The commit index.
    fn commit(&self) -> u64;
}
