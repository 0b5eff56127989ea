//! The transaction and session workloads: transfers between the hosts' accounts, and session
//! clients that increment a counter.
//!
//! * I1: a host steps the production state machines, sends their messages, and proposes their
//!   commands through its node.
//! * I2: an account lives on a separate disk that survives every fault, because the protocol is
//!   under test and not the host's storage.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{Hash, Hasher};

use quorate_core::control::sessions::{Bucket, Replica};
use quorate_core::control::{self, TransactionCommand, TransactionId};
use quorate_core::id::{Epoch, NodeId, Peer, Ticket};
use quorate_core::node::{Answer, Refusal};
use quorate_core::notice::Notice;
use quorate_core::payload::Payload;
use quorate_core::seed::{Random, Seed, Stream};
use quorate_core::sessions::{self, Holder, Record, Request, SessionId, Sessions, Turn};
use quorate_core::time::{Deadline, Time};
use quorate_core::transaction::{self, Outcome, Transactions, Vote};
use quorate_core::transport::Outgoing;
use quorate_core::wire::codec;
use serde::{Deserialize, Serialize};

use super::clients::pause;
use super::host::Host;
use super::host_mutants::HostFault;
use super::{NEVER, Simulation, proposal};
use crate::checkers::services_recover::Service;
use crate::engine::{Due, ProcessDue, Queue};
use crate::margins::{SESSIONS_BEGIN, TRANSACTIONS_MARGIN};
use crate::marks::Mark;
use crate::plan::Plan;

/// The seed part for transactions and sessions.
const SERVICES: u64 = 1 << 34;
/// The ticket of a machine's command is this prefix plus a serial number.
const TICKETS: u64 = 0x4000 << 48;
/// How long a client of a session waits before it tries elsewhere.
const RETRY_TIMEOUT_NS: core::ops::RangeInclusive<u64> = 300_000_000..=3_000_000_000;
/// How long a slow host takes to prepare or finish: often longer than a coordinator waits before it
/// retransmits.
const SLOW_WORK_NS: core::ops::RangeInclusive<u64> = 0..=800_000_000;
/// The sessions of this many clients can share buckets on purpose. The search has no more clients.
const CROWDED_MAX: usize = 6;
/// A host without a connection is dialled at most this often, as in the runtime.
const DIAL_AGAIN_NS: u64 = 1_000_000_000;
/// Transfers from this number on are those of hostile peers, who may move money that is not there.
pub(super) const FORGED_TRANSFERS: u64 = 1 << 63;

/// A message between two machines.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Message {
    Transaction(transaction::Message),
    Session(sessions::Message),
}

impl Message {
    /// Whether it answers a request about a session.
    pub(super) fn is_answer(&self) -> bool {
        matches!(self, Message::Session(sessions::Message::Answer { .. }))
    }
}

/// An input that arises during a step of the node, and is queued until after that step.
#[derive(Debug)]
enum Input {
    Transactions(transaction::Input),
    Sessions(sessions::Input),
}

/// The work that a participant requests from its host.
#[derive(Debug)]
enum Work {
    Prepare(Vec<Payload>),
    Finish { commits: bool },
}

/// The machines of one process.
pub(super) struct ProcessServices {
    transactions: Transactions,
    sessions: Sessions,
    inputs: VecDeque<Input>,
    slow_work: BTreeMap<u64, (TransactionId, Work)>,
    armed: u64,
    /// When it last dialled each host.
    dialed: BTreeMap<usize, u64>,
}

impl Hash for ProcessServices {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.transactions.hash(state);
        self.sessions.hash(state);
    }
}

/// What a hostile peer knows of a session between honest hosts.
#[derive(Clone, Copy, Debug)]
pub(super) struct KnownSession {
    pub(super) id: SessionId,
    pub(super) holder: Holder,
    /// Where it runs, if it does.
    pub(super) host: Option<usize>,
    /// The ticket of its host's latest request about it.
    pub(super) asked: Ticket,
    /// The epoch of its bucket.
    pub(super) epoch: Epoch,
    /// The epoch since which the owner has held the bucket.
    pub(super) since: Epoch,
}

/// A host's durable account: the balance and the prepared changes.
#[derive(Clone, Debug, Default)]
pub(super) struct Account {
    balance: i64,
    prepared: BTreeMap<TransactionId, Prepared>,
}

#[derive(Clone, Copy, Debug)]
struct Prepared {
    transfer: u64,
    amount: i64,
    since: u64,
}

