//! The host's own messages, requests and streams. They go directly to a transport session and
//! bypass the node.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::{or, poll_once};
use quorate_core::id::NodeId;
use quorate_core::payload::Payload;
use quorate_core::time::Time;
use quorate_core::transport::Priority;

use super::ClusterNetworkManager;
use crate::error::Error;
use crate::link::connecting;
use crate::link::peer::{Call, Peer};
use crate::link::requests::{Answered, Confirmation};
use crate::message::Incoming;
use crate::metrics::Metrics;
use crate::node_context::NodeContext;
use crate::runtime::Runtime;
use crate::single_flight::Attempt;
use crate::stream::OutgoingStream;
use crate::yielding::{yield_now, yield_on_error};

/// How long a connection to a target may take to come up before a message is refused.
const REACH_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a broadcast checks whether the members that it waits for are still alive.
const BROADCAST_POLL: Duration = Duration::from_millis(100);
/// The retry interval for a message to this node itself while the inbox is full.
const OWN_AGAIN: Duration = Duration::from_millis(10);

impl<S: Runtime> ClusterNetworkManager<S> {
    /// Sends a message to the host of `target`, a member of the cluster. Resolves when it is in the
    /// other host's inbox; waits while the other host is behind. A dead or unknown target gets 5 s
    /// to connect, so a send outlasts a quick restart. While the target still counts as alive, the
    /// send fails as soon as a dial does.
    ///
    /// ```
    /// # use quorate_runtime::{ClusterNetworkManager, Error, NodeId, runtime::Runtime};
    /// # async fn greet<S: Runtime>(manager: &ClusterNetworkManager<S>) -> Result<(), Error> {
    /// match manager.send(NodeId(2), "hello").await {
    ///     Err(error) if error.may_have_happened() => println!("perhaps it arrived: {error}"),
    ///     certain => certain?,
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// If the future is dropped, the message may still arrive.
    ///
    /// # Errors
    /// [`Error::Unreachable`] when there is no connection and none can be made, or the session
    /// ended and the message has certainly not arrived.
    /// [`Error::PeerBusy`] when a long message found no room there. [`Error::Backlog`] when the
    /// other host has made no room for the message, or for the rest of a long one, within
    /// `transport.attempts` times `transport.retry_interval`: the message does not arrive. Room
    /// counts in steps of a 64th of `transport.credit_bytes`. The time starts anew while a slow
    /// path empties the queue by a 64th in that time. [`Error::Disconnected`] when nothing
    /// was acknowledged for as long, or the other node ended the session or restarted: the
    /// message may have arrived. [`Error::Timeout`] when the other node stays connected but does
    /// not confirm the message, which may have arrived. That takes twice as long if this host sends
    /// it little else, and otherwise ten minutes. [`Error::TooLarge`] when the message is longer
    /// than `transport.message_bytes_max`. [`Error::TooManyStreams`] when a long message finds all
    /// streams in use.
    pub async fn send(
        &self,
        target: NodeId,
        message: impl AsRef<[u8]> + Send + Sync,
    ) -> Result<(), Error> {
        self.send_messages(target, None, &[message], Priority::default())
            .await
    }

    /// Like [`send`](Self::send), but without a connection this node also dials `address`. A target
    /// that is not a member yet joins the cluster that way, as by [`add_node`](Self::add_node). If
    /// the future is dropped, the message may still arrive.
    ///
    /// # Errors
    /// As [`send`](Self::send).
    pub async fn send_message(
        &self,
        target: NodeId,
        address: SocketAddr,
        message: impl AsRef<[u8]> + Send + Sync,
    ) -> Result<(), Error> {
        self.send_messages(target, address, &[message], Priority::default())
            .await
    }

    /// Sends many messages of one priority in order, at less cost than one by one. For a member,
    /// `address` may be `None`. Resolves when the last of them is in the other host's inbox. If the
    /// future is dropped, any prefix of them may arrive.
    ///
    /// # Errors
    /// As [`send`](Self::send): any of them may have arrived. None is sent if one is too long.
    pub async fn send_messages(
        &self,
        target: NodeId,
        address: impl Into<Option<SocketAddr>>,
        messages: &[impl AsRef<[u8]> + Sync],
        priority: Priority,
    ) -> Result<(), Error> {
        let sent = async {
            for message in messages {
                self.inner.inbox.check_len(message.as_ref())?;
            }
            if target == self.inner.name.node {
                return self.send_to_self(priority, messages).await;
            }
            let peer = self.connect(target, address.into()).await?;
            send_all(&peer, priority, messages).await
        };
        yield_on_error::<S, _, _>(sent.await).await
    }

