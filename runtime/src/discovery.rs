//! Finds a cluster without a fixed address: through names that are resolved periodically, the
//! members remembered from the last run, and announcements on a LAN.
//!
//! Each name is a numbered source of addresses. The result of a lookup replaces the previous one,
//! and the core dials these addresses like any seed: indefinitely and with backoff. An announcement
//! is dialled once. Both use mutual TLS, so a wrong or forged address costs a refused dial.
//!
//! * I1: a name that does not resolve, or a missing interface, is not fatal: the node retries it
//!   indefinitely.
//! * I2: pauses are drawn from the node's seed, so that nodes that start together do not send their
//!   lookups and announcements together.

mod announcement;
pub(crate) mod known_members;
pub(crate) mod lookup;
mod multicast;
mod names;
pub(crate) mod own_address;
mod report;
pub(crate) mod sources;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use quorate_core::seed::{Seed, Stream};

use self::lookup::Lookup;
use self::sources::{Discovery, Resolver};
use crate::node_context::NodeContext;
use crate::runtime::Runtime;

impl Discovery {
    /// Receivers dial the source address of an announcement, so multicast uses the interface that
    /// this node listens on, unless one is set. A node that advertises another address is behind a
    /// proxy.
    pub(crate) fn on_interface_of(
        mut self,
        listens_on: SocketAddr,
        advertised: SocketAddr,
    ) -> Self {
        if let (Some(multicast), IpAddr::V4(own)) = (&mut self.multicast, listens_on.ip())
            && advertised.ip() == own
        {
            multicast.interface.get_or_insert(own);
        }
        self
    }
}

/// Starts the discovery tasks. `port` is the port that this node advertises. `known_members` is the
/// file in which it keeps the addresses of the other members.
pub(crate) fn launch<S: Runtime>(
    context: &Arc<NodeContext<S>>,
    discovery: Discovery,
    resolver: &Resolver,
    seed: &Seed,
    (listens_on, port): (SocketAddr, u16),
    known_members: Option<PathBuf>,
) {
    let refresh = discovery.refresh;
    for (number, name) in (1..).zip(discovery.seeds) {
        let random = seed.part(u64::from(number)).stream(Stream::Discovery);
        let (resolver, asked) = (resolver.clone(), name.clone());
        let watcher = names::Watcher {
            context: context.clone(),
            lookup: Lookup::new(move || resolver(asked.host(), asked.port())),
            source: number,
            name,
            refresh,
            listens_on,
        };
        context.spawn_critical("discovery", watcher.run(random));
    }
    if let Some(file) = known_members {
        context.spawn_critical("discovery", known_members::run(context.clone(), file));
    }
    if let Some(settings) = discovery.multicast {
        // The names use the parts of the seed from 1 on.
        let random = seed.part(0).stream(Stream::Discovery);
        context.spawn_critical(
            "discovery",
            multicast::run(context.clone(), settings, random, port),
        );
    }
}
