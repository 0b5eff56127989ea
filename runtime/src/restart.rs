//! Restarts a node when its turn comes in a rolling restart.

use std::fmt;
use std::mem::DropGuard;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use quorate_core::control;
use quorate_core::id::LogIndex;

use crate::certificate_monitor::are_files_in_doubt;
use crate::drain;
use crate::mailbox::DriverEvent;
use crate::node_context::NodeContext;
use crate::published_view::PublishedView;
use crate::runtime::Runtime;

/// The exit code with which a process asks to be restarted: `EX_TEMPFAIL`. It is nonzero, so
/// supervisors that restart only failed processes restart this one, too.
pub const RESTART_EXIT_CODE: i32 = 75;

/// The host has at least this long to answer its pending requests before a restart. Only the plan's
/// timeout limits the handover of sessions.
const DRAIN_MIN: Duration = Duration::from_secs(30);
/// How long requests are refused before the node stops. By then all nodes know that it is draining,
/// and requests that were in flight go to another node.
const REFUSE: Duration = Duration::from_millis(200);

/// How a node restarts during a rolling restart.
///
/// With `Exit` and `Exec`, calls fail with [`Error::Stopped`](crate::Error::Stopped) while the node
/// stops. On tokio the process restarts even if `main` returns then. On smol `main` must not
/// return, because smol's tasks end with the process.
#[derive(Clone, Default)]
#[non_exhaustive]
pub enum RestartMethod {
    /// The node stops and the process exits with [`RESTART_EXIT_CODE`]. Its supervisor starts it
    /// again, perhaps with a new binary.
    #[default]
    Exit,
    /// The node stops and the process executes its program again, with the same arguments. If the
    /// system cannot do that, the process exits as with `Exit`.
    Exec,
    /// The node keeps running but refuses requests of others, and calls this function. The host
    /// must then stop the node and start it again. The function may block. If it panics, or the
    /// rolling restart ends first, the node serves again. So a host that is slow to stop the node
    /// should stay up if it no longer drains by then: another node may have its turn.
    Hook(Arc<dyn Fn() + Send + Sync>),
}

impl fmt::Debug for RestartMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RestartMethod::Exit => "Exit",
            RestartMethod::Exec => "Exec",
            RestartMethod::Hook(_) => "Hook",
        })
    }
}

