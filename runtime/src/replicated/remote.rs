//! The client side of access to a replicated state from outside the cluster.
//!
//! * I1. A command takes effect once: it is retried under the same request id, at one node after
//!   another, until its reply is known or it times out.
//! * I2. A client id has one request open at a time, since the cluster remembers one reply per
//!   client. So there is one client id for each request that may be in flight.
//! * I3. Each caller has its own timeout. A request is repeated for 10 s, and longer only while one
//!   of its callers with a longer timeout still waits.
//! * I4. A slow attempt ends early only when another node names the leader of a later term. So a
//!   request that is just slow is not repeated again and again.

use std::fmt;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use futures_channel::oneshot;
use futures_lite::future::or;
use quorate_core::control::Refused;
use quorate_core::id::{MachineName, RequestId, Term};
use quorate_core::node::Refusal;
use quorate_core::payload::Payload;
use quorate_core::replicated::StateMachine;
use quorate_core::time::Time;
use quorate_core::wire::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::commands::{self, COMMANDS_MAX, Caller, Commands, Conditions, Reply, parts};
use super::encoded;
use super::pace::{BATCHES_IN_FLIGHT, Sent};
use super::serving::{Outcome, Request, RequestKind};
use crate::client::Client;
use crate::error::Error;
use crate::runtime::Runtime;
use crate::sync::Mutex;
use crate::yielding::{yield_now, yield_on_error};

/// The client tries the next node after this time without an answer.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// A request that is expected to be slow gets up to this long, which leaves time for another node.
const FIRST_ATTEMPT_MAX: Duration = Duration::from_secs(6);
/// After this time without an answer, the client begins to ask another node for the leader.
const LEADER_CHECK_DELAY: Duration = Duration::from_millis(100);
/// It asks the first node for this long, and doubles the time for each further node: any of them
/// may hang, too.
const LEADER_CHECK_TURN: Duration = Duration::from_millis(500);
/// A request is repeated for at least this long, less one attempt if nodes refuse it. This is also
/// the limit of one attempt. So a short timeout of one caller never makes the client leave a
/// healthy node, or stay with a silent one.
const RETRY_MIN: Duration = Duration::from_secs(10);
/// The default timeout of a call. A request that was sent at once fails before this, so the caller
/// gets the reason.
const TIMEOUT: Duration = RETRY_MIN.saturating_add(ATTEMPT_TIMEOUT);
/// At most this many nodes are asked for a reply that others have forgotten.
const FORGOTTEN_MAX: u32 = 5;
/// Questions fail after this many attempts that a node has left unanswered: one of the answers is
/// probably too long for a message, or takes longer than an attempt may. Commands fail
/// after as many in a row, once [`RETRY_MIN`] has passed.
const UNANSWERED_MAX: u32 = 3;
/// A short batch of commands waits this long for the end of a long one, so that it can join the
/// next request. Alone it would cost the nodes as much as the long one: a sync and its messages.
const LINGER: Duration = Duration::from_millis(1);
/// Pause before a node that could not help is asked again.
const PAUSE: Duration = Duration::from_millis(10);
/// The pause doubles up to this with each node that does not serve the state. It is also the pause
/// of a request that is older than [`RETRY_MIN`].
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// A handle to a cluster's replicated state, for a program that is not a node. Clones share one
/// request queue.
pub struct RemoteState<S: Runtime, M: StateMachine> {
    writes: Arc<Requests<S>>,
    reads: Arc<Requests<S>>,
    timeout: Duration,
    state: PhantomData<fn() -> M>,
}

impl<S: Runtime, M: StateMachine> Clone for RemoteState<S, M> {
    fn clone(&self) -> Self {
        RemoteState {
            writes: self.writes.clone(),
            reads: self.reads.clone(),
            timeout: self.timeout,
            state: PhantomData,
        }
    }
}

impl<S: Runtime, M: StateMachine> fmt::Debug for RemoteState<S, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RemoteState({})", self.writes.machine)
    }
}

