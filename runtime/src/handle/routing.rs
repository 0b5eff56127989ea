//! Load distribution: which node does a request, and what this node offers to the others.

use std::sync::Arc;

use quorate_core::balance::{Change, NoTarget, Request, Snapshot};
use quorate_core::control::{self, Strategy};
use quorate_core::fixed::Permille;
use quorate_core::id::{NodeId, RoleName};
use quorate_core::node::{Answer, Command};
use quorate_core::payload::Payload;
use quorate_core::transport::Priority;

use super::ClusterNetworkManager;
use crate::error::Error;
use crate::event::ClusterEvent;
use crate::link::requests::Answered;
use crate::router::{RequestOutcome, RoutedTarget};
use crate::runtime::Runtime;
use crate::sql::Analysis;

/// How often a request is sent at most.
const TRIES: u32 = 3;

impl<S: Runtime> ClusterNetworkManager<S> {
    /// Chooses the node for a query by the tables it names: what changes them, and what cannot be
    /// analysed, goes to their owner, and what only reads to one of the nodes that have them
    /// ([`serve_tables`](Self::serve_tables)). A busy node gets only urgent queries.
    ///
    /// The choice does not count as in flight: see [`pick`](Self::pick) for one that does, and
    /// [`request_for`](Self::request_for) for the request of a query. Dropping the future changes
    /// nothing.
    ///
    /// # Errors
    /// As [`pick`](Self::pick).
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

    /// What a query asks of a node, for [`pick`](Self::pick) and [`request_to`](Self::request_to).
    #[must_use]
    pub fn request_for(&self, sql: &str) -> Request {
        self.inner.analyser.request(sql)
    }

    /// The tables that a query reads and changes, or why they are unknown.
    #[must_use]
    pub fn analyse_query(&self, sql: &str) -> Arc<Analysis> {
        self.inner.analyser.analyse(sql)
    }

    /// Chooses the node for a request, which does not count as in flight.
    ///
    /// # Errors
    /// As [`pick`](Self::pick).
    pub fn route(&self, request: &Request) -> Result<NodeId, Error> {
        self.pick(request).map(RoutedTarget::forget)
    }

    /// Chooses the node for a request, with all that a guarded use needs: its boot, its address,
    /// and for what only one node may do the epoch that it must still hold its role under. The
    /// request counts as in flight until the target is finished or dropped.
    ///
    /// ```
    /// # use quorate_runtime::{ClusterNetworkManager, Error, Request, RequestOutcome};
    /// # use quorate_runtime::runtime::Runtime;
    /// # async fn send<S: Runtime>(manager: &ClusterNetworkManager<S>) -> Result<(), Error> {
    /// let target = manager.pick(&Request::read("orders"))?;
    /// println!("{}", target.explain());
    /// // Send the query to `target.address` over a connection of your own, then:
    /// target.finish(RequestOutcome::Done);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::NoTarget`] says why no node may do it, [`Error::NoVoters`] that none ever can.
    pub fn pick(&self, request: &Request) -> Result<RoutedTarget, Error> {
        self.pick_another(request, None)
    }

    fn pick_another(
        &self,
        request: &Request,
        tried: Option<NodeId>,
    ) -> Result<RoutedTarget, Error> {
        let context = &self.running()?.context;
        let mut hot_spots = Vec::new();
        let picked = context.router.pick(request, tried, &mut hot_spots);
        for hot_spot in hot_spots {
            let event = ClusterEvent::HotSpot(hot_spot);
            context.event_bus.publish(context.runtime.now(), event);
        }
        picked.map_err(|why| {
            let needs_holder = matches!(why, NoTarget::NoHolder { .. });
            if needs_holder && context.metrics().voters == 0 {
                return Error::NoVoters;
            }
            Error::NoTarget(why)
        })
    }

