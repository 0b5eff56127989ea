//! Taking nodes out of service without failing requests: drain, and rolling restart.

use std::time::Duration;

use quorate_core::control::{self, PlacementCommand, RestartEnd, RestartPlan, RestartSchedule};
use quorate_core::id::{LogIndex, NodeId, Peer};
use quorate_core::membership::Member;
use quorate_core::node::Refusal;
use quorate_core::raft::Role;

use super::ClusterNetworkManager;
use crate::drain;
use crate::error::Error;
use crate::published_view::PublishedView;
use crate::runtime::Runtime;

/// The options of a rolling restart. `Restart::default()` restarts every live member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restart {
    /// The nodes to restart; `None` for all live members, suspected ones included.
    pub nodes: Option<Vec<NodeId>>,
    /// How long a restarted node must stay healthy before the next one restarts. Default: 30 s.
    pub verify: Duration,
    /// How long a node may take to hand over its work, restart and become healthy, and how long to
    /// wait until the cluster can do without it. After this time the rolling restart stops and
    /// reports why. Default: 2 minutes.
    pub timeout: Duration,
}

impl Default for Restart {
    fn default() -> Restart {
        Restart {
            nodes: None,
            verify: Duration::from_secs(30),
            timeout: Duration::from_mins(2),
        }
    }
}

impl<S: Runtime> ClusterNetworkManager<S> {
    /// Prepares this node to be stopped. It hands over leadership, roles and sessions, and the call
    /// waits until the host has answered the requests that are pending at that time. Routing avoids
    /// the node, but requests that name it still arrive. It stays a member and keeps its vote. A
    /// restart or [`end_drain`](Self::end_drain) ends the drain. If the future is dropped, the
    /// drain may have begun, and the node may keep its sessions: call it again, or end the drain.
    ///
    /// Last, it waits for the transactions that the host has prepared or is preparing, and then
    /// until its queued replies and messages have arrived. Each wait ends without an error after
    /// `membership.leave_timeout` or the rest of `timeout`. Later transactions that name this node
    /// still arrive.
    ///
    /// During a [pause](Self::pause_placement) no other node gets its roles. An exclusive role that
    /// it releases has no holder until the pause ends.
    ///
    /// A [rolling restart](Self::rolling_restart) drains each node by itself. It does not restart
    /// a node on which this was called, until that drain has ended.
    ///
    /// # Errors
    /// [`Error::NotDrained`] reports what was left when `timeout` expired; the node keeps draining.
    /// It is also the result of a drain that was ended meanwhile. [`Error::NoDecision`] without a
    /// quorum. [`Error::Stopped`] or [`Error::Halted`] when the node ends first. `Refusal::Left`
    /// after [`leave`](Self::leave).
    pub async fn drain(&self, timeout: Duration) -> Result<(), Error> {
        let end = self.now() + timeout;
        let mut events = self.subscribe_to_events();
        let (runtime, serving) = (&self.inner.runtime, self.inner.inbox.serving());
        let decided = async {
            // During `start`, this waits until the boot is known.
            let view = self.view().await?;
            if view.has_left {
                return Err(Refusal::Left.into());
            }
            let peer = view.status.me;
            let drain = PlacementCommand::Drain { peer };
            self.commit(control::Command::Placement(drain)).await
        };
        let Some(decided) = runtime.within(timeout, decided).await else {
            let problems = self.health().await.problems;
            return Err(Error::NoDecision { problems });
        };
        let (index, _) = decided?;
        let context = self.context()?;
        let has_nothing = |view: &PublishedView| {
            let leads = view.status.role == Role::Leader;
            view.is_draining && !leads && view.roles_of(view.status.me).next().is_none()
        };
        let mut has_handed_over = false;
        let work = async {
            // Events only wake this loop: a `Drained` may be that of an earlier drain.
            while !context.published.is(has_nothing) && events.next().await.is_some() {}
            loop {
                drain::hand_over(context, |_| {}).await;
                has_handed_over = true;
                serving.answered_so_far().await;
                has_handed_over = drain::is_handed_over(context);
                if has_handed_over {
                    break;
                }
                runtime.sleep(drain::HAND_OVER_AGAIN).await;
            }
        };
        let work = async {
            context.published.applied(index).await;
            drain::as_long_as(context, |view| view.is_draining && !view.has_left, work).await
        };
        let work = context.tasks.until_stopped(work);
        let ended = runtime.within(end.since(self.now()), work).await;
        if ended == Some(Some(true)) {
            let finished = async {
                drain::finish_prepared(context, end.since(self.now())).await;
                drain::flush(context, end.since(self.now())).await;
            };
            context.tasks.until_stopped(finished).await;
        }
        if ended == Some(None) || context.mailbox.is_closed() {
            return Err(self.stop_reason());
        }
        // After `end_drain` the node may lead and hold roles again.
        has_handed_over &= self.is_draining();
        if has_handed_over && ended.flatten() == Some(true) {
            return Ok(());
        }
        if context.published.is(|view| view.has_left) {
            // The node does not learn of the entries that take its roles.
            return Err(Refusal::Left.into());
        }
        Err(Error::NotDrained {
            has_handed_over,
            unanswered: serving.pending(),
        })
    }

