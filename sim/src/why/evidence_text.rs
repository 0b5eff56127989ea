//! Formats a piece of evidence: what happened, and why it matters.

use quorate_core::id::NodeId;
use quorate_core::membership;
use quorate_core::node::Action;
use quorate_core::notice::Notice;
use quorate_core::raft;
use quorate_core::wire::Message;

use super::{Evidence, Fact};
use crate::formatting;
use crate::record::Record;

pub(super) fn to_evidence(
    record: &Record,
    number: usize,
    part: &'static str,
    node: NodeId,
    fact: Fact,
) -> Evidence {
    let this = &record.all[number];
    let mut words = formatting::trace_event(this);
    let from = this.received().and(this.peer);
    let is_about_leadership = matches!(fact, Fact::Leader | Fact::NoLeader) || part == "hand-over";
    let concerns = |notice: &&Notice| concerns(notice, node) || is_about_leadership;
    for notice in this.notices().filter(concerns) {
        let change = formatting::notice_among(this.actions(), notice, from);
        words = format!("{words}; {change}");
    }
    let sent = this
        .actions()
        .iter()
        .filter(|action| is_about(action, node, part));
    for action in sent.filter_map(|it| formatting::action(this.actions(), it)) {
        words = format!("{words}; {action}");
    }
    Evidence {
        number,
        at_ns: this.at_ns,
        node: this.node.map_or(0, |node| node.0),
        part,
        words,
    }
}

fn concerns(notice: &Notice, node: NodeId) -> bool {
    if let Notice::Member(event) = notice {
        return event.peer().node == node;
    }
    if let Notice::Removed { node: other, .. }
    | Notice::Incompatible { node: other, .. }
    | Notice::NotAdmitted { node: other } = notice
    {
        return *other == node;
    }
    matches!(notice, Notice::LinkUp { .. } | Notice::LinkDown { .. })
}

/// Whether the action is the reason why its trace event is evidence with the label `part`.
fn is_about(action: &Action, node: NodeId, part: &str) -> bool {
    let Action::Send { to, message, .. } = action else {
        return false;
    };
    match message {
        Message::Membership(membership::Message::Ping(_)) => {
            *to == node && ["probe", "relay's probe"].contains(&part)
        }
        Message::Membership(membership::Message::PingReq(ask)) => {
            ask.target == node && part == "relay asked"
        }
        Message::Raft(raft::Message::VoteReply(_)) => *to == node && part == "vote given",
        Message::Membership(_) | Message::Raft(_) | Message::Control(_) | Message::Gossip(_) => {
            false
        }
    }
}
