//! The memory of a connection and of a session is bounded by the configuration, whatever the
//! hosts send and however slowly they read.

use quorate_core::transport::Config;

use super::Verdict;

/// The most bytes in flight: twice the largest window, since urgent data may exceed it.
const IN_FLIGHT_BYTES_MAX: usize = 32 << 20;
/// The number of priority classes.
const CLASSES: usize = 4;
/// Buffers allocate up to this many times the bytes they hold.
const SLACK: usize = 2;

/// A send was accepted, and the queue of its class went from `before` to `after` bytes. A reply may
/// exceed the bound once.
///
/// # Errors
/// It should have been refused.
pub fn accepted(before: usize, after: usize, is_reply: bool, config: &Config) -> Verdict {
    let max = config.queue_bytes_max;
    must!(
        before == 0 || after <= max || after <= before || is_reply && before < max,
        "{after} bytes are queued in one priority class, but the limit is {max}"
    )
}

/// The most that a session may keep, if no reply is longer than a message may be.
#[must_use]
pub fn session_bytes_max(config: &Config) -> usize {
    let message = config.message_bytes_max.min(config.credit_bytes / 4);
    let waiting = config.queue_bytes_max.max(message);
    SLACK * (CLASSES * (waiting + message) + IN_FLIGHT_BYTES_MAX)
}

/// The most that a connection may keep, if the machines' messages are no longer than a queue.
#[must_use]
pub fn link_bytes_max(config: &Config) -> usize {
    SLACK * 2 * CLASSES * config.queue_bytes_max
}

/// The session or connection named by `what` holds `bytes`.
///
/// # Errors
/// Too many.
pub fn check(what: &str, bytes: usize, max: usize) -> Verdict {
    must!(
        bytes <= max,
        "{what} holds {bytes} bytes, but the limit is {max}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::id::{ClusterId, NodeId};
    use quorate_core::node;

    fn config() -> Config {
        let cluster = ClusterId::new("a").expect("a name");
        let address = ([10, 0, 0, 1], 7000).into();
        node::Config::lan(cluster, NodeId(1), address).transport
    }

    #[test]
    fn a_full_queue_is_accepted_and_one_message_in_an_empty_one() {
        let config = config();
        let max = config.queue_bytes_max;
        assert_eq!(accepted(5, max, false, &config), Ok(()));
        assert_eq!(accepted(0, max + 1, false, &config), Ok(()));
        assert_eq!(accepted(5, max + 1, true, &config), Ok(()), "once");
        let sinks = accepted(max + 5, max + 1, false, &config);
        assert_eq!(sinks, Ok(()));
        assert_eq!(check("it", 7, 7), Ok(()));
    }

    #[test]
    fn memory_beyond_the_bound_is_rejected() {
        let config = config();
        let max = config.queue_bytes_max;
        assert!(accepted(5, max + 1, false, &config).is_err());
        assert!(accepted(max, max + 1, true, &config).is_err());
        assert!(check("it", 8, 7).is_err());
        assert!(session_bytes_max(&config) > link_bytes_max(&config));
    }
}
