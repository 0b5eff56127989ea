//! Member lists and member events for the tests of the subsystems that read them.

use alloc::vec::Vec;
use core::net::{Ipv4Addr, SocketAddr};

use super::{Config, Evidence, Input, Member, MemberEvent, Membership, State};
use crate::id::{Incarnation, NodeId, Peer};
use crate::level::LevelRange;
use crate::seed::{Seed, Stream};
use crate::time::Time;

/// Node 7 listens at 10.0.0.7.
pub(crate) fn address(node: u64) -> SocketAddr {
    let ip = Ipv4Addr::from(0x0a00_0000 + u32::try_from(node).unwrap());
    SocketAddr::from((ip, 7000))
}

pub(crate) fn member(peer: Peer, state: State) -> Member {
    Member {
        node: peer.node,
        incarnation: Incarnation::of_boot(peer.boot),
        state,
        address: address(peer.node.0),
        zone: None,
        is_witness: false,
        levels: LevelRange::OURS,
    }
}

pub(crate) fn joined(peer: Peer) -> MemberEvent {
    MemberEvent::Joined(member(peer, State::Alive))
}

pub(crate) fn died(peer: Peer) -> MemberEvent {
    let evidence = Evidence::of(NodeId(1));
    MemberEvent::Died { peer, evidence }
}

/// The member list of a node that knows no other.
pub(crate) fn alone(peer: Peer) -> Membership {
    let random = Seed::from_number(1).stream(Stream::Membership);
    Membership::new(Config::LAN, member(peer, State::Alive), random)
}

/// Changes the list of node `me` as an event about another node says.
pub(crate) fn apply(members: &mut Membership, me: NodeId, event: &MemberEvent) {
    let state = match event {
        MemberEvent::Joined(_) | MemberEvent::Refuted { .. } => State::Alive,
        MemberEvent::Suspected { .. } => State::Suspect,
        MemberEvent::Died { .. } => State::Dead,
        MemberEvent::Left { .. } => State::Left,
        MemberEvent::Moved { .. } => unreachable!("test members keep their addresses"),
    };
    if event.peer().node != me {
        members.set_member(member(event.peer(), state));
    }
}

/// Brings up a connection to every member.
pub(crate) fn connect_all(members: &mut Membership) {
    for member in members.members().collect::<Vec<_>>() {
        let up = Input::LinkUp {
            peer: member.peer(),
            address: member.address,
            dialed: false,
        };
        members.step(Time::ZERO, up, &mut Vec::new());
    }
}