/// The client of a session. It has one request open at a time.
#[derive(Clone, Debug, Default)]
struct Client {
    session: Option<SessionId>,
    /// The sequence number of its current request.
    request: u64,
    at: Option<Connection>,
    /// An earlier connection that is still open, as in a pool. The client returns to it once.
    former: Option<Connection>,
    /// The reply that the host will give once it is saved.
    reply: u64,
    asked: Option<Ticket>,
    /// The pending request opens a new session.
    opens: bool,
    /// The answers that owners have given to the pending request.
    answers: Vec<sessions::Answer>,
    turn: u64,
}

/// A client's connection to a process that runs its session, or believes so.
#[derive(Clone, Debug)]
struct Connection {
    host: usize,
    boot: u64,
    holder: Holder,
    /// The host's copy of the session, once it is opened or resumed.
    record: Option<Record>,
}

/// The workload state that all hosts share.
pub(super) struct Services {
    pub(super) random: Random,
    /// The transaction commands that their nodes have not answered.
    proposed: BTreeMap<Ticket, TransactionCommand>,
    clients: Vec<Client>,
    pub(super) sessions_lost: u64,
    pub(super) sessions_saved: u64,
    pub(super) transactions_committed: u64,
    last: u64,
}

impl Services {
    /// Creates the plan's session clients and schedules their first turns.
    pub(super) fn start(queue: &mut Queue, plan: &Plan, seed: &Seed) -> Services {
        let clients = plan.workload.sessions.map_or(0, |it| it.clients);
        for client in 0..clients as usize {
            let at = SESSIONS_BEGIN.ns() + client as u64 * 13_000_000;
            queue.push(at, Due::Session { client, turn: 0 });
        }
        Services {
            random: seed.part(SERVICES).stream(Stream::Workload),
            proposed: BTreeMap::new(),
            clients: (0..clients).map(|_| Client::default()).collect(),
            sessions_lost: 0,
            sessions_saved: 0,
            transactions_committed: 0,
            last: 0,
        }
    }

    fn next(&mut self) -> u64 {
        self.last += 1;
        self.last
    }
}

impl Simulation {
    /// Creates the machines of a started process, and passes in its prepared transactions.
    pub(super) fn start_services(&mut self, index: usize) -> Option<()> {
        let workload = &self.plan.workload;
        if workload.transactions.is_none() && workload.sessions.is_none() {
            return None;
        }
        let host = &mut self.hosts[index];
        let prepared = host.account.prepared.keys().copied().collect();
        let process = host.process.as_mut()?;
        let me = process.node.view().me();
        process.services = Some(Box::new(ProcessServices {
            transactions: Transactions::new(me),
            sessions: Sessions::new(me),
            inputs: VecDeque::new(),
            slow_work: BTreeMap::new(),
            armed: NEVER,
            dialed: BTreeMap::new(),
        }));
        self.push_for(index, self.now, ProcessDue::Transfer);
        let recovered = transaction::Input::Recovered(prepared);
        self.queue_service_input(index, Input::Transactions(recovered));
        Some(())
    }

    fn queue_service_input(&mut self, index: usize, input: Input) {
        if let Some(services) = self.services_of(index) {
            services.inputs.push_back(input);
            self.push_for(index, self.now, ProcessDue::ServiceWake);
        }
    }

    /// Forwards the notices of a node that concern the machines.
    pub(super) fn note_services(&mut self, index: usize, notice: &Notice) {
        if let Some(input) = notice.for_transactions() {
            self.queue_service_input(index, Input::Transactions(input));
        }
        for input in notice.for_sessions() {
            self.queue_service_input(index, Input::Sessions(input));
        }
    }

    pub(super) fn on_service_wake(&mut self, index: usize) -> Option<()> {
        while let Some(input) = self.services_of(index).and_then(|it| it.inputs.pop_front()) {
            match input {
                Input::Transactions(input) => self.step_transactions(index, input),
                Input::Sessions(input) => self.step_sessions(index, input),
            };
        }
        let now = self.now;
        self.services_of(index).filter(|it| it.armed <= now)?.armed = NEVER;
        // As in the runtime, a machine gets no tick unless its own deadline asks for one.
        let now = self.hosts[index].process.as_ref()?.clock.at(now);
        let is_due = |deadline: Option<Deadline>| deadline.is_some_and(|due| due.at <= now);
        if is_due(self.services_of(index)?.transactions.deadline()) {
            self.step_transactions(index, transaction::Input::Tick);
        }
        if is_due(self.services_of(index)?.sessions.deadline()) {
            self.step_sessions(index, sessions::Input::Tick);
        }
        self.arm_services(index)
    }

    /// Handles a message from the machines of another host.
    pub(super) fn on_service_message(&mut self, from: usize, to: usize, message: Message) {
        let from = self.name_of(from);
        match message {
            Message::Transaction(message) => {
                self.step_transactions(to, transaction::Input::Received { from, message });
            }
            Message::Session(message) => {
                self.step_sessions(to, sessions::Input::Received { from, message });
            }
        }
    }

