//! The task that steps the state machines for transactions and sessions, and forwards messages
//! about [large states](crate::replicated::transfer).

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_channel::Sender;
use futures_lite::future::or;
use quorate_core::control::transactions::Decision;
use quorate_core::control::{
    Command as Logged, Effect, Outcome, TransactionCommand, TransactionEffect, TransactionId,
};
use quorate_core::id::{NodeId, Peer, Ticket};
use quorate_core::node::{Answer, Command};
use quorate_core::payload::Payload;
use quorate_core::sessions::{self, Sessions};
use quorate_core::time::{Deadline, Time};
use quorate_core::transaction::{self, Transactions};
use quorate_core::transport::Priority;
use quorate_core::wire::codec;

use super::{PROBE, ServiceEvent, ServiceMachines, Source};
use crate::event::ClusterEvent;
use crate::link::connecting;
use crate::link::resettable_timer::ResettableTimer;
use crate::node_context::NodeContext;
use crate::participant::AnyParticipant;
use crate::replicated::transfer;
use crate::replicated::transfer::messages::STATES;
use crate::runtime::Runtime;
use crate::sync::Mutex;
use crate::yielding::yield_now;

/// Events stepped before the task lets others run.
const ROUND: usize = 256;
/// A round also ends after this time, since the driver may share the task's thread.
const ROUND_TIME_MAX: Duration = Duration::from_millis(2);
/// A node without a connection is dialled at most this often.
const DIAL_AGAIN: Duration = Duration::from_secs(1);
/// A host that failed to answer about transactions, or to finish one, is asked again after this
/// long.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// After a panic in `prepare`, the refusal of a lone participant waits this long for the abort. A
/// caller that tries again then usually finds the locks free.
const UNDO_MAX: Duration = Duration::from_secs(3);
/// Messages that do not decode are logged at most this often.
const WARN_AGAIN: Duration = Duration::from_secs(1);

/// First byte of a message: which machine it is for.
const TRANSACTIONS: u8 = 0;
const SESSIONS: u8 = 1;

/// Steps the machines until the node stops.
pub(crate) async fn run<S: Runtime>(context: Arc<NodeContext<S>>, me: Peer) {
    let Some(inbox) = context.services.inbox.lock().take() else {
        return;
    };
    recover(&context, inbox.participant.clone());
    // Tickets start at random, so that a late answer to the previous process matches none.
    let mut random = [0; 8];
    random.copy_from_slice(&context.runtime.entropy()[..8]);
    let mut task = Task {
        context: context.clone(),
        participant: inbox.participant.clone(),
        machines: Arc::new(ServiceMachines {
            transactions: Mutex::new(Transactions::new(me)),
            sessions: Mutex::new(Sessions::new(me)),
        }),
        first_ticket: u64::from_le_bytes(random) >> 1,
        ends: BTreeMap::new(),
        answers: BTreeMap::new(),
        dialled: BTreeMap::new(),
        next_warning: Time::ZERO,
    };
    let services = &context.services;
    *services.source.lock() = Source::Running(task.machines.clone());
    let mut timer = ResettableTimer::new(&context.runtime);
    loop {
        let due = async {
            timer.until(task.deadline()).await;
            Some(None)
        };
        let own = async { inbox.own.recv().await.ok().map(Some) };
        let received = async { inbox.received.recv().await.ok().map(Some) };
        let next = or(or(own, received), due);
        let Some(first) = context.tasks.until_stopped(next).await.flatten() else {
            break;
        };
        let end = context.runtime.now() + ROUND_TIME_MAX;
        first.into_iter().for_each(|event| task.take(event));
        for event in inbox.waiting().take(ROUND) {
            task.take(event);
            if context.runtime.now() >= end {
                break;
            }
        }
        task.tick();
        // Yield explicitly: receiving from a non-empty queue never does.
        if !inbox.is_empty() {
            yield_now::<S>().await;
        }
    }
    let sessions = services.sessions(context.runtime.now());
    let stopped = Source::Stopped(services.transactions(), sessions);
    *services.source.lock() = stopped;
}

/// Asks the host for the transactions that its previous process left prepared.
fn recover<S: Runtime>(
    context: &Arc<NodeContext<S>>,
    participant: Option<Arc<dyn AnyParticipant>>,
) {
    let context = context.clone();
    context.clone().spawn_critical("transactions", async move {
        let in_doubt = match participant {
            Some(participant) => loop {
                if let Some(in_doubt) = participant.in_doubt().await {
                    break in_doubt;
                }
                let node = context.name.node;
                tracing::warn!(%node, "the host panicked while listing transactions in doubt");
                if !context.tasks.pause(ASK_AGAIN).await {
                    return;
                }
            },
            None => Vec::new(),
        };
        let recovered = transaction::Input::Recovered(in_doubt);
        context.services.tell(ServiceEvent::Transactions(recovered));
    });
}