    /// Sends a message without waiting for room in the queue or for its delivery.
    ///
    /// # Errors
    /// [`Error::Backlog`] when there is no room, [`Error::Unreachable`] when there is no
    /// connection. [`Error::TooLarge`] when a message is longer than `transport.message_bytes_max`
    /// or a quarter of `transport.credit_bytes`. [`Error`] when the node is not running.
    pub fn try_send_message(
        &self,
        target: NodeId,
        message: impl AsRef<[u8]>,
        priority: Priority,
    ) -> Result<(), Error> {
        if target == self.inner.name.node {
            self.inner.inbox.check_plain_len(message.as_ref())?;
            let own = self.own_message(priority, message.as_ref());
            let kept = self.inner.inbox.offer(own);
            return kept.map_err(|_| self.stop_reason_or(Error::Backlog { target }));
        }
        let peer = self.context()?.directory.connected(target);
        let address = None;
        let peer =
            peer.ok_or_else(|| self.stop_reason_or(Error::Unreachable { target, address }))?;
        let sent = peer.send_messages(priority.into(), &[message]);
        sent.map(drop)
            .map_err(|error| self.stop_reason_or(Error::of_submit(error, target)))
    }

    /// Sends a message to the host of every other live member, suspected ones included, and returns
    /// the result for each. A host that reads nothing delays the first broadcast as long as it
    /// delays a [`send`](Self::send); later ones fail for it at once. A member that is declared
    /// dead meanwhile gets [`Error::Disconnected`]. If the future is dropped, the message may still
    /// reach some of them.
    ///
    /// # Errors
    /// [`Error`] when the node is not running.
    pub async fn broadcast_message(
        &self,
        message: impl AsRef<[u8]> + Send + Sync,
    ) -> Result<Vec<(NodeId, Result<(), Error>)>, Error> {
        let message = Payload::copy_from(message.as_ref());
        let context = self.context()?;
        let (outcome, outcomes) = async_channel::unbounded();
        let mut results = BTreeMap::new();
        for member in self.get_cluster_members().await? {
            let (target, address) = (member.node, member.address);
            if target == self.inner.name.node || !member.state.is_live() {
                continue;
            }
            // The default result: a node that is stopping does not run the task.
            results.insert(target, Err(Error::Stopped));
            // A handle in the task would keep the node running after the host has dropped its own.
            let (shared, message, outcome) = (context.clone(), message.clone(), outcome.clone());
            context.tasks.spawn(async move {
                let sent = async {
                    let peer = match shared.directory.connected(target) {
                        Some(peer) => peer,
                        None => reach(&shared, target, Some(address)).await?,
                    };
                    send_all(&peer, Priority::default(), &[&*message]).await
                };
                let caller_gone = async {
                    outcome.closed().await;
                    None
                };
                if let Some(sent) = or(shared.tasks.until_stopped(sent), caller_gone).await {
                    let _caller_gone = outcome.try_send((target, sent));
                }
            });
        }
        drop(outcome);
        let mut awaited = BTreeSet::from_iter(results.keys().copied());
        while !awaited.is_empty() {
            let next = context.runtime.within(BROADCAST_POLL, outcomes.recv());
            match next.await {
                Some(Ok((target, sent))) => {
                    awaited.remove(&target);
                    results.insert(target, sent);
                }
                Some(Err(_stopped)) => break,
                // A send would wait for the end of its session, seconds after a crash.
                None => {
                    let view = context.published.view();
                    awaited.retain(|&target| {
                        let is_live = view.iter().all(|it| it.live_member(target).is_some());
                        if !is_live {
                            results.insert(target, Err(Error::Disconnected { target }));
                        }
                        is_live
                    });
                }
            }
        }
        Ok(results.into_iter().collect())
    }