    /// Handles the reply to a machine's command. Returns false for any other ticket.
    pub(super) fn on_service_reply(
        &mut self,
        index: usize,
        ticket: Ticket,
        answer: &Result<Answer, Refusal>,
    ) -> bool {
        if ticket.0 >> 62 != TICKETS >> 62 {
            return false;
        }
        if let Some(command) = self.services.proposed.remove(&ticket) {
            let outcome = match answer {
                Ok(Answer::Applied { outcome, .. }) => Some(outcome.clone()),
                Ok(_) | Err(_) => None,
            };
            let decided = transaction::Input::Decided { command, outcome };
            self.queue_service_input(index, Input::Transactions(decided));
        }
        true
    }

    fn services_of(&mut self, index: usize) -> Option<&mut ProcessServices> {
        let process = self.hosts[index].process.as_mut()?;
        process.services.as_deref_mut()
    }

    fn propose_for(&mut self, index: usize, command: control::Command) {
        let ticket = Ticket(TICKETS | self.services.next());
        if let control::Command::Transactions(command) = &command {
            self.services.proposed.insert(ticket, command.clone());
        }
        self.command(index, ticket, proposal(command));
    }

    /// Sends a message to the machines of another host, or else dials it. The machines retry.
    pub(super) fn send_service(&mut self, index: usize, other: usize, message: &Message) {
        if let Some(process) = &mut self.hosts[index].process
            && let Some(traffic) = process.sessions.get_mut(other)
            && traffic.is_connected()
        {
            let (now, body) = (process.clock.at(self.now), &mut self.scratch);
            body.clear();
            codec::encode(message, body);
            let priority = match message {
                Message::Session(message) => message.priority(),
                Message::Transaction(message) => message.priority(),
            };
            let message = Outgoing::Service { body };
            let _repeated_later = traffic.session.submit(now, priority, message);
        } else {
            self.dial_for_service(index, other);
        }
        self.flush_to(index, other);
    }

    /// Dials a live member, unless that was done a moment ago.
    fn dial_for_service(&mut self, index: usize, other: usize) -> Option<()> {
        let (now, node) = (self.now, self.hosts.get(other)?.id);
        let address = self.hosts[index].view()?.membership().live_address(node)?;
        let dialed = &mut self.services_of(index)?.dialed;
        let is_due = dialed
            .get(&other)
            .is_none_or(|at| now >= at + DIAL_AGAIN_NS);
        if is_due && other != index {
            dialed.insert(other, now);
            self.dial_host(index, other, Some(address));
        }
        Some(())
    }

    pub(super) fn arm_services(&mut self, index: usize) -> Option<()> {
        let process = self.hosts[index].process.as_mut()?;
        let services = process.services.as_deref_mut()?;
        let (transactions, sessions) = (&services.transactions, &services.sessions);
        let deadline = Deadline::earliest(transactions.deadline(), sessions.deadline())?;
        let at = process.clock.when(deadline.at).max(self.now);
        if at < services.armed {
            services.armed = at;
            self.push_for(index, at, ProcessDue::ServiceWake);
        }
        Some(())
    }

    // Transfers.

    fn step_transactions(&mut self, index: usize, input: transaction::Input) -> Option<()> {
        let mut out = Vec::new();
        let now = self.hosts[index].process.as_ref()?.clock.at(self.now);
        let machine = &mut self.services_of(index)?.transactions;
        machine.step(now, input, &mut out);
        self.trace.note(self.now, &("transactions", index, &out));
        for output in out {
            match output {
                transaction::Output::Send { to, message } => {
                    let message = Message::Transaction(message);
                    self.send_service(index, Host::index_of(to), &message);
                }
                transaction::Output::Dial(node) => {
                    self.dial_for_service(index, Host::index_of(node));
                }
                transaction::Output::Propose(command) => {
                    if let Some(HostFault::Decides(decide)) = self.host_fault
                        && let Some(decisions) = decide(&command)
                    {
                        let is_open = true;
                        let effect = control::TransactionEffect::Decided { decisions, is_open };
                        let outcome = Some(Ok(control::Effect::Transactions(effect)));
                        let decided = transaction::Input::Decided { command, outcome };
                        self.step_transactions(index, decided);
                        continue;
                    }
                    self.propose_for(index, control::Command::Transactions(command));
                }
                transaction::Output::Reply { ticket, outcome } => {
                    self.on_transfer_ended(index, ticket.0, &outcome);
                }
                transaction::Output::Prepare {
                    transaction,
                    operations,
                } => self.begin_work(index, transaction, Work::Prepare(operations)),
                transaction::Output::Finish {
                    transaction,
                    commits,
                } => self.begin_work(index, transaction, Work::Finish { commits }),
            }
        }
        self.arm_services(index)
    }