/// Has the host prepare a transaction; `None` if it panics.
async fn prepare_at_host(
    participant: Option<&dyn AnyParticipant>,
    transaction: TransactionId,
    operations: Vec<Payload>,
) -> Option<transaction::Vote> {
    let Some(participant) = participant else {
        let why = "its host takes part in no transactions: see Builder::participant".into();
        return Some(transaction::Vote::No { why });
    };
    participant.prepare(transaction, operations).await
}

/// Refuses a transaction, and aborts it: the host may have locked something before it panicked.
async fn undo_after_panic<S: Runtime>(
    context: &NodeContext<S>,
    participant: Option<&dyn AnyParticipant>,
    transaction: TransactionId,
) {
    let tell = |input| context.services.tell(ServiceEvent::Transactions(input));
    let mut abort = pin!(finish_at_host(context, participant, transaction, false));
    let in_time = context.runtime.within(UNDO_MAX, &mut abort).await;
    let why = "its host panicked".into();
    tell(transaction::Input::Undoing { transaction, why });
    let is_undone = match in_time {
        Some(is_undone) => is_undone,
        None => abort.await,
    };
    if is_undone {
        tell(transaction::Input::Finished { transaction });
    }
}

/// Has the host commit or abort a transaction until it succeeds. False if the node stops first.
async fn finish_at_host<S: Runtime>(
    context: &NodeContext<S>,
    participant: Option<&dyn AnyParticipant>,
    transaction: TransactionId,
    commits: bool,
) -> bool {
    let Some(participant) = participant else {
        return false;
    };
    while let Err(error) = participant.finish(transaction, commits).await {
        // A database that is down fails thousands of these calls in each second.
        let (node, second) = (
            context.name.node,
            context.runtime.now().since(Time::ZERO).as_secs(),
        );
        if (context.services.warned_until).fetch_max(second + 1, Ordering::Relaxed) <= second {
            tracing::warn!(%node, %transaction, commits, %error,
                "the host did not finish a transaction");
        }
        context.tasks.pause(ASK_AGAIN).await;
        if context.mailbox.is_closed() {
            // The next process finds the transaction in doubt.
            return false;
        }
    }
    true
}

/// Warns of outcomes that the log has forgotten. The participant does not ask for them again, so an
/// operator must act.
fn warn_of_forgotten(node: NodeId, command: &TransactionCommand, outcome: Option<&Outcome>) {
    if let TransactionCommand::Resolve { epoch, numbers, .. } = command
        && let Some(Ok(Effect::Transactions(effect))) = outcome
        && let TransactionEffect::Decided { decisions, .. } = effect
        && (decisions.iter()).any(|it| !matches!(it, Decision::Committed | Decision::Aborted))
    {
        // The log drops fully confirmed outcomes and whole epochs, or loses them in a recovery.
        tracing::warn!(%node, %epoch, ?numbers, "the log does not know how transactions ended");
    }
}

struct Task<S: Runtime> {
    context: Arc<NodeContext<S>>,
    participant: Option<Arc<dyn AnyParticipant>>,
    machines: Arc<ServiceMachines>,
    first_ticket: u64,
    /// The callers that wait for the outcome of a transaction.
    ends: BTreeMap<Ticket, Sender<transaction::Outcome>>,
    /// The callers that wait for an answer about a session.
    answers: BTreeMap<Ticket, Sender<sessions::Answer>>,
    /// When nodes without a connection were dialled last.
    dialled: BTreeMap<NodeId, Time>,
    /// The earliest time of the next warning about a message that does not decode.
    next_warning: Time,
}

impl<S: Runtime> Task<S> {
    fn deadline(&self) -> Option<Time> {
        let transactions = self.machines.transactions().deadline();
        let sessions = self.machines.sessions().deadline();
        Deadline::earliest(transactions, sessions).map(|deadline| deadline.at)
    }

    fn ticket(&self, number: u64) -> Ticket {
        Ticket(self.first_ticket + number)
    }