    /// Opens an ordered, flow-controlled byte stream to the host of `target`, multiplexed with the
    /// other traffic to that node. For a member, `address` may be `None`. A node cannot open a
    /// stream to itself. If the future is dropped, no stream is opened.
    ///
    /// # Errors
    /// [`Error::TooManyStreams`], or as [`send`](Self::send).
    pub async fn open_stream(
        &self,
        target: NodeId,
        address: impl Into<Option<SocketAddr>>,
        priority: Priority,
    ) -> Result<OutgoingStream, Error> {
        if target == self.inner.name.node {
            let address = None;
            return Err(Error::Unreachable { target, address });
        }
        let peer = self.connect(target, address.into()).await?;
        yield_on_error::<S, _, _>(OutgoingStream::open(peer, priority, 0, S::wake_later)).await
    }

    /// Returns this node's metrics since its start. All are zero before the start.
    #[must_use]
    pub fn get_all_metrics(&self) -> Metrics {
        let running = self.running();
        running.map_or(Metrics::default(), |running| Metrics::of(&running.context))
    }

    /// Sends a request to the host of `target` and waits for the reply. If the future is dropped,
    /// the request may still be executed.
    ///
    /// # Errors
    /// The request was certainly not executed after [`Error::Unreachable`] (the dial has failed,
    /// or no connection within `timeout` or 5 s), [`Error::Backlog`] (no room to send it),
    /// [`Error::PeerBusy`], [`Error::TooLarge`] (longer than a quarter of
    /// `transport.credit_bytes`). It may have been executed after [`Error::Timeout`],
    /// [`Error::Unanswered`], and [`Error::Disconnected`], which occurs when `target` is declared
    /// dead or removed while the request waits.
    pub async fn request(
        &self,
        target: NodeId,
        payload: impl AsRef<[u8]> + Send + Sync,
        priority: Priority,
        timeout: Duration,
    ) -> Result<Payload, Error> {
        let answered = self.exchange(target, payload.as_ref(), priority, timeout);
        answered.await?.into_result(target, timeout)
    }

    /// Sends a request to the host of `target`, and returns its outcome even if that is no reply.
    pub(super) async fn exchange(
        &self,
        target: NodeId,
        payload: &[u8],
        priority: Priority,
        timeout: Duration,
    ) -> Result<Answered, Error> {
        let runtime = &self.inner.runtime;
        let now = runtime.now();
        let deadline = now + timeout;
        if target == self.inner.name.node {
            let asked = runtime.within(timeout, self.call_self(priority, deadline, payload));
            return asked.await.ok_or(Error::Timeout { target, timeout })?;
        }
        // Nearly every request finds a connection and room, and needs no timer of its own.
        let running = self.running().ok();
        let peer = running.and_then(|it| it.context.directory.connected(target));
        let mut call =
            match peer.map(|peer| peer.send_request(now, priority.into(), deadline, payload)) {
                Some(Ok(call)) => call,
                Some(Err(_)) | None => {
                    let call = Box::pin(self.call(target, priority, deadline, payload));
                    yield_on_error::<S, _, _>(call.await).await?
                }
            };
        let answered = call.answer().await;
        answered.ok_or(Error::Disconnected { target })
    }

    async fn call_self(
        &self,
        priority: Priority,
        deadline: Time,
        payload: &[u8],
    ) -> Result<Answered, Error> {
        self.inner.inbox.check_plain_len(payload)?;
        let (answer, answered) = async_channel::bounded(1);
        let own = Incoming {
            deadline: Some(deadline),
            reply: Some(self.inner.inbox.reply_to_self(answer)),
            ..self.own_message(priority, payload)
        };
        if let Err(refused) = self.inner.inbox.offer(own) {
            drop(refused);
            yield_now::<S>().await;
            return match self.has_stopped() {
                true => Err(self.stop_reason()),
                false => Ok(Answered::Busy),
            };
        }
        // The inbox keeps an unread request when the node stops.
        let answered = match self.context() {
            Ok(context) => context.tasks.until_stopped(answered.recv()).await,
            Err(_not_started) => {
                let mut events = self.subscribe_to_events();
                let stopped = async {
                    while events.next().await.is_some() {}
                    None
                };
                or(async { Some(answered.recv().await) }, stopped).await
            }
        };
        let answered = answered.and_then(Result::ok);
        answered.ok_or_else(|| self.stop_reason())
    }

