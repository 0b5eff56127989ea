//! Formats notices: what changed, and why.

use std::fmt;

use quorate_core::gossip;
use quorate_core::health::{LinkHealth, PartitionStatus, Unreachable};
use quorate_core::id::{Epoch, NodeId, Peer};
use quorate_core::membership::{self, MemberEvent};
use quorate_core::node::Action;
use quorate_core::notice::Notice;
use quorate_core::placement;
use quorate_core::raft::{self, Cause};

use super::{joined, or_nobody};

/// A change of state and its cause; the cause may be empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// What changed.
    pub what: String,
    /// The cause, or an empty string.
    pub why: String,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.why.as_str() {
            "" => f.write_str(&self.what),
            why => write!(f, "{} ({why})", self.what),
        }
    }
}

fn change(what: impl Into<String>, why: impl Into<String>) -> Change {
    let (what, why) = (what.into(), why.into());
    Change { what, why }
}

/// A change without a cause.
fn plain(what: impl Into<String>) -> Change {
    change(what, "")
}

/// Formats a notice as a change and its cause. `from` sent the message that triggered it, if any.
#[must_use]
pub fn notice(notice: &Notice, from: Option<NodeId>) -> Change {
    match notice {
        Notice::Started { incarnation } => plain(format!("is ready, incarnation {incarnation}")),
        Notice::Member(event) => of_member_event(event, from),
        Notice::Membership(notice) => of_membership(notice),
        Notice::View(view) => of_view(view),
        Notice::NotAdmitted { node } => plain(format!("ignores non-member {node}")),
        Notice::Removed { node, at } => plain(format!("{node} is removed by entry {at}")),
        Notice::SessionsPlaced(buckets) => {
            plain(format!("{} buckets of sessions placed", buckets.len()))
        }
        Notice::Coordinators(opened) => plain(coordinators(opened)),
        Notice::LevelRaised { level } => plain(format!("{level} is in force")),
        Notice::Incompatible { node, incompatible } => {
            change(format!("rejects {node}"), incompatible.to_string())
        }
        Notice::Leadership(state) => match state.leader {
            Some(leader) => plain(format!("term {} leader is {leader}", state.term)),
            None => plain(format!("term {} knows no leader", state.term)),
        },
        Notice::Voters(voters) => plain(format!("voters {voters}")),
        Notice::Raft(notice) => of_raft_notice(notice),
        Notice::Partition(status) => change("partition status", partition(status)),
        Notice::State(event) => of_state(event),
        Notice::GossipFault { from, fault } => {
            change(format!("gossip: {from} broke a rule"), format!("{fault:?}"))
        }
        Notice::RoleChanged {
            role,
            holder,
            epoch,
        } => {
            let holder = or_nobody(*holder);
            plain(format!("{role} is held by {holder} under {epoch}"))
        }
        Notice::Link(link) => of_link(link),
        Notice::Route { node, relay } => {
            let route = relay.map_or("directly".to_string(), |relay| format!("through {relay}"));
            plain(format!("the messages to {node} go {route}"))
        }
        Notice::Reachability { node, has_route } => plain(match has_route {
            true => format!("no longer lists {node} as without a route"),
            false => format!("reaches {node} neither directly nor through a relay"),
        }),
        Notice::Placement(notice) => of_placement(notice),
        Notice::LinkUp { peer, .. } => plain(format!("connected to {peer}")),
        Notice::LinkDown { peer } => plain(format!("disconnected from {peer}")),
        Notice::UnknownEntry { index, error } => {
            change(format!("skips entry {index}"), error.to_string())
        }
        Notice::UnreadableSnapshot { from, index, error } => change(
            format!("cannot read the snapshot of {index} from {from}"),
            error.to_string(),
        ),
        Notice::DiskStalled => plain("disk stalled"),
        Notice::OutboxDropped { to, messages } => {
            let why = "no connection in time, or queue full".to_string();
            change(format!("dropped {messages} messages to {to}"), why)
        }
    }
}

/// Formats a notice in the context of its step's actions. Membership reports a replaced boot as
/// left, even if it crashed. Only the join of the new boot in the same step shows the difference.
#[must_use]
pub fn notice_among(actions: &[Action], told: &Notice, from: Option<NodeId>) -> Change {
    let mut change = notice(told, from);
    if let Notice::Member(MemberEvent::Left { peer }) = told {
        for action in actions {
            if let Action::Notify(Notice::Member(MemberEvent::Joined(member))) = action
                && member.node == peer.node
                && member.peer().boot > peer.boot
            {
                change.what = format!("saw {} replace {peer}", member.peer());
            }
        }
    }
    change
}

