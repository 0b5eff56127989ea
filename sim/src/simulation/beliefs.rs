//! Showing the checkers what a node believes of the others.

use quorate_core::id::{Incarnation, NodeId, Peer};
use quorate_core::membership::{Member, MemberEvent, State};

use super::Simulation;
use super::host::Host;
use super::step_input::Before;
use crate::marks::Mark;

impl Simulation {
    pub(super) fn observe_fact(&mut self, index: usize, fact: &MemberEvent) {
        let id = self.hosts[index].id;
        let is_quiet = !self.is_troubled && self.plan.is_calm();
        if let MemberEvent::Suspected { peer, evidence } | MemberEvent::Died { peer, evidence } =
            fact
        {
            let is_own_alone = evidence.names().eq([id]);
            let rise = &mut self.checkers.beliefs_rise;
            rise.concluded(id, peer.node, is_own_alone);
        }
        self.observe_belief(index, fact.peer().node);
        match *fact {
            MemberEvent::Suspected { peer, ref evidence } => {
                let config = &self.hosts[index].config.membership;
                if config.lifeguard.nacks && config.indirect_relays > 0 {
                    demand!(self: accusations_are_confirmed::check(id, peer, evidence));
                }
                let belief = (self.now, id, peer.node, State::Suspect);
                self.sightings.beliefs.push(belief);
                self.checkers.suspects_may_refute.suspected(peer, self.now);
                demand!(self: no_suspicion_without_faults::check(id, peer, is_quiet));
            }
            MemberEvent::Died { peer, .. } => {
                let belief = (self.now, id, peer.node, State::Dead);
                self.sightings.beliefs.push(belief);
                demand!(self: suspects_may_refute.died(id, peer, self.now));
                self.observe_gone(id, peer);
                if self.boots(peer) {
                    self.marks.hit(Mark::FalseDeath);
                }
            }
            MemberEvent::Left { peer } => {
                self.observe_gone(id, peer);
                self.marks.hit(Mark::LifeReplaced);
            }
            MemberEvent::Joined(_) | MemberEvent::Refuted { .. } | MemberEvent::Moved { .. } => {}
        }
    }

    pub(super) fn observe_accusation(&mut self, index: usize, before: &Before) {
        if let (Some(accused), Some(view)) = (before.accused, self.hosts[index].view()) {
            let membership = view.membership();
            // A node that died too often lately waits before it comes back; who leaves is gone.
            let own = membership.member(self.hosts[index].id);
            let leaves = own.is_some_and(|own| own.state == State::Left);
            if leaves || membership.is_flap_damped() {
                return;
            }
            let after = membership.incarnation();
            demand!(self: accused_refute::check(self.hosts[index].id, accused, after));
        }
    }

    fn observe_gone(&mut self, by: NodeId, peer: Peer) {
        self.checkers.roles_stay.gone(peer);
        self.checkers.leader_is_kept.doubts(by, Some(peer.node));
    }

    fn boots(&self, peer: Peer) -> bool {
        let mut views = self.hosts.iter().filter_map(Host::view);
        views.any(|it| it.me() == peer)
    }

    /// Shows what a node believes of all members, if any of it is new.
    pub(super) fn observe_beliefs(&mut self, index: usize) -> Option<()> {
        let host = &mut self.hosts[index];
        let (believer, process) = (host.id, host.process.as_mut()?);
        let members = process.node.view().membership();
        if process.members_seen == Some(members.changes()) {
            return None;
        }
        process.members_seen = Some(members.changes());
        let (rise, own) = (
            &mut self.checkers.beliefs_rise,
            &mut self.checkers.incarnation_is_own,
        );
        let mut owned = own.has(believer, members.incarnation());
        let mut risen = Ok(());
        for member in members.members() {
            // After a restart a node may learn of its own accusation from others.
            if members.is_unconfirmed(member.node) {
                rise.concluded(believer, member.node, true);
            }
            risen = risen.and(rise.believes(believer, member.node, held(&member)));
            // Liars invent incarnations, so that this verdict would not count.
            if !self.is_lied_to {
                owned = owned.and(own.believed(believer, member.node, member.incarnation));
            }
        }
        self.demand("beliefs_rise", risen);
        self.demand("incarnation_is_own", owned);
        Some(())
    }

    /// Shows that a node has raised its own incarnation, whatever made it do so.
    pub(super) fn observe_incarnation(&mut self, index: usize, before: &Before) -> Option<()> {
        let own = self.hosts[index].view()?.membership().incarnation();
        if own != before.incarnation {
            demand!(self: incarnation_is_own.has(self.hosts[index].id, own));
        }
        Some(())
    }

    /// Shows what a node believes of one member.
    pub(super) fn observe_belief(&mut self, index: usize, of: NodeId) -> Option<()> {
        let (believer, members) = (self.hosts[index].id, self.hosts[index].view()?.membership());
        let own = &mut self.checkers.incarnation_is_own;
        let mut owned = own.has(believer, members.incarnation());
        let mut risen = Ok(());
        if let Some(member) = members.member(of) {
            let rise = &mut self.checkers.beliefs_rise;
            risen = rise.believes(believer, member.node, held(&member));
            owned = owned.and(own.believed(believer, member.node, member.incarnation));
        }
        self.demand("beliefs_rise", risen);
        self.demand("incarnation_is_own", owned);
        Some(())
    }
}

fn held(member: &Member) -> (Incarnation, State) {
    (member.incarnation, member.state)
}
