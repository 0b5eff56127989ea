//! The feature level, which enables new features once every node is upgraded.

use quorate_core::control;
use quorate_core::level::Level;

use super::ClusterNetworkManager;
use crate::error::Error;
use crate::runtime::Runtime;

impl<S: Runtime> ClusterNetworkManager<S> {
    /// Raises the cluster's feature level to exactly `to`. This cannot be undone, so make it the
    /// last step of an upgrade, when every node runs the new build and you will not roll back.
    /// Returns when this node has applied the change, or after `control.proposal_timeout` if it
    /// lags. [`status`](Self::status) reports the current level and the levels that this build
    /// supports. See `docs/upgrade.md`. If the future is dropped, the level may still be raised.
    ///
    /// # Errors
    /// [`Error::NotDecided`] with `Refused::Level` when a node does not support the level yet, or
    /// the level is already in force; with `Refused::NeedsVoter`, which names a voter to ask, when
    /// this node does not vote. [`Error::NoDecision`] when there is no quorum.
    pub async fn raise_level(&self, to: Level) -> Result<(), Error> {
        let raise = control::Command::RaiseLevel { to };
        self.decide(raise).await?;
        Ok(())
    }
}
