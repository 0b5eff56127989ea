//! The mailbox of the driver: the events that the other tasks and the host send to the node.

use std::net::SocketAddr;
use std::sync::Arc;

use async_channel::Sender;
use futures_channel::oneshot;
use quorate_core::health::Relay;
use quorate_core::id::{LinkId, Lsn, NodeId, Peer};
use quorate_core::node::{Answer, Command, Refusal};
use quorate_core::wire::Message;

use crate::link::Connection;
use crate::replicated::driving::Call;

/// Events the mailbox holds; further senders wait.
pub(crate) const MAILBOX: usize = 1024;
/// A [`Window`] ends after this many messages. The mailbox holds two windows of a connection.
const WINDOW_MESSAGES: usize = 64;
/// It also ends with the message that reaches this many bytes.
const WINDOW_BYTES: usize = 1 << 20;

/// The events that the driver receives.
pub(crate) enum DriverEvent {
    Command {
        command: Command,
        answer: Sender<Result<Answer, Refusal>>,
    },
    LinkUp {
        connection: Arc<Connection>,
        peer: Peer,
        process: u64,
        address: SocketAddr,
        dialed: bool,
        relay: Option<Relay>,
    },
    LinkDown {
        link: LinkId,
        node: NodeId,
        /// This node did not end it.
        is_lost: bool,
    },
    /// A call from one of the host's state machines, or from a caller of one.
    Machine(Call),
    /// Dials a member, for code that cannot import `link::connecting` without a cycle.
    Dial {
        node: NodeId,
        address: SocketAddr,
    },
    DialFailed {
        address: SocketAddr,
        is_refused: bool,
    },
    Received {
        link: LinkId,
        message: Message,
        /// The marker of the connection's [`Window`], if this message carries it.
        _marker: Option<oneshot::Sender<!>>,
    },
    Persisted(Lsn),
    DiskStalled,
    /// The disk or a critical task has failed.
    Halt {
        reason: String,
    },
    Shutdown,
}

/// Limits the messages of one connection in the mailbox. A peer that floods the node then takes
/// little memory, and delays other peers only briefly.
///
/// One message in each window carries a marker, which the driver drops with the message. The
/// message with the next marker waits until then.
#[derive(Default)]
pub(crate) struct Window {
    messages: usize,
    bytes: usize,
    last: Option<oneshot::Receiver<!>>,
}

impl Window {
    /// Waits until a message of `len` bytes may follow. Returns the marker if it is to carry one.
    pub(crate) async fn admit(&mut self, len: usize) -> Option<oneshot::Sender<!>> {
        self.messages += 1;
        self.bytes += len;
        if self.messages < WINDOW_MESSAGES && self.bytes < WINDOW_BYTES {
            return None;
        }
        (self.messages, self.bytes) = (0, 0);
        let (marker, dropped) = oneshot::channel();
        if let Some(last) = self.last.replace(dropped) {
            let _taken = last.await;
        }
        Some(marker)
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};

    use super::*;

    #[test]
    fn connection_waits_until_the_driver_has_taken_its_last_window() {
        for (len, fitting) in [(0, 2 * WINDOW_MESSAGES - 1), (WINDOW_BYTES, 1)] {
            let mut window = Window::default();
            let mut admit = || block_on(poll_once(window.admit(len))).expect("there is room");
            let waiting: Vec<_> = (0..fitting).map(|_| admit()).collect();
            let mut next = Box::pin(window.admit(len));
            assert!(block_on(poll_once(&mut next)).is_none());
            drop(waiting);
            assert!(block_on(poll_once(&mut next)).is_some());
        }
    }
}
