//! The caller side of a replicated state: notifying the driver and waiting for its answer.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_channel::TrySendError;
use futures_channel::oneshot;
use quorate_core::node::Refusal;

use super::driving::Call;
use super::slot::Slot;
use crate::error::Error;
use crate::mailbox::DriverEvent;
use crate::node_context::NodeContext;
use crate::runtime::Runtime;
use crate::yielding::yield_now;

/// While a state is fetched or hangs, its queue keeps the reads of callers that have given up.
const QUEUED_READS_MAX: usize = 1 << 17;

impl Slot {
    /// Waits until the state includes every command acknowledged before this call. Without a
    /// leader, it retries as [`NodeContext::until_confirmed`] does.
    pub(super) async fn confirm_read<S: Runtime>(
        self: &Arc<Self>,
        context: &Arc<NodeContext<S>>,
        leaderless: Option<Duration>,
    ) -> Result<(), Error> {
        if self.queued_reads.load(Ordering::Relaxed) > QUEUED_READS_MAX && !self.is_closed() {
            yield_now::<S>().await;
            return Err(Refusal::Busy.into());
        }
        let attempt = || async {
            let (waiter, confirmed) = oneshot::channel();
            if self.add_read(waiter) {
                self.announce(context);
            }
            confirmed.await.unwrap_or(Err(Error::Stopped))
        };
        context.until_confirmed(leaderless, attempt).await
    }

    /// Notifies the driver that callers are waiting.
    pub(super) fn announce<S: Runtime>(self: &Arc<Self>, context: &Arc<NodeContext<S>>) {
        let (mailbox, slot) = (context.mailbox.clone(), self.clone());
        match mailbox.try_send(DriverEvent::Machine(Call::Waiting(slot.clone()))) {
            Ok(()) => {}
            Err(TrySendError::Closed(_)) => slot.close(),
            // Send from a separate task: this caller may give up, and other callers rely on the
            // notification.
            Err(TrySendError::Full(call)) => context.tasks.spawn(async move {
                if mailbox.send(call).await.is_err() {
                    slot.close();
                }
            }),
        }
    }
}
