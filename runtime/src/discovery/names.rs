//! Resolves a seed name periodically.

use std::io;
use std::iter;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use async_channel::{Receiver, Sender};
use quorate_core::seed::Random;

use super::own_address::is_own;
use super::report::report_addresses;
use super::sources::{Resolver, SeedName};
use crate::event::ClusterEvent;
use crate::node_context::NodeContext;
use crate::runtime::Runtime;

/// The pause after the first failure; it doubles up to `refresh` or a minute, whichever is longer.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Addresses taken from one answer.
const ADDRESSES_MAX: usize = 256;
/// A lookup counts as failed after this time. If it answers later, the next attempt uses that.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Lookups of one name that run at a time. Each one that hangs keeps its thread.
const LOOKUPS_MAX: usize = 4;

type Found = io::Result<Vec<SocketAddr>>;

/// One name, and what is needed to resolve it.
pub(super) struct Lookup<S: Runtime> {
    pub(super) context: Arc<NodeContext<S>>,
    pub(super) resolver: Resolver,
    pub(super) source: u32,
    pub(super) name: SeedName,
    pub(super) refresh: Duration,
    pub(super) listens_on: SocketAddr,
}

impl<S: Runtime> Lookup<S> {
    /// Resolves the name until the node stops.
    pub(super) async fn run(self, mut random: Random) {
        let mut failures = 0;
        let mut known = None;
        let (answer, answers) = async_channel::unbounded();
        loop {
            let resolved = self.resolve(&answer, &answers);
            match self.context.tasks.until_stopped(resolved).await {
                None => return,
                Some(Ok(found)) => {
                    failures = 0;
                    if known.as_ref() != Some(&found) {
                        let (node, name) = (self.context.name.node, &self.name);
                        tracing::info!(%node, %name, ?found, "seed resolved");
                        known = Some(found.clone());
                        if !report_addresses(&self.context, self.source, found).await {
                            return;
                        }
                    }
                }
                Some(Err(error)) => {
                    // Keep the earlier addresses: the name server may fail while members run.
                    if failures == 0 {
                        self.announce(&error);
                    }
                    failures += 1;
                }
            }
            let pause = pause_after(failures, self.refresh);
            let pause = random.span(pause / 2, pause * 3 / 2);
            if !self.context.tasks.pause(pause).await {
                return;
            }
        }
    }

    async fn resolve(&self, answer: &Sender<Found>, answers: &Receiver<Found>) -> Found {
        let running = answer.sender_count() - 1;
        // A lookup that has failed late was already counted, as a timeout.
        let late = iter::from_fn(|| answers.try_recv().ok());
        if let Some(found) = late.filter(Result::is_ok).last() {
            let _cannot_be_full = answer.try_send(found);
        } else if running < LOOKUPS_MAX {
            let (resolver, name) = (self.resolver.clone(), self.name.clone());
            let answer = answer.clone();
            // A lookup cannot be cancelled, and tokio waits for its blocking work at shutdown.
            let work = move || answer.try_send(resolver(name.host(), name.port()));
            thread::Builder::new()
                .name("quorate-dns".into())
                .spawn(work)?;
        }
        let runtime = &self.context.runtime;
        let Some(Ok(found)) = runtime.within(LOOKUP_TIMEOUT, answers.recv()).await else {
            let reason = format!("the resolver has not answered within {LOOKUP_TIMEOUT:?}");
            return Err(io::Error::new(io::ErrorKind::TimedOut, reason));
        };
        let mut found = found?;
        // DNS servers rotate their answers, so ignore the order.
        found.sort_unstable();
        found.dedup();
        if found.is_empty() {
            return Err(io::Error::other("the name has no address"));
        }
        if found.len() > ADDRESSES_MAX {
            let (name, count) = (&self.name, found.len());
            tracing::warn!(%name, count, "a seed has more addresses than are tried");
            found.truncate(ADDRESSES_MAX);
        }
        // A name's only address may be a load balancer's, which every machine has.
        if !matches!(found[..], [only] if !only.ip().is_loopback()) {
            found.retain(|it| !is_own(self.listens_on, *it));
        }
        Ok(found)
    }

    fn announce(&self, error: &io::Error) {
        let context = &self.context;
        let (node, name) = (context.name.node, &self.name);
        tracing::warn!(%node, %name, %error, "a seed is not resolved");
        let event = ClusterEvent::SeedUnresolved {
            name: self.name.clone(),
            reason: error.to_string(),
        };
        context.event_bus.publish(context.runtime.now(), event);
    }
}

/// The mean pause after this many failures in a row.
fn pause_after(failures: u32, refresh: Duration) -> Duration {
    match failures {
        0 => refresh,
        n => RETRY_MIN
            .saturating_mul(1 << n.min(16).saturating_sub(1))
            .min(refresh.max(RETRY_MAX)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_back_off_and_never_stop() {
        let refresh = Duration::from_secs(30);
        let pauses = [0, 1, 2, 3, 6, 7, 99, u32::MAX].map(|n| pause_after(n, refresh).as_secs());
        assert_eq!(pauses, [30, 1, 2, 4, 32, 60, 60, 60]);
        let hourly = Duration::from_hours(1);
        assert_eq!(pause_after(20, hourly), hourly);
    }
}