    /// Returns whether this node is draining, as far as it has applied the log: by
    /// [`drain`](Self::drain), an operator's command or a rolling restart.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        (self.context()).is_ok_and(|it| it.published.is(|view| view.is_draining))
    }

    /// Ends a drain, so that this node may lead and hold roles again. If the future is dropped,
    /// this may still take effect.
    ///
    /// # Errors
    /// [`Error::NoDecision`] without a quorum.
    pub async fn end_drain(&self) -> Result<(), Error> {
        let peer = self.view().await?.status.me;
        let end = PlacementCommand::EndDrain { peer };
        self.decide(control::Command::Placement(end)).await?;
        Ok(())
    }

    /// Restarts the nodes one at a time, each by its own [`RestartMethod`](crate::RestartMethod),
    /// while the others keep serving. Returns the plan's log index once this node has applied it,
    /// or after `control.proposal_timeout` if it lags. Every later leader continues the plan, even
    /// when this node restarts. [`ClusterEvent::Restart`](crate::ClusterEvent::Restart) reports
    /// progress and the result.
    ///
    /// Before a node restarts, it hands over leadership, roles and sessions, and answers its
    /// pending requests. It waits for them a quarter of `timeout`, at least 30 s, and as long again
    /// while it refuses new ones. Then it logs a warning and restarts anyway, unless `timeout` has
    /// ended the plan. As in a [`drain`](Self::drain), it also waits for its transactions and until
    /// its replies have arrived, each for at most a quarter of `timeout`.
    ///
    /// The leader restarts last. The next node follows when the previous one has
    /// been healthy for `verify` and the cluster can do without the next one: a majority of the
    /// voters must be healthy without it, plus one more in a cluster of five or more. Nodes that
    /// are already unhealthy count as missing. A node does not stop while the other voters reach
    /// each other only through it. If the future is dropped, the restart may still begin.
    ///
    /// # Errors
    /// [`Error::NotDecided`] when another rolling restart is running, or this node does not vote.
    /// [`Error::Unreachable`] when a node in `restart.nodes` is not a live member.
    /// [`Error::Refused`] without a quorum: the restart may still begin.
    pub async fn rolling_restart(&self, restart: Restart) -> Result<LogIndex, Error> {
        // A node that has just started knows only itself. It has joined once it follows a leader.
        self.catch_up().await?;
        let mut members = self.get_cluster_members().await?;
        members.retain(|member| member.state.is_live());
        let chosen = |member: &&Member| {
            let nodes = restart.nodes.as_ref();
            nodes.is_none_or(|nodes| nodes.contains(&member.node))
        };
        let peers: Vec<Peer> = members.iter().filter(chosen).map(Member::peer).collect();
        let missing = restart.nodes.iter().flatten();
        let mut missing = missing.filter(|node| peers.iter().all(|peer| peer.node != **node));
        if let Some(target) = missing.next().copied() {
            let address = None;
            return Err(Error::Unreachable { target, address });
        }
        let begin = PlacementCommand::BeginRestart(RestartSchedule {
            nodes: peers,
            verify: restart.verify,
            timeout: restart.timeout,
        });
        let applied = self.propose(control::Command::Placement(begin)).await?;
        applied.outcome.map_err(Error::NotDecided)?;
        // Until then, `last_restart` on a follower would return the previous restart.
        self.context()?.until_applied(applied.index).await;
        Ok(applied.index)
    }

    /// Returns the latest rolling restart that this node knows, with its result if it has ended.
    /// Call it after this node's own restart, or after it has missed events. Dropping the future
    /// changes nothing.
    ///
    /// # Errors
    /// [`Error`] when the node is not running.
    pub async fn last_restart(&self) -> Result<Option<RestartPlan>, Error> {
        Ok(self.view_after_yield().await?.placement.restart.clone())
    }

    /// Cancels a rolling restart before the next node's turn. A node whose turn has begun still
    /// restarts, unless it is still handing over its work or answering requests. If the future is
    /// dropped, the restart may still end.
    ///
    /// # Errors
    /// [`Error::NotDecided`] when the restart has already ended, or this node does not vote.
    /// [`Error::NoDecision`] without a quorum.
    pub async fn cancel_restart(&self, plan: LogIndex) -> Result<(), Error> {
        let end = RestartEnd::Cancelled;
        let cancel = PlacementCommand::EndRestart { plan, end };
        self.decide(control::Command::Placement(cancel)).await?;
        Ok(())
    }
}
