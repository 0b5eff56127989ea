//! The view changes that a node reports add up to its live members: no change is repeated or
//! skipped, and view numbers rise by one.

use std::collections::BTreeMap;

use quorate_core::id::{NodeId, Peer};
use quorate_core::id_map::IdMap;
use quorate_core::membership::View;

use super::Verdict;

/// The sum of the views that each node has reported in its current boot.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    reported: BTreeMap<NodeId, Reported>,
}

#[derive(Clone, Debug, Default)]
struct Reported {
    boot: u64,
    number: u64,
    members: IdMap<NodeId, Peer>,
}

impl Checker {
    /// A boot of a node reports a view.
    ///
    /// # Errors
    /// It does not follow from the one before.
    pub fn reported(&mut self, by: Peer, view: &View) -> Verdict {
        let reported = self.reported.entry(by.node).or_default();
        if reported.boot != by.boot {
            let members = IdMap::from_iter([(by.node, by)]);
            *reported = Reported {
                boot: by.boot,
                number: 0,
                members,
            };
        }
        reported.number += 1;
        let odd = |what: String| Err(format!("{by}, view {}: {what}", view.number));
        if view.number != reported.number {
            return odd(format!("its number should be {}", reported.number));
        }
        for gone in view.left.iter().chain(&view.died) {
            if reported.members.remove(&gone.node) != Some(*gone) {
                return odd(format!("{gone} left or died, but was not a member"));
            }
        }
        for member in &view.joined {
            let peer = member.peer();
            if reported.members.insert(member.node, peer).is_some() {
                return odd(format!("{peer} joined, but was already a member"));
            }
        }
        if reported.members.len() as u64 != view.size {
            let (reported, size) = (reported.members.len(), view.size);
            return odd(format!(
                "its changes lead to {reported} members, but its size is {size}"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::id::Incarnation;
    use quorate_core::level::LevelRange;
    use quorate_core::membership::{Member, State};

    use super::*;

    fn peer(node: u64, boot: u64) -> Peer {
        let node = NodeId(node);
        Peer { node, boot }
    }

    fn joined(node: u64, boot: u64) -> Member {
        Member {
            node: NodeId(node),
            incarnation: Incarnation::of_boot(boot),
            state: State::Alive,
            address: ([127, 0, 0, 1], 7000).into(),
            zone: None,
            is_witness: false,
            levels: LevelRange::FIRST,
        }
    }

    fn view(number: u64, size: u64, came: &[(u64, u64)], died: &[Peer]) -> View {
        View {
            number,
            size,
            joined: came
                .iter()
                .map(|(node, boot)| joined(*node, *boot))
                .collect(),
            died: died.to_vec(),
            ..View::default()
        }
    }

    #[test]
    fn views_follow_from_each_other() {
        let mut checker = Checker::default();
        let me = peer(1, 1);
        assert_eq!(
            checker.reported(me, &view(1, 3, &[(2, 1), (3, 1)], &[])),
            Ok(())
        );
        let replaced = view(2, 3, &[(3, 2)], &[peer(3, 1)]);
        assert_eq!(checker.reported(me, &replaced), Ok(()));
        assert_eq!(
            checker.reported(me, &view(3, 2, &[], &[peer(2, 1)])),
            Ok(())
        );
        assert_eq!(
            checker.reported(peer(1, 2), &view(1, 2, &[(2, 1)], &[])),
            Ok(()),
            "a new boot"
        );
    }

    #[test]
    fn inconsistent_views_are_rejected() {
        let first = view(1, 2, &[(2, 1)], &[]);
        for wrong in [
            view(3, 3, &[(3, 1)], &[]),
            view(1, 3, &[(3, 1)], &[]),
            view(2, 3, &[], &[]),
            view(2, 2, &[(2, 1)], &[]),
            view(2, 1, &[], &[peer(2, 2)]),
            view(2, 2, &[], &[peer(3, 1)]),
        ] {
            let mut checker = Checker::default();
            assert_eq!(checker.reported(peer(1, 1), &first), Ok(()));
            assert!(checker.reported(peer(1, 1), &wrong).is_err(), "{wrong:?}");
        }
    }
}
