//! Resolves a name on a thread of its own, with a timeout.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{io, iter, thread};

use async_channel::{Receiver, Sender};

use crate::runtime::Runtime;

/// A lookup counts as failed after this time.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Lookups of one name that run at a time. Each one that hangs keeps its thread.
const LOOKUPS_MAX: usize = 4;

pub(crate) type Found = io::Result<Vec<SocketAddr>>;

pub(crate) struct Lookup {
    resolve: Arc<dyn Fn() -> Found + Send + Sync>,
    answer: Sender<Found>,
    answers: Receiver<Found>,
}

impl Lookup {
    /// `resolve` may block.
    pub(crate) fn new(resolve: impl Fn() -> Found + Send + Sync + 'static) -> Lookup {
        let (answer, answers) = async_channel::unbounded();
        Lookup {
            resolve: Arc::new(resolve),
            answer,
            answers,
        }
    }

    /// Begins a lookup, which finds at least one address or fails. An answer that comes after
    /// `limit` is used by the next call, unless that gets a newer one.
    pub(crate) fn start<S: Runtime>(
        &self,
        runtime: &S,
        limit: Duration,
    ) -> impl Future<Output = Found> + Send {
        let end = runtime.now() + limit;
        let running = self.answer.sender_count() - 1;
        // A lookup that has failed late was already counted, as a timeout.
        let late = iter::from_fn(|| self.answers.try_recv().ok());
        let late = late.filter_map(Result::ok).last();
        let spawned = (running < LOOKUPS_MAX).then(|| {
            let (resolve, answer) = (self.resolve.clone(), self.answer.clone());
            // A lookup cannot be cancelled, and tokio waits for its blocking work at shutdown.
            let thread = thread::Builder::new().name("quorate-dns".into());
            thread.spawn(move || answer.try_send(resolve()))
        });
        async move {
            spawned.transpose()?;
            let answer = runtime.within(end.since(runtime.now()), self.answers.recv());
            let found = answer.await.and_then(Result::ok).unwrap_or_else(|| {
                let reason = format!("the resolver has not answered within {limit:?}");
                Err(io::Error::new(io::ErrorKind::TimedOut, reason))
            });
            let found = found.or_else(|error| late.ok_or(error))?;
            match found.is_empty() {
                true => Err(io::Error::other("the name has no address")),
                false => Ok(found),
            }
        }
    }
}
