//! The clients: each has one request open at a time, retries it under the same number until it
//! takes effect, and goes on to the next. Each try names the epoch that the asked node knows, so a
//! write that is refused for its epoch succeeds under the next one.
//!
//! A stale client keeps using the epoch it once saw, like a process that was paused while its role
//! moved. Its writes must be refused from then on, and it gives up refused ones.

use quorate_core::control;
use quorate_core::id::{ClientId, Epoch, RequestId, RoleName, Ticket};
use quorate_core::node::Command;
use quorate_core::payload::Payload;
use quorate_core::seed::Random;

use crate::plan;

/// A request without an answer is repeated after this long, through any node.
pub const TIMEOUT_NS: u64 = 1_000_000_000;
/// A refused stale client refreshes its epoch one time in this many.
const STALE_REFRESH_ONE_IN: u64 = 4;

/// The register that a client writes; it writes the numbers of its requests.
#[must_use]
pub fn register_of(client: usize) -> String {
    format!("register-{client}")
}

/// A random pause between half and one and a half times `interval_ns`.
pub fn pause(random: &mut Random, interval_ns: u64) -> u64 {
    random.within(interval_ns / 2..=interval_ns * 3 / 2).max(1)
}

/// How one attempt of a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptOutcome {
    /// The request has its final answer.
    Done,
    /// The epoch is not in force: a stale client gives up, others retry.
    Stale,
    /// The client retries the request.
    Again,
}

/// The open request that a ticket belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Asked {
    /// The index of the client.
    pub client: usize,
    /// Its client id.
    pub id: ClientId,
    /// The request.
    pub request: RequestId,
    /// When the request was first made.
    pub begun: u64,
    /// The epoch that it named, if this is its latest try.
    pub epoch: Option<Epoch>,
}

#[derive(Clone, Debug, Default)]
struct Client {
    is_stale_client: bool,
    held: Epoch,
    request: u64,
    tries: u64,
    turn: u64,
    /// When the open request was first made.
    open: Option<u64>,
}

/// All clients of a run.
#[derive(Clone, Debug)]
pub struct Workload {
    clients: Vec<Client>,
    interval_ns: u64,
    begin_ns: u64,
    /// The most requests that one client makes; 0 means no limit.
    requests_max: u64,
    random: Random,
    role: Option<RoleName>,
}

impl Workload {
    /// The clients of a plan.
    #[must_use]
    pub fn new(spec: plan::Workload, random: Random) -> Workload {
        let client = |is_stale_client| Client {
            is_stale_client,
            ..Client::default()
        };
        let clients = (0..spec.clients).map(|_| client(false));
        let clients = clients
            .chain((0..spec.zombies).map(|_| client(true)))
            .collect();
        let role = RoleName::new(crate::simulation::PRIMARY).ok();
        Workload {
            clients,
            interval_ns: spec.interval.ns(),
            begin_ns: spec.begin.ns(),
            requests_max: spec.requests,
            random,
            role,
        }
    }

    /// The next word of the clients' random stream.
    pub fn draw(&mut self) -> u64 {
        self.random.word()
    }

    /// How many clients there are.
    #[must_use]
    pub fn count(&self) -> usize {
        self.clients.len()
    }

    /// The nanoseconds since the clients began; `None` before they begin and after all have
    /// finished their last request.
    #[must_use]
    pub fn asks_for(&self, now: u64) -> Option<u64> {
        let is_done = |it: &Client| {
            it.open.is_none() && self.requests_max > 0 && it.request >= self.requests_max
        };
        let is_over = self.clients.iter().all(is_done);
        now.checked_sub(self.begin_ns).filter(|_| !is_over)
    }

    /// Whether this is the client's latest turn.
    #[must_use]
    pub fn is_turn(&self, client: usize, turn: u64) -> bool {
        self.clients[client].turn == turn
    }

    /// Starts a client's next turn, which invalidates its earlier ones.
    pub fn next_turn(&mut self, client: usize) -> u64 {
        self.clients[client].turn += 1;
        self.clients[client].turn
    }

