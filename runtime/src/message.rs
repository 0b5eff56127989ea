//! The host's own traffic: messages and requests that arrive here. They go from connection to host
//! and never through the state machine.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, AtomicUsize, Ordering};

use async_channel::Sender;
use event_listener::Event;
use quorate_core::balance::Report;
use quorate_core::fixed::Permille;
use quorate_core::id::{LogIndex, NodeId};
use quorate_core::payload::Payload;
use quorate_core::time::Time;
use quorate_core::transport::{Priority, REPLY_PREFIX_BYTES};

use crate::error::Error;
use crate::holder::Holder;
use crate::link::peer::Peer;
use crate::link::reassembly::SessionGeneration;
use crate::link::requests::Answered;

/// A message or request received from a host or a client.
#[derive(Debug)]
pub struct Incoming {
    /// The sending node; `n0` if the sender is not a node.
    pub from: NodeId,
    /// The client that sent it, if the sender is not a node.
    pub client: Option<Arc<Holder>>,
    /// The priority that it was sent with.
    pub priority: Priority,
    /// The bytes that the sender passed.
    pub payload: Payload,
    /// The time after which the sender stops waiting, if any. `deadline.since(manager.now())` is
    /// the time left.
    pub deadline: Option<Time>,
    /// The handle to answer a request with; `None` for a one-way message.
    pub reply: Option<Reply>,
    /// The flow-control credit that it uses until the host takes it.
    pub(crate) cost: u32,
}

// Each message is moved several times and waits in a long queue, so every byte here costs time.
const _: () = assert!(size_of::<Incoming>() <= 104);

/// The memory of the shortest message: its place in the inbox, and the allocation of its payload.
const SHARED_BYTES_MIN: usize = size_of::<Incoming>() + 32;

impl Incoming {
    /// Bytes that flow control counts.
    pub(crate) fn cost(&self) -> usize {
        self.cost as usize
    }

    /// Bytes that flow control does not count.
    pub(crate) fn shared_bytes(&self) -> usize {
        if self.cost == 0 {
            self.payload.len().max(SHARED_BYTES_MIN)
        } else {
            0
        }
    }
}

/// The load of this node's host. Each reply carries it, so requesters learn which nodes have spare
/// capacity without extra messages.
#[derive(Debug, Default)]
pub(crate) struct Serving {
    /// Unanswered requests, by the parity of the round in which they arrived. A round ends only
    /// when those of the round before are answered.
    pending: [AtomicUsize; 2],
    round: AtomicUsize,
    /// Notified when the last request of a round is answered.
    answered: Event,
    /// The node drains, and has answered the requests that it had when its handover ended.
    is_drained: AtomicBool,
    /// The node drains, leaves or is no member any more, so its clients should use another.
    redirects: AtomicBool,
    busy: AtomicU16,
    /// The rolling restart for which the node is about to stop, or 0. Further requests are refused,
    /// so that another node is asked.
    stops_for: AtomicU64,
}

/// The index of a round in [`Serving::pending`].
type Parity = u8;

impl Serving {
    /// Sets the load that the host reports.
    pub(crate) fn set_busy(&self, busy: Permille) {
        self.busy.store(busy.get(), Ordering::Relaxed);
    }

    /// Refuses new requests, for the rolling restart `plan`.
    pub(crate) fn refuse(&self, plan: LogIndex) {
        self.stops_for.fetch_max(plan.0, Ordering::SeqCst);
    }

    /// Accepts requests again, unless a later plan refuses them.
    pub(crate) fn serve_again(&self, plan: LogIndex) {
        let order = Ordering::SeqCst;
        let _later = self.stops_for.compare_exchange(plan.0, 0, order, order);
    }

    /// Whether new requests are refused.
    pub(crate) fn is_over(&self) -> bool {
        self.stops_for.load(Ordering::SeqCst) != 0
    }

    pub(crate) fn set_redirects(&self, redirects: bool) {
        self.redirects.store(redirects, Ordering::SeqCst);
    }

    pub(crate) fn redirects(&self) -> bool {
        self.redirects.load(Ordering::SeqCst)
    }

    pub(crate) fn set_drained(&self, is_drained: bool) {
        self.is_drained.store(is_drained, Ordering::SeqCst);
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.is_drained.load(Ordering::SeqCst)
    }

    /// Requests that are not answered yet.
    pub(crate) fn pending(&self) -> usize {
        let by_round = self.pending.iter();
        by_round.map(|it| it.load(Ordering::SeqCst)).sum()
    }

    /// Completes when the requests that have arrived so far are answered. Under steady load there
    /// is no moment without a pending request, so this waits for two rounds to end instead.
    pub(crate) async fn answered_so_far(&self) {
        let first = self.round.load(Ordering::SeqCst);
        loop {
            let answered = self.answered.listen();
            let round = self.round.load(Ordering::SeqCst);
            if round >= first + 2 {
                return;
            }
            match self.pending[(round + 1) % 2].load(Ordering::SeqCst) {
                0 => _ = self.round.fetch_max(round + 1, Ordering::SeqCst),
                _ => answered.await,
            }
        }
    }

