//! The clients: each has one request open at a time, retries it under the same number until it
//! takes effect, and then makes the next. Each try names the epoch that the asked node knows, so a
//! write that is refused for its epoch succeeds under the next one.
//!
//! A stale client keeps using the epoch it once saw, like a process that was paused while its role
//! moved. Its writes must be refused from then on, and it gives up refused ones.

use quorate_core::control::{self, Effect, Refused};
use quorate_core::id::{ClientId, Epoch, LogIndex, RequestId, RoleName, Ticket};
use quorate_core::node::{Answer, Command, Event, Refusal};
use quorate_core::payload::Payload;
use quorate_core::seed::Random;

use super::host::name;
use super::{PRIMARY, Simulation};
use crate::engine::Due;
use crate::margins::CLIENTS_MARGIN;
use crate::marks::Mark;
use crate::plan;

/// A request without an answer is repeated after this long, through any node.
const TIMEOUT_NS: u64 = 1_000_000_000;
/// A refused stale client refreshes its epoch one time in this many.
const STALE_REFRESH_ONE_IN: u64 = 4;

/// The register that a client writes; it writes the numbers of its requests.
pub(super) fn register_of(client: usize) -> String {
    format!("register-{client}")
}

/// A random pause between half and one and a half times `interval_ns`.
pub(super) fn pause(random: &mut Random, interval_ns: u64) -> u64 {
    random.within(interval_ns / 2..=interval_ns * 3 / 2).max(1)
}

/// How one attempt of a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AttemptOutcome {
    /// The request has its final answer.
    Done,
    /// The epoch is not in force: a stale client gives up, others retry.
    Stale,
    /// The client retries the request.
    Again,
}

/// The open request that a ticket belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Asked {
    /// The index of the client.
    client: usize,
    id: ClientId,
    request: RequestId,
    /// When the request was first made.
    begun: u64,
    /// The epoch that it named, if this is its latest try.
    epoch: Option<Epoch>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Client {
    is_stale_client: bool,
    /// The epoch that it writes under; 0 until it has seen one.
    held: Epoch,
    /// How many requests it has made, including the open one.
    pub(super) request: u64,
    tries: u64,
    /// Its latest turn. Events of earlier turns are ignored.
    turn: u64,
    /// When the open request was first made.
    open: Option<u64>,
}

impl Client {
    /// Whether its last request is answered. A limit of 0 means no limit.
    fn is_done(&self, requests_max: u64) -> bool {
        self.open.is_none() && requests_max > 0 && self.request >= requests_max
    }
}

/// All clients of a run.
#[derive(Clone, Debug)]
pub(super) struct Clients {
    pub(super) all: Vec<Client>,
    spec: plan::Workload,
    pub(super) random: Random,
    role: RoleName,
}

impl Clients {
    /// The clients of a plan.
    pub(super) fn new(spec: plan::Workload, random: Random) -> Clients {
        let client = |number| Client {
            is_stale_client: number >= spec.clients,
            ..Client::default()
        };
        Clients {
            all: (0..spec.clients + spec.zombies).map(client).collect(),
            spec,
            random,
            role: name(PRIMARY),
        }
    }

    /// The nanoseconds since the clients began; `None` before they begin and after all have
    /// finished their last request.
    pub(super) fn asks_for(&self, now: u64) -> Option<u64> {
        (now.checked_sub(self.spec.begin.ns())).filter(|_| !self.are_done())
    }

    /// Whether no client has a request left to make.
    pub(super) fn are_done(&self) -> bool {
        self.all.iter().all(|it| it.is_done(self.spec.requests))
    }

    /// Retries the open request or begins a new one, under the epoch that a node sees. Returns
    /// `None` before there is an epoch, and after the last request.
    fn ask(&mut self, client: usize, epoch: Epoch, now: u64) -> Option<(Ticket, Command)> {
        let state = &mut self.all[client];
        if !state.is_stale_client || state.held == Epoch(0) {
            state.held = epoch;
        }
        if state.held == Epoch(0) || state.is_done(self.spec.requests) {
            return None;
        }
        if state.open.is_none() {
            state.request += 1;
            state.tries = 0;
            state.open = Some(now);
        }
        state.tries += 1;
        let command = control::Command::Write {
            role: self.role.clone(),
            epoch: state.held,
            key: register_of(client),
            value: Payload::copy_from(&state.request.to_le_bytes()),
        };
        let number = client as u64 + 1;
        let ticket = Ticket((number << 48) | (state.request << 16) | (state.tries & 0xffff));
        let request = Some((ClientId(number), RequestId(state.request)));
        Some((ticket, Command::Propose { request, command }))
    }

