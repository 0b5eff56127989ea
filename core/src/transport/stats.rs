//! Counters of one connection, and of a session across all its connections.

use core::time::Duration;

use super::PerClass;
use crate::histogram::Histogram;

/// Counters of one connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Stats {
    /// Bytes handed to the socket.
    pub bytes_sent: u64,
    /// Bytes taken from the socket.
    pub bytes_received: u64,
}

/// Counters of a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct SessionStats {
    /// Numbered frames sent for the first time.
    pub frames_sent: u64,
    /// Numbered frames received for the first time.
    pub frames_received: u64,
    /// Frames retransmitted over another connection.
    pub retries: u64,
    /// Frames received again and not delivered again.
    pub duplicates: u64,
    /// Frames given up without an acknowledgement. They may have arrived.
    pub dropped: u64,
    /// Per class, how long frames waited before they were sent.
    pub queue_delay: PerClass<Histogram>,
}

/// What acknowledgements say of the path to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PathMeasurement {
    /// From sending the last segment that was acknowledged to its acknowledgement.
    pub round_trip: Duration,
    /// The highest rate of late at which segments were acknowledged.
    pub bytes_per_second: u64,
    /// There was always something to send: the path carries no more.
    pub is_saturated: bool,
}
