//! Load balancing: which node serves a request, and what this node offers to the others.

use std::future::pending;
use std::sync::Arc;

use futures_lite::future::or;
use quorate_core::balance::{Change, NoTarget, Request, Snapshot, Tried};
use quorate_core::control::{self, Strategy};
use quorate_core::fixed::Permille;
use quorate_core::id::{Epoch, NodeId, RoleName};
use quorate_core::node::{Answer, Command};
use quorate_core::payload::Payload;
use quorate_core::quorum::Shortfall;
use quorate_core::time::Time;
use quorate_core::transport::Priority;

use super::ClusterNetworkManager;
use crate::error::Error;
use crate::event::ClusterEvent;
use crate::link::requests::Answered;
use crate::node_context::NodeContext;
use crate::published_view::PublishedView;
use crate::router::{RequestOutcome, RoutedTarget};
use crate::runtime::Runtime;
use crate::services::PROBE;
use crate::sql::Analysis;
use crate::yielding::yield_on_error;

/// The maximum number of attempts for one request.
const TRIES: u32 = 3;
/// A role's former holder counts as silent after this many probes, one election timeout apart. With
/// a single probe, a stall of this process would look the same.
const PROBES: u32 = 2;

impl<S: Runtime> ClusterNetworkManager<S> {
    /// Chooses the node for an SQL query by the tables that it names. A write, or a query that
    /// cannot be analysed, goes to the owner of the tables. A read goes to one of the nodes that
    /// serve them ([`serve_tables`](Self::serve_tables)). A node that is known to be
    /// [busy](Self::report_busy) gets only urgent queries. This node learns that from replies to
    /// [`request_to`](Self::request_to); without those, `priority` has no effect.
    ///
    /// The query does not count as in flight on the chosen node, and the router does not learn if
    /// it fails. For that, pass the result of [`request_for`](Self::request_for) to
    /// [`pick`](Self::pick). Dropping the future changes nothing.
    ///
    /// # Errors
    /// As [`pick`](Self::pick). [`Error::NoQuorum`] when a role is vacant for lack of a quorum.
    pub async fn route_query(&self, sql: &str, priority: Priority) -> Result<NodeId, Error> {
        let request = Request {
            priority,
            ..self.request_for(sql)
        };
        match self.route(&request) {
            Err(error) => Err(self.or_no_quorum(error).await),
            chosen => chosen,
        }
    }

    /// Builds the [`Request`] that describes an SQL query, for [`pick`](Self::pick) and
    /// [`request_to`](Self::request_to).
    #[must_use]
    pub fn request_for(&self, sql: &str) -> Request {
        self.inner.analyser.request(sql)
    }

    /// Returns the tables that a query reads and changes, or why they are unknown.
    #[must_use]
    pub fn analyse_query(&self, sql: &str) -> Arc<Analysis> {
        self.inner.analyser.analyse(sql)
    }

    /// Chooses the node for a request without counting the request as in flight. The router does
    /// not learn how the request ends, so only [`pick`](Self::pick) avoids a node that fails.
    ///
    /// # Errors
    /// As [`pick`](Self::pick).
    pub fn route(&self, request: &Request) -> Result<NodeId, Error> {
        self.pick(request).map(RoutedTarget::forget)
    }

    /// Chooses the node for a request and returns its id, boot number and address. If only a role's
    /// holder may serve the request, the target also has the epoch under which that node must still
    /// hold the role. The request counts as in flight until the target is finished or dropped.
    ///
    /// ```
    /// # use quorate_runtime::{ClusterNetworkManager, Error, Request, RequestOutcome};
    /// # use quorate_runtime::runtime::Runtime;
    /// # async fn send<S: Runtime>(manager: &ClusterNetworkManager<S>) -> Result<(), Error> {
    /// let target = manager.pick(&Request::read("orders"))?;
    /// println!("{}", target.explain());
    /// // Send the query to your own port at `target.address.ip()`. Then, or with `Failed`:
    /// target.finish(RequestOutcome::Done);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::NoTarget`] when no node can serve the request, with the reason. [`Error::NoVoters`]
    /// when the request needs a role's holder and the cluster has no voters to choose one.
    /// [`Error`] when the node is not running.
    pub fn pick(&self, request: &Request) -> Result<RoutedTarget, Error> {
        self.pick_excluding(request, None)
    }

