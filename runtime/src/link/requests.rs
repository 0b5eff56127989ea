//! The outcomes of sends: the status byte of a reply, and the waiters for each kind of outcome.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_channel::oneshot::{Receiver, Sender, channel};
use quorate_core::balance::Report;
use quorate_core::fixed::Permille;
use quorate_core::id::NodeId;
use quorate_core::payload::Payload;
use quorate_core::time::Time;
use quorate_core::transport::{Outcome, REPLY_PREFIX_BYTES};

use crate::error::Error;
use crate::inbox::usage::Charge;

/// How a request ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answered {
    /// The reply, with the node's load report.
    Reply(Payload, Report),
    /// The reply of a host that could not serve the request.
    Failure(Payload),
    Busy,
    /// The client should ask another node. The host has not seen the request.
    TryAnother,
    Unanswered,
    /// No answer came in time.
    Late,
    /// It has not reached the other node, and never will.
    Undelivered,
    /// The requester lacks the right for this request.
    Forbidden(String),
}

/// The first byte of a reply's body. [`REPLY`] is followed by a [`Report`] in four bytes and the
/// host's payload.
const REPLY: u8 = 0;
const BUSY: u8 = 1;
const UNANSWERED: u8 = 2;
const FORBIDDEN: u8 = 3;
const FAILURE: u8 = 4;
const TRY_ANOTHER: u8 = 5;

impl Answered {
    pub(crate) fn to_body(&self) -> Vec<u8> {
        let with = |first, rest: &[u8]| {
            let mut body = Vec::with_capacity(rest.len() + 1);
            body.push(first);
            body.extend_from_slice(rest);
            body
        };
        match self {
            Answered::Reply(payload, report) => Answered::body_of_reply(payload, *report),
            Answered::Failure(payload) => with(FAILURE, payload),
            Answered::Forbidden(reason) => with(FORBIDDEN, reason.as_bytes()),
            Answered::Busy => vec![BUSY],
            Answered::TryAnother => vec![TRY_ANOTHER],
            // The requester detects a timeout by itself.
            Answered::Unanswered | Answered::Late | Answered::Undelivered => vec![UNANSWERED],
        }
    }

    /// The body of [`Answered::Reply`], without a [`Payload`] in between.
    pub(crate) fn body_of_reply(payload: &[u8], Report { pending, busy }: Report) -> Vec<u8> {
        let ([p0, p1], [b0, b1]) = (pending.to_le_bytes(), busy.get().to_le_bytes());
        let mut body = Vec::with_capacity(payload.len() + REPLY_PREFIX_BYTES);
        body.extend_from_slice(&[REPLY, p0, p1, b0, b1]);
        body.extend_from_slice(payload);
        body
    }

    /// The result for the caller that asked `target`.
    pub(crate) fn into_result(self, target: NodeId, timeout: Duration) -> Result<Payload, Error> {
        match self {
            Answered::Reply(reply, _) | Answered::Failure(reply) => Ok(reply),
            Answered::Busy | Answered::TryAnother => Err(Error::PeerBusy { target }),
            Answered::Unanswered => Err(Error::Unanswered { target }),
            Answered::Late => Err(Error::Timeout { target, timeout }),
            Answered::Undelivered => Err(Error::Unreachable {
                target,
                address: None,
            }),
            Answered::Forbidden(reason) => Err(Error::Forbidden { reason }),
        }
    }

    /// Decodes a reply. An unknown first byte, perhaps from another version, counts as no answer.
    pub(crate) fn from_body(body: &[u8]) -> Answered {
        match body.split_first() {
            Some((&REPLY, &[p0, p1, b0, b1, ref payload @ ..])) => {
                let report = Report {
                    pending: u16::from_le_bytes([p0, p1]),
                    busy: Permille::new(u16::from_le_bytes([b0, b1])),
                };
                Answered::Reply(Payload::copy_from(payload), report)
            }
            Some((&FAILURE, payload)) => Answered::Failure(Payload::copy_from(payload)),
            Some((&BUSY, _)) => Answered::Busy,
            Some((&TRY_ANOTHER, _)) => Answered::TryAnother,
            Some((&FORBIDDEN, reason)) => {
                Answered::Forbidden(String::from_utf8_lossy(reason).into_owned())
            }
            Some((_, _)) | None => Answered::Unanswered,
        }
    }
}