    /// Picks a random host.
    pub fn choose(&mut self, hosts: &[usize]) -> Option<usize> {
        let index = self.random.index(hosts.len());
        hosts.get(index).copied()
    }

    /// The open request again, or a new one, under the epoch that a node sees; nothing before there
    /// is an epoch.
    pub fn ask(&mut self, client: usize, epoch: Epoch, now: u64) -> Option<(Ticket, Command)> {
        let role = self.role.clone()?;
        let state = &mut self.clients[client];
        if !state.is_stale_client || state.held == Epoch(0) {
            state.held = epoch;
        }
        if state.held == Epoch(0) {
            return None;
        }
        if state.open.is_none() {
            if self.requests_max > 0 && state.request >= self.requests_max {
                return None;
            }
            state.request += 1;
            state.tries = 0;
            state.open = Some(now);
        }
        state.tries += 1;
        let command = control::Command::Write {
            role,
            epoch: state.held,
            key: register_of(client),
            value: Payload::copy_from(&state.request.to_le_bytes()),
        };
        let number = client as u64 + 1;
        let ticket = Ticket((number << 48) | (state.request << 16) | (state.tries & 0xffff));
        let request = Some((ClientId(number), RequestId(state.request)));
        Some((ticket, Command::Propose { request, command }))
    }

    /// How many requests a client has made, including the open one.
    #[must_use]
    pub fn requests(&self, client: usize) -> u64 {
        self.clients[client].request
    }

    /// Whose open request a ticket belongs to; none if it is answered already, or no client's.
    #[must_use]
    pub fn asked(&self, ticket: Ticket) -> Option<Asked> {
        let client = usize::try_from(ticket.0 >> 48).ok()?.checked_sub(1)?;
        let state = self.clients.get(client)?;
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
    pub fn answered(&mut self, client: usize, outcome: AttemptOutcome) -> u64 {
        let refreshes = self.random.below(STALE_REFRESH_ONE_IN) == 0;
        let state = &mut self.clients[client];
        match outcome {
            AttemptOutcome::Again => return self.interval_ns,
            AttemptOutcome::Stale if !state.is_stale_client => return self.interval_ns,
            AttemptOutcome::Stale if refreshes => state.held = Epoch(0),
            AttemptOutcome::Done | AttemptOutcome::Stale => {}
        }
        state.open = None;
        pause(&mut self.random, self.interval_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::seed::{Seed, Stream};

    fn workload() -> Workload {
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
        Workload::new(spec, Seed::from_number(1).stream(Stream::Workload))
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
        let mut workload = workload();
        assert_eq!(workload.ask(0, Epoch(0), 0), None);
        let (first, command) = workload.ask(0, Epoch(5), 1).unwrap();
        assert_eq!(epoch_of(&command), Some(Epoch(5)));
        workload.answered(0, AttemptOutcome::Stale);
        let (second, command) = workload.ask(0, Epoch(9), 2).unwrap();
        assert_eq!(epoch_of(&command), Some(Epoch(9)));
        for (ticket, epoch) in [(first, None), (second, Some(Epoch(9)))] {
            let asked = workload.asked(ticket).unwrap();
            assert_eq!((asked.request, asked.epoch), (RequestId(1), epoch));
        }
        workload.answered(0, AttemptOutcome::Done);
        assert_eq!(workload.asked(first), None, "a late answer is for nobody");
        let (_, next) = workload.ask(0, Epoch(9), 3).unwrap();
        assert_eq!(epoch_of(&next), Some(Epoch(9)));
    }

    #[test]
    fn stale_client_keeps_its_epoch() {
        let mut workload = workload();
        workload.ask(1, Epoch(5), 1).unwrap();
        workload.answered(1, AttemptOutcome::Done);
        let (_, command) = workload.ask(1, Epoch(9), 2).unwrap();
        assert_eq!(epoch_of(&command), Some(Epoch(5)));
    }
}
