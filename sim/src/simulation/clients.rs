//! Sends the writes of the clients to nodes and handles the replies.

use quorate_core::control::{Effect, Refused};
use quorate_core::id::{Epoch, LogIndex, Ticket};
use quorate_core::node::{Answer, Command, Event, Refusal};

use super::Simulation;
use crate::checkers::no_stale_epoch_write::Checker as Fencing;
use crate::engine::Due;
use crate::margins::CLIENTS_MARGIN;
use crate::marks::Mark;
use crate::workload::{Asked, AttemptOutcome, TIMEOUT_NS};

impl Simulation {
    /// The length and start of the longest gap between acknowledgements while clients were writing,
    /// including a gap that is still open.
    pub(super) fn longest_gap(&self) -> (u64, u64) {
        let until = self.now.min(self.plan.end.minus(CLIENTS_MARGIN).ns());
        let asked_for = self.workload.asks_for(until).unwrap_or(0);
        let lasts = self.totals.unacknowledged_for(until).min(asked_for);
        let ended = (self.totals.longest_gap_ns, self.totals.longest_gap_from_ns);
        ended.max((lasts, until - lasts))
    }

    pub(super) fn on_client(&mut self, client: usize, turn: u64) {
        // The last writes must have time to reach every node before the last check.
        let is_closing = self.now + CLIENTS_MARGIN.ns() > self.plan.end.ns();
        if is_closing || !self.workload.is_turn(client, turn) {
            return;
        }
        let live = self.live();
        if let Some(host) = self.workload.choose(&live) {
            let epoch = self.epoch_seen_by(host);
            if let Some((ticket, command)) = self.workload.ask(client, epoch, self.now) {
                let command = self.for_host_state(command);
                self.command(host, ticket, command);
            }
        }
        // An immediate reply may already have scheduled the next turn.
        if self.workload.is_turn(client, turn) {
            self.schedule_client(client, TIMEOUT_NS);
        }
    }

    /// The hosts that clients can use: started and not hostile.
    pub(super) fn live(&self) -> Vec<usize> {
        let is_live = |index: &usize| self.hosts[*index].is_up() && !self.is_hostile(*index);
        let mut live = Vec::from_iter(0..self.hosts.len());
        live.retain(is_live);
        live
    }

    pub(super) fn epoch_seen_by(&self, host: usize) -> Epoch {
        self.epoch_known_to(host, &self.primary)
    }

    pub(super) fn command(&mut self, host: usize, ticket: Ticket, command: Command) {
        if self.hosts[host].paused {
            self.hosts[host].commands.push((ticket, command));
        } else {
            self.step(host, Event::Command { ticket, command });
        }
    }

    pub(super) fn on_reply(
        &mut self,
        host: usize,
        ticket: Ticket,
        answer: &Result<Answer, Refusal>,
    ) {
        if self.on_service_reply(host, ticket, answer)
            || self.on_plan_reply(host, ticket, answer)
            || self.on_read(host, ticket, answer)
        {
            return;
        }
        let Some(asked) = self.workload.asked(ticket) else {
            return;
        };
        let client_id = asked.id;
        if let Ok(Answer::Applied {
            index,
            outcome: Err(_),
        }) = *answer
        {
            verify!(self: no_stale_epoch_write.refused_at(index, client_id, asked.request));
        }
        let ending = match *answer {
            Ok(Answer::Applied {
                index,
                outcome: Ok(Effect::Written { .. }),
            }) => {
                self.on_acknowledged(host, &asked, index);
                let checker = &mut self.checkers.reads_are_linearizable;
                checker.written(asked.client, asked.request.0);
                AttemptOutcome::Done
            }
            Ok(Answer::Applied {
                index,
                outcome: Ok(Effect::MachineCommandCommitted),
            }) => {
                self.on_acknowledged(host, &asked, index);
                self.check_reply(host, index);
                AttemptOutcome::Done
            }
            Ok(Answer::Applied {
                outcome: Err(Refused::StaleEpoch { current, holder }),
                ..
            }) => {
                self.on_stale(asked, current, holder.is_some());
                AttemptOutcome::Stale
            }
            Ok(Answer::Applied {
                outcome: Err(Refused::Superseded),
                ..
            }) => {
                let what = format!("somebody else made a later request of {client_id}");
                return self.verify("hostile_peer", Err(what));
            }
            Ok(Answer::Applied {
                outcome: Err(_), ..
            }) => AttemptOutcome::Done,
            Err(Refusal::Busy) => {
                self.marks.hit(Mark::ProposalRejected);
                AttemptOutcome::Again
            }
            Err(Refusal::Unknown | Refusal::Left | Refusal::Pending) => AttemptOutcome::Again,
            Ok(_) | Err(_) => {
                let id = self.hosts[host].id;
                let what = format!("{id} gave {client_id} an answer that fits no write");
                return self.verify("acknowledged_survive", Err(what));
            }
        };
        let wait = self.workload.answered(asked.client, ending);
        self.schedule_client(asked.client, wait);
    }

    fn schedule_client(&mut self, client: usize, wait_ns: u64) {
        let (at, turn) = (self.now + wait_ns, self.workload.next_turn(client));
        self.queue.push(at, Due::Client { client, turn });
    }

    fn on_stale(&mut self, asked: Asked, current: Epoch, is_held: bool) {
        if let Some(epoch) = asked.epoch {
            let verdict = Fencing::refused(asked.id, epoch, current, is_held);
            self.verify("no_stale_epoch_write", verdict);
        }
        self.totals.stale_refused += 1;
        self.marks.hit(Mark::StaleEpochRefused);
        self.checkers.core_goes_on.decided(asked.begun);
        self.checkers.hostile_peer.decided(self.now);
    }

    fn on_acknowledged(&mut self, host: usize, asked: &Asked, index: LogIndex) {
        let (client, request, begun) = (asked.id, asked.request, asked.begun);
        verify!(self: acknowledged_survive.acknowledged(client, request, index));
        verify!(self: no_stale_epoch_write.acknowledged(index, client, request));
        self.checkers.core_goes_on.decided(begun);
        self.checkers.hostile_peer.decided(self.now);
        if let Some(heal) = self.plan.heal.filter(|heal| begun >= heal.ns()) {
            let (by, since) = (self.hosts[host].id, self.now - heal.ns());
            self.checkers.progress.acknowledged(by, since);
        }
        self.totals.gap(self.now);
    }
}