    /// A host usually works at once. Occasionally it is slow, so messages and crashes can
    /// intervene.
    fn begin_work(&mut self, index: usize, transaction: TransactionId, work: Work) {
        if !self.services.random.chance(100) {
            return self.do_work(index, transaction, work);
        }
        let number = self.services.next();
        let at = self.now + self.services.random.within(SLOW_WORK_NS);
        if let Some(services) = self.services_of(index) {
            services.slow_work.insert(number, (transaction, work));
            self.push_for(index, at, ProcessDue::SlowWorkDone { number });
        }
    }

    pub(super) fn on_slow_work_done(&mut self, index: usize, number: u64) {
        let services = self.services_of(index);
        if let Some((transaction, work)) = services.and_then(|it| it.slow_work.remove(&number)) {
            self.do_work(index, transaction, work);
        }
    }

    fn do_work(&mut self, index: usize, transaction: TransactionId, work: Work) {
        match work {
            Work::Prepare(_) if self.services.random.chance(20) => {
                let why = "its host panicked".to_string();
                self.step_transactions(index, transaction::Input::Undoing { transaction, why });
                self.begin_work(index, transaction, Work::Finish { commits: false });
            }
            Work::Prepare(operations) => {
                let vote = self.prepare_transfer(index, transaction, &operations);
                self.step_transactions(index, transaction::Input::Prepared { transaction, vote });
            }
            Work::Finish { commits } => {
                self.finish_transfer(index, transaction, commits);
                self.step_transactions(index, transaction::Input::Finished { transaction });
            }
        }
    }

    /// A host begins a transfer between the accounts of one to three hosts.
    pub(super) fn on_transfer(&mut self, index: usize) {
        let Some(every) = self.plan.workload.transactions else {
            return;
        };
        if self.now + TRANSACTIONS_MARGIN.ns() > self.plan.end.ns() {
            return;
        }
        let pause = pause(&mut self.services.random, every.ns());
        self.push_for(index, self.now + pause, ProcessDue::Transfer);
        let members = self.hosts[index].view();
        let members = members.into_iter().flat_map(|it| it.membership().members());
        let mut live: Vec<Peer> = members
            .filter(|member| member.state.is_live() && !self.is_ever_hostile(member.node))
            .map(|member| member.peer())
            .collect();
        if self.is_ever_hostile(self.hosts[index].id) {
            return;
        }
        let random = &mut self.services.random;
        random.shuffle(&mut live);
        live.truncate(1 + random.index(3));
        let amount = |_| i64::try_from(random.below(200)).unwrap_or(0) - 100;
        let mut amounts: Vec<i64> = (1..live.len()).map(amount).collect();
        amounts.push(-amounts.iter().sum::<i64>());
        let transfer = self.services.next();
        let operation = |amount: i64| {
            let mut bytes = transfer.to_le_bytes().to_vec();
            bytes.extend_from_slice(&amount.to_le_bytes());
            vec![Payload::from(bytes)]
        };
        let operations = live.into_iter().zip(amounts.into_iter().map(operation));
        let begin = transaction::Input::Begin {
            ticket: Ticket(transfer),
            operations: operations.collect(),
        };
        let id = self.hosts[index].id;
        verify!(self: services_recover.attempt(Service::Transactions(id), self.now));
        verify!(self: services_recover.attempt(Service::Commits(id), self.now));
        self.step_transactions(index, begin);
    }

    fn prepare_transfer(
        &mut self,
        index: usize,
        transaction: TransactionId,
        operations: &[Payload],
    ) -> Vote {
        let read = |at: usize| {
            let rest = operations.first().and_then(|it| it.get(at..));
            *rest.and_then(|it| it.first_chunk()).unwrap_or(&[0; 8])
        };
        let (transfer, amount) = (u64::from_le_bytes(read(0)), i64::from_le_bytes(read(8)));
        // Other transfers may be refused once and accepted when they are retransmitted.
        let is_never_accepted = transfer % 16 == 1 && transfer < FORGED_TRANSFERS;
        if is_never_accepted {
            verify!(self: transfers_agree.finished(transfer, self.hosts[index].id, false));
        }
        if is_never_accepted || self.services.random.chance(50) {
            let why = "it does not want to".to_string();
            return Vote::No { why };
        }
        // A sole participant moves no money. If it says yes, it commits in one phase.
        if amount == 0 && transfer % 2 == 0 {
            return Vote::ReadOnly;
        }
        let prepared = Prepared {
            transfer,
            amount,
            since: self.now,
        };
        let account = &mut self.hosts[index].account;
        account.prepared.insert(transaction, prepared);
        Vote::Yes
    }

