//! Waiting for changes of a replicated state.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use event_listener::EventListener;
use futures_lite::{Stream, StreamExt};
use quorate_core::id::LogIndex;

use super::slot::Slot;

/// Reports changes to this node's copy of a replicated state. Also implements `Stream`.
pub struct Changes {
    slot: Arc<Slot>,
    seen: LogIndex,
    listener: Option<EventListener>,
}

impl Changes {
    pub(super) fn new(slot: Arc<Slot>) -> Changes {
        let seen = slot.applied();
        Changes {
            slot,
            seen,
            listener: None,
        }
    }

    /// Waits until the state has changed since the last call, and returns the index of the last
    /// applied entry. One result may cover many commands. Returns `None` when the node has stopped
    /// or the state has halted. If the future is dropped, no change is lost.
    pub async fn next(&mut self) -> Option<LogIndex> {
        StreamExt::next(self).await
    }
}

impl Stream for Changes {
    type Item = LogIndex;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<LogIndex>> {
        let this = self.get_mut();
        loop {
            let applied = this.slot.applied();
            if applied != this.seen {
                this.seen = applied;
                return Poll::Ready(Some(applied));
            }
            if this.slot.has_ended() {
                return Poll::Ready(None);
            }
            match this.listener.as_mut() {
                // Check again after registering: a change just before this line wakes no listener.
                None => this.listener = Some(this.slot.listen()),
                Some(listener) => {
                    ready!(Pin::new(listener).poll(cx));
                    this.listener = None;
                }
            }
        }
    }
}

impl std::fmt::Debug for Changes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Changes({} behind {})", self.slot.name, self.seen)
    }
}
