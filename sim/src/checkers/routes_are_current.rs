//! The routing table that a node published last shows its member list and its control state. A
//! change that the table misses would send requests to a dead node or to a former primary.

use std::collections::BTreeSet;

use quorate_core::balance::Snapshot;
use quorate_core::control;
use quorate_core::id::{NodeId, Peer};
use quorate_core::membership::{Member, State};

use super::Verdict;

/// Compares the routing table of the node `me` with its members and its control state.
///
/// # Errors
/// They differ.
pub fn check(
    me: Peer,
    routes: &Snapshot,
    members: impl Iterator<Item = Member>,
    without_route: &BTreeSet<NodeId>,
    state: &control::State,
) -> Verdict {
    let mut targets = routes.targets().iter().map(|it| {
        let (suspected, is_drained) = (it.suspected, it.is_drained);
        (it.peer, it.address, &it.zone, suspected, is_drained)
    });
    for member in members.filter(|it| !it.is_witness) {
        let peer = match member.node == me.node {
            true => me,
            false if member.state.is_live() => member.peer(),
            false => continue,
        };
        let is_drained = state.placement().is_draining(peer);
        let is_suspected = member.state == State::Suspect || without_route.contains(&member.node);
        let expected = (peer, member.address, &member.zone, is_suspected, is_drained);
        let found = targets.next();
        must!(
            found == Some(expected),
            "{me} routes to {found:?} instead of {expected:?} (…, suspected, drained)"
        )?;
    }
    let surplus = targets.next();
    must!(surplus.is_none(), "{me} still routes to {surplus:?}")?;
    let (found, set) = (routes.strategy(), state.strategy().unwrap_or_default());
    must!(found == set, "{me} routes by {found} instead of {set}")?;
    state.roles().iter().try_for_each(|(role, it)| {
        let (held, found) = (it.holder.zip(Some(it.epoch)), routes.roles().get(role));
        must!(
            found == Some(&held),
            "{me} routes the role {role} to {found:?}, but its log says {held:?}"
        )
    })
}

#[cfg(test)]
mod tests {
    use quorate_core::balance::{Holders, Target};
    use quorate_core::id::Incarnation;
    use quorate_core::level::LevelRange;

    use super::*;
    use crate::scenario::address;

    #[test]
    fn table_that_misses_a_suspicion_or_a_death_is_rejected() {
        let member = |node, state| Member {
            node: NodeId(node),
            incarnation: Incarnation::of_boot(1),
            state,
            address: address(node, 0),
            zone: None,
            is_witness: false,
            levels: LevelRange::OURS,
        };
        let members = |second| [member(1, State::Alive), member(2, second)];
        let targets = members(State::Alive).map(|it| Target::new(it.peer(), it.address));
        let (me, state) = (targets[0].peer, control::State::default());
        let routes = Snapshot::new(targets.into(), Holders::new(), Default::default());
        let checked = |second, without_route| {
            check(
                me,
                &routes,
                members(second).into_iter(),
                &without_route,
                &state,
            )
        };
        assert_eq!(checked(State::Alive, [].into()), Ok(()));
        assert!(checked(State::Alive, [NodeId(2)].into()).is_err());
        assert!(checked(State::Suspect, [].into()).is_err());
        assert!(checked(State::Dead, [].into()).is_err());
    }
}