/// Restarts a drained node for the rolling restart `plan`. This task outlives the node, so it is
/// not one of the node's tasks.
pub(crate) async fn run<S: Runtime>(
    context: Arc<NodeContext<S>>,
    method: RestartMethod,
    plan: LogIndex,
) {
    let serving = context.inbox.serving();
    // The stop of a bridge would end the quorum, and the plan times out unless the other links
    // heal. During a pause the leader does not check the quorum. Without a quorum a node serves
    // what it can. A restart would end a drain, on which an operator relies to stop the node.
    let is_needed = |it: &PublishedView| {
        it.is_only_bridge
            || it.pause.is_some()
            || !it.status.has_quorum
            || it.placement.has_drain(it.status.me)
    };
    // With a broken identity the node would not start again.
    let must_wait = async || are_files_in_doubt(&context).await || context.published.is(is_needed);
    // A transaction that stays in doubt must leave the node time to restart. So does a request
    // that is never answered, if the timeout is well above twice `DRAIN_MIN`.
    let view = context.published.view();
    let timeout = view.and_then(|it| Some(it.placement.restart.as_ref()?.schedule.timeout));
    let wait = timeout.unwrap_or_default() / 4;
    let wait_end = context.runtime.now() + wait;
    let answered = || (context.runtime).within(wait.max(DRAIN_MIN), serving.answered_so_far());
    let prepare = async {
        while !context.mailbox.is_closed() {
            drain::hand_over(&context, |_| {}).await;
            let _late = answered().await;
            drain::finish_prepared(&context, wait_end.since(context.runtime.now())).await;
            while must_wait().await {
                context.runtime.sleep(REFUSE).await;
            }
            serving.refuse(plan);
            context.runtime.sleep(REFUSE).await;
            if answered().await.is_none() {
                let (node, unanswered) = (context.name.node, serving.pending());
                tracing::warn!(%node, unanswered, "restarts without waiting for all replies");
            }
            drain::flush(&context, wait).await;
            // A node that was cut off may have applied its turn, but not yet the end of the plan.
            // A read would not do: it also succeeds while the other voters' disks stall.
            let barrier = drain::decide(&context, control::Command::Barrier).await;
            let applied = context.published.view().map(|it| it.status.applied);
            let is_current = barrier.is_some() && applied >= barrier;
            // These waits may have been long, and the node may have got sessions.
            if is_current && !must_wait().await && drain::is_handed_over(&context) {
                return;
            }
            serving.serve_again(plan);
        }
    };
    // The plan may end without this node, and the host may stop the node itself.
    let is_due = |view: &PublishedView| !context.mailbox.is_closed() && view.restart == Some(plan);
    let is_prepared = drain::as_long_as(&context, is_due, prepare).await;
    if !is_prepared || !context.published.is(is_due) {
        return serving.serve_again(plan);
    }
    if let RestartMethod::Hook(hook) = method {
        let called = context.runtime.blocking(move || hook());
        let stopping = async {
            if called.await.is_ok() {
                std::future::pending::<()>().await;
            }
        };
        // When the plan ends, the node gets roles and requests again.
        drain::as_long_as(&context, is_due, stopping).await;
        if !context.mailbox.is_closed() {
            serving.serve_again(plan);
        }
        return;
    }
    let mut events = context.event_bus.subscribe();
    if context.submit(DriverEvent::Shutdown).await.is_none() {
        return;
    }
    // Restarts the process when this task ends or is dropped: a host's `main` may return as soon as
    // it sees the node stop, and tokio then drops all tasks.
    let _restarts = DropGuard::new(method, |method| {
        if matches!(method, RestartMethod::Exec) {
            exec();
        }
        std::process::exit(RESTART_EXIT_CODE);
    });
    while events.next().await.is_some() {}
}

/// The path of the program and its working directory when its first node was built. An upgrade puts
/// another file there, or points a symbolic link in the path elsewhere.
static PROGRAM: LazyLock<Option<(PathBuf, PathBuf)>> = LazyLock::new(|| {
    let (file, directory) = (std::env::current_exe().ok()?, std::env::current_dir());
    let directory = directory.unwrap_or_else(|_| ".".into());
    // `current_dir` resolves symbolic links, and `PWD` keeps them.
    let entered = std::env::var_os("PWD").map(PathBuf::from);
    let entered = entered.filter(|it| it.canonicalize().is_ok_and(|it| it == directory));
    let entered = directory.join(entered.unwrap_or_default());
    let name = std::env::args_os().next().unwrap_or_default();
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let places = std::iter::once(PathBuf::new()).chain(std::env::split_paths(&search_path));
    let mut paths = places.map(|place| entered.join(place).join(&name));
    let path = paths.find(|path| path.canonicalize().is_ok_and(|it| it == file));
    Some((path.unwrap_or(file), directory))
});

/// Remembers where the program is.
pub(crate) fn note_program() {
    LazyLock::force(&PROGRAM);
}

/// Returns only when it failed.
#[cfg(unix)]
fn exec() {
    use std::os::unix::process::CommandExt;

    let Some((program, directory)) = &*PROGRAM else {
        return;
    };
    let mut command = std::process::Command::new(program);
    // An upgrade may have deleted the directory.
    if directory.is_dir() {
        command.current_dir(directory);
    }
    let error = command.args(std::env::args_os().skip(1)).exec();
    tracing::error!(%error, "cannot execute the program again; the process exits");
}

#[cfg(not(unix))]
fn exec() {}
