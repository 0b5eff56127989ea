//! The send schedule and the receive statistics that all urgent-message benchmarks share.

use std::time::Duration;

use super::now_ns;

/// The interval between two urgent messages.
const URGENT_EVERY: Duration = Duration::from_micros(250);

/// The size of an urgent message.
pub const URGENT_BYTES: usize = 64;
/// The size of a bulk message.
pub const BULK_BYTES: usize = 16_000;

/// The latencies of urgent messages, and the total bytes received.
pub struct ReceiveStats {
    latencies: Vec<u64>,
    bytes: usize,
    since: u64,
}

impl ReceiveStats {
    /// Starts measuring now.
    pub fn new() -> ReceiveStats {
        ReceiveStats {
            latencies: Vec::new(),
            bytes: 0,
            since: now_ns(),
        }
    }

    /// Records a message. An urgent one starts with its send time.
    pub fn record(&mut self, body: &[u8]) {
        self.bytes += body.len();
        if body.len() == URGENT_BYTES {
            let (since, _) = body.split_first_chunk().expect("a moment");
            self.latencies.push(now_ns() - u64::from_le_bytes(*since));
        }
    }

    /// Returns the latency of each urgent message in nanoseconds, and the bytes per second.
    pub fn finish(self) -> (Vec<u64>, f64) {
        let took = (now_ns() - self.since) as f64 / 1e9;
        (self.latencies, self.bytes as f64 / took)
    }
}

/// When urgent messages are due.
pub struct Schedule {
    next: u64,
    end: u64,
}

impl Schedule {
    /// Starts a schedule that lasts `span`.
    pub fn new(span: Duration) -> Schedule {
        let now = now_ns();
        Schedule {
            next: now,
            end: now + span.as_nanos() as u64,
        }
    }

    pub fn is_running(&self) -> bool {
        now_ns() < self.end
    }

    /// Returns the next urgent message if it is due, stamped with the current time.
    pub fn due(&mut self) -> Option<[u8; URGENT_BYTES]> {
        let now = now_ns();
        if now < self.next {
            return None;
        }
        self.next += URGENT_EVERY.as_nanos() as u64;
        let mut body = [0; URGENT_BYTES];
        body[..8].copy_from_slice(&now.to_le_bytes());
        Some(body)
    }
}
