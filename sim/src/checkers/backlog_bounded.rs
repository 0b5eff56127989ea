//! A leader's uncommitted entries are bounded. Without a majority it commits nothing, while clients
//! keep sending requests.

use quorate_core::id::NodeId;

use super::Verdict;

/// A leader's uncommitted entries as it appends a command, that command included.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    /// The number of entries.
    pub entries: usize,
    /// The bytes of their commands.
    pub bytes: usize,
}

/// A leader has appended a command, for which the limits are multiplied by `times`.
///
/// # Errors
/// The backlog exceeds the limits, so the leader should have refused the command.
pub fn check(node: NodeId, it: Backlog, (entries, bytes): (usize, usize), times: usize) -> Verdict {
    let fits = it.entries <= entries * times && it.bytes <= bytes * times;
    must!(
        it.entries == 1 || fits,
        "{node} accepts a command beyond its backlog limit: {} entries ({} bytes) are uncommitted",
        it.entries,
        it.bytes
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_beyond_the_limit_is_rejected_except_a_single_large_entry() {
        let check = |entries, bytes, times| {
            check(NodeId(1), Backlog { entries, bytes }, (4, 100), times).is_ok()
        };
        assert!(check(4, 100, 1));
        assert!(check(1, 999, 1));
        assert!(!check(5, 100, 1));
        assert!(!check(2, 101, 1));
        assert!(check(8, 200, 2));
        assert!(!check(8, 201, 2));
    }
}