    fn pick_excluding(&self, request: &Request, tried: Tried) -> Result<RoutedTarget, Error> {
        let context = self.context()?;
        if context.mailbox.is_closed() {
            // The table would never change again.
            return Err(self.stop_reason());
        }
        let mut hot_spots = Vec::new();
        let picked = context.router.pick(request, tried, &mut hot_spots);
        for hot_spot in hot_spots {
            let event = ClusterEvent::HotSpot(hot_spot);
            context.event_bus.publish(context.runtime.now(), event);
        }
        picked.map_err(|why| {
            let needs_holder = matches!(why, NoTarget::NoHolder { .. });
            if needs_holder && context.published.metrics().voters == 0 {
                return Error::NoVoters;
            }
            Error::NoTarget(why)
        })
    }

    /// Chooses a node for a request, sends `payload` to its host, and waits for the reply. If the
    /// request was certainly not executed, because there was no connection or the node was stopping
    /// or had no room, this tries another node, up to three attempts in all while the retry budget
    /// lasts. It never resends a request that may have been executed.
    ///
    /// While its role has no live holder, as during a failover, a request waits for one until its
    /// timeout. It does not wait if this node has left, or knows no live majority of the voters. It
    /// ends with [`Error::Disconnected`] when the role moves after it was sent, and the former
    /// holder is then silent for twice `raft.election_timeout_max`.
    ///
    /// If this future is dropped, the request may still be executed, but no longer counts as in
    /// flight.
    ///
    /// # Errors
    /// As [`route_query`](Self::route_query) and [`request`](Self::request).
    pub async fn request_to(
        &self,
        request: &Request,
        payload: impl AsRef<[u8]> + Send + Sync,
    ) -> Result<Payload, Error> {
        let context = self.context()?;
        let router = &context.router;
        let until = self.now() + request.timeout;
        let mut tried: Tried = None;
        router.allow_retries();
        for left in (0..TRIES).rev() {
            let mut picked = self.pick_excluding(request, tried);
            if let Err(Error::NoTarget(NoTarget::NoHolder { .. })) = picked
                && self.wait_for_holder(request, None, until).await?
            {
                picked = self.pick_excluding(request, tried);
            }
            let target = match picked {
                Err(error) => return Err(self.or_no_quorum(error).await),
                Ok(target) => target,
            };
            let (node, timeout) = (target.peer.node, until.since(self.now()));
            if timeout.is_zero() {
                // The deadline has already passed, so this does not count as the node's failure.
                let (target, timeout) = (target.forget(), request.timeout);
                return yield_on_error::<S, _, _>(Err(Error::Timeout { target, timeout })).await;
            }
            let asked = self.exchange(node, payload.as_ref(), request.priority, timeout);
            let epoch = target.epoch;
            let abandoned = async {
                match epoch {
                    Some(epoch) => until_replaced_and_silent(context, node, epoch).await,
                    None => pending().await,
                }
                Err(Error::Disconnected { target: node })
            };
            let error = match or(asked, abandoned).await {
                Ok(Answered::Reply(reply, report)) => {
                    target.done(Some(report));
                    return Ok(reply);
                }
                Ok(Answered::Busy) => {
                    target.refused();
                    Error::PeerBusy { target: node }
                }
                Ok(answered) => {
                    target.finish(RequestOutcome::Failed);
                    match answered.into_result(node, request.timeout) {
                        Ok(reply) => return Ok(reply),
                        Err(error) => error,
                    }
                }
                Err(error @ Error::TooLarge { .. }) => {
                    // That says nothing about the node.
                    target.forget();
                    error
                }
                Err(error) => {
                    target.finish(RequestOutcome::Failed);
                    error
                }
            };
            let is_undone = matches!(
                error,
                Error::PeerBusy { .. } | Error::Backlog { .. } | Error::Unreachable { .. }
            );
            if !is_undone || left == 0 || self.now() >= until {
                return Err(error);
            }
            if epoch.is_some() && matches!(error, Error::Unreachable { .. }) {
                // Only the next holder can help. The request has reached no node, so this retry
                // adds no load and needs no budget.
                let end = until.min(self.now() + context.election_timeout);
                self.wait_for_holder(request, epoch, end).await?;
                if self.now() >= until {
                    return Err(error);
                }
            } else if !router.may_retry() {
                return Err(error);
            }
            tried = Some([node, tried.map_or(node, |[last, _]| last)]);
        }
        Err(Error::NoTarget(NoTarget::NoNode))
    }

