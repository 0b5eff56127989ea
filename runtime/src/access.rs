//! Who may connect to this node, and what an operator or a client may do.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::holder::Holder;
use crate::link::external::{Authorizer, Operation};
use crate::peer_refusal::PeerRefusal;
use crate::sync::RwLock;
use crate::tls::Settings;

/// The TLS settings, which change when certificates are reloaded, and the host's authorizer.
pub(crate) struct Access {
    settings: RwLock<Settings>,
    /// `None` once the node has stopped.
    authorizer: RwLock<Option<Authorizer>>,
}

impl Access {
    pub(crate) fn new(settings: Settings, authorizer: Authorizer) -> Access {
        Access {
            settings: RwLock::new(settings),
            authorizer: RwLock::new(Some(authorizer)),
        }
    }

    /// Drops the host's authorizer. It may hold a handle, and would then keep itself alive.
    pub(crate) fn close(&self) {
        let host = self.authorizer.write().take();
        let _panicked = catch_unwind(AssertUnwindSafe(|| drop(host)));
    }

    /// The TLS settings in force.
    pub(crate) fn settings(&self) -> Settings {
        self.settings.read().clone()
    }

    /// Installs TLS settings for new connections. Returns false and does nothing if `known`, from
    /// which they were made, is no longer in force.
    pub(crate) fn replace_settings(&self, known: &Settings, renewed: Settings) -> bool {
        let mut settings = self.settings.write();
        let is_current = known.is_same(&settings);
        if is_current {
            *settings = renewed;
        }
        is_current
    }

    /// Whether an operator or a client may do something: the table of rights must allow it, and
    /// neither the configuration nor the host may forbid it.
    pub(crate) fn authorize(
        &self,
        holder: &Holder,
        operation: Operation<'_>,
    ) -> Result<(), PeerRefusal> {
        let (kind, right) = (holder.kind(), operation.right());
        let host = self.authorizer.read().clone();
        let ask_host = AssertUnwindSafe(|| host.is_some_and(|it| it(holder, operation)));
        let withheld_by = if !right.is_granted_to(kind) {
            None
        } else if let Some(key) = self.settings().withheld_by(kind, right) {
            Some(key)
        } else if catch_unwind(ask_host).unwrap_or(false) {
            return Ok(());
        } else {
            Some("the host")
        };
        Err(PeerRefusal::Forbidden {
            holder: holder.clone(),
            right,
            withheld_by,
        })
    }
}