impl<S: Runtime> Client<S> {
    /// Returns a handle to the replicated state that the hosts opened as `name` with
    /// `ClusterNetworkManager::replicated`. Nothing is sent yet.
    ///
    /// # Errors
    /// [`Error::Name`].
    pub fn replicated<M: StateMachine>(&self, name: &str) -> Result<RemoteState<S, M>, Error> {
        let machine = MachineName::new(name)?;
        let access = Arc::new(Access {
            used: Mutex::new(Choice::new(self.clone(), false, None)),
            may_read: AtomicBool::new(true),
            useless: AtomicUsize::new(0),
            is_silent: AtomicBool::new(false),
        });
        let requests = |is_write| Requests::new(access.clone(), machine.clone(), is_write);
        Ok(RemoteState {
            writes: requests(true),
            reads: requests(false),
            timeout: TIMEOUT,
            state: PhantomData,
        })
    }
}

impl<S: Runtime, M: StateMachine> RemoteState<S, M> {
    /// Applies a command and returns the state machine's reply. The client retries on other nodes
    /// when leaders change or connections break, and the command takes effect at most once. If the
    /// future is dropped, the command may still take effect.
    ///
    /// # Errors
    /// [`Error::may_have_happened`] says whether the command may have taken effect, or may still do
    /// so. The client needs the right `write`.
    pub async fn apply(&self, command: M::Command) -> Result<M::Reply, Error> {
        let command = encoded(&command)?;
        self.writes.call(&command, self.timeout).await?.decode()
    }

    /// Sets the timeout of this handle's calls. Default: 12 s. A longer one lets the retries of
    /// [`apply`](Self::apply) outlast an outage. A shorter one ends only the wait, with
    /// `Refusal::Unknown`: the client repeats a request that it has begun for 10 s in any case.
    /// Concurrent calls of clones share a request, which lasts as long as one of them waits. Under
    /// overload, a call that would not be answered in time may fail unsent, with `Refusal::Busy`.
    ///
    /// The cluster remembers a client's last request until 4096 other clients have made a later
    /// one, however long that takes. If that many write while this client is cut off, a retry can
    /// take effect a second time. A handle and all its clones count as two clients.
    #[must_use]
    pub fn within(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sends a query that a host answers with the function passed to
    /// [`Replicated::answer`](super::Replicated::answer). The state that it reads includes
    /// everything acknowledged before this call. The answer must arrive within 4 s, its transfer
    /// included, so keep it small on a slow link. Dropping the future changes nothing.
    ///
    /// # Errors
    /// [`Error`]; it is safe to retry. The client needs the right `read`. An answer that exceeds
    /// `transport.message_bytes_max` gives [`Error::Unanswered`].
    pub async fn ask<Q, A>(&self, question: Q) -> Result<A, Error>
    where
        Q: Serialize + DeserializeOwned,
        A: DeserializeOwned,
    {
        let question = encoded(&question)?;
        self.reads.call(&question, self.timeout).await?.decode()
    }
}

/// The connection in use. It goes to the leader if that is known, since other nodes forward
/// everything to the leader.
struct Access<S: Runtime> {
    used: Mutex<Arc<Choice<S>>>,
    /// False if the last search for the leader was forbidden.
    may_read: AtomicBool,
    /// How many nodes could not help since the last search for the leader.
    useless: AtomicUsize,
    /// An attempt has timed out since the last answer.
    is_silent: AtomicBool,
}

/// The node to which attempts go, and what the client knew when it chose that node.
struct Choice<S: Runtime> {
    client: Client<S>,
    /// Whether the search for the leader is done.
    is_settled: bool,
    /// The leader of this term, or of an earlier one, is no reason to leave the node.
    term: Option<Term>,
    /// A connection to another node, from the first slow attempt on.
    other: Mutex<Option<Client<S>>>,
}

impl<S: Runtime> Choice<S> {
    fn new(client: Client<S>, is_settled: bool, term: Option<Term>) -> Arc<Self> {
        Arc::new(Choice {
            client,
            is_settled,
            term,
            other: Mutex::new(None),
        })
    }

