//! Resolves a seed name periodically.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::seed::Random;

use super::lookup::{Found, LOOKUP_TIMEOUT, Lookup};
use super::own_address::is_own;
use super::report::report_addresses;
use super::sources::SeedName;
use crate::event::ClusterEvent;
use crate::node_context::NodeContext;
use crate::runtime::Runtime;

/// The pause after the first failure; it doubles up to `refresh` or a minute, whichever is longer.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Addresses taken from one answer.
const ADDRESSES_MAX: usize = 256;

/// One name, and what is needed to resolve it.
pub(super) struct Watcher<S: Runtime> {
    pub(super) context: Arc<NodeContext<S>>,
    pub(super) lookup: Lookup,
    pub(super) source: u32,
    pub(super) name: SeedName,
    pub(super) refresh: Duration,
    pub(super) listens_on: SocketAddr,
}

impl<S: Runtime> Watcher<S> {
    /// Resolves the name until the node stops.
    pub(super) async fn run(self, mut random: Random) {
        let mut failures = 0;
        let mut known = None;
        loop {
            match self.context.tasks.until_stopped(self.resolve()).await {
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

    async fn resolve(&self) -> Found {
        let mut found = self
            .lookup
            .start(&self.context.runtime, LOOKUP_TIMEOUT)
            .await?;
        // DNS servers rotate their answers, so ignore the order.
        found.sort_unstable();
        found.dedup();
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
