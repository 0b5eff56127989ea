//! Membership: joining, leaving, adding and removing nodes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures_lite::future::or;
use quorate_core::control::{self, Effect};
use quorate_core::id::{LogIndex, NodeId};
use quorate_core::membership::{Member, State};
use quorate_core::node::{Answer, Command, Refusal};
use quorate_core::raft::Waiting;

use super::{Applied, ClusterNetworkManager};
use crate::discovery::own_address::is_own;
use crate::drain;
use crate::error::Error;
use crate::event::ClusterEvent;
use crate::peer_refusal::PeerRefusal;
use crate::runtime::Runtime;

/// How long a node that has left, or is removed, waits for a session or a transaction.
const FORMER_MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a join checks whether an earlier one has ended.
const JOIN_AGAIN: Duration = Duration::from_millis(100);

/// How often a node that removes itself checks whether the cluster rejects it.
const REJECTION_CHECK_INTERVAL: Duration = Duration::from_millis(10);

impl<S: Runtime> ClusterNetworkManager<S> {
    /// Joins a cluster through `seeds`, the addresses of some of its members. Returns when one of
    /// them, or another node that connects meanwhile, has sent its members. This node keeps trying
    /// in the background. This node's own addresses are ignored, so all nodes can use the same
    /// list. If no other address remains, it returns at once. A node without a log trusts the
    /// voters that its seeds report.
    ///
    /// The nodes of `voters` may be started in any order, even minutes apart. Until they have
    /// bootstrapped the cluster, this returns `Ok` after `membership.join_timeout` even if no seed
    /// has answered, and [`health_check`](Self::health_check) reports which nodes are missing. The
    /// only voter of a cluster, for example after a recovery, also gets `Ok`: it needs no other
    /// node. A call first waits for an earlier one, and for a [`leave`](Self::leave) that can no
    /// longer be cancelled. If the future is dropped after that, the node keeps trying.
    ///
    /// # Errors
    /// [`Error::Refused`] when no seed answered within `membership.join_timeout`. The first node
    /// that returns after an outage of the whole cluster may get this; it need not exit.
    /// [`Error::PeersRefused`], with the reasons, when seeds answered but every connection was
    /// refused. That includes a seed that leads back to this node through a proxy or NAT, because
    /// it looks like a second process with this certificate. The only voter ignores seeds with a
    /// log from before its recovery.
    pub async fn join_cluster(&self, mut seeds: Vec<SocketAddr>) -> Result<(), Error> {
        let running = self.running()?;
        // A leave cannot be cancelled, and would undo a join that came before its end.
        if let Some(leave) = running.context.leaving.running(&()) {
            leave.result().await;
        }
        seeds.retain(|seed| !is_own(running.listens_on, *seed));
        let answer = self.reach(Command::Join { seeds }).await;
        if answer.as_ref().is_err_and(has_found_no_member) {
            let status = self.status().await?;
            let node = status.me.node;
            if let Some(Waiting::InitialVoters(_)) = status.waiting {
                return Ok(());
            }
            if status.voters.is_only(node) {
                tracing::warn!(%node, "no member answered; this node serves as the only voter");
                return Ok(());
            }
        }
        let Answer::Joined = answer? else {
            return Err(Error::WrongAnswer);
        };
        Ok(())
    }

    /// Adds a node to the cluster: dials it until it is a member, and announces it to the other
    /// members. If the node was removed earlier, this first readmits it through the control log.
    /// Without a quorum this node may not know of the removal, which then stays in force.
    ///
    /// A process that has called [`leave`](Self::leave) ignores this: it must call `join_cluster`.
    /// A drain from before the removal may continue: call [`end_drain`](Self::end_drain) on that
    /// node.
    ///
    /// The node must be running, with a certificate of the same cluster. Use this for a node that
    /// does not know the cluster's addresses; otherwise it can call `join_cluster` itself. A call
    /// first waits for an earlier one for that node. If the future is dropped, the node may still
    /// be added.
    ///
    /// # Errors
    /// As [`join_cluster`](Self::join_cluster), and [`Error::Refused`] when a different node
    /// answers at `address`. This node keeps dialling the address after an error. For a removed
    /// node, [`Error::NotDecided`] when this one does not vote, [`Error::NoDecision`] without a
    /// quorum, and `Refusal::Unknown` when it is admitted but has not joined yet. That is also the
    /// error of a node that lags too far behind the log to know of a removal.
    pub async fn add_node(&self, node: NodeId, address: SocketAddr) -> Result<Member, Error> {
        // This node may not have applied a removal yet. Adding must also work without a quorum.
        if self.ask(Command::ConfirmRead).await.is_err() && self.view().await?.status.has_quorum {
            self.catch_up().await?;
        }
        let add = Command::AddNode { node, address };
        let mut answer = self.reach(add.clone()).await;
        if let Err(Error::Refused(Refusal::Removed { .. })) = answer {
            self.decide(control::Command::AdmitNode { node }).await?;
            // The node is admitted now, and may join whatever the error says.
            let in_doubt = |error: Error| match error.may_have_happened() {
                true => error,
                false => Refusal::Unknown.into(),
            };
            answer = self.reach(add).await.map_err(in_doubt);
        }
        let Answer::Added(member) = answer? else {
            return Err(Error::WrongAnswer);
        };
        Ok(member)
    }