/// A caller that waits for the outcome of a send. If the outcome is unknown, its channel closes
/// without a value.
#[derive(Debug)]
pub(super) enum Waiter {
    /// Waits until the other host has a message and all before it, or has read a stream.
    Confirmation(Sender<Outcome<'static>>),
    Reply(Sender<Answered>),
    /// Waits for the acknowledgement of a reply, which counts against its requester until then.
    Acknowledgement(Charge),
}

impl Waiter {
    pub(super) fn end(self, outcome: Outcome<'_>) {
        let _caller_gone = match (self, outcome) {
            (Waiter::Confirmation(waiter), outcome) => match outcome {
                Outcome::Delivered => waiter.send(Outcome::Delivered).is_err(),
                Outcome::Refused => waiter.send(Outcome::Refused).is_err(),
                Outcome::Late => waiter.send(Outcome::Late).is_err(),
                Outcome::Undelivered => waiter.send(Outcome::Undelivered).is_err(),
                Outcome::Reply(_) | Outcome::Unknown => true,
            },
            (Waiter::Reply(waiter), outcome) => match outcome {
                Outcome::Reply(body) => waiter.send(Answered::from_body(body)).is_err(),
                Outcome::Late => waiter.send(Answered::Late).is_err(),
                Outcome::Undelivered => waiter.send(Answered::Undelivered).is_err(),
                Outcome::Delivered | Outcome::Refused | Outcome::Unknown => true,
            },
            (Waiter::Acknowledgement(charge), _) => return drop(charge),
        };
    }
}

/// Tells a sender whether the other host has its message, or has read its stream.
#[derive(Debug)]
pub(crate) struct Confirmation {
    target: NodeId,
    sent_at: Time,
    outcome: Receiver<Outcome<'static>>,
}

impl Confirmation {
    /// A confirmation for a send that starts now, and the waiter that completes it.
    pub(super) fn new(now: Time, target: NodeId) -> (Confirmation, Waiter) {
        let (sender, outcome) = channel();
        let confirmation = Confirmation {
            target,
            sent_at: now,
            outcome,
        };
        (confirmation, Waiter::Confirmation(sender))
    }

    /// Polls for the result. `now` is called only to report a timeout.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        now: impl FnOnce() -> Time,
    ) -> Poll<Result<(), Error>> {
        let target = self.target;
        Poll::Ready(match ready!(Pin::new(&mut self.outcome).poll(cx)) {
            Ok(Outcome::Delivered) => Ok(()),
            Ok(Outcome::Refused) => Err(Error::StreamRefused { target }),
            Ok(Outcome::Late) => Err(Error::Timeout {
                target,
                timeout: now().since(self.sent_at),
            }),
            Ok(Outcome::Undelivered) => Err(Error::Unreachable {
                target,
                address: None,
            }),
            Ok(Outcome::Reply(_) | Outcome::Unknown) | Err(_) => {
                Err(Error::Disconnected { target })
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_of_replies_round_trip() {
        let report = Report {
            pending: 700,
            busy: Permille::new(950),
        };
        let reply = Answered::Reply(Payload::copy_from(b"yes"), report);
        let forbidden = Answered::Forbidden("no".into());
        let failure = Answered::Failure(Payload::copy_from(b"no"));
        let short = [Answered::Busy, Answered::TryAnother, Answered::Unanswered];
        for answered in [reply, failure, forbidden].into_iter().chain(short) {
            assert_eq!(Answered::from_body(&answered.to_body()), answered);
        }
        assert_eq!(Answered::from_body(&[]), Answered::Unanswered);
        assert_eq!(Answered::from_body(&[REPLY, 0, 0]), Answered::Unanswered);
        assert_eq!(Answered::from_body(&[200, 1]), Answered::Unanswered);
    }
}
