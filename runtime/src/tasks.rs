//! The tasks of one node: how they start, and how they learn that it stops.

use std::future::Future;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_channel::{Receiver, Sender};
use event_listener::Event;
use futures_lite::future::{Boxed, or};

use crate::runtime::Runtime;
use crate::sync::Mutex;
use crate::yielding::yield_now;

/// Starts the tasks of one node, and ends them.
pub(crate) struct Tasks<S> {
    runtime: S,
    is_stopping: AtomicBool,
    stopping: Event,
    /// Each task holds a clone; the channel closes when all tasks have ended.
    token: Mutex<Option<Sender<!>>>,
}

impl<S: Runtime> Tasks<S> {
    /// Also returns a channel that closes when all tasks have ended after [`Tasks::stop`].
    pub(crate) fn new(runtime: S) -> (Tasks<S>, Receiver<!>) {
        let (token, finished) = async_channel::bounded(1);
        let tasks = Tasks {
            runtime,
            is_stopping: AtomicBool::new(false),
            stopping: Event::new(),
            token: Mutex::new(Some(token)),
        };
        (tasks, finished)
    }

    /// Runs a task, unless the node stops.
    pub(crate) fn spawn<T: 'static>(&self, task: impl Future<Output = T> + Send + 'static) {
        let token = self.token.lock().clone();
        if let Some(token) = token {
            spawn_holding(&self.runtime, Box::pin(task), token);
        }
    }

    /// Tells all tasks to end; no further one starts.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.stopping.notify(usize::MAX);
        self.token.lock().take();
    }

    /// Completes when the node stops.
    pub(crate) async fn stopped(&self) {
        let stopping = self.stopping.listen();
        if !self.is_stopping() {
            stopping.await;
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    /// Returns the result of `work`, or `None` if the node stops first.
    pub(crate) async fn until_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let done = async { Some(work.await) };
        let stopped = async {
            self.stopped().await;
            None
        };
        or(done, stopped).await
    }

    /// Sleeps. Returns false if the node stops first.
    pub(crate) async fn pause(&self, span: Duration) -> bool {
        self.until_stopped(self.runtime.sleep(span)).await.is_some()
    }

    /// Accepts the next connection. Returns `None` if the node stops first.
    ///
    /// BSD and macOS report an error for each connection that was reset while it was queued. This
    /// skips them: if the caller paused for each, a few resets would block all other connections.
    pub(crate) async fn accept(
        &self,
        listener: &S::Listener,
    ) -> Option<io::Result<(S::Stream, SocketAddr)>> {
        let resets = [ErrorKind::ConnectionAborted, ErrorKind::ConnectionReset];
        while !self.is_stopping() {
            match self.until_stopped(self.runtime.accept(listener)).await? {
                Err(error) if resets.contains(&error.kind()) => {}
                accepted => return Some(accepted),
            }
            yield_now::<S>().await;
        }
        None
    }
}

/// Runs a task, and drops `token` when it ends.
///
/// An unboxed task would be stored twice, and the driver's would overflow the stack on its way. The
/// box also hides the type, for each of which the executor would be compiled again.
pub(crate) fn spawn_holding<S: Runtime, T: 'static>(runtime: &S, task: Boxed<T>, token: Sender<!>) {
    runtime.spawn(async move {
        let _result = task.await;
        drop(token);
    });
}
