//! The feature level lets two versions coexist: no node runs at a level that its build does not
//! support, a leader raises the level only to one that every voter supports, and a feature is used
//! only once its level is in force.

use quorate_core::id::NodeId;
use quorate_core::level::{Level, LevelRange};

use super::Verdict;

/// A node runs at `level`, according to the log it has applied.
pub fn acts(node: NodeId, level: Level, knows: LevelRange) -> Verdict {
    must!(
        knows.contains(level),
        "{node} runs at {level}, but its build supports {knows}"
    )
}

/// A node halts, because it does not support a level.
pub fn halts(node: NodeId, level: Level, knows: LevelRange) -> Verdict {
    must!(
        !knows.contains(level),
        "{node} halts because of {level}, which its build supports"
    )
}

/// A leader appends an entry that raises the level; `voters` lists the levels each supports.
pub fn raises(leader: NodeId, to: Level, voters: &[(NodeId, LevelRange)]) -> Verdict {
    let lacks = |(_, knows): &&(NodeId, LevelRange)| !knows.contains(to);
    match voters.iter().find(lacks) {
        None => Ok(()),
        Some((voter, knows)) => Err(format!(
            "{leader} raises the level to {to}, but the build of {voter} supports {knows}"
        )),
    }
}

/// A node uses a feature that was introduced at the level `brought_by`.
pub fn uses(node: NodeId, brought_by: Level, in_force: Level) -> Verdict {
    must!(
        brought_by <= in_force,
        "{node} uses a feature of {brought_by} while {in_force} is in force"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn feature_used_before_its_level_is_rejected() {
        let (one, two) = (Level(1), Level(2));
        let (old, new) = (LevelRange::FIRST, LevelRange { min: one, max: two });
        let node = NodeId;
        assert_eq!(acts(node(1), one, old), Ok(()));
        assert_eq!(acts(node(1), two, new), Ok(()));
        assert!(acts(node(1), two, old).is_err());
        assert_eq!(halts(node(1), two, old), Ok(()));
        assert!(halts(node(1), two, new).is_err());
        assert_eq!(
            raises(node(1), two, &[(node(1), new), (node(2), new)]),
            Ok(())
        );
        assert!(raises(node(1), two, &[(node(1), new), (node(2), old)]).is_err());
        assert_eq!(uses(node(2), two, two), Ok(()));
        assert!(uses(node(2), two, one).is_err());
    }
}