    fn finish_transfer(&mut self, index: usize, transaction: TransactionId, commits: bool) {
        let host = &mut self.hosts[index];
        let prepared = host.account.prepared.remove(&transaction);
        if let Some(prepared) = prepared.filter(|it| it.transfer < FORGED_TRANSFERS) {
            if commits {
                host.account.balance += prepared.amount;
            }
            verify!(self: transfers_agree.finished(prepared.transfer, host.id, commits));
        }
    }

    fn on_transfer_ended(&mut self, index: usize, transfer: u64, outcome: &Outcome) {
        if let Outcome::Committed
        | Outcome::Aborted {
            why: transaction::Abort::Refused { .. },
        } = outcome
        {
            let service = Service::Transactions(self.hosts[index].id);
            self.checkers.services_recover.succeeded(service);
        }
        match outcome {
            Outcome::Committed => self.marks.hit(Mark::TransactionCommitted),
            Outcome::Aborted { why } if *why == transaction::Abort::Resolved => {
                self.marks.hit(Mark::TransactionResolved);
            }
            Outcome::Aborted { .. } => {}
            Outcome::Unknown | Outcome::Busy => return,
        }
        let commits = matches!(outcome, Outcome::Committed);
        if commits {
            self.services.transactions_committed += 1;
            let service = Service::Commits(self.hosts[index].id);
            self.checkers.services_recover.succeeded(service);
        }
        verify!(self: transfers_agree.replied(transfer, commits));
    }

    /// Checks that no transaction stays in doubt for long while the cluster has a quorum.
    pub(super) fn check_in_doubt(&mut self, heal: u64) {
        if !self.checkers.progress.core.has_quorum() {
            return;
        }
        for index in 0..self.hosts.len() {
            let host = &self.hosts[index];
            // A liar can leave its own transactions in doubt.
            let prepared = host.account.prepared.values();
            let honest = prepared.filter(|it| it.transfer < FORGED_TRANSFERS);
            let oldest = honest.min_by_key(|it| it.since);
            let process = host.process.as_ref().filter(|_| !host.is_stalled());
            let (Some(oldest), Some(process)) = (oldest, process) else {
                continue;
            };
            // A restarted process gets the full time again.
            let started = process.clock.when(Time::ZERO);
            let since = oldest.since.max(heal).max(started);
            let in_doubt = self.now.saturating_sub(since);
            verify!(self: transfers_agree.in_doubt(oldest.transfer, host.id, in_doubt));
        }
    }

    /// Checks at the end of a run that no money was created or lost.
    pub(super) fn check_sum(&mut self) {
        let checker = &self.checkers.transfers_agree;
        let is_committed = |it: &&Prepared| checker.is_committed(it.transfer);
        let accounts = self.hosts.iter().map(|host| &host.account);
        let sum: i64 = accounts
            .map(|it| {
                let due = it.prepared.values().filter(is_committed);
                it.balance + due.map(|it| it.amount).sum::<i64>()
            })
            .sum();
        verify!(self: transfers_agree::sum(sum));
    }

    /// A prepared honest transaction, preferably one at `host`; otherwise an invented id.
    pub(super) fn known_transaction(&self, host: usize, random: &mut Random) -> TransactionId {
        let prepared = |host: &Host| -> Vec<TransactionId> {
            let all = host.account.prepared.iter();
            let honest = all.filter(|(_, it)| it.transfer < FORGED_TRANSFERS);
            honest.map(|(id, _)| *id).collect()
        };
        let mut known = self.hosts.get(host).map_or_default(prepared);
        if known.is_empty() {
            known = self.hosts.iter().flat_map(prepared).collect();
        }
        let unknown = TransactionId {
            epoch: Epoch(random.within(1..=100)),
            number: random.below(100),
        };
        let index = random.index(known.len());
        known.get(index).copied().unwrap_or(unknown)
    }

    // Sessions.

    /// A session with an honest holder, owner and backup, preferably one at `host`; else an
    /// invented one.
    pub(super) fn known_session(&self, host: usize, random: &mut Random) -> KnownSession {
        let known = |client: &Client| {
            let Connection { host, holder, .. } = client.at.as_ref()?;
            let (id, asked) = (client.session?, client.asked?);
            let bucket = self.sessions_of(*host)?.bucket(id.bucket())?;
            let is_honest = |peer: Peer| !self.is_ever_hostile(peer.node);
            // The node that a session runs on may end it, also after it has turned hostile.
            let is_honest = is_honest(holder.peer)
                && is_honest(bucket.owner.peer)
                && bucket.receivers().all(|it| is_honest(it.peer));
            let session = KnownSession {
                id,
                holder: *holder,
                host: Some(*host),
                asked,
                epoch: bucket.epoch,
                since: bucket.owner.since,
            };
            is_honest.then_some(session)
        };
        let all: Vec<KnownSession> = self.services.clients.iter().filter_map(known).collect();
        let here = all.iter().find(|session| session.host == Some(host));
        let any = all.get(random.index(all.len()));
        let unknown = KnownSession {
            id: SessionId(u128::from(random.word()) << 64),
            holder: Holder {
                peer: Peer {
                    node: NodeId(1),
                    boot: 1,
                },
                number: 1,
            },
            host: None,
            asked: Ticket(u64::MAX),
            epoch: Epoch(random.within(1..=100)),
            since: Epoch(random.within(1..=100)),
        };
        here.or(any).copied().unwrap_or(unknown)
    }

