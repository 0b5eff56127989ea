//! Shows the checkers each node's membership view.

use quorate_core::id::{Incarnation, NodeId, Peer};
use quorate_core::membership::{Member, MemberEvent, State};

use super::Simulation;
use super::host::Host;
use super::step_input::Before;
use crate::marks::Mark;

impl Simulation {
    pub(super) fn observe_member_event(&mut self, index: usize, event: &MemberEvent) {
        let id = self.hosts[index].id;
        if let MemberEvent::Suspected { peer, evidence } | MemberEvent::Died { peer, evidence } =
            event
        {
            let is_own_alone = evidence.names().eq([id]);
            let rise = &mut self.checkers.beliefs_rise;
            rise.concluded(id, peer.node, is_own_alone);
        }
        self.observe_belief(index, event.peer().node);
        let view = self.hosts[index].view();
        let member = view.and_then(|it| it.membership().member(event.peer().node));
        let incarnation = member.map(|it| it.incarnation).unwrap_or_default();
        match *event {
            MemberEvent::Suspected { peer, ref evidence } => {
                let config = &self.hosts[index].config.membership;
                if config.lifeguard.dogpile && config.lifeguard.nacks && config.indirect_relays > 0
                {
                    verify!(self: accusations_are_confirmed::check(id, peer, evidence));
                }
                let belief = (self.now, id, peer.node, State::Suspect);
                self.history.beliefs.push(belief);
                let checker = &mut self.checkers.suspects_may_refute;
                checker.suspected(peer, incarnation, self.now);
                let is_quiet = !self.had_fault && self.plan.is_calm();
                verify!(self: no_suspicion_without_faults::check(id, peer, is_quiet));
            }
            MemberEvent::Died { peer, .. } => {
                let belief = (self.now, id, peer.node, State::Dead);
                self.history.beliefs.push(belief);
                verify!(self: suspects_may_refute.died(id, peer, incarnation, self.now));
                self.observe_gone(id, peer);
                if self.is_running(peer) {
                    self.marks.hit(Mark::FalseDeath);
                }
            }
            MemberEvent::Left { peer } => {
                self.observe_gone(id, peer);
                self.marks.hit(Mark::BootReplaced);
            }
            MemberEvent::Joined(_) | MemberEvent::Refuted { .. } | MemberEvent::Moved { .. } => {}
        }
    }

    pub(super) fn observe_accusation(&mut self, index: usize, before: &Before) -> Option<()> {
        let (accused, process) = (before.accused?, self.hosts[index].process.as_ref()?);
        let membership = process.node.view().membership();
        // A flap-damped node delays its refutation, and a node that has left does not refute.
        if !process.has_left() && !membership.is_flap_damped() {
            let after = membership.incarnation();
            verify!(self: accused_refute::check(self.hosts[index].id, accused, after));
        }
        Some(())
    }

    fn observe_gone(&mut self, by: NodeId, peer: Peer) {
        self.checkers.roles_stay.gone(peer);
        self.checkers.leader_is_kept.forget_leader(by, peer.node);
    }

    pub(super) fn is_running(&self, peer: Peer) -> bool {
        let host = self.hosts.get(Host::index_of(peer.node));
        host.and_then(Host::view).is_some_and(|it| it.me() == peer)
    }

    /// Checks a node's whole member list, if it has changed since the last check.
    pub(super) fn observe_beliefs(&mut self, index: usize) -> Option<()> {
        let host = &mut self.hosts[index];
        let (believer, process) = (host.id, host.process.as_mut()?);
        let members = process.node.view().membership();
        if process.members_seen == Some(members.changes()) {
            return None;
        }
        process.members_seen = Some(members.changes());
        let rise = &mut self.checkers.beliefs_rise;
        let own = &mut self.checkers.incarnation_is_own;
        let mut owned = own.has(believer, members.incarnation());
        let mut risen = Ok(());
        for member in members.members() {
            // After a restart a node may learn of its own accusation from others.
            if member.state != State::Alive && members.is_unconfirmed(member.node) {
                rise.concluded(believer, member.node, true);
            }
            risen = risen.and(rise.believes(believer, member.node, held(&member)));
            // Hostile peers invent incarnations, so this verdict would be ignored.
            if !self.had_hostile_peer {
                owned = owned.and(own.believed(believer, member.node, member.incarnation));
            }
        }
        self.verify("beliefs_rise", risen);
        self.verify("incarnation_is_own", owned);
        Some(())
    }

    /// Reports a change of the node's own incarnation to the checker.
    pub(super) fn observe_incarnation(&mut self, index: usize, before: &Before) -> Option<()> {
        let own = self.hosts[index].view()?.membership().incarnation();
        if own != before.incarnation {
            verify!(self: incarnation_is_own.has(self.hosts[index].id, own));
        }
        Some(())
    }

    /// Checks one entry of a node's member list.
    pub(super) fn observe_belief(&mut self, index: usize, of: NodeId) -> Option<()> {
        let (believer, members) = (self.hosts[index].id, self.hosts[index].view()?.membership());
        let own = &mut self.checkers.incarnation_is_own;
        let mut owned = own.has(believer, members.incarnation());
        if let Some(member) = members.member(of) {
            owned = owned.and(own.believed(believer, member.node, member.incarnation));
            verify!(self: beliefs_rise.believes(believer, member.node, held(&member)));
        }
        self.verify("incarnation_is_own", owned);
        Some(())
    }
}

fn held(member: &Member) -> (Incarnation, State) {
    (member.incarnation, member.state)
}
