//! The lifecycle of this node in the cluster: waiting for its boot record, running, leaving, gone,
//! and back again.
//!
//! Invariants: I1 nothing is sent while waiting. I2 every join and every leave is answered exactly
//! once. I3 a node that leaves suspects nobody; once gone it only answers probes and syncs.

use alloc::vec::Vec;
use core::mem;
use core::net::SocketAddr;

use super::indirect_probe::Relays;
use super::message::State;
use super::{JoinOutcome, Membership, Output};
use crate::time::Time;

/// Members that get a leave directly; the others get it by gossip.
const DIRECT_LEAVES_MAX: usize = 64;

/// The lifecycle state of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Lifecycle {
    /// The boot record is not durable yet.
    Waiting,
    /// A member.
    Running,
    /// The leave is being disseminated.
    Leaving,
    /// Has left.
    Gone,
}

impl Membership {
    /// Whether this node has announced its leave, and has not joined again.
    pub(crate) fn has_left(&self) -> bool {
        matches!(self.lifecycle, Lifecycle::Leaving | Lifecycle::Gone)
    }

    /// The boot record is durable.
    pub(super) fn on_started(&mut self) {
        self.was_started = true;
        if self.lifecycle == Lifecycle::Waiting {
            self.lifecycle = Lifecycle::Running;
            for node in mem::take(&mut self.early_peers) {
                self.send_join(node);
            }
            for seed in mem::take(&mut self.seeds_at_start) {
                self.reach(seed);
            }
        }
    }

    /// Joins a cluster; after a leave, with a higher incarnation.
    pub(super) fn on_join_command(&mut self, now: Time, mut seeds: Vec<SocketAddr>) {
        seeds.retain(|seed| *seed != self.me.address);
        self.rejoin.add_seeds(&seeds);
        self.become_gone();
        if self.lifecycle == Lifecycle::Gone {
            self.become_returned(now);
        }
        if seeds.is_empty() {
            self.out.push(Output::Joined(JoinOutcome::Accepted));
        } else {
            self.join_timer.set(now + self.config.join_timeout);
        }
        match self.lifecycle {
            Lifecycle::Waiting => self.seeds_at_start.extend(seeds),
            Lifecycle::Running => seeds.into_iter().for_each(|seed| self.reach(seed)),
            Lifecycle::Leaving | Lifecycle::Gone => {}
        }
    }

    /// Answers the pending join, if there is one.
    pub(super) fn end_join(&mut self, outcome: JoinOutcome) {
        if self.join_timer.is_set() {
            self.join_timer.stop();
            self.out.push(Output::Joined(outcome));
        }
    }

    /// Starts to leave.
    pub(super) fn on_leave_command(&mut self, now: Time) {
        self.end_join(JoinOutcome::NobodyAnswered);
        match self.lifecycle {
            Lifecycle::Waiting | Lifecycle::Gone => {
                self.lifecycle = Lifecycle::Gone;
                self.set_own_state(State::Left);
                self.out.push(Output::LeaveDone);
            }
            Lifecycle::Running => self.become_leaving(now),
            Lifecycle::Leaving => {}
        }
    }

    fn become_leaving(&mut self, now: Time) {
        self.lifecycle = Lifecycle::Leaving;
        self.set_own_state(State::Left);
        self.prober.stop();
        self.relays = Relays::default();
        self.flap_damping.clear();
        self.rejoin.stop();
        self.joining_through = None;
        self.queue.clear();
        self.leave_timer.set(now + self.config.leave_timeout);
        let mut members = self.draw_live(DIRECT_LEAVES_MAX);
        // A connected member that is listed as dead may have just come back.
        let dead = self.table.dead().iter();
        members.extend(dead.filter(|it| self.connected.contains(**it)));
        for to in members.into_iter().take(DIRECT_LEAVES_MAX) {
            self.send_gossip(to, self.own_update());
        }
        self.queue.push(self.me.node);
    }

    /// A leave ends when it was sent often enough, or at its timeout.
    pub(super) fn poll_leave(&mut self, now: Time) {
        if self.leave_timer.fire(now) || !self.has_gossip() {
            self.become_gone();
        }
    }

    /// Ends a leave that is under way.
    fn become_gone(&mut self) {
        if self.lifecycle == Lifecycle::Leaving {
            self.lifecycle = Lifecycle::Gone;
            self.leave_timer.stop();
            self.gossip_timer.stop();
            self.queue.clear();
            self.out.push(Output::LeaveDone);
        }
    }

    /// Back after a leave in the same process. What was known is old by now: suspects get their
    /// time again.
    fn become_returned(&mut self, now: Time) {
        self.lifecycle = match self.was_started {
            true => Lifecycle::Running,
            false => Lifecycle::Waiting,
        };
        self.suspicions.postpone(now, true);
        self.flap_damping.clear();
        self.become_alive_above(self.me.incarnation);
    }
}