    fn step_sessions(&mut self, index: usize, input: sessions::Input) -> Option<()> {
        let mut out = Vec::new();
        // The answer comes from another node, which may have been the owner at the time.
        let is_answer = matches!(
            &input,
            sessions::Input::Received {
                message: sessions::Message::Answer { .. },
                ..
            }
        );
        let now = self.hosts[index].process.as_ref()?.clock.at(self.now);
        self.services_of(index)?.sessions.step(now, input, &mut out);
        self.trace.note(self.now, &("sessions", index, &out));
        for output in out {
            match output {
                sessions::Output::Send { to, message } => {
                    if let sessions::Message::Answer { number, answer } = &message {
                        self.observe_owner_answer(index, to, *number, answer);
                    }
                    if let Some(HostFault::AnswersForReplica(answer)) = self.host_fault
                        && let Some(message) = answer(&message)
                    {
                        let forged = sessions::Input::Received { from: to, message };
                        self.queue_service_input(index, Input::Sessions(forged));
                    }
                    let message = Message::Session(message);
                    self.send_service(index, Host::index_of(to), &message);
                }
                sessions::Output::Propose(command) => {
                    if let control::SessionCommand::Switchover { buckets, .. } = &command {
                        self.check_switchover(index, buckets);
                    }
                    self.propose_for(index, control::Command::Sessions(command));
                }
                sessions::Output::Reply { ticket, answer } => {
                    let id = self.hosts[index].id;
                    if is_answer {
                        self.check_session_answer(ticket, &answer);
                    } else if let Some(bucket) = self.bucket_of(index, ticket)
                        && bucket.owner.peer.node == id
                    {
                        self.observe_owner_answer(index, id, ticket, &answer);
                    }
                    self.on_session_answer(ticket, answer);
                }
            }
        }
        self.arm_services(index)
    }

    /// Asks the machine of a drained node to hand its sessions over. False when none are left.
    pub(super) fn hand_over_sessions(&mut self, index: usize) -> bool {
        let (has_any, view) = (self.has_sessions(index), self.hosts[index].view());
        if has_any && view.is_some_and(|it| it.control().state().placement().pause.is_none()) {
            self.queue_service_input(index, Input::Sessions(sessions::Input::HandOver));
        }
        has_any
    }

    /// Whether a host owns sessions or keeps their backups.
    pub(super) fn has_sessions(&self, index: usize) -> bool {
        let status = self.sessions_of(index).map(|it| it.status(Time::ZERO));
        status.is_some_and(|it| !it.is_handed_over(true))
    }

    fn sessions_of(&self, index: usize) -> Option<&Sessions> {
        let process = self.hosts.get(index)?.process.as_ref()?;
        Some(&process.services.as_deref()?.sessions)
    }

    /// Shows the checker what the replicas hold when an owner proposes a switchover.
    fn check_switchover(&mut self, owner: usize, buckets: &[(u16, Epoch)]) {
        self.marks.hit(Mark::SessionsMoved);
        let mut copies = Vec::new();
        for (client, state) in self.services.clients.iter().enumerate() {
            if let Some(id) = state.session
                && buckets.iter().any(|(number, _)| *number == id.bucket())
                && let Some(at_owner) = self.sessions_of(owner).filter(|it| it.record(id).is_some())
                && let Some(&bucket) = at_owner.bucket(id.bucket())
            {
                for Replica { peer, .. } in bucket.receivers() {
                    // Another boot has lost its copy, and a later placement may have dropped it.
                    if let Some(sessions) = self.sessions_of(Host::index_of(peer.node))
                        && self.is_running(peer)
                        && sessions.bucket(id.bucket()) == Some(&bucket)
                    {
                        let done = sessions.record(id).map(|it| it.sequence);
                        copies.push((client, bucket.epoch, peer, done));
                    }
                }
            }
        }
        for (client, epoch, replica, done) in copies {
            verify!(self: sessions_go_on.switches_over(client, epoch, replica, done));
        }
    }

    /// The client whose pending request has this ticket.
    fn client_of(&self, ticket: Ticket) -> Option<usize> {
        let mut clients = self.services.clients.iter();
        clients.position(|it| it.asked == Some(ticket))
    }