    /// Chooses a node for a request, asks its host, and awaits the reply. If the request was
    /// certainly not done, because there was no connection, or the node stopped or had no room for
    /// it, another node is asked. It is never sent again when it may have been done.
    ///
    /// If this future is dropped, the request may be done all the same, and counts no longer.
    ///
    /// # Errors
    /// As [`pick`](Self::pick) and [`request`](Self::request).
    pub async fn request_to(
        &self,
        request: &Request,
        payload: impl AsRef<[u8]> + Send + Sync,
    ) -> Result<Payload, Error> {
        let router = &self.running()?.context.router;
        let until = self.now() + request.timeout;
        let mut tried = None;
        router.allow_retries();
        for left in (0..TRIES).rev() {
            let target = match self.pick_another(request, tried) {
                Err(error) => return Err(self.or_no_quorum(error).await),
                Ok(target) => target,
            };
            let (node, timeout) = (target.peer.node, until.since(self.now()));
            let asked = self.exchange(node, payload.as_ref(), request.priority, timeout);
            let error = match asked.await {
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
            if !is_undone || left == 0 || !router.may_retry() {
                return Err(error);
            }
            tried = Some(node);
        }
        Err(Error::NoTarget(NoTarget::NoNode))
    }

    /// Without a quorum nobody is given a role: then that is why nobody holds it.
    async fn or_no_quorum(&self, error: Error) -> Error {
        if let Error::NoTarget(NoTarget::NoHolder { role }) = &error
            && matches!(self.has_quorum().await, Ok(false))
        {
            let role = role.clone();
            return Error::NoQuorum { role };
        }
        error
    }

    /// Distributes this node's requests in another way from now on; with `None` as the cluster
    /// does. [`set_cluster_routing_strategy`](Self::set_cluster_routing_strategy) changes it for
    /// all nodes.
    ///
    /// # Errors
    /// [`Error::NotStarted`].
    pub fn set_routing_strategy(&self, strategy: impl Into<Option<Strategy>>) -> Result<(), Error> {
        self.running()?.context.router.set_strategy(strategy.into());
        Ok(())
    }

    /// Distributes requests in another way on every node that has not chosen one for itself: by an
    /// entry of the control log. If the future is dropped, the strategy may change all the same.
    ///
    /// # Errors
    /// As [`propose`](Self::propose); [`Error::NotDecided`] when this node does not vote.
    pub async fn set_cluster_routing_strategy(&self, strategy: Strategy) -> Result<(), Error> {
        let command = control::Command::SetStrategy(strategy);
        let applied = self.propose(command).await?;
        applied.outcome.map(drop).map_err(Error::NotDecided)
    }

    /// How this node distributes its requests.
    ///
    /// # Errors
    /// [`Error::NotStarted`].
    pub fn routing_strategy(&self) -> Result<Strategy, Error> {
        Ok(self.running()?.context.router.strategy())
    }

    /// Tells all nodes which tables this one has, in place of those it had under the same role.
    /// The role's holder owns them: writes go there, under the epoch of the role, and reads to
    /// the others. Without a role nobody may write them. Names are as statements write them, and
    /// one that ends in `*` stands for all that begin so.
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
    /// The others know it within a second or two. A restarted node begins with nothing. If the
    /// future is dropped, the others may learn it all the same.
    ///
    /// # Errors
    /// [`Error::Refused`] with `Refusal::State` when the names are too long for gossip: use `*`.
    pub async fn serve_tables(&self, role: Option<&RoleName>, names: &[&str]) -> Result<(), Error> {
        let role = role.cloned();
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        self.offer(Change::Tables { role, names }).await
    }

    /// Tells all nodes how many requests this one can do, beside one that says 100, the default.
    /// From 1 to 1000. If the future is dropped, the others may learn it all the same.
    ///
    /// # Errors
    /// [`Error`] when the node is not running.
    pub async fn set_capacity(&self, capacity: u16) -> Result<(), Error> {
        self.offer(Change::Capacity(capacity)).await
    }

    /// Tells all nodes whether to send this one no further requests, except those for roles that it
    /// still holds. If the future is dropped, the others may learn it all the same.
    ///
    /// # Errors
    /// [`Error`] when the node is not running.
    pub async fn set_draining(&self, is_draining: bool) -> Result<(), Error> {
        self.offer(Change::Draining(is_draining)).await
    }

    /// Says how busy this node's host is, such as its processors or its disk: from 0 to 1000
    /// permille. It goes out with each reply, and costs no message. From 850 on, the others send
    /// nothing of the class `Low`, from 950 on nothing `Normal`, from 975 on nothing `High`.
    pub fn report_busy(&self, permille: u16) {
        self.inner.inbox.serving().set_busy(Permille::new(permille));
    }

    async fn offer(&self, change: Change) -> Result<(), Error> {
        let Answer::StateSet { .. } = self.ask(Command::Offer(change)).await? else {
            return Err(Error::WrongAnswer);
        };
        Ok(())
    }

    /// The facts that requests are distributed by.
    ///
    /// # Errors
    /// [`Error::NotStarted`].
    pub fn routes(&self) -> Result<Arc<Snapshot>, Error> {
        Ok(self.running()?.context.routes())
    }
}