    /// Removes a node from the cluster, alive or dead, through an entry in the control log. Returns
    /// when this node has applied the entry, or, if it removes itself, when it is rejected. A node
    /// that lags waits for the entry at most `control.proposal_timeout`. A voter is demoted first
    /// (see `voter_management`); then every node marks it as left, closes its connections and
    /// rejects it until `add_node`.
    ///
    /// This does not wait for the demotion, which cannot happen during a pause, for the last voter,
    /// or while too few of the other voters live. Stop a voter only when another node lists it as
    /// left ([`get_cluster_members`](Self::get_cluster_members)): until then the quorum may need
    /// it. For sessions and exclusive roles a removal is like a crash, so [`drain`](Self::drain) a
    /// live node first. Transactions that it has prepared stay in doubt there until `add_node`.
    ///
    /// The removed node keeps running on its own, and learns the reason from
    /// [`ClusterEvent::JoinRejected`](crate::ClusterEvent::JoinRejected). If the future is dropped,
    /// the node may still be removed.
    ///
    /// # Errors
    /// [`Error::NotDecided`] when `node` is a voter and `voter_management.target` is 0, or when a
    /// non-voter tries to remove another node: call it on a voter instead. [`Error::NoDecision`]
    /// when there is no quorum to decide it.
    pub async fn remove_node(&self, node: NodeId) -> Result<LogIndex, Error> {
        let decided = async {
            let remove = control::Command::RemoveNode { node };
            let Effect::Removed { at } = self.decide(remove).await? else {
                return Err(Error::WrongAnswer);
            };
            Ok(at)
        };
        if node != self.inner.name.node {
            return decided.await;
        }
        // The leader may close the connection before it sends the answer or the commit index.
        let rejected = async {
            // `JoinRejected` is published only once, perhaps before this call, so poll the view.
            loop {
                if let Some(at) = self.view().await?.removed_at() {
                    return Ok(at);
                }
                self.inner.runtime.sleep(REJECTION_CHECK_INTERVAL).await;
            }
        };
        or(decided, rejected).await
    }

    /// Returns every member that this node knows of, including itself and dead members. Dropping
    /// the future changes nothing.
    ///
    /// # Errors
    /// [`Error`] when the node is not running.
    pub async fn get_cluster_members(&self) -> Result<Vec<Member>, Error> {
        Ok(self.view_after_yield().await?.members.to_vec())
    }

    /// Returns the members that this node considers alive. A suspected member is left out until it
    /// refutes the suspicion. Dropping the future changes nothing.
    ///
    /// # Errors
    /// [`Error`] when the node is not running.
    pub async fn get_alive_members(&self) -> Result<Vec<Member>, Error> {
        let mut members = self.get_cluster_members().await?;
        members.retain(|member| member.state == State::Alive);
        Ok(members)
    }

    /// Leaves the cluster gracefully and permanently, so that no member suspects this node. A
    /// leader first transfers leadership. A voter is replaced by another node, or else the cluster
    /// continues with one voter fewer. This usually takes less than a second. Afterwards the node
    /// still runs but is not a member, and routes by what it knew when it left: call
    /// [`shutdown`](Self::shutdown). If it joins again, it may become a voter again. Until then it
    /// holds no role, and calls that need the current log or members, such as `apply`, fail with
    /// `Refusal::Left`. Only the last voter still applies and reads, since its log stays current.
    ///
    /// Members do not acknowledge a leave. If this node leaves and shuts down while cut off, the
    /// others list it as dead until [`remove_node`](Self::remove_node).
    ///
    /// If the cluster has sessions and placement is not paused, the node first drains and hands
    /// them over. It stops waiting after `membership.leave_timeout`, or when all other nodes drain,
    /// too. To wait longer, or to learn whether all were handed over, call [`drain`](Self::drain)
    /// first. A voter that cannot be replaced ends that drain and stays, without the roles and
    /// sessions that it has handed over. Without a quorum, that takes up to three times the
    /// timeout.
    ///
    /// The holder of an exclusive role drains in the same way, and waits at most half of
    /// `control.role_lease` for its host to release the role. No node serves the role meanwhile.
    ///
    /// It waits for up to one more timeout until its host has finished the transactions that it has
    /// prepared or is preparing. Once its vote is gone, it waits for the commands that it has
    /// proposed to its replicated states. Others fail with `Refusal::Left`, and have no effect.
    ///
    /// To stop a node for a while, such as for an upgrade, call only `shutdown`: it keeps its vote.
    /// If all nodes leave, the last one remains the only voter: start that one first. It does
    /// not leave while another member is dead, because that member would find no voter when it
    /// returns: remove it first. After a restart it first needs an answer from one of its
    /// seeds, if it has any. If they are gone for good, call `shutdown`. A node that drains cannot
    /// take the vote.
    ///
    /// A node with a [state on disk](crate::StateOnDisk) first waits until all other members have
    /// that state on their disks.
    ///
    /// If the future is dropped during that wait, the node stays a member. Afterwards the leave
    /// continues without the future, and another call waits for the same leave. If it fails without
    /// a quorum, the node may drain until [`end_drain`](Self::end_drain). A refused leave also ends
    /// a drain that began after it.
    ///
    /// # Errors
    /// [`Error::Refused`] with `Refusal::StillVotes` when no node could replace this voter within
    /// `membership.leave_timeout`, and with `Refusal::OnlyBridge` when the other voters reach each
    /// other only through this node. It then stays a member, and counts as dead if you stop it
    /// anyway. `Refusal::StateMissing` when another member cannot get a state on disk, or cannot
    /// confirm it for lack of a quorum. [`Error`] when the node is not running.
    pub async fn leave(&self) -> Result<(), Error> {
        let answer = drain::leave(self.context()?, Duration::MAX).await;
        let Answer::Left = answer.ok_or_else(|| self.stop_reason())?? else {
            return Err(Error::WrongAnswer);
        };
        Ok(())
    }
}

