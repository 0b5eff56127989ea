//! The node side of access to a replicated state from outside the cluster.
//!
//! A request holds all commands, or all questions, that a client has batched. Commands carry the
//! client's request id, under which it retries them at any node until it has their replies. The
//! node proposes only commands that its host can decode: any other would halt the state on every
//! node.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_channel::oneshot;
use quorate_core::control::{self, MachineCommand, MachineOperation, Refused, outside_client};
use quorate_core::id::{LogIndex, MachineName, RequestId};
use quorate_core::node::{Command, Refusal};
use quorate_core::payload::Payload;
use serde::{Deserialize, Serialize};

use super::driving::Call;
use super::slot::{Slot, Unanswered};
use crate::error::Error;
use crate::holder::Holder;
use crate::mailbox::DriverEvent;
use crate::node_context::NodeContext;
use crate::runtime::Runtime;

/// After this long, a node stops answering a request; the client resends the remaining questions.
const ANSWERING_MAX: Duration = Duration::from_millis(50);

/// A client's request to a replicated state.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(super) machine: MachineName,
    pub(super) what: RequestKind,
    /// Commands or questions, one part each.
    pub(super) parts: Payload,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum RequestKind {
    /// Apply commands, at most once per client nonce and request id.
    Apply { nonce: u64, request: RequestId },
    /// Answer questions with a linearizable read. Stop once the answers reach `full_bytes`.
    Ask { full_bytes: usize },
}

/// The outcome for the client.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Outcome {
    /// One part for each command or question.
    Replies(Payload),
    Refused(Refusal),
    NotDecided(Refused),
    Halted(String),
    Forgotten(LogIndex),
    /// The node's host does not use the state or answers no questions, or the node is still
    /// fetching the state.
    NotServed,
    /// The node is stopping: another one may know more.
    Stopped,
    /// The host cannot decode one of the commands or questions. No command is proposed.
    OtherType,
    /// The host panicked while answering one of the questions.
    Panicked,
}

impl From<Error> for Outcome {
    fn from(error: Error) -> Outcome {
        if let Error::Refused(refusal) = error {
            Outcome::Refused(refusal)
        } else if let Error::NotDecided(refused) = error {
            Outcome::NotDecided(refused)
        } else if let Error::StateHalted { reason, .. } = error {
            Outcome::Halted(reason)
        } else if let Error::ReplyForgotten { index } = error {
            Outcome::Forgotten(index)
        } else {
            Outcome::Stopped
        }
    }
}

impl Request {
    /// The equivalent command, against which the sender's rights are checked.
    pub(crate) fn as_command(&self) -> Command {
        match self.what {
            RequestKind::Ask { .. } => Command::ConfirmRead,
            RequestKind::Apply { .. } => Command::Propose {
                request: None,
                command: control::Command::Machine(self.machine_command()),
            },
        }
    }

    /// The state that the request reads, if it holds questions.
    pub(crate) fn asked_state(&self) -> Option<&MachineName> {
        matches!(self.what, RequestKind::Ask { .. }).then_some(&self.machine)
    }

    fn machine_command(&self) -> MachineCommand {
        MachineCommand {
            machine: self.machine.clone(),
            guard: None,
            operation: MachineOperation::Apply(self.parts.clone()),
        }
    }

    /// Executes the request and returns the encoded outcome.
    pub(crate) async fn serve<S: Runtime>(
        self,
        context: Arc<NodeContext<S>>,
        holder: Holder,
    ) -> Vec<u8> {
        // Fetching a large state may take hours. Another node can serve the client meanwhile.
        let slot = context.machines.find(&self.machine);
        let outcome = match slot.filter(|it| !it.is_missing.load(Ordering::Relaxed)) {
            None => Outcome::NotServed,
            Some(slot) => {
                let done = match self.what {
                    RequestKind::Ask { full_bytes } => {
                        self.answer(&context, slot, full_bytes).await
                    }
                    RequestKind::Apply { .. } if !slot.can_apply(&self.parts) => {
                        Ok(Outcome::OtherType)
                    }
                    RequestKind::Apply { nonce, request } => {
                        let client = outside_client(&holder.to_string(), nonce);
                        let command = self.machine_command();
                        let (waiter, reply) = oneshot::channel();
                        let propose = Call::Propose {
                            slot,
                            request: (client, request),
                            command,
                            waiter,
                        };
                        context.submit(DriverEvent::Machine(propose)).await;
                        let reply = async { reply.await.unwrap_or(Err(Error::Stopped)) };
                        let reply = context.runtime.within(context.proposal_timeout, reply);
                        let late = Err(Error::Refused(Refusal::Unknown));
                        let reply = reply.await.unwrap_or(late);
                        reply.map(|reply| Outcome::Replies(reply.all().clone()))
                    }
                };
                done.unwrap_or_else(Outcome::from)
            }
        };
        quorate_core::wire::codec::to_vec(&outcome)
    }

    async fn answer<S: Runtime>(
        &self,
        context: &Arc<NodeContext<S>>,
        slot: Arc<Slot>,
        full_bytes: usize,
    ) -> Result<Outcome, Error> {
        slot.confirm_read(context, None).await?;
        let permits = match slot.is_on_disk.load(Ordering::Relaxed) {
            true => Some([
                slot.answering.acquire_arc().await,
                context.machines.answering.acquire_arc().await,
            ]),
            false => None,
        };
        let turn = slot.turn_to_read().await;
        let is_on_disk = turn.is_some();
        let (runtime, asked, parts) = (context.runtime.clone(), slot.clone(), self.parts.clone());
        let answer = move || {
            let (_held, end) = ((turn, permits), runtime.now() + ANSWERING_MAX);
            let is_enough = |bytes| bytes >= full_bytes || runtime.now() >= end;
            asked.answers().map(|answer| answer(&parts, &is_enough))
        };
        let answers = match is_on_disk {
            true => context
                .runtime
                .blocking(answer)
                .await
                .map_err(|_| Error::Stopped)?,
            false => answer(),
        };
        if let Some(error) = slot.error() {
            return Err(error);
        }
        Ok(match answers {
            Some(Ok(answers)) => Outcome::Replies(answers.into()),
            Some(Err(Unanswered::OtherType)) => Outcome::OtherType,
            Some(Err(Unanswered::Panicked)) => Outcome::Panicked,
            Some(Err(Unanswered::NotServed)) | None => Outcome::NotServed,
        })
    }
}
