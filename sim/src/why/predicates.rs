//! Predicates and accessors on single trace events.

use std::net::SocketAddr;

use quorate_core::id::{NodeId, Peer};
use quorate_core::membership::{self, MemberEvent};
use quorate_core::node::Action;
use quorate_core::notice::Notice;
use quorate_core::raft::{self, Role};
use quorate_core::wire::Message;

use crate::record::TraceEvent;

pub(super) fn is_suspicion(this: &TraceEvent, of: Peer) -> bool {
    this.notices().any(|notice| {
        matches!(notice, Notice::Member(MemberEvent::Suspected { peer, .. }) if *peer == of)
    })
}

pub(super) fn changes_role(this: &TraceEvent, is: impl Fn(Role, Role) -> bool) -> bool {
    this.notices().any(|notice| {
        matches!(notice, Notice::Raft(raft::Notice::RoleChanged { from, to, .. }) if is(*from, *to))
    })
}

pub(super) fn received(this: &TraceEvent) -> Option<&membership::Message> {
    let Message::Membership(message) = this.received()? else {
        return None;
    };
    Some(message)
}

pub(super) fn is_ack_of(this: &TraceEvent, node: NodeId) -> bool {
    matches!(received(this), Some(membership::Message::Ack(ack)) if ack.alive == node)
}

pub(super) fn is_append(this: &TraceEvent) -> bool {
    matches!(
        this.received(),
        Some(Message::Raft(
            raft::Message::Append(_) | raft::Message::Heartbeat(_)
        ))
    )
}

/// The probe number of the `Ping` that this event sent to `target`.
pub(super) fn ping_of(this: &TraceEvent, target: NodeId) -> Option<u64> {
    this.actions().iter().find_map(|action| {
        let Action::Send {
            to,
            message: Message::Membership(membership::Message::Ping(ping)),
            ..
        } = action
        else {
            return None;
        };
        (*to == target).then_some(ping.probe)
    })
}

/// The probe number of the `PingReq` for `target` that this event sent.
pub(super) fn ping_req_of(this: &TraceEvent, target: NodeId) -> Option<u64> {
    this.actions().iter().find_map(|action| {
        let Action::Send {
            message: Message::Membership(membership::Message::PingReq(ask)),
            ..
        } = action
        else {
            return None;
        };
        (ask.target == target).then_some(ask.probe)
    })
}

/// The address at which a member has last seen a node.
pub(super) fn address_of(all: &[TraceEvent], node: NodeId) -> Option<SocketAddr> {
    let mut notices = all.iter().rev().flat_map(TraceEvent::notices);
    notices.find_map(|notice| {
        if let Notice::Member(MemberEvent::Moved { peer, address }) = notice {
            return (peer.node == node).then_some(*address);
        }
        let Notice::Member(MemberEvent::Joined(member)) = notice else {
            return None;
        };
        (member.node == node).then_some(member.address)
    })
}