    /// Waits until the role that `request` needs has a live holder, under another epoch than
    /// `failed`. Returns false at `end`, or if no grant can be expected.
    async fn wait_for_holder(
        &self,
        request: &Request,
        failed: Option<Epoch>,
        end: Time,
    ) -> Result<bool, Error> {
        let context = self.context()?;
        let held = context.tasks.until_stopped(async {
            loop {
                let replaced = context.router.replaced.listen();
                match context.router.preview(request) {
                    Err(NoTarget::NoHolder { .. }) => {}
                    Ok((_, epoch)) if epoch.is_some() && epoch == failed => {}
                    Ok(_) | Err(_) => return true,
                }
                let view = context.published.view();
                if !view.is_some_and(|it| may_learn_of_grant(&it)) {
                    return false;
                }
                replaced.await;
            }
        });
        let held = context.runtime.within(end.since(self.now()), held).await;
        held.map_or(Ok(false), |held| held.ok_or_else(|| self.stop_reason()))
    }

    /// Turns `NoHolder` into `NoQuorum` if there is no quorum, since no role can be granted then.
    async fn or_no_quorum(&self, error: Error) -> Error {
        // The caller may try again at once, also under a `block_on`.
        futures_lite::future::yield_now().await;
        if let Error::NoTarget(NoTarget::NoHolder { role }) = &error
            && matches!(self.has_quorum().await, Ok(false))
        {
            let role = role.clone();
            return Error::NoQuorum { role };
        }
        error
    }

    /// Sets the routing strategy for this node's requests; `None` returns to the cluster's
    /// strategy. [`set_cluster_routing_strategy`](Self::set_cluster_routing_strategy) changes it
    /// for all nodes.
    ///
    /// # Errors
    /// [`Error::NotStarted`].
    pub fn set_routing_strategy(&self, strategy: impl Into<Option<Strategy>>) -> Result<(), Error> {
        self.context()?.router.set_strategy(strategy.into());
        Ok(())
    }

    /// Sets the cluster's routing strategy through the control log. It applies to every node that
    /// has not set its own. If the future is dropped, the strategy may still change.
    ///
    /// # Errors
    /// [`Error::NoDecision`] without a quorum; [`Error::NotDecided`] when this node does not vote.
    pub async fn set_cluster_routing_strategy(&self, strategy: Strategy) -> Result<(), Error> {
        let command = control::Command::SetStrategy(strategy);
        self.decide(command).await.map(drop)
    }

    /// Returns the routing strategy that this node uses.
    ///
    /// # Errors
    /// [`Error::NotStarted`].
    pub fn routing_strategy(&self) -> Result<Strategy, Error> {
        Ok(self.context()?.router.strategy())
    }

    /// Announces the tables that this node serves, replacing its earlier list for the same role.
    /// The role's holder owns the tables: writes go to it, under the role's epoch, and reads go to
    /// the other nodes. Tables without a role are read-only. Write the names without quotes,
    /// and in lower case. Keep the case for MySQL, or if queries quote a name and the dialect is
    /// not SQLite. A trailing `*` matches every name with that prefix.
    ///
    /// ```
    /// # use quorate_runtime::{ClusterNetworkManager, Error, id::RoleName, runtime::Runtime};
    /// # async fn serve<S: Runtime>(manager: &ClusterNetworkManager<S>) -> Result<(), Error> {
    /// let primary = RoleName::new("primary").expect("a name");
    /// manager.serve_tables(Some(&primary), &["orders", "customers"]).await?;
    /// manager.serve_tables(None, &["countries"]).await
    /// # }
    /// ```
    ///
    /// The other nodes learn the list within a second or two. A restarted node must announce it
    /// again. If the future is dropped, the others may still learn it.
    ///
    /// # Errors
    /// [`Error::Refused`] with `Refusal::State` when the names are too long for gossip: use `*`.
    pub async fn serve_tables(&self, role: Option<&RoleName>, names: &[&str]) -> Result<(), Error> {
        let role = role.cloned();
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        self.offer(Change::Tables { role, names }).await
    }

