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

/// Round trip and bandwidth of the path to a peer, measured from acknowledgements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PathMeasurement {
    /// The round-trip time of the last acknowledged segment.
    pub round_trip: Duration,
    /// The rate at which segments were acknowledged: the mean if saturated, else the highest.
    pub bytes_per_second: u64,
    /// The sender filled the congestion window and had more to send, so the path limits the rate.
    pub is_saturated: bool,
}