    /// The open request of a ticket; `None` if it is answered already or belongs to no client.
    fn asked(&self, ticket: Ticket) -> Option<Asked> {
        let client = usize::try_from(ticket.0 >> 48).ok()?.checked_sub(1)?;
        let state = self.all.get(client)?;
        let begun = state.open?;
        let request = (ticket.0 >> 16) & 0xffff_ffff;
        let id = ClientId(client as u64 + 1);
        let request = (request == state.request).then_some(RequestId(request))?;
        let is_latest = ticket.0 & 0xffff == state.tries & 0xffff;
        Some(Asked {
            client,
            id,
            request,
            begun,
            epoch: is_latest.then_some(state.held),
        })
    }

    /// Ends an attempt, and returns how long the client waits before its next turn.
    fn answered(&mut self, client: usize, outcome: AttemptOutcome) -> u64 {
        let refreshes = self.random.below(STALE_REFRESH_ONE_IN) == 0;
        let (state, interval_ns) = (&mut self.all[client], self.spec.interval.ns());
        match outcome {
            AttemptOutcome::Again => return interval_ns,
            AttemptOutcome::Stale if !state.is_stale_client => return interval_ns,
            AttemptOutcome::Stale if refreshes => state.held = Epoch(0),
            AttemptOutcome::Done | AttemptOutcome::Stale => {}
        }
        state.open = None;
        pause(&mut self.random, interval_ns)
    }
}

impl Simulation {
    /// The length and start of the longest gap between acknowledgements while clients were writing,
    /// including a gap that is still open.
    pub(super) fn longest_gap(&self) -> (u64, u64) {
        let until = self.now.min(self.plan.end.minus(CLIENTS_MARGIN).ns());
        let asked_for = self.clients.asks_for(until).unwrap_or(0);
        let lasts = self.totals.unacknowledged_for(until).min(asked_for);
        let ended = (self.totals.longest_gap_ns, self.totals.longest_gap_from_ns);
        ended.max((lasts, until - lasts))
    }

    /// Whether neither a write nor a fault has happened yet.
    pub(super) fn awaits_first_write(&self) -> bool {
        !self.had_fault && self.checkers.acknowledged_survive.count() == 0
    }

    pub(super) fn on_client(&mut self, client: usize, turn: u64) {
        if self.is_closing() || self.clients.all[client].turn != turn {
            return;
        }
        let live = self.live();
        if let Some(&host) = live.get(self.clients.random.index(live.len())) {
            let epoch = self.epoch_seen_by(host);
            if let Some((ticket, command)) = self.clients.ask(client, epoch, self.now) {
                verify!(self: core_goes_on.attempt(self.hosts[host].id, self.now));
                let command = self.for_host_state(command);
                self.command(host, ticket, command);
            }
        }
        // An immediate reply may already have scheduled the next turn.
        if self.clients.all[client].turn == turn {
            self.schedule_client(client, TIMEOUT_NS);
        }
    }

    /// Whether clients have stopped, so that their last writes reach every node before the end.
    pub(super) fn is_closing(&self) -> bool {
        self.now + CLIENTS_MARGIN.ns() > self.plan.end.ns()
    }

    /// The hosts that clients can use: started and not hostile.
    pub(super) fn live(&self) -> Vec<usize> {
        let mut live = Vec::from_iter(0..self.hosts.len());
        live.retain(|index| self.hosts[*index].is_up() && !self.is_hostile(*index));
        live
    }