    /// Asks the other nodes in turn, until one names a later leader that is not the chosen node.
    /// Returns the client of the node that answered, and the term.
    async fn new_leader(&self) -> (Client<S>, Term) {
        let runtime = self.client.runtime();
        let kept = || self.other.lock();
        let (start, mut turn) = (runtime.now(), LEADER_CHECK_TURN);
        runtime.sleep(LEADER_CHECK_DELAY).await;
        loop {
            let next = || self.client.of_next_node();
            let other = kept().get_or_insert_with(next).clone();
            let mut knows_leader = false;
            let asked = async {
                loop {
                    knows_leader = false;
                    if let Ok(status) = other.status().await
                        && status.leader.is_some()
                    {
                        if status.leader != self.client.node() && Some(status.term) > self.term {
                            return status.term;
                        }
                        knows_leader = Some(status.me.node) != self.client.node();
                    }
                    // The pauses grow, so that many clients do not load a cluster without a leader.
                    runtime.sleep(runtime.now().since(start) / 4).await;
                }
            };
            if let Some(term) = runtime.within(turn, asked).await {
                return (other, term);
            }
            // Another attempt may have moved to the next node already.
            if !knows_leader && let Some(kept) = kept().as_mut().filter(|it| it.is_same(&other)) {
                *kept = other.of_next_node();
                if kept.address() == self.client.address() {
                    *kept = kept.of_next_node();
                }
            }
            turn = turn.saturating_mul(2);
        }
    }
}

impl<S: Runtime> Access<S> {
    fn lock(&self) -> MutexGuard<'_, Arc<Choice<S>>> {
        self.used.lock()
    }

    async fn choice(&self) -> Arc<Choice<S>> {
        loop {
            let choice = self.lock().clone();
            if choice.is_settled {
                return choice;
            }
            or(self.settle(&choice), self.follow_new_leader(&choice)).await;
        }
    }

    /// Searches for the leader, and uses it from now on, unless another request has settled on a
    /// node.
    async fn settle(&self, choice: &Choice<S>) {
        let Choice { client, term, .. } = choice;
        let found = client.near_leader();
        let found = client.runtime().within(ATTEMPT_TIMEOUT, found).await;
        let is_forbidden = matches!(found, Some(Err(Error::Forbidden { .. })));
        self.may_read.store(!is_forbidden, Ordering::Relaxed);
        let (client, led) = found.and_then(Result::ok).unwrap_or((client.clone(), None));
        let mut used = self.lock();
        if !used.is_settled {
            // The term can be lower than before: the cluster may have been restored from a backup.
            *used = Choice::new(client, true, led.or(*term));
        }
    }

    /// Leaves the chosen node when another one names a new leader (I4). A leader that hangs or has
    /// lost power closes no connection, and is replaced long before an attempt times out.
    async fn follow_new_leader(&self, choice: &Choice<S>) {
        if !self.may_read.load(Ordering::Relaxed) {
            return std::future::pending().await;
        }
        let (other, term) = choice.new_leader().await;
        let mut used = self.lock();
        if used.client.is_same(&choice.client) {
            self.useless.store(0, Ordering::Relaxed);
            *used = Choice::new(other, false, Some(term));
        }
    }

    /// Switches to the next node when this one is gone, silent or cannot help. If it cannot help,
    /// the next node is used even if it is not the leader. When no known node could help, the
    /// client searches for the leader again. After two timeouts in a row the state probably hangs
    /// at the leader, so the leader cannot help either.
    fn leave(&self, client: &Client<S>, mut is_useless: bool, is_late: bool) {
        let mut used = self.lock();
        // Another request may have left it already.
        if used.client.is_same(client) {
            is_useless |= is_late && self.is_silent.swap(true, Ordering::Relaxed);
            let tried = self.useless.fetch_add(1, Ordering::Relaxed) + 1;
            let is_settled = is_useless && tried < client.address_count();
            if !is_settled {
                self.useless.store(0, Ordering::Relaxed);
            }
            // The next node may hang, so a search also ends when another names the known leader.
            let earlier = |term: Term| Term(term.0.saturating_sub(u64::from(!is_settled)));
            *used = Choice::new(client.of_next_node(), is_settled, used.term.map(earlier));
        }
    }
}

/// The request queue for one state: either its commands or its questions.
struct Requests<S: Runtime> {
    machine: MachineName,
    is_write: bool,
    access: Arc<Access<S>>,
    state: Mutex<State>,
}

struct State {
    waiting: commands::Waiting,
    /// The client ids that are free, with the last request of each.
    free: Vec<Number>,
}

/// How long the request of these callers is repeated. It ends shortly before the longest timeout,
/// so that the caller learns why it failed.
fn retry_time(callers: &[Caller]) -> Duration {
    let waiting = callers.iter().filter(|it| !it.has_given_up());
    let times = waiting.map(|it| it.timeout.saturating_sub(ATTEMPT_TIMEOUT));
    times.fold(RETRY_MIN, Duration::max)
}