    /// Waits for a connection and for room, and queues a request.
    async fn call(
        &self,
        target: NodeId,
        priority: Priority,
        deadline: Time,
        payload: &[u8],
    ) -> Result<Call, Error> {
        let runtime = &self.inner.runtime;
        let left = || deadline.since(runtime.now());
        let connected = runtime.within(left(), self.connect(target, None)).await;
        let address = None;
        let peer = connected.ok_or(Error::Unreachable { target, address })??;
        let send = |place| peer.send_request(runtime.now(), place, deadline, payload);
        let sent = runtime.within(left(), peer.when_taken(priority, payload.len(), send));
        let sent = sent.await.ok_or(Error::Backlog { target })?;
        sent.map_err(|error| Error::of_submit(error, target))
    }

    /// Sends messages to this node's own inbox. Waits for room as long as a send to another host.
    async fn send_to_self(
        &self,
        priority: Priority,
        messages: &[impl AsRef<[u8]> + Sync],
    ) -> Result<(), Error> {
        let target = self.inner.name.node;
        for (before, message) in messages.iter().enumerate() {
            let counter = self.inner.inbox.yield_counter();
            poll_fn(|cx| counter.poll_proceed(cx, || self.now())).await;
            let mut own = self.own_message(priority, message.as_ref());
            let since = self.now();
            while let Err(refused) = self.inner.inbox.offer(own) {
                let context = match self.running() {
                    Err(Error::NotStarted) if before > 0 => {
                        return Err(Error::Disconnected { target });
                    }
                    running => &running?.context,
                };
                let timeout = context.transport.give_up_after();
                if self.has_stopped() {
                    return Err(self.stop_reason());
                }
                if self.now().since(since) >= timeout {
                    return Err(match before {
                        0 => Error::Backlog { target },
                        _ => Error::Disconnected { target },
                    });
                }
                own = refused;
                self.inner.runtime.sleep(OWN_AGAIN).await;
            }
        }
        Ok(())
    }

    /// Replaces an error that invites a retry, if the node has stopped and no retry can succeed.
    fn stop_reason_or(&self, error: Error) -> Error {
        match self.has_stopped() {
            true => self.stop_reason(),
            false => error,
        }
    }

    fn own_message(&self, priority: Priority, body: &[u8]) -> Incoming {
        Incoming {
            from: self.inner.name.node,
            client: None,
            priority,
            payload: Payload::copy_from(body),
            deadline: None,
            reply: None,
            cost: 0,
        }
    }

    /// Returns the peer `target`. Connects first if there is no connection.
    async fn connect(
        &self,
        target: NodeId,
        address: Option<SocketAddr>,
    ) -> Result<Arc<Peer>, Error> {
        let context = self.context()?;
        match context.directory.connected(target) {
            Some(peer) => Ok(peer),
            None if context.mailbox.is_closed() => Err(self.stop_reason()),
            // Boxed, or the future of each request would be as large as that of a dial.
            None => {
                let reached =
                    Box::pin(context.tasks.until_stopped(reach(context, target, address)));
                reached.await.ok_or_else(|| self.stop_reason())?
            }
        }
    }
}

/// Dials `target`, and waits for a connection to it.
async fn reach<S: Runtime>(
    context: &Arc<NodeContext<S>>,
    target: NodeId,
    address: Option<SocketAddr>,
) -> Result<Arc<Peer>, Error> {
    // Both are dialled: the caller may be wrong, and the node may have moved.
    let known = context.address_of(target);
    let addresses: BTreeSet<SocketAddr> = known.into_iter().chain(address).collect();
    if addresses.is_empty() {
        let reached = context
            .runtime
            .within(REACH_TIMEOUT, context.directory.wait_for(target))
            .await;
        return reached.ok_or(Error::Unreachable {
            target,
            address: None,
        });
    }
    let dial = |address| shared_dial(context, target, address);
    let dials: Vec<_> = addresses.into_iter().map(dial).collect();
    let reached = async { Some(context.directory.wait_for(target).await) };
    let failed = async {
        let mut was_there = false;
        for dial in dials {
            was_there |= dial.result().await == Some(true);
        }
        // A dial that reached the target but ended as a duplicate means that another connection is
        // coming up.
        match context.directory.connected(target) {
            None if was_there => std::future::pending().await,
            connected => connected,
        }
    };
    let reached = context
        .runtime
        .within(REACH_TIMEOUT, or(reached, failed))
        .await;
    reached.flatten().ok_or(Error::Unreachable {
        target,
        address: address.or(known),
    })
}