    fn take(&mut self, event: ServiceEvent) {
        match event {
            ServiceEvent::Received { from, body } => {
                self.context.services.took(from, body.len());
                self.receive(from, &body);
            }
            ServiceEvent::Transactions(input) => self.step_transactions(input),
            ServiceEvent::Sessions(input) => self.step_sessions(input),
            ServiceEvent::Abandoned { number } => {
                let ticket = self.ticket(number);
                self.answers.remove(&ticket);
                self.step_sessions(sessions::Input::Abandoned { ticket });
            }
            ServiceEvent::Begin { operations, answer } => {
                if let Some(node) = self.gone(&operations) {
                    let why = self.context.services.abort_for_gone(node);
                    let _caller_gone = answer.try_send(transaction::Outcome::Aborted { why });
                    return;
                }
                let ticket = self.ticket(self.context.services.next_number());
                self.ends.insert(ticket, answer);
                self.step_transactions(transaction::Input::Begin { ticket, operations });
            }
            ServiceEvent::Ask {
                session, answer, ..
            } if self.has_stale_copy(session) => {
                let _caller_gone = answer.try_send(sessions::Answer::NotOwner);
            }
            ServiceEvent::Ask {
                number,
                session,
                holder,
                request,
                answer,
            } => {
                let ticket = self.ticket(number);
                self.answers.insert(ticket, answer);
                let ask = sessions::Ask {
                    session,
                    holder,
                    request,
                };
                self.step_sessions(sessions::Input::Ask { ticket, ask });
            }
        }
    }

    /// Whether this node stores the session, and no longer learns of its moves. It would
    /// acknowledge saves that the new owner never gets.
    fn has_stale_copy(&self, session: sessions::SessionId) -> bool {
        let view = self.context.published.view();
        view.filter(|it| it.is_former_member()).is_some_and(|view| {
            let (me, sessions) = (view.status.me, self.machines.sessions());
            let bucket = sessions.bucket(session.bucket());
            !view.status.voters.is_only(me.node) && bucket.and_then(|it| it.replica(me)).is_some()
        })
    }

    /// A participant that has died since the caller checked. The state machine has already received
    /// its `Gone`, and gets no second one.
    fn gone(&self, operations: &BTreeMap<Peer, Vec<Payload>>) -> Option<NodeId> {
        let view = self.context.published.view()?;
        let gone = operations.keys().find(|peer| !view.is_live(**peer))?;
        Some(gone.node)
    }

    fn on_transaction_message(&mut self, from: NodeId, message: transaction::Message) {
        // A boot without a participant votes no, so an earlier boot prepared this transaction.
        // Confirming the commit would let the log forget it before a later boot has executed it.
        let is_commit = matches!(message, transaction::Message::Finish { commits: true, .. });
        if !is_commit || self.participant.is_some() {
            self.step_transactions(transaction::Input::Received { from, message });
        }
    }

    fn receive(&mut self, from: NodeId, body: &[u8]) {
        let is_decoded = match body.split_first() {
            Some((&TRANSACTIONS, body)) => codec::decode(body)
                .map(|message| self.on_transaction_message(from, message))
                .is_ok(),
            Some((&SESSIONS, body)) => codec::decode(body)
                .map(|message| self.step_sessions(sessions::Input::Received { from, message }))
                .is_ok(),
            Some((&STATES, body)) => transfer::receive(&self.context, from, body),
            Some((&PROBE, _)) => true,
            Some(_) | None => false,
        };
        if !is_decoded
            && let now = self.context.runtime.now()
            && now >= self.next_warning
        {
            self.next_warning = now + WARN_AGAIN;
            let node = self.context.name.node;
            tracing::warn!(%node, %from, "dropped a message that does not decode");
        }
    }

    fn tick(&mut self) {
        let now = self.context.runtime.now();
        let is_due = |deadline: Option<Deadline>| deadline.is_some_and(|due| due.at <= now);
        if is_due(self.machines.transactions().deadline()) {
            self.step_transactions(transaction::Input::Tick);
        }
        if is_due(self.machines.sessions().deadline()) {
            self.step_sessions(sessions::Input::Tick);
        }
        let migrated = self.machines.sessions().migrated();
        let reported = &self.context.services.sessions_migrated;
        let count = migrated - reported.swap(migrated, Ordering::Relaxed);
        if count > 0 {
            let event = ClusterEvent::SessionsMigrated { count };
            self.context.event_bus.publish(now, event);
        }
    }