    /// The epoch of the role `primary` as a node knows it, or 0.
    pub(super) fn epoch_seen_by(&self, host: usize) -> Epoch {
        let view = self.hosts[host].view();
        let known = view.and_then(|it| it.control().state().role(&self.primary));
        known.map_or(Epoch(0), |role| role.epoch)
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
        let Some(asked) = self.clients.asked(ticket) else {
            return;
        };
        let client_id = asked.id;
        let outcome = match answer {
            Ok(Answer::Applied {
                index,
                outcome: Ok(effect @ (Effect::Written { .. } | Effect::MachineCommandCommitted)),
            }) => {
                self.on_acknowledged(host, &asked, *index);
                if let Effect::Written { .. } = effect {
                    let checker = &mut self.checkers.reads_are_linearizable;
                    checker.written(asked.client, asked.request.0);
                } else {
                    self.check_reply(host, *index);
                }
                AttemptOutcome::Done
            }
            Ok(Answer::Applied {
                index,
                outcome: Err(refused),
            }) => {
                verify!(self: no_stale_epoch_write.refused_at(*index, client_id, asked.request));
                if let Refused::StaleEpoch { current, holder } = refused {
                    self.on_stale(asked, *current, holder.is_some());
                    AttemptOutcome::Stale
                } else if let Refused::Superseded = refused {
                    let what = format!("another sender made a later request as {client_id}");
                    return self.verify("hostile_peer", Err(what));
                } else {
                    AttemptOutcome::Done
                }
            }
            Err(Refusal::Busy) => {
                self.marks.hit(Mark::ProposalRejected);
                AttemptOutcome::Again
            }
            Err(Refusal::Unknown | Refusal::Left | Refusal::Pending) => AttemptOutcome::Again,
            Ok(_) | Err(_) => {
                let id = self.hosts[host].id;
                let what = format!("{id} gave {client_id} an answer that is invalid for a write");
                return self.verify("acknowledged_survive", Err(what));
            }
        };
        let wait = self.clients.answered(asked.client, outcome);
        self.schedule_client(asked.client, wait);
    }

    /// Schedules a client's next turn, which invalidates its earlier ones.
    fn schedule_client(&mut self, client: usize, wait_ns: u64) {
        self.clients.all[client].turn += 1;
        let (at, turn) = (self.now + wait_ns, self.clients.all[client].turn);
        self.queue.push(at, Due::Client { client, turn });
    }

    fn on_stale(&mut self, asked: Asked, current: Epoch, is_held: bool) {
        if let Some(epoch) = asked.epoch {
            verify!(self: no_stale_epoch_write::refused(asked.id, epoch, current, is_held));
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
        // Without a fault, the wait for the first leader is no outage.
        let first_from = match self.had_fault {
            true => self.plan.workload.begin.ns(),
            false => self.now,
        };
        self.totals.on_acknowledged(self.now, first_from);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::seed::{Seed, Stream};

    fn clients() -> Clients {
        let spec = plan::Workload {
            clients: 1,
            zombies: 1,
            interval: crate::span::Span::from_ms(100),
            begin: crate::span::Span::ZERO,
            requests: 0,
            messages: None,
            senders: None,
            transactions: None,
            sessions: None,
        };
        Clients::new(spec, Seed::from_number(1).stream(Stream::Workload))
    }

    fn epoch_of(command: &Command) -> Option<Epoch> {
        let Command::Propose { command, .. } = command else {
            return None;
        };
        let control::Command::Write { epoch, .. } = command else {
            return None;
        };
        Some(*epoch)
    }

    #[test]
    fn request_keeps_its_number_and_names_the_newest_epoch_until_it_takes_effect() {
        let mut clients = clients();
        assert_eq!(clients.ask(0, Epoch(0), 0), None);
        let (first, command) = clients.ask(0, Epoch(5), 1).unwrap();
        assert_eq!(epoch_of(&command), Some(Epoch(5)));
        clients.answered(0, AttemptOutcome::Stale);
        let (second, command) = clients.ask(0, Epoch(9), 2).unwrap();
        assert_eq!(epoch_of(&command), Some(Epoch(9)));
        for (ticket, epoch) in [(first, None), (second, Some(Epoch(9)))] {
            let asked = clients.asked(ticket).unwrap();
            assert_eq!((asked.request, asked.epoch), (RequestId(1), epoch));
        }
        clients.answered(0, AttemptOutcome::Done);
        assert_eq!(clients.asked(first), None, "a late answer is for nobody");
        let (_, next) = clients.ask(0, Epoch(9), 3).unwrap();
        assert_eq!(epoch_of(&next), Some(Epoch(9)));
    }

    #[test]
    fn stale_client_keeps_its_epoch() {
        let mut clients = clients();
        clients.ask(1, Epoch(5), 1).unwrap();
        clients.answered(1, AttemptOutcome::Done);
        let (_, command) = clients.ask(1, Epoch(9), 2).unwrap();
        assert_eq!(epoch_of(&command), Some(Epoch(5)));
    }
}
