//! Authorizes and answers the requests of operators and clients to the node itself.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_core::control;
use quorate_core::node::access::Right;
use quorate_core::node::{Answer, Command, Refusal};
use quorate_core::payload::Payload;
use quorate_core::wire::codec;

use super::{Operation, TO_ANY_HOST, TO_NODE, TO_PAGE, TO_STATE};
use crate::drain;
use crate::holder::Holder;
use crate::http;
use crate::inbox::usage::{Charge, Quota};
use crate::link::Connection;
use crate::link::requests::Answered;
use crate::message::Incoming;
use crate::node_context::NodeContext;
use crate::peer_refusal::PeerRefusal;
use crate::replicated::serving;
use crate::runtime::Runtime;

/// No client waits this long for an answer. A request that stayed open would fail every drain.
const ANSWER_MAX: Duration = Duration::from_secs(32);
/// Commands of one connection that may wait for their answers.
const COMMANDS_MAX: usize = 64;
/// Approximate memory of a command's task, without the command.
const TASK_BYTES: usize = 4096;
/// An older view means that the driver hangs, which the caller should notice.
const VIEW_AGE_MAX: Duration = Duration::from_secs(1);

/// Answers a request that is not for the host, or must not reach it.
pub(in crate::link) fn serve<S: Runtime>(
    context: &Arc<NodeContext<S>>,
    connection: &Arc<Connection>,
    request: Incoming,
) {
    let peer = connection.peer().clone();
    peer.took(request.priority, request.cost());
    let (Some(external), Some(reply)) = (peer.external(), request.reply) else {
        return;
    };
    let asked = match request.payload.split_first() {
        Some((&TO_NODE, body)) => codec::decode(body).ok().map(ExternalRequest::Command),
        Some((&TO_STATE, body)) => codec::decode(body).ok().map(ExternalRequest::State),
        Some((&TO_PAGE, path)) => String::from_utf8(path.to_vec())
            .ok()
            .map(ExternalRequest::Page),
        Some(_) | None => None,
    };
    let allowed = match (&asked, &external.forbidden) {
        (Some(asked), _) => asked.authorize(context, &external.holder),
        (None, Some(reason)) => Err(reason.clone()),
        (None, None) => Ok(()),
    };
    if let Err(reason) = allowed {
        let _connection_gone = reply.refuse(&Answered::Forbidden(reason.to_string()));
        return context.refuse(connection.address(), reason);
    }
    if request.payload.first() == Some(&TO_ANY_HOST) {
        let _connection_gone = reply.refuse(&Answered::TryAnother);
        return;
    }
    // The request is of a later version. Dropping the reply signals that there is no answer.
    let Some(asked) = asked else {
        return;
    };
    let commands = external.commands.fetch_add(1, Ordering::Relaxed);
    if commands >= COMMANDS_MAX || peer.is_over_quota(request.priority) {
        external.commands.fetch_sub(1, Ordering::Relaxed);
        let _connection_gone = reply.refuse(&Answered::Busy);
        return;
    }
    let (context_of_task, holder) = (context.clone(), Holder::clone(&external.holder));
    let len = request.payload.len() + TASK_BYTES;
    let charge = Charge::new(peer.usage(), Quota::Replies, len);
    context.tasks.spawn(async move {
        let runtime = context_of_task.runtime.clone();
        // The client may allow shorter messages than this node.
        let answer = asked.answer(context_of_task, holder, peer.message_bytes_max() / 2);
        if let Some(Some(body)) = runtime.within(ANSWER_MAX, answer).await {
            let _connection_gone = reply.send(&body);
        }
        drop(charge);
        if let Some(external) = peer.external() {
            external.commands.fetch_sub(1, Ordering::Relaxed);
        }
    });
}

/// A request of an operator or a client to the node or to its host's replicated state.
enum ExternalRequest {
    Command(Command),
    State(serving::Request),
    Page(String),
}

impl ExternalRequest {
    fn authorize<S: Runtime>(
        &self,
        context: &NodeContext<S>,
        holder: &Holder,
    ) -> Result<(), PeerRefusal> {
        match self {
            // The host validates commands for its states; a plain proposal would bypass that check.
            ExternalRequest::Command(Command::Propose {
                command: control::Command::Machine(_),
                ..
            }) => Err(PeerRefusal::Forbidden {
                holder: holder.clone(),
                right: Right::Join,
                withheld_by: None,
            }),
            ExternalRequest::Command(command) => context
                .access
                .authorize(holder, Operation::Command(command)),
            ExternalRequest::Page(path) => context.access.authorize(holder, Operation::Page(path)),
            ExternalRequest::State(request) => {
                if let Some(state) = request.asked_state() {
                    context.access.authorize(holder, Operation::Ask(state))?;
                }
                let command = request.as_command();
                context
                    .access
                    .authorize(holder, Operation::Command(&command))
            }
        }
    }

    /// The bytes of the answer; `None` if the node has stopped. A part of a backup or a recording
    /// has at most `part_max` bytes.
    async fn answer<S: Runtime>(
        self,
        context: Arc<NodeContext<S>>,
        holder: Holder,
        part_max: usize,
    ) -> Option<Vec<u8>> {
        let mut result = match self {
            ExternalRequest::Command(Command::Leave) => {
                let limit = context.leave_timeout.min(ANSWER_MAX / 2);
                drain::leave(&context, limit).await?
            }
            ExternalRequest::Command(Command::Backup { offset: 0 })
                if let Some(state) = context.machines.halted() =>
            {
                Err(Refusal::StateHalted(state))
            }
            // The client cannot confirm the read itself: its next request may reach another node.
            ExternalRequest::Command(backup @ Command::Backup { offset: 0 }) => {
                match context.command(Command::ConfirmRead).await? {
                    Ok(_) => context.command(backup).await?,
                    Err(refusal) => Err(refusal),
                }
            }
            ExternalRequest::Command(command) => match answer_from_view(&context, &command) {
                Some(answer) => Ok(answer),
                None => context.command(command).await?,
            },
            ExternalRequest::State(request) => return Some(request.serve(context, holder).await),
            ExternalRequest::Page(path) => {
                let page = http::page(&context, &path, part_max).await;
                return Some(codec::to_vec(&page.map(Payload::from)));
            }
        };
        if let Ok(Answer::Backup(part)) = &mut result {
            part.bytes = Payload::copy_from(&part.bytes[..part.bytes.len().min(part_max)]);
        }
        Some(codec::to_vec(&result))
    }
}

/// Answers a question without waking the driver, if the published view has the answer.
fn answer_from_view<S: Runtime>(context: &NodeContext<S>, command: &Command) -> Option<Answer> {
    let view = context.published.view()?;
    if context.mailbox.is_closed() || context.runtime.now().since(view.at) > VIEW_AGE_MAX {
        None
    } else if let Command::Status = command {
        Some(Answer::Status(view.status.clone().into()))
    } else if let Command::Members = command {
        Some(Answer::Members(view.members.to_vec()))
    } else if let Command::Role { role } = command {
        Some(Answer::Role(view.roles.get(role).copied()))
    } else {
        None
    }
}
