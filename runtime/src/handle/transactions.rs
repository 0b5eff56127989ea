//! Transactions over several nodes.

use std::collections::BTreeMap;

use futures_lite::future::or;
use quorate_core::id::{NodeId, Peer};
use quorate_core::node::Refusal;
use quorate_core::payload::Payload;
use quorate_core::transaction::{Abort, Outcome};

use super::ClusterNetworkManager;
use crate::error::Error;
use crate::runtime::Runtime;
use crate::services::ServiceEvent;
use crate::yielding::yield_now;

/// The maximum total size of one transaction's operations for one node, in bytes.
const OPERATIONS_BYTES_MAX: usize = 256 * 1024;
/// The overhead of each operation, in bytes.
const LENGTH_BYTES: usize = 8;

/// How a transaction ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "an aborted transaction takes effect nowhere"]
pub enum TransactionOutcome {
    /// The transaction takes effect on all participants.
    Committed,
    /// The transaction takes effect on no participant.
    Aborted {
        /// The cause of the abort.
        why: Abort,
    },
}

impl<S: Runtime> ClusterNetworkManager<S> {
    /// Runs an atomic transaction across several nodes: either all their hosts commit or none does.
    /// Each host gets its operations in the order given, through its
    /// [`Participant`](crate::Participant).
    ///
    /// ```no_run
    /// # use quorate_runtime::{ClusterNetworkManager, Error, NodeId, TransactionOutcome};
    /// # use quorate_runtime::runtime::Runtime;
    /// # async fn transfer<S: Runtime>(manager: ClusterNetworkManager<S>) -> Result<(), Error> {
    /// let (debit, credit) = ("alice -5", "bob +5");
    /// match manager.transact([(NodeId(1), debit), (NodeId(2), credit)]).await? {
    ///     TransactionOutcome::Committed => println!("paid"),
    ///     TransactionOutcome::Aborted { why } => println!("not paid: {why}"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Returns when the outcome is certain. Without a quorum, it waits until there is one again. If
    /// the future is dropped, the transaction continues until it commits or aborts.
    ///
    /// # Errors
    /// [`Error::OutcomeUnknown`] when all operations were for one node, which died before it
    /// reported the outcome. [`Error::TooLarge`] when the operations for one node exceed 256 KiB,
    /// counting 8 extra bytes for each. [`Error::Refused`] with `Refusal::Busy` when too many
    /// transactions are under way, or one of the nodes has too many unconfirmed outcomes.
    /// `Refusal::Left` when this node had left before the call: nothing has begun.
    /// `Refusal::Unknown` when it leaves meanwhile, is removed, or was cut off until the log forgot
    /// the outcome. The transaction may have committed, or may commit if this node is added again.
    pub async fn transact(
        &self,
        operations: impl IntoIterator<Item = (NodeId, impl AsRef<[u8]>)> + Send,
    ) -> Result<TransactionOutcome, Error> {
        // The caller may try again at once while a participant is gone.
        yield_now::<S>().await;
        let view = self.view().await?;
        // Its participants would not be told again that it is gone, and would stay in doubt.
        if view.has_left {
            return Err(Refusal::Left.into());
        }
        let context = self.context()?;
        let (answer, ended) = async_channel::bounded(1);
        let mut by_peer: BTreeMap<Peer, Vec<Payload>> = BTreeMap::new();
        let mut bytes: BTreeMap<Peer, usize> = BTreeMap::new();
        let me = view.status.me;
        for (node, operation) in operations {
            let Some(member) = view.live_member(node) else {
                let why = context.services.abort_for_gone(node);
                return Ok(TransactionOutcome::Aborted { why });
            };
            // The member list may name a later boot of this node, which would never answer.
            let peer = if node == me.node { me } else { member.peer() };
            let operation = Payload::copy_from(operation.as_ref());
            let (sum, max) = (bytes.entry(peer).or_default(), OPERATIONS_BYTES_MAX);
            *sum += operation.len() + LENGTH_BYTES;
            if *sum > max {
                return Err(Error::TooLarge { len: *sum, max });
            }
            by_peer.entry(peer).or_default().push(operation);
        }
        let alone = by_peer.keys().next().filter(|_| by_peer.len() == 1);
        let alone = alone.map(|peer| peer.node);
        context.services.tell(ServiceEvent::Begin {
            operations: by_peer,
            answer,
        });
        let ended = or(async { Ok(ended.recv().await) }, self.given_up()).await?;
        match ended.map_err(|_| self.stop_reason())? {
            Outcome::Committed => Ok(TransactionOutcome::Committed),
            Outcome::Aborted { why } => Ok(TransactionOutcome::Aborted { why }),
            Outcome::Busy => Err(Refusal::Busy.into()),
            Outcome::Unknown => Err(match alone {
                Some(target) => Error::OutcomeUnknown { target },
                None => Refusal::Unknown.into(),
            }),
        }
    }
}