/// The timeout of a request's first attempt. It is longer if a recent request took long, or if a
/// single command exceeds the limit of a batch: another attempt would only start over.
fn first_timeout(sent: &Sent, recent: Duration) -> Duration {
    let batches = u32::try_from(sent.cost / sent.limit).unwrap_or(u32::MAX);
    let expected = (ATTEMPT_TIMEOUT * batches).max(recent * 3);
    expected.clamp(ATTEMPT_TIMEOUT, FIRST_ATTEMPT_MAX)
}

/// One client as the cluster knows it.
struct Number {
    nonce: u64,
    last: RequestId,
}

/// The client id and batch that a sending task holds. The task ends with the runtime of the call
/// that spawned it, and calls on other runtimes then need both back. Queued commands are then sent
/// with the next call.
struct Taken<S: Runtime> {
    requests: Arc<Requests<S>>,
    number: Option<Number>,
    sent: Option<Sent>,
}

impl<S: Runtime> Taken<S> {
    /// Returns the next batch to send. If there is none, frees the client id.
    fn next(&mut self) -> Option<(&Number, Commands, &Sent)> {
        let (now, mut state) = (self.requests.now(), self.requests.lock());
        let Some((commands, sent)) = state.waiting.next(now) else {
            state.free.extend(self.number.take());
            return None;
        };
        let number = self.number.as_mut()?;
        number.last = number.last.next();
        Some((number, commands, self.sent.insert(sent)))
    }

    fn end_request(&mut self, carried: Option<usize>) {
        if let Some(sent) = self.sent.take() {
            let (now, mut state) = (self.requests.now(), self.requests.lock());
            state.waiting.pace.on_end(now, sent, carried, RETRY_MIN);
        }
    }
}

impl<S: Runtime> Drop for Taken<S> {
    fn drop(&mut self) {
        self.end_request(None);
        if let Some(number) = self.number.take() {
            self.requests.lock().free.push(number);
        }
    }
}