fn of_membership(notice: &membership::Notice) -> Change {
    use membership::Notice as N;
    match notice {
        N::Refuting {
            accuser,
            incarnation,
        } => change(
            format!("refutes, incarnation {incarnation}"),
            accused_by(*accuser),
        ),
        N::FlapDamped { accuser } => change(
            "declared dead too often, delays its refutation",
            accused_by(*accuser),
        ),
        N::PeerFault { from, fault } => change(
            format!("membership: {from} broke a rule"),
            format!("{fault:?}"),
        ),
        N::JoinRejected { by, reason } => change(format!("rejected by {by}"), reason.to_string()),
    }
}

fn partition(status: &PartitionStatus) -> String {
    match status {
        PartitionStatus::Whole => "all nodes reach each other".to_string(),
        PartitionStatus::Split { groups } => {
            let groups = groups.iter().map(|group| joined(group, " "));
            format!("split into {}", joined(groups, " | "))
        }
        PartitionStatus::OneWay { pairs } | PartitionStatus::Bridged { pairs, .. } => {
            let words = |it: &Unreachable| format!("{} cannot reach {}", it.observer, it.subject);
            joined(pairs.iter().map(words), ", ")
        }
    }
}

fn of_link(link: &LinkHealth) -> Change {
    let state = format!("{:?}", link.state).to_lowercase();
    plain(format!("the link with {} is {state}", link.node))
}

fn of_placement(notice: &placement::Notice) -> Change {
    match notice {
        placement::Notice::Drained { restart: None } => plain("is drained"),
        placement::Notice::Drained {
            restart: Some(plan),
        } => change(
            "is drained and should restart",
            format!("the rolling restart of entry {plan}"),
        ),
        placement::Notice::Restart(plan) => {
            let what = match (&plan.end, plan.current) {
                (Some(end), _) => format!("rolling restart: {end}"),
                (None, Some(peer)) => format!("rolling restart: {peer} restarts"),
                (None, None) => "a rolling restart begins".to_string(),
            };
            change(what, format!("{} done", plan.done))
        }
        placement::Notice::FailedOver(it) => change(
            format!("leadership went from {} to {}", it.from, it.to),
            format!(
                "noticed after {} ms, elected after {} ms, granted after {} ms",
                it.noticed.as_millis(),
                it.elected.as_millis(),
                it.granted.as_millis()
            ),
        ),
        placement::Notice::Advice {
            verdict,
            reachable,
            members,
            ..
        } => change(
            format!("advised to {verdict:?}"),
            format!("reaches {} of {} members", reachable.len(), members.len()),
        ),
    }
}

fn of_view(view: &membership::View) -> Change {
    // A boot that a later one has replaced is in `left`, and the later one in `joined`.
    let is_back = |old: &&Peer| view.joined.iter().any(|new| new.node == old.node);
    let back = view.left.iter().filter(is_back).count();
    let (joined, left) = (view.joined.len() - back, view.left.len() - back);
    let died = view.died.len();
    let restarted = match back {
        0 => String::new(),
        back => format!("{back} restarted, "),
    };
    change(
        format!("view {} of {} members", view.number, view.size),
        format!("{joined} joined, {restarted}{left} left, {died} died"),
    )
}

fn accused_by(accuser: Option<NodeId>) -> String {
    accuser.map_or_default(|by| format!("accused by {by}"))
}

/// Names the accuser, and its local health score (Lifeguard) when its probe failed. A score of 0
/// is left out, because an accusation that arrives without evidence has it too.
fn accusation(evidence: &membership::Evidence) -> String {
    let accused = accused_by(Some(evidence.accuser));
    match evidence.health {
        0 => accused,
        score => format!("{accused} with local health score {score}"),
    }
}