    fn step_transactions(&mut self, input: transaction::Input) {
        let mut out = Vec::new();
        let now = self.context.runtime.now();
        // Locked until the messages are queued: a drain ends as soon as it sees nothing unfinished.
        let machines = self.machines.clone();
        let mut transactions = machines.transactions();
        transactions.step(now, input, &mut out);
        for output in out {
            match output {
                transaction::Output::Send { to, message } => {
                    let mut body = vec![TRANSACTIONS];
                    codec::encode(&message, &mut body);
                    self.send(to, message.priority(), &body);
                }
                transaction::Output::Dial(node) => self.dial(node),
                transaction::Output::Propose(command) => self.decide(command),
                transaction::Output::Reply { ticket, outcome } => {
                    let _caller_gone = self.ends.remove(&ticket).map(|it| it.try_send(outcome));
                }
                transaction::Output::Prepare {
                    transaction,
                    operations,
                } => self.prepare(transaction, operations),
                transaction::Output::Finish {
                    transaction,
                    commits,
                } => self.finish(transaction, commits),
            }
        }
    }

    fn step_sessions(&mut self, input: sessions::Input) {
        let mut out = Vec::new();
        self.machines
            .sessions()
            .step(self.context.runtime.now(), input, &mut out);
        for output in out {
            match output {
                sessions::Output::Send { to, message } => {
                    let mut body = vec![SESSIONS];
                    codec::encode(&message, &mut body);
                    self.send(to, message.priority(), &body);
                }
                sessions::Output::Propose(command) => {
                    self.propose(Logged::Sessions(command), |_| None);
                }
                sessions::Output::Reply { ticket, answer } => {
                    let _caller_gone = self.answers.remove(&ticket).map(|it| it.try_send(answer));
                }
            }
        }
    }

    /// Proposes a transaction command to the control log.
    fn decide(&self, command: TransactionCommand) {
        let logged = Logged::Transactions(command.clone());
        let node = self.context.name.node;
        self.propose(logged, move |answer| {
            let outcome = match answer {
                Some(Answer::Applied { outcome, .. }) => Some(outcome),
                Some(_) | None => None,
            };
            warn_of_forgotten(node, &command, outcome.as_ref());
            let decided = transaction::Input::Decided { command, outcome };
            Some(ServiceEvent::Transactions(decided))
        });
    }

    fn propose(
        &self,
        command: Logged,
        event_of: impl FnOnce(Option<Answer>) -> Option<ServiceEvent> + Send + 'static,
    ) {
        let context = self.context.clone();
        self.context.tasks.spawn(async move {
            let command = Command::Propose {
                request: None,
                command,
            };
            let answer = context.command(command).await;
            if let Some(event) = event_of(answer.and_then(Result::ok)) {
                context.services.tell(event);
            }
        });
    }

    /// Has the host prepare a transaction in a task of its own, so that a transaction that waits
    /// for a lock never delays the end of the transaction that holds it.
    fn prepare(&self, transaction: TransactionId, operations: Vec<Payload>) {
        let (context, participant) = (self.context.clone(), self.participant.clone());
        self.context.spawn_critical("transactions", async move {
            let participant = participant.as_deref();
            let Some(vote) = prepare_at_host(participant, transaction, operations).await else {
                return undo_after_panic(&context, participant, transaction).await;
            };
            let is_prepared = vote == transaction::Vote::Yes;
            let prepared = transaction::Input::Prepared { transaction, vote };
            let prepared = ServiceEvent::Transactions(prepared);
            // If the node has stopped, abort: its next boot may have called `in_doubt` too early to
            // find this transaction. The vote was never sent, so it cannot have committed.
            if !context.services.try_tell(prepared) && is_prepared {
                finish_at_host(&context, participant, transaction, false).await;
            }
        });
    }

    /// Has the host commit or abort a transaction, with as many retries as it needs.
    fn finish(&self, transaction: TransactionId, commits: bool) {
        let (context, participant) = (self.context.clone(), self.participant.clone());
        self.context.spawn_critical("transactions", async move {
            if finish_at_host(&context, participant.as_deref(), transaction, commits).await {
                let finished = transaction::Input::Finished { transaction };
                context.services.tell(ServiceEvent::Transactions(finished));
            }
        });
    }

    fn send(&mut self, to: NodeId, priority: Priority, body: &[u8]) {
        if let Some(peer) = self.context.directory.connected(to) {
            let _repeated_later = match priority == Priority::High {
                true => peer.send_service_once(body),
                false => peer.send_service(priority, body),
            };
        } else {
            self.dial(to);
        }
    }

    fn dial(&mut self, to: NodeId) {
        let now = self.context.runtime.now();
        let is_dialled = |at: &Time| now < *at + DIAL_AGAIN;
        if self.dialled.get(&to).is_some_and(is_dialled) {
            return;
        }
        if let Some(address) = self.context.address_of(to) {
            self.dialled.retain(|_, at| is_dialled(at));
            self.dialled.insert(to, now);
            let context = self.context.clone();
            let dial = connecting::dial(context, address, Some(to), false);
            self.context.tasks.spawn(dial);
        }
    }
}
