//! The voters change one step at a time: a change begins only when the previous one is complete and
//! committed, and ends only when its joint configuration is committed (Raft thesis §4.3).

use quorate_core::id::{LogIndex, NodeId};
use quorate_core::voters::Voters;

use super::Verdict;

/// A leader that has committed up to `commit` appends `next`. The entry at `last` (0 for the
/// initial voters) established the previous `voters`.
///
/// # Errors
/// The previous change is uncommitted, or `next` is not the step that follows it.
pub fn check(
    leader: NodeId,
    (last, voters): (LogIndex, &Voters),
    commit: LogIndex,
    next: &Voters,
) -> Verdict {
    must!(
        last <= commit,
        "{leader} changes the voters to {next} before {voters} at {last} are committed"
    )?;
    if last == LogIndex(0) && next == voters {
        // The first entry of a cluster names its initial voters.
        return Ok(());
    }
    let follows = match next.is_joint() {
        true => !voters.is_joint() && next.before() == voters.now(),
        false => voters.is_joint() && next.now() == voters.now(),
    };
    must!(
        follows,
        "{leader} changes the voters from {voters} to {next}, which joint consensus forbids"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_voter_changes_are_rejected() {
        let some = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect();
        let (leader, old) = (NodeId(1), Voters::of(some(&[1, 2, 3])));
        let joint = old.changing_to(some(&[1, 4]));
        let first = |next: &Voters| check(leader, (LogIndex(0), &old), LogIndex(0), next);
        assert_eq!(first(&joint), Ok(()));
        assert_eq!(first(&old), Ok(()), "they are what they were");
        assert!(first(&joint.settled()).is_err(), "without a joint state");
        let then =
            |commit, next: &Voters| check(leader, (LogIndex(5), &joint), LogIndex(commit), next);
        assert_eq!(then(5, &joint.settled()), Ok(()));
        assert!(then(4, &joint.settled()).is_err(), "too early");
        assert!(
            then(5, &joint.changing_to(some(&[2]))).is_err(),
            "overlapping"
        );
    }
}