/// Formats a Raft notice.
fn of_raft_notice(notice: &raft::Notice) -> Change {
    use raft::Notice as N;
    match notice {
        N::RoleChanged {
            from,
            to,
            term,
            cause: why,
        } => change(format!("term {term} {from:?}→{to:?}"), cause(*why)),
        N::ElectionRepeated {
            term,
            attempts,
            granted,
            refused,
        } => change(
            format!("term {term} election failed"),
            format!("attempt {attempts}: {granted} for, {refused} against, no other reply"),
        ),
        N::Removed { term } => change(format!("term {term} steps down"), "it is no longer a voter"),
        N::TransferBegun { to, why } => change(format!("hands over to {to}"), format!("{why:?}")),
        N::TransferEnded { to, outcome } => match outcome {
            Ok(()) => plain(format!("has handed over to {to}")),
            Err(refused) => change(format!("did not hand over to {to}"), refused.to_string()),
        },
        N::SnapshotTaken { index, bytes } => plain(format!("snapshot of {index}, {bytes} bytes")),
        N::SnapshotInstalled { from, index, bytes } => change(
            format!("installs the snapshot of {index}, {bytes} bytes"),
            format!("{from} has compacted its log"),
        ),
        N::Rebuilding { leader } => {
            change(format!("asks {leader} to demote it"), "its disk was lost")
        }
        N::Rebuilt { at } => change(
            "is rebuilt, and may vote again",
            format!("entry {at} demoted it"),
        ),
        N::Bootstrapped => change(
            "bootstraps the cluster",
            "all initial voters are up, and none knows of an existing cluster",
        ),
        N::Waiting(waiting) => change("does not participate yet", waiting.to_string()),
        N::PeerFault { from, fault } => {
            change(format!("raft: {from} broke a rule"), format!("{fault:?}"))
        }
    }
}

/// Formats a change of the key-value state that a node gossips about itself.
fn of_state(event: &gossip::StateEvent) -> Change {
    match event {
        gossip::StateEvent::Changed {
            owner,
            key,
            version,
            value,
        } => {
            let what = value.as_ref().map_or("deleted", |_| "written");
            plain(format!("{key} of {owner} is {what}, version {version}"))
        }
        gossip::StateEvent::Forgotten { owner } => {
            plain(format!("the state of {owner} is dropped"))
        }
    }
}

fn of_member_event(event: &MemberEvent, from: Option<NodeId>) -> Change {
    let mut change = match event {
        MemberEvent::Joined(member) => plain(format!("sees {} alive", member.peer())),
        MemberEvent::Suspected { peer, evidence } => {
            change(format!("suspects {peer}"), accusation(evidence))
        }
        MemberEvent::Refuted { peer } => change(format!("trusts {peer} again"), "refuted"),
        MemberEvent::Died { peer, evidence } => change(
            format!("marks {peer} dead"),
            format!("{}, not refuted", accusation(evidence)),
        ),
        MemberEvent::Left { peer } => plain(format!("saw {peer} leave")),
        MemberEvent::Moved { peer, address } => plain(format!("finds {peer} at {address}")),
    };
    if let Some(from) = from {
        let comma = if change.why.is_empty() { "" } else { ", " };
        change.why += &format!("{comma}on a message from {from}");
    }
    change
}

fn cause(cause: Cause) -> String {
    match cause {
        Cause::Silence(span) => format!("no heartbeat {} ms", span.as_millis()),
        Cause::LeaderDown => "the leader's connection broke, or it is dead".to_string(),
        Cause::LeaderSteppedDown => "the leader stepped down".to_string(),
        Cause::PreVotesWon => "a majority would vote".to_string(),
        Cause::VotesWon => "a majority voted".to_string(),
        Cause::ElectionLost => "a majority refused, or the election timed out".to_string(),
        Cause::HigherTerm(term) => format!("saw the higher term {term}"),
        Cause::LeaderFound(leader) => format!("{leader} leads"),
        Cause::QuorumLost => "no majority answered".to_string(),
        Cause::Bootstrapped => "the cluster was just bootstrapped".to_string(),
        Cause::VoterAdded => "the log makes it a voter".to_string(),
        Cause::VoterRemoved => "the log makes it a learner".to_string(),
        Cause::LeadershipTransferred => "leadership transfer".to_string(),
        Cause::DiskStalled => "its disk stalls and no voter took over".to_string(),
    }
}

fn coordinators(opened: &[(Peer, Epoch)]) -> String {
    match opened {
        [(peer, epoch)] => format!("{peer} coordinates transactions under {epoch}"),
        _ => format!("{} processes coordinate transactions", opened.len()),
    }
}
