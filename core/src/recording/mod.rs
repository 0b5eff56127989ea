//! Record and replay: a node is a pure function of its start and of the `(Time, Event)`s it was
//! stepped with.
//!
//! With both, a node can be replayed step by step, in any process on any machine, with the same
//! actions. If something is not deterministic, the fingerprint shows the first step that differs.
//!
//! [`encode_start`], [`Writer`] and [`encode_end`] write a recording, and [`Replay`] and
//! [`replay_recording`] replay it. `docs/recording.md` has the format.
//!
//! Invariants of a recording:
//!
//! * I1: a replay begins at a start of the process: no part of a recording can be replayed without
//!   all earlier parts. A full recording ends, and never drops its beginning.
//! * I2: every event is written before the node is stepped with it, and its check afterwards, so an
//!   event that crashed the node is in the recording.
//! * I3: reading never panics. A torn tail is ignored; damage with intact steps after it is an
//!   error.
//! * I4: recorder and replayer hash the same bytes, produced by frozen codecs, so a difference
//!   comes from the node's actions, not from the platform or the toolchain.
//!
//! Deliberately absent: file I/O (the driver does that), and snapshots of a node's state to begin
//! from.

mod event;
mod fingerprint;
mod replay;
mod writer;

pub use crate::durable::frame::{FRAME_BYTES_MAX, TooLong};
pub use fingerprint::Fingerprint;
pub use replay::{Replay, ReplayError, Replayed, Step, Tail, replay_recording};
pub use writer::{End, FORMAT, Writer, encode_end, encode_start};

use crate::durable::Durable;
use crate::id::Lsn;
use crate::node::{Node, ValidConfig};
use crate::seed::Seed;
use crate::time::Time;

/// The inputs from which a node starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Start {
    /// Its configuration.
    pub config: ValidConfig,
    /// The state that it recovered from disk.
    pub durable: Durable,
    /// The number of the last durable record.
    pub last: Lsn,
    /// The seed of all its random streams.
    pub seed: Seed,
    /// The time of the start.
    pub now: Time,
}

impl Start {
    /// Creates the node from these inputs.
    #[must_use]
    pub fn node(&self) -> Node {
        let (config, durable) = (self.config.clone(), self.durable.clone());
        Node::recover(config, durable, self.last, &self.seed, self.now)
    }
}