    /// The bucket of the session that a request is about, as a host knows it.
    fn bucket_of(&self, index: usize, ticket: Ticket) -> Option<Bucket> {
        let session = self.services.clients[self.client_of(ticket)?].session?;
        self.sessions_of(index)?.bucket(session.bucket()).copied()
    }

    /// Records the answer of a bucket's owner and shows it to the checker.
    fn observe_owner_answer(
        &mut self,
        owner: usize,
        by: NodeId,
        ticket: Ticket,
        answer: &sessions::Answer,
    ) -> Option<()> {
        let client = self.client_of(ticket)?;
        self.services.clients[client].answers.push(answer.clone());
        let bucket = self.bucket_of(owner, ticket)?;
        let asker = self.services.clients[client].at.as_ref()?.host;
        let me = self.hosts[owner].view()?.me();
        if self.hosts[asker].id != by || bucket.owner.peer != me {
            return None;
        }
        if let sessions::Answer::Held(_) | sessions::Answer::Saved = answer {
            self.checkers.sessions_go_on.saved(client, &bucket);
        }
        // For an open, the asking node cannot know if it took effect before the bucket moved.
        let checker = &self.checkers.sessions_go_on;
        if *answer == sessions::Answer::Lost
            && !self.services.clients[client].opens
            && !checker.may_have_expired(client, self.now)
        {
            verify!(self: sessions_go_on.lost(client, bucket.owner));
        }
        Some(())
    }

    /// Checks that an answer from another node is one that an owner really gave.
    fn check_session_answer(&mut self, ticket: Ticket, answer: &sessions::Answer) {
        if let Some(client) = self.client_of(ticket)
            && !self.services.clients[client].answers.contains(answer)
        {
            let what = format!("client {client} gets {answer:?}, which no owner has sent");
            self.verify("sessions_go_on", Err(what));
        }
    }

    /// Sends or retries a client's request, on the host of its session or after reconnecting.
    pub(super) fn on_session_client(&mut self, client: usize, turn: u64) {
        if self.is_closing() || self.services.clients[client].turn != turn {
            return;
        }
        let live = self.live();
        let state = &mut self.services.clients[client];
        let request = state.request;
        let would_execute = |it: &Connection| {
            let record = it.record.as_ref();
            record.is_some_and(|record| record.turn(request) == Turn::New)
        };
        if state.at.as_ref().is_some_and(would_execute)
            && let Some(former) = state.former.take().filter(would_execute)
        {
            state.at = Some(former);
        }
        // A request that is still pending has timed out, so the client reconnects.
        let state = &self.services.clients[client];
        let at = state.at.as_ref().filter(|_| state.asked.is_none());
        let at = at.filter(|it| self.is_current_boot(it.host, it.boot) && live.contains(&it.host));
        match at.and_then(|it| Some(it.record.as_ref()?.turn(request))) {
            Some(_) if self.services.random.chance(10) => {
                self.ask_session(client, Request::End);
                // The client does not wait for the answer, and opens another session.
                let state = &mut self.services.clients[client];
                (state.session, state.at, state.asked) = (None, None, None);
            }
            Some(record_turn) => self.serve(client, record_turn),
            None => {
                self.connect(client, &live);
            }
        }
        // An immediate reply may already have scheduled the next turn.
        if self.services.clients[client].turn == turn {
            self.wait_for_session(client, None);
        }
    }

    /// Schedules the client's next turn after `pause`, or else after a random retry timeout.
    fn wait_for_session(&mut self, client: usize, pause: Option<u64>) {
        let services = &mut self.services;
        let wait = pause.unwrap_or_else(|| services.random.within(RETRY_TIMEOUT_NS));
        services.clients[client].turn += 1;
        let turn = services.clients[client].turn;
        self.queue
            .push(self.now + wait, Due::Session { client, turn });
    }

    /// The client connects to some host, which opens or resumes its session.
    fn connect(&mut self, client: usize, live: &[usize]) -> Option<()> {
        let host = live.get(self.services.random.index(live.len())).copied()?;
        let peer = self.hosts[host].view()?.me();
        let number = self.services.next();
        let holder = Holder { peer, number };
        // Under every other seed, the first sessions share two buckets. The others must not: a
        // fault that misses those two buckets would test nothing.
        let is_crowded = self.plan.seed.is_multiple_of(2) && client < CROWDED_MAX;
        let shift = if is_crowded { 9 } else { 0 };
        let high = u128::from(self.services.random.word() >> shift) << 64;
        let id = SessionId(high | u128::from(number));
        let state = &mut self.services.clients[client];
        let request = match state.session {
            Some(_) => Request::Resume,
            None => {
                (state.session, state.request, state.former) = (Some(id), 1, None);
                self.checkers.sessions_go_on.begun(client);
                Request::Open
            }
        };
        state.at = Some(Connection {
            host,
            boot: self.hosts[host].boot,
            holder,
            record: None,
        });
        self.ask_session(client, request)
    }