    /// Counts a request in the present round.
    fn on_request(&self) -> Parity {
        let parity = u8::from(self.round.load(Ordering::SeqCst) % 2 == 1);
        self.pending[usize::from(parity)].fetch_add(1, Ordering::SeqCst);
        parity
    }

    /// A request is answered, or will never be.
    fn on_answered(&self, round: Parity) {
        if self.pending[usize::from(round)].fetch_sub(1, Ordering::SeqCst) == 1 {
            self.answered.notify(usize::MAX);
        }
    }

    /// The load report for the next reply. It counts that reply's request as pending.
    fn report(&self) -> Report {
        Report {
            pending: u16::try_from(self.pending()).unwrap_or(u16::MAX),
            busy: Permille::new(self.busy.load(Ordering::Relaxed)),
        }
    }
}

/// Answers one request. Dropping it tells the requester that there will be no answer.
pub struct Reply {
    route: Option<Route>,
    serving: Arc<Serving>,
}

enum Route {
    Peer {
        peer: Arc<Peer>,
        generation: SessionGeneration,
        priority: Priority,
        id: u64,
        round: Parity,
    },
    Own {
        answer: Sender<Answered>,
        bytes_max: usize,
        round: Parity,
    },
}

impl Reply {
    pub(crate) fn to_peer(
        serving: Arc<Serving>,
        peer: Arc<Peer>,
        generation: SessionGeneration,
        priority: Priority,
        id: u64,
    ) -> Reply {
        let route = Some(Route::Peer {
            peer,
            generation,
            priority,
            id,
            round: serving.on_request(),
        });
        Reply { route, serving }
    }

    pub(crate) fn to_self(
        serving: Arc<Serving>,
        answer: Sender<Answered>,
        bytes_max: usize,
    ) -> Reply {
        let route = Some(Route::Own {
            answer,
            bytes_max,
            round: serving.on_request(),
        });
        Reply { route, serving }
    }

    /// Sends the reply.
    ///
    /// # Errors
    /// [`Error::TooLarge`] beyond `transport.message_bytes_max`, and [`Error::Backlog`] while
    /// 16 MiB of replies wait for this requester. The requester then times out or gets
    /// [`Error::Unanswered`]. [`Error::Disconnected`] when the transport session that carried the
    /// request has ended, which fails the request on the requester's side, too.
    pub fn send(mut self, payload: impl AsRef<[u8]>) -> Result<(), Error> {
        let report = self.serving.report();
        self.finish(Answered::body_of_reply(payload.as_ref(), report))
    }

    /// Sends a reply which says that this host cannot serve, for example because its database is
    /// down. The requester gets it like any other, but its router counts a failure and avoids this
    /// node. A quick [`send`](Self::send) would attract more requests instead. Use `send` for an
    /// error that every node would return, such as one of syntax.
    ///
    /// # Errors
    /// As [`send`](Self::send).
    pub fn send_failure(self, payload: impl AsRef<[u8]>) -> Result<(), Error> {
        self.refuse(&Answered::Failure(Payload::copy_from(payload.as_ref())))
    }

    /// Tells the requester why its request was not served.
    pub(crate) fn refuse(mut self, answered: &Answered) -> Result<(), Error> {
        self.finish(answered.to_body())
    }

    fn finish(&mut self, body: Vec<u8>) -> Result<(), Error> {
        let (sent, round) = match self.route.take() {
            Some(Route::Peer {
                peer,
                generation,
                priority,
                id,
                round,
            }) => {
                let sent = peer.send_reply(generation, priority, id, body);
                (sent.map_err(|it| Error::of_submit(it, peer.node())), round)
            }
            Some(Route::Own {
                answer,
                bytes_max: max,
                round,
            }) => {
                let (answered, sent) = match body.len().saturating_sub(REPLY_PREFIX_BYTES) {
                    len if len > max => (Answered::Unanswered, Err(Error::TooLarge { len, max })),
                    _ => (Answered::from_body(&body), Ok(())),
                };
                let _requester_gone = answer.try_send(answered);
                (sent, round)
            }
            None => return Ok(()),
        };
        // A host that drains may stop from here on.
        self.serving.on_answered(round);
        sent
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        if self.route.is_some() {
            let _connection_gone = self.finish(Answered::Unanswered.to_body());
        }
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reply")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn end_of_a_cancelled_restart_does_not_end_the_refusal_of_the_next() {
        let (serving, cancelled, next) = (Serving::default(), LogIndex(5), LogIndex(9));
        serving.refuse(cancelled);
        serving.refuse(next);
        serving.serve_again(cancelled);
        assert!(serving.is_over());
        serving.serve_again(next);
        assert!(!serving.is_over());
    }
}
