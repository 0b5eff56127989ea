//! Explains a death, a suspicion or a leave: which nodes passed it on, which node detected it, and
//! the failed probe or the command behind it.

use quorate_core::control;
use quorate_core::id::{NodeId, Peer};
use quorate_core::membership::{self, MemberEvent};
use quorate_core::node::{Command, Event};
use quorate_core::notice::Notice;

use super::Explanation;
use super::predicates::{is_ack_of, is_suspicion, ping_of, ping_req_of, received};
use crate::record::{TraceEvent, What};

impl Explanation<'_> {
    /// Follows the gossip about a fact back to the event in which a node first detected it.
    fn origin(
        &mut self,
        mut number: usize,
        peer: Peer,
        part: &'static str,
        is: impl Fn(&TraceEvent) -> bool,
    ) -> usize {
        loop {
            let this = &self.record.all[number];
            // A nack carries no gossip: it ends the node's own probe.
            let is_nack = matches!(received(this), Some(membership::Message::Nack(_)));
            let Some(sent) = this.received().and(this.cause).filter(|_| !is_nack) else {
                return number;
            };
            let node = self.record.all[sent].node;
            let Some(earlier) = self.unrefuted(sent + 1, node, peer, &is) else {
                return number;
            };
            self.add(sent, "told by");
            self.add(earlier, part);
            number = earlier;
        }
    }

    /// The last event before `until` in which `node` took a view of `peer` that satisfies `is`,
    /// unless it has seen `peer` alive since.
    fn unrefuted(
        &self,
        until: usize,
        node: Option<NodeId>,
        peer: Peer,
        is: impl Fn(&TraceEvent) -> bool,
    ) -> Option<usize> {
        let revives = |notice: &Notice| {
            matches!(
                notice,
                Notice::Member(it @ (MemberEvent::Refuted { .. } | MemberEvent::Joined(_)))
                    if it.peer() == peer
            )
        };
        let changes = |it: &TraceEvent| is(it) || it.is_start() || it.notices().any(revives);
        let last = self.last(until, |it| it.node == node && changes(it));
        last.filter(|last| is(&self.record.all[*last]))
    }

    pub(super) fn explain_death(&mut self, number: usize, peer: Peer) {
        let died = |it: &TraceEvent| {
            it.notices().any(|notice| {
                matches!(notice, Notice::Member(MemberEvent::Died { peer: p, .. }) if *p == peer)
            })
        };
        let origin = self.origin(number, peer, "declared dead", died);
        let node = self.record.all[origin].node;
        let is = |it: &TraceEvent| is_suspicion(it, peer);
        if let Some(suspected) = self.unrefuted(origin + 1, node, peer, is) {
            self.add(suspected, "suspicion");
            self.explain_suspicion(suspected, peer, origin);
        } else {
            // Its machine refused connections, so it was declared dead without a suspicion.
            self.add_failed_probe(origin, peer, origin);
        }
    }

    /// Explains a leave: the node was removed or asked to leave, or a later boot replaced it.
    pub(super) fn explain_leave(&mut self, number: usize, peer: Peer) {
        let left = Notice::Member(MemberEvent::Left { peer });
        let origin = self.origin(number, peer, "seen to leave", |it| {
            it.notices().any(|notice| *notice == left)
        });
        if self.add_removal(origin, peer.node) {
            return;
        }
        let is_its = |it: &TraceEvent| it.node == Some(peer.node);
        let begins = |it: &TraceEvent| {
            matches!(
                it.event(),
                Some(Event::Command {
                    command: Command::Leave,
                    ..
                })
            ) || matches!(it.what, What::Started { boot, .. } if boot > peer.boot)
        };
        let Some(begun) = self.last(origin + 1, |it| is_its(it) && begins(it)) else {
            return;
        };
        let is_asked = self.record.all[begun].event().is_some();
        self.add(begun, if is_asked { "command" } else { "process" });
        let node = peer.node;
        let asks = |it: &TraceEvent| {
            let What::FaultInjected { hits, .. } = &it.what else {
                return false;
            };
            hits == &[node]
        };
        if let Some(asked) = self.last(begun, asks) {
            self.add(asked, if is_asked { "command" } else { "fault" });
        }
        let hands_over = |it: &TraceEvent| {
            let mut notices = it.notices();
            notices.any(|it| matches!(it, Notice::Voters(_) | Notice::Raft(_)))
        };
        let steps = self.between(begun, origin + 1);
        let steps = steps.filter(|(_, it)| is_asked && is_its(it) && hands_over(it));
        for (number, _) in steps {
            self.add(number, "hand-over");
        }
        self.circumstances(begun, number, [node; 2]);
    }

    /// If the step `origin` applied the removal of a node, adds the command that asked for it.
    fn add_removal(&mut self, origin: usize, removed: NodeId) -> bool {
        let applies = |it: &Notice| matches!(it, Notice::Removed { node, .. } if *node == removed);
        if !self.record.all[origin].notices().any(applies) {
            return false;
        }
        let removal = control::Command::RemoveNode { node: removed };
        let asks = |it: &TraceEvent| {
            matches!(
                it.event(),
                Some(Event::Command { command: Command::Propose { command, .. }, .. })
                    if *command == removal
            )
        };
        if let Some(asked) = self.last(origin, asks) {
            self.add(asked, "command");
        }
        true
    }

    /// Explains a suspicion, and adds further suspicions of the same peer up to `until`.
    pub(super) fn explain_suspicion(&mut self, number: usize, peer: Peer, until: usize) {
        let origin = self.origin(number, peer, "suspicion", |it| is_suspicion(it, peer));
        for (number, this) in self.between(origin, until + 1) {
            if is_suspicion(this, peer) {
                self.add(number, "also suspected");
            }
        }
        self.add(origin, "suspicion");
        self.add_failed_probe(origin, peer, until);
    }

    /// Adds the failed probe that made a node accuse `peer`.
    fn add_failed_probe(&mut self, origin: usize, peer: Peer, until: usize) {
        let Some(accuser) = self.record.all[origin].node else {
            return;
        };
        let answered = self.last(origin, |it| {
            it.node == Some(accuser) && is_ack_of(it, peer.node)
        });
        if let Some(answered) = answered {
            self.add(answered, "last answer");
        }
        let by = |it: &TraceEvent| it.node == Some(accuser);
        // The step that suspects a node pings it again, and a relay pings it for others.
        let relays =
            |it: &TraceEvent| matches!(received(it), Some(membership::Message::PingReq(_)));
        let pings = |it: &TraceEvent| ping_of(it, peer.node).filter(|_| by(it) && !relays(it));
        let asks = |it: &TraceEvent| ping_req_of(it, peer.node);
        // A node also pings to test its links, so the request to the relays identifies the probe
        // best. Without relays there is only the ping, and without a connection not even that.
        let asked = self.unrefuted(origin, Some(accuser), peer, |it| asks(it).is_some());
        let asked = asked.filter(|asked| Some(*asked) > answered);
        let probe = asked.or_else(|| self.last(origin, |it| pings(it).is_some()));
        let event = probe.map(|probe| &self.record.all[probe]);
        if let Some(number) = event.and_then(|it| asks(it).or_else(|| pings(it))) {
            if let Some(pinged) = self.last(origin, |it| pings(it) == Some(number)) {
                self.add(pinged, "probe");
            }
            let begun = answered.unwrap_or(0);
            self.add_relays(begun, origin, number, accuser, peer.node);
        }
        let since = answered.or(probe).unwrap_or(0);
        self.circumstances(since, until, [accuser, peer.node]);
    }

    /// Adds the indirect probes: the requests to relays, their receipt, and the nacks.
    fn add_relays(
        &mut self,
        from: usize,
        until: usize,
        ping: u64,
        accuser: NodeId,
        target: NodeId,
    ) {
        for (number, this) in self.between(from, until + 1) {
            let is_accuser = this.node == Some(accuser);
            let asks = ping_req_of(this, target) == Some(ping);
            if is_accuser && asks {
                self.add(number, "relay asked");
            }
            if let (true, Some(membership::Message::Nack(nack))) = (is_accuser, received(this))
                && nack.probe == ping
            {
                self.add(number, "nack");
            }
            if let Some(membership::Message::PingReq(ask)) = received(this)
                && (this.peer, ask.probe, ask.target) == (Some(accuser), ping, target)
            {
                self.add(number, "relay's probe");
            }
        }
    }
}