    /// Announces this node's relative capacity for requests: a node with 200 can serve twice as
    /// many as one with the default of 100. The value is clamped to 1 to 1000, so 0 counts as 1 and
    /// does not stop requests. Use [`set_draining`](Self::set_draining) for that. If the future is
    /// dropped, the others may still learn it.
    ///
    /// # Errors
    /// [`Error`] when the node is not running.
    pub async fn set_capacity(&self, capacity: u16) -> Result<(), Error> {
        self.offer(Change::Capacity(capacity)).await
    }

    /// Asks all nodes to stop (`true`) or resume (`false`) routing requests to this node. Requests
    /// for roles that it still holds keep coming. This concerns routing only: it neither begins nor
    /// ends a [`drain`](Self::drain). If the future is dropped, the others may still learn it.
    ///
    /// # Errors
    /// [`Error`] when the node is not running.
    pub async fn set_draining(&self, is_draining: bool) -> Result<(), Error> {
        self.offer(Change::Draining(is_draining)).await
    }

    /// Reports the load of this node's host, such as CPU or disk utilisation, from 0 to 1000
    /// permille. The value travels with each reply, so it costs no extra message. Other nodes stop
    /// routing requests of priority `Low` here at 850, `Normal` at 950, and `High` at 975.
    ///
    /// A router learns the value only from replies to its own [`request_to`](Self::request_to), and
    /// heeds it for a second. One that only calls `pick` or `route_query` never learns it.
    pub fn report_busy(&self, permille: u16) {
        self.inner.inbox.serving().set_busy(Permille::new(permille));
    }

    async fn offer(&self, change: Change) -> Result<(), Error> {
        let Answer::StateSet { .. } = self.ask(Command::Offer(change)).await? else {
            return Err(Error::WrongAnswer);
        };
        Ok(())
    }

    /// Returns a snapshot of the data that routing uses, such as the live nodes and their tables.
    ///
    /// # Errors
    /// [`Error::NotStarted`].
    pub fn routes(&self) -> Result<Arc<Snapshot>, Error> {
        Ok(self.context()?.router.snapshot())
    }
}

/// Whether a leader can grant a role now or after an election, and this node would learn of it.
fn may_learn_of_grant(view: &PublishedView) -> bool {
    let lacks_voters = |it: &Shortfall| matches!(it, Shortfall::Voters { .. });
    let can_elect = view.quorum.has_leader || !view.quorum.shortfalls.iter().any(lacks_voters);
    can_elect && !view.is_former_member()
}

/// Returns when the role that `node` held under `epoch` has moved, and the node has then ignored
/// [`PROBES`] probes in a row. A leader that hangs is replaced seconds before it is declared dead.
async fn until_replaced_and_silent<S: Runtime>(
    context: &NodeContext<S>,
    node: NodeId,
    epoch: Epoch,
) {
    let (mut peer, mut received, mut ignored) = (None, None, 0);
    while ignored < PROBES {
        context.runtime.sleep(context.election_timeout).await;
        let has_moved = context.published.is(|view| {
            let epochs = || view.roles.values().map(|it| it.epoch);
            epochs().all(|it| it != epoch) && epochs().any(|it| it > epoch)
        });
        // Keep the last peer, because a silent node's connection times out. If there never was one,
        // the request was not sent, and fails with an error that allows a retry.
        peer = context.directory.connected(node).or(peer);
        if has_moved && let Some(peer) = &peer {
            let now = Some(peer.link_stats().bytes_received);
            ignored = if now == received { ignored + 1 } else { 0 };
            received = now;
            let _queued_messages_serve_too = peer.send_service(Priority::Critical, &[PROBE]);
        }
    }
}