impl<S: Runtime> ClusterNetworkManager<S> {
    /// Fails once this node is a former member, whose calls would otherwise wait indefinitely.
    pub(crate) async fn given_up<T>(&self) -> Result<T, Error> {
        let context = self.context()?;
        loop {
            context.runtime.sleep(FORMER_MEMBER_TIMEOUT).await;
            if context.published.is(|it| it.is_former_member()) {
                return Err(Refusal::Unknown.into());
            }
        }
    }

    /// Runs a command that dials other nodes, after an earlier one of its kind has ended. If it
    /// fails, reports why their connections were refused.
    async fn reach(&self, command: Command) -> Result<Answer, Error> {
        let (mut events, answer) = loop {
            let events = self.subscribe_to_events();
            match self.ask(command.clone()).await {
                Err(Error::Refused(Refusal::Pending)) => self.inner.runtime.sleep(JOIN_AGAIN).await,
                answer => break (events, answer),
            }
        };
        let Err(Error::Refused(Refusal::NobodyAnswered { seeds })) = &answer else {
            return answer;
        };
        let mut refused = BTreeMap::new();
        for event in events.so_far() {
            if let ClusterEvent::PeerRefused {
                address, reason, ..
            } = event
                && seeds.contains(&address)
            {
                refused.insert(address, reason);
            }
        }
        if refused.is_empty() {
            return answer;
        }
        let refusals = refused.into_iter().collect();
        Err(Error::PeersRefused { refusals })
    }

    /// Waits until this node has applied all that was committed before the call.
    pub(super) async fn catch_up(&self) -> Result<(), Error> {
        let confirmed = self.ask(Command::ConfirmRead).await;
        if let Ok(_) | Err(Error::Refused(Refusal::Left)) = confirmed {
            return confirmed.map(drop);
        }
        // Unlike a read, a proposal waits for a leader, and needs no feature level.
        let Applied { index, outcome } = self.propose(control::Command::Barrier).await?;
        outcome.map_err(Error::NotDecided)?;
        self.require_applied(index).await
    }

    /// Waits until this node has applied an entry. Fails after `control.proposal_timeout`.
    pub(super) async fn require_applied(&self, index: LogIndex) -> Result<(), Error> {
        self.context()?.until_applied(index).await;
        (self.view().await?.status.applied >= index).ok_or_else(|| Refusal::Unknown.into())
    }

    /// Proposes an idempotent command and returns its effect. A command that the log refuses is an
    /// error. The leader's answer may reach a follower before the entry does, so this also waits
    /// until this node has applied it, for at most `control.proposal_timeout`.
    pub(super) async fn decide(&self, command: control::Command) -> Result<Effect, Error> {
        let (index, effect) = self.commit(command).await?;
        self.context()?.until_applied(index).await;
        Ok(effect)
    }

    /// Like [`decide`](Self::decide), but returns the index of the entry instead of waiting for it.
    pub(super) async fn commit(
        &self,
        command: control::Command,
    ) -> Result<(LogIndex, Effect), Error> {
        match self.propose(command).await {
            Ok(applied) => Ok((applied.index, applied.outcome.map_err(Error::NotDecided)?)),
            Err(error) => Err(self.with_problems(error).await),
        }
    }

    /// Adds the cluster's problems to the error of a proposal whose outcome is unknown.
    pub(super) async fn with_problems(&self, error: Error) -> Error {
        if !matches!(error, Error::Refused(Refusal::Unknown)) {
            return error;
        }
        let problems = self.health().await.problems;
        Error::NoDecision { problems }
    }
}

/// Whether each seed was silent, or has a log from before this node's recovery.
fn has_found_no_member(error: &Error) -> bool {
    let is_old = |(_, why): &(_, PeerRefusal)| {
        let PeerRefusal::WrongGeneration { ours, theirs } = why else {
            return false;
        };
        ours > theirs
    };
    matches!(error, Error::Refused(Refusal::NobodyAnswered { .. }))
        || matches!(error, Error::PeersRefused { refusals } if refusals.iter().all(is_old))
}