impl<S: Runtime> Requests<S> {
    fn new(access: Arc<Access<S>>, machine: MachineName, is_write: bool) -> Arc<Requests<S>> {
        let entropy = access.lock().client.runtime().entropy();
        let (nonces, _) = entropy.as_chunks();
        let numbers = nonces.iter().take(BATCHES_IN_FLIGHT).map(|it| Number {
            nonce: u64::from_le_bytes(*it),
            last: RequestId(0),
        });
        let state = State {
            waiting: commands::Waiting::default(),
            free: numbers.collect(),
        };
        Arc::new(Requests {
            machine,
            is_write,
            access,
            state: Mutex::new(state),
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn now(&self) -> Time {
        self.access.lock().client.runtime().now()
    }

    async fn call(self: &Arc<Self>, data: &[u8], timeout: Duration) -> Result<Reply, Error> {
        let (waiter, reply) = oneshot::channel();
        let client = self.access.lock().client.clone();
        let caller = Caller::new(waiter, client.runtime().now(), timeout);
        if let Some(number) = yield_on_error::<S, _, _>(self.add(data, caller)).await? {
            let taken = Taken {
                requests: self.clone(),
                number: Some(number),
                sent: None,
            };
            client.runtime().spawn(self.clone().send_all(taken));
        }
        let reply = client.runtime().within(timeout, reply).await;
        let late = Ok(Err(Error::Refused(Refusal::Unknown)));
        reply.unwrap_or(late).unwrap_or(Err(Error::Stopped))
    }

    /// Queues a command. Returns a client id to send it under, if one is free.
    fn add(&self, data: &[u8], caller: Caller) -> Result<Option<Number>, Error> {
        let mut state = self.lock();
        state
            .waiting
            .add(&Conditions::default(), data, caller, COMMANDS_MAX)?;
        Ok(state.free.pop())
    }

    /// Sends the queued commands under this client id, one request after another.
    async fn send_all(self: Arc<Self>, mut taken: Taken<S>) {
        loop {
            // Callers that are about to run, such as those just answered, join the next request.
            yield_now::<S>().await;
            if self.is_write && self.lock().waiting.is_short_batch() {
                let client = self.access.lock().client.clone();
                client.runtime().sleep(LINGER).await;
            }
            let Some((number, commands, sent)) = taken.next() else {
                return;
            };
            let Commands {
                conditions,
                data,
                mut callers,
            } = commands;
            let data = Payload::from(data);
            let replies = self.send(number, data.clone(), &callers, sent).await;
            let carried = replies.as_ref().ok().map(|answers| match self.is_write {
                true => sent.cost,
                false => answers.len().max(sent.cost),
            });
            taken.end_request(carried);
            // A node answers as many questions as fit a reply: the next request has the others.
            if !self.is_write
                && let Ok(replies) = &replies
            {
                let answered = parts(replies).count().clamp(1, callers.len());
                let unanswered = parts(&data).skip(answered).zip(callers.drain(answered..));
                self.lock().waiting.put_back(&conditions, unanswered);
            }
            let may_pass = |it: &Error| {
                may_pass_in_halves(it) || !self.is_write && matches!(it, Error::Unanswered { .. })
            };
            if replies.as_ref().is_err_and(may_pass) && callers.len() > 1 {
                self.lock()
                    .waiting
                    .retry_in_halves(&conditions, &data, callers);
            } else {
                let waiters = callers.into_iter().map(|it| it.waiter).collect();
                commands::answer(waiters, replies);
            }
        }
    }

    async fn send(
        &self,
        number: &Number,
        parts: Payload,
        callers: &[Caller],
        sent: &Sent,
    ) -> Result<Payload, Error> {
        let (nonce, request) = (number.nonce, number.last);
        let request = Request {
            machine: self.machine.clone(),
            what: match self.is_write {
                true => RequestKind::Apply { nonce, request },
                false => RequestKind::Ask {
                    full_bytes: sent.limit,
                },
            },
            parts,
        };
        let body = codec::to_vec(&request);
        let start = self.now();
        let end = || start + retry_time(callers);
        let mut busy_since = None;
        let (mut is_sent, mut forgotten, mut unanswered) = (false, 0, 0);
        let first_timeout = first_timeout(sent, self.lock().waiting.pace.longest_sample());
        let (mut attempt_timeout, mut pause) = (first_timeout, PAUSE);
        loop {
            let choice = self.access.choice().await;
            let client = &choice.client;
            let runtime = client.runtime();
            let limit = end().since(runtime.now()).min(attempt_timeout);
            let attempt_end = runtime.now() + limit;
            let abandoned = async {
                self.access.follow_new_leader(&choice).await;
                Err(Refusal::Unknown.into())
            };
            let reply = or(client.ask_state(&body, limit), abandoned).await;
            let has_hung =
                matches!(reply, Err(Error::NotConnected { .. })) && runtime.now() >= attempt_end;
            if reply.is_ok() {
                self.access.is_silent.store(false, Ordering::Relaxed);
            }
            let is_repeated = is_sent;
            let has_arrived = reply.as_ref().err().is_none_or(Error::may_have_happened);
            let judged = self.judge(reply);
            // A node that is busy, or does not serve the state, proposes nothing.
            is_sent |= has_arrived && judged.as_ref().err().is_none_or(Error::may_have_happened);
            let error = match judged {
                // An earlier node may have accepted the request.
                Ok(Err(error))
                    if is_repeated
                        && self.is_write
                        && (may_pass_in_halves(&error)
                            || matches!(error, Error::Forbidden { .. })) =>
                {
                    return Err(Error::Refused(Refusal::Unknown));
                }
                Ok(done) => return done,
                Err(error) => error,
            };
            if let Error::Timeout { .. } = error {
                // The answer may take longer.
                attempt_timeout = attempt_timeout.saturating_mul(2).min(RETRY_MIN);
            }
            let is_forgotten = matches!(error, Error::ReplyForgotten { .. });
            forgotten += u32::from(is_forgotten);
            let is_too_slow = limit == RETRY_MIN && matches!(error, Error::Timeout { .. });
            let is_old = runtime.now() >= start + RETRY_MIN;
            let is_unanswered = matches!(error, Error::Unanswered { .. });
            if !self.is_write {
                unanswered += u32::from(is_unanswered || is_too_slow);
            } else if is_unanswered && is_old {
                unanswered += 1;
            } else {
                // A node that stops leaves a command unanswered, too. So only a series counts.
                unanswered = 0;
            }
            if unanswered == UNANSWERED_MAX && self.is_write {
                return Err(Error::Refused(Refusal::Unknown));
            }
            if forgotten == FORGOTTEN_MAX || unanswered == UNANSWERED_MAX {
                return Err(error);
            }
            let is_not_served = matches!(
                error,
                Error::NotServed { .. } | Error::StateHalted { .. } | Error::Refused(Refusal::Left)
            );
            let is_busy = matches!(
                error,
                Error::Refused(Refusal::Busy) | Error::PeerBusy { .. }
            );
            // A last attempt that the deadline cuts short would replace this error by a timeout.
            let needed = match is_not_served || is_busy && !is_sent {
                true => ATTEMPT_TIMEOUT,
                false if is_old => PAUSE_MAX,
                false => PAUSE,
            };
            if runtime.now() + needed >= end() {
                // `StateHalted` also means that the write may have happened, and gives the reason.
                let has_halted = matches!(error, Error::StateHalted { .. });
                return Err(match is_sent && self.is_write && !has_halted {
                    true => Error::Refused(Refusal::Unknown),
                    false => error,
                });
            }
            // When a leader dies, its successor is elected sooner than the pause would end.
            let is_first_break = !is_repeated && matches!(error, Error::Disconnected { .. });
            if !is_first_break {
                let pause = if is_not_served { pause } else { PAUSE };
                runtime.sleep(if is_old { PAUSE_MAX } else { pause }).await;
            }
            // Each attempt costs a handshake, and all nodes that the client knows may be fetching.
            if is_not_served {
                pause = pause.saturating_mul(2).min(PAUSE_MAX);
            }
            // A node whose state hangs stays busy, while the other nodes make progress.
            let now = runtime.now();
            if !is_busy || now >= *busy_since.get_or_insert(now) + ATTEMPT_TIMEOUT {
                busy_since = None;
                let is_late = matches!(error, Error::Timeout { .. });
                // After a longer attempt there is no time for two more.
                let is_useless = is_late && first_timeout > ATTEMPT_TIMEOUT
                    || is_forgotten
                    || is_busy
                    || is_not_served
                    || has_hung;
                self.access.leave(client, is_useless, is_late);
            }
        }
    }

    /// Returns `Ok` with the final result of a request, or `Err` with the reason to retry.
    fn judge(&self, reply: Result<Payload, Error>) -> Result<Result<Payload, Error>, Error> {
        let outcome = match reply {
            Ok(reply) => codec::decode_large::<Outcome>(&reply).map_err(|_| Error::WrongAnswer)?,
            Err(error @ (Error::Forbidden { .. } | Error::TooLarge { .. })) => {
                return Ok(Err(error));
            }
            Err(error) => return Err(error),
        };
        let name = self.machine.clone();
        Ok(match outcome {
            Outcome::Replies(replies) => Ok(replies),
            Outcome::NotDecided(refused) => Err(Error::NotDecided(refused)),
            Outcome::OtherType => Err(Error::OtherType { name }),
            Outcome::Panicked => Err(Error::Panicked { name }),
            // Another node may know it.
            Outcome::Forgotten(index) => return Err(Error::ReplyForgotten { index }),
            Outcome::Refused(refusal) => return Err(refusal.into()),
            Outcome::Halted(reason) => return Err(Error::StateHalted { name, reason }),
            Outcome::NotServed => return Err(Error::NotServed { name }),
            Outcome::Stopped => return Err(Error::Stopped),
        })
    }
}

/// Whether a node has refused a whole request because of its size, or of one of its parts.
fn may_pass_in_halves(error: &Error) -> bool {
    matches!(
        error,
        Error::OtherType { .. }
            | Error::Panicked { .. }
            | Error::TooLarge { .. }
            | Error::NotDecided(Refused::OutOfBounds)
    )
}

#[cfg(test)]
mod tests {
    use super::super::pace::Pace;
    use super::*;

    #[test]
    fn first_attempt_is_longer_after_slow_requests_and_for_a_command_beyond_the_limit() {
        let cases = [
            (64, 5, 2000),
            (1, 1500, 4500),
            (1, 9000, 6000),
            (128, 5, 4000),
            (900, 5, 6000),
        ];
        for (kib, recent_ms, expected_ms) in cases {
            let sent = Pace::default().on_sent(Time::ZERO, kib << 10);
            let timeout = first_timeout(&sent, Duration::from_millis(recent_ms));
            assert_eq!(timeout.as_millis(), expected_ms);
        }
    }
}