    /// Passes a client's request to the host that it is connected to.
    fn ask_session(&mut self, client: usize, request: Request) -> Option<()> {
        let ticket = Ticket(self.services.next());
        let state = &mut self.services.clients[client];
        state.asked = Some(ticket);
        state.opens = request == Request::Open;
        state.answers.clear();
        let (session, &Connection { host, holder, .. }) = (state.session?, state.at.as_ref()?);
        self.checkers.sessions_go_on.asked(client, self.now);
        let service = match request {
            Request::Save { .. } => Service::Saves(client),
            Request::Open | Request::Resume | Request::End => Service::Resumes(client),
        };
        verify!(self: services_recover.attempt(service, self.now));
        let ask = sessions::Ask {
            session,
            holder,
            request,
        };
        let input = sessions::Input::Ask { ticket, ask };
        if self.hosts[host].paused {
            self.queue_service_input(host, Input::Sessions(input));
            return Some(());
        }
        self.step_sessions(host, input)
    }

    /// Executes the client's request, or repeats the stored reply. Each execution gets a unique
    /// reply, which exposes a request that runs twice.
    fn serve(&mut self, client: usize, turn: Turn) {
        let sequence = self.services.clients[client].request;
        match turn {
            Turn::New => {
                let reply = self.services.next();
                self.services.clients[client].reply = reply;
                let save = Request::Save {
                    sequence,
                    state: Payload::copy_from(&sequence.to_le_bytes()),
                    reply: Payload::copy_from(&reply.to_le_bytes()),
                    may_lag: false,
                };
                self.ask_session(client, save);
            }
            Turn::Done(reply) => {
                self.marks.hit(Mark::SessionReplyRepeated);
                let reply = <[u8; 8]>::try_from(&*reply).map_or(0, u64::from_le_bytes);
                self.on_session_reply(client, sequence, reply);
            }
            Turn::Forgotten | Turn::Early { .. } => {
                let what = format!("client {client} gets {turn:?} for request {sequence}");
                self.verify("sessions_go_on", Err(what));
            }
        }
    }

    fn on_session_reply(&mut self, client: usize, request: u64, reply: u64) {
        verify!(self: sessions_go_on.replied(client, request, reply));
        // Now and then a reply does not arrive, and the client asks elsewhere.
        let is_lost = self.services.random.chance(100);
        let state = &mut self.services.clients[client];
        match is_lost {
            true => state.former = state.at.take(),
            false => state.request = request + 1,
        }
    }

    fn on_session_answer(&mut self, ticket: Ticket, answer: sessions::Answer) -> Option<()> {
        let client = self.client_of(ticket)?;
        let state = &mut self.services.clients[client];
        state.asked = None;
        let (request, reply) = (state.request, state.reply);
        match answer {
            sessions::Answer::Held(record) => {
                verify!(self: sessions_go_on.resumed(client, record.holder, record.sequence));
                let service = Service::Resumes(client);
                self.checkers.services_recover.succeeded(service);
                let is_saved = *record.state == record.sequence.to_le_bytes();
                if !is_saved && record.sequence > 0 && !self.had_hostile_peer {
                    let what = format!("client {client} resumes with the state of another request");
                    self.verify("sessions_go_on", Err(what));
                }
                if let Some(at) = &mut self.services.clients[client].at {
                    at.record = Some(record);
                }
            }
            sessions::Answer::Saved => {
                let at = state.at.as_mut()?;
                let bytes = |word: u64| Payload::copy_from(&word.to_le_bytes());
                let record = at.record.as_mut()?;
                record.save(request, &bytes(request), &bytes(reply));
                verify!(self: sessions_go_on.saved_for(client, at.holder));
                self.services.sessions_saved += 1;
                let service = Service::Saves(client);
                self.checkers.services_recover.succeeded(service);
                self.on_session_reply(client, request, reply);
            }
            sessions::Answer::Lost => {
                self.marks.hit(Mark::SessionLost);
                // Before its first reply, the session may never have been opened.
                self.services.sessions_lost += u64::from(request > 1);
                state.session = None;
                state.at = None;
            }
            sessions::Answer::Moved
            | sessions::Answer::Full
            | sessions::Answer::Ended
            | sessions::Answer::NotOwner => state.at = None,
        }
        let every = self.plan.workload.sessions.map_or(1, |it| it.interval.ns());
        let pause = pause(&mut self.services.random, every);
        self.wait_for_session(client, Some(pause));
        Some(())
    }
}