/// Dials `target` at `address`, unless another send already does. The result says whether `target`
/// was there.
fn shared_dial<S: Runtime>(
    context: &Arc<NodeContext<S>>,
    target: NodeId,
    address: SocketAddr,
) -> Attempt<bool> {
    context.dials.join((target, address), |completer| {
        let shared = context.clone();
        context.tasks.spawn(async move {
            // The previous attempt may have succeeded since the caller looked for a connection.
            if shared.directory.connected(target).is_some() {
                return completer.complete(true);
            }
            // `dial` also serves the connection, so it outlives the attempt in a task of its own.
            let (sender, ended) = async_channel::bounded(1);
            let dial = connecting::dial(shared.clone(), address, Some(target), false);
            let dial = Box::pin(dial);
            shared
                .tasks
                .spawn(async move { sender.try_send(dial.await) });
            let connected = async {
                shared.directory.wait_for(target).await;
                true
            };
            let attempt = or(connected, async { ended.recv().await == Ok(true) });
            let was_there = shared.runtime.within(REACH_TIMEOUT, attempt).await;
            completer.complete(was_there == Some(true));
        });
    })
}

/// Sends messages in order, and waits until the last of them has arrived.
pub(crate) async fn send_all(
    peer: &Arc<Peer>,
    priority: Priority,
    messages: &[impl AsRef<[u8]> + Sync],
) -> Result<(), Error> {
    let target = peer.node();
    let plain_bytes_max = peer.plain_bytes_max();
    let is_plain = |message: &_| AsRef::<[u8]>::as_ref(message).len() <= plain_bytes_max;
    for message in messages.iter().filter(|it| !is_plain(it)) {
        let (len, max) = (message.as_ref().len(), peer.message_bytes_max());
        if len > max {
            return Err(Error::TooLarge { len, max });
        }
    }
    let (mut rest, mut plain) = (messages, 0);
    let mut confirmation = None;
    let confirmed = |mut confirmation: Confirmation| async move {
        match poll_fn(|cx| confirmation.poll(cx, || peer.now())).await {
            // `Unreachable` holds for one message only: others may have arrived.
            Err(Error::Unreachable { .. }) if messages.len() > 1 => {
                Err(Error::Disconnected { target })
            }
            result => result,
        }
    };
    while !rest.is_empty() {
        // Once some messages may have arrived, no error may claim that none did.
        let is_first = rest.len() == messages.len();
        let in_doubt = |error: Error| match is_first || error.may_have_happened() {
            true => error,
            false => Error::Disconnected { target },
        };
        // A long batch takes many passes, so each message is counted once.
        plain += rest[plain..].iter().take_while(|it| is_plain(it)).count();
        if plain == 0 {
            let sent = OutgoingStream::send_message(peer.clone(), priority, rest[0].as_ref());
            sent.await
                .map_err(|error| match error == (Error::StreamRefused { target }) {
                    // The other end refuses a long message when it has no room for it.
                    true => in_doubt(Error::PeerBusy { target }),
                    false => in_doubt(error),
                })?;
            rest = &rest[1..];
            continue;
        }
        let send = |place| peer.send_messages(place, &rest[..plain]);
        let len = rest[0].as_ref().len();
        let sent = peer.when_taken(priority, len, send).await;
        let (count, last) = sent.map_err(|error| in_doubt(Error::of_submit(error, target)))?;
        (rest, plain) = (&rest[count..], plain - count);
        // If the session ended in between, earlier messages are lost, though these may arrive.
        if let Some(earlier) = confirmation.replace(last)
            && let Some(Err(error)) = poll_once(confirmed(earlier)).await
        {
            return Err(error);
        }
    }
    match confirmation {
        Some(last) => confirmed(last).await,
        None => Ok(()),
    }
}
