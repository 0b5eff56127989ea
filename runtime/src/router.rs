//! The routing table, shared by all threads of this process.
//!
//! Each thread keeps the table that it used last, and fetches a new one only when the count of
//! published tables has changed: a choice takes no lock and allocates nothing. Each thread also has
//! a stripe with a counter of its own, so that threads do not wait for each other's caches.
//!
//! Each kind of request has its own turn counter. Otherwise a thread that alternates between
//! writes and reads of a table would have every second turn for its reads, and ask the same one of
//! two replicas each time.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use event_listener::Event;
use quorate_core::balance::{
    Affinity, Choice, Distance, HotSpot, HotSpots, InFlight, NoTarget, Pick, Report, Request,
    Routes, Snapshot, Tried, Viewpoint,
};
use quorate_core::control::Strategy;
use quorate_core::id::{Epoch, NodeId, Peer};
use quorate_core::metric::metrics;
use quorate_core::time::Time;

use crate::runtime::Clock;
use crate::sync::Mutex;

/// The number of counter stripes that threads are spread over.
const STRIPES: usize = 16;
/// The kinds of requests that have their own turn counter: four fixed kinds, plus a prime number
/// of buckets for reads, chosen by their first table.
const KINDS: usize = 65;
/// The kind of requests whose affinity key has a node. If they used up the turns of their table,
/// sessions of two requests each would all begin at the same one of two replicas.
const STICKY: usize = 3;
/// The retry budget: two retries for every ten requests, and one more each [`REFRESH`].
const RETRY_SHARE: i64 = 2;
/// The most retries that may be sent in one burst.
const RETRIES_MAX: i64 = 10;
/// How often the nodes' turns are weighed by their speed.
const REFRESH: Duration = Duration::from_secs(1);
/// How long requests are counted before the imbalance is computed.
const IMBALANCE_WINDOW: Duration = Duration::from_secs(10);

/// The node chosen for a request. The request counts as in flight on that node until you report its
/// outcome with [`finish`](Self::finish). If the target is dropped instead, for example on
/// cancellation, the request stops counting, and an elapsed time of 20 ms or more is recorded as a
/// lower bound on the node's latency.
#[must_use = "the request counts as in flight until `finish`"]
pub struct RoutedTarget {
    /// The chosen node and its boot number.
    pub peer: Peer,
    /// The address that the node listens on.
    pub address: SocketAddr,
    /// If only a role's holder may serve the request: the epoch under which it must still hold the
    /// role.
    pub epoch: Option<Epoch>,
    choice: Choice,
    /// `None` once the request has ended.
    in_flight: Option<InFlight<Clock>>,
}

impl Drop for RoutedTarget {
    fn drop(&mut self) {
        self.end(InFlight::cancelled);
    }
}

impl fmt::Debug for RoutedTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RoutedTarget")
            .field("peer", &self.peer)
            .field("address", &self.address)
            .field("epoch", &self.epoch)
            .finish_non_exhaustive()
    }
}

/// How a request ended. The router uses this to choose nodes for later requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RequestOutcome {
    /// The node served the request.
    Done,
    /// The request failed, or its outcome is unknown. After five failures in a row the node gets no
    /// requests for ten seconds.
    Failed,
}

impl RoutedTarget {
    fn of(pick: &Pick<'_, Clock>, now: Time) -> RoutedTarget {
        RoutedTarget {
            peer: pick.target().peer,
            address: pick.target().address,
            epoch: pick.epoch,
            choice: pick.explain(),
            in_flight: Some(pick.begin(now)),
        }
    }

    /// Reports the outcome of the request, which stops counting as in flight.
    pub fn finish(mut self, outcome: RequestOutcome) {
        match outcome {
            RequestOutcome::Done => self.done(None),
            RequestOutcome::Failed => self.end(InFlight::failed),
        }
    }

    pub(crate) fn done(mut self, report: Option<Report>) {
        self.end(|in_flight, now| in_flight.done(now, report));
    }

    /// Returns the node id, and stops counting the request without recording a latency.
    pub(crate) fn forget(mut self) -> NodeId {
        self.in_flight = None;
        self.peer.node
    }

    /// The node had no room for it.
    pub(crate) fn refused(mut self) {
        self.end(InFlight::refused);
    }

    fn end(&mut self, record: impl FnOnce(InFlight<Clock>, Time)) {
        if let Some(in_flight) = self.in_flight.take() {
            let now = (in_flight.host())();
            record(in_flight, now);
        }
    }

    /// Explains the choice: the candidates, their costs, and what counted against them. `Display`
    /// prints it on one line.
    #[must_use]
    pub fn explain(&self) -> &Choice {
        &self.choice
    }
}

/// Chooses nodes for all threads.
pub(crate) struct Router {
    /// Tells routers apart in the memory of a thread.
    id: u64,
    clock: Clock,
    /// How many tables were published.
    published: AtomicU64,
    /// Notified of each new table, so at least every [`REFRESH`].
    pub(crate) replaced: Event,
    table: Mutex<Table>,
    stripes: [Stripe; STRIPES],
    stripes_taken: AtomicUsize,
    affinity: Mutex<Affinity>,
    hot_spots: Mutex<HotSpots>,
    /// When the nodes' turns were last weighed.
    refreshed: AtomicU64,
    /// The remaining retry budget, in tenths of a retry.
    retries: AtomicI64,
    imbalance: Mutex<Imbalance>,
    counts: Counts,
}

struct Table {
    routes: Arc<Routes<Clock>>,
    /// This node's override of the cluster's strategy.
    strategy: Option<Strategy>,
}

/// On a cache line of its own.
#[repr(align(64))]
struct Stripe {
    /// The turn at which its first thread begins.
    first_turn: u64,
    /// Counts the requests that its threads have routed.
    routed: AtomicU64,
}

impl Stripe {
    fn turn(&self) -> u64 {
        self.first_turn + self.routed.load(Ordering::Relaxed)
    }
}

#[derive(Default)]
struct Counts {
    failures: AtomicU64,
    hot_spots: AtomicU64,
    affinity_hits: AtomicU64,
    cross_datacenter: AtomicU64,
    rebalances: AtomicU64,
}

#[derive(Default)]
struct Imbalance {
    since: Time,
    chosen: BTreeMap<Peer, u64>,
    permille: u64,
}

metrics! {
    /// Counters of this node's routing decisions.
    #[derive(Copy)]
    pub struct RoutingMetrics {
        /// Requests for which a node was chosen; each attempt of a request counts.
        queries_routed: Counter in Balance,
        /// Requests that no node could serve at once.
        routing_failures: Counter in Balance,
        /// Times that a table or a key became hot.
        hotspots_detected: Counter in Balance,
        /// Requests that went to the node that served earlier requests with the same affinity key.
        affinity_hits: Counter in Balance,
        /// Requests that went to another data centre.
        cross_datacenter_routes: Counter in Balance,
        /// Times that an affinity key moved, because its node was gone, draining or unhealthy, or
        /// could not serve the request.
        rebalances: Counter in Balance,
        /// The recent load of the busiest node, in permille of its fair share by capacity: 1000 is
        /// fair. 0 while there are too few requests to tell. All live nodes have a share, even
        /// those that drain or lack the table, so compare it with its usual value.
        imbalance: Gauge in Balance,
    }
}

/// A thread's cache of the router that it used last.
struct Cached {
    router: u64,
    published: u64,
    stripe: usize,
    /// For each kind of request, the counter value that selected the last candidates.
    turns: [u64; KINDS],
    routes: Arc<Routes<Clock>>,
}

/// Returns the index of the request's turn counter: owner only, any node, any database, or reads of
/// a table.
fn kind(request: &Request) -> usize {
    if request.role.is_some() || request.to_owner || !request.writes.is_empty() {
        return 0;
    }
    let Some(table) = request.reads.first() else {
        return 1 + usize::from(request.needs_database);
    };
    let hash = table.bytes().fold(0_usize, |hash, byte| {
        hash.wrapping_mul(31).wrapping_add(byte.into())
    });
    4 + hash % (KINDS - 4)
}

thread_local! {
    static CACHED: RefCell<Option<Cached>> = const { RefCell::new(None) };
}

static ROUTERS: AtomicU64 = AtomicU64::new(0);

impl Router {
    /// A router without any nodes yet. `seed` determines the order of its candidates.
    pub(crate) fn new(clock: Clock, viewpoint: Viewpoint, seed: u64) -> Router {
        let routes = Arc::new(Routes::new(viewpoint, clock()));
        let stripes: [Stripe; STRIPES] = std::array::from_fn(|stripe| Stripe {
            // Stripes begin at different places, so that threads do not ask the same nodes at once.
            first_turn: seed.rotate_left(u32::try_from(stripe * 4).unwrap_or(0)) >> 32,
            routed: AtomicU64::new(0),
        });
        Router {
            id: ROUTERS.fetch_add(1, Ordering::Relaxed),
            clock,
            published: AtomicU64::new(0),
            replaced: Event::new(),
            table: Mutex::new(Table {
                routes,
                strategy: None,
            }),
            stripes,
            stripes_taken: AtomicUsize::new(0),
            affinity: Mutex::default(),
            hot_spots: Mutex::default(),
            refreshed: AtomicU64::new(0),
            retries: AtomicI64::new(RETRIES_MAX * 10),
            imbalance: Mutex::default(),
            counts: Counts::default(),
        }
    }

    /// Replaces the snapshot that routing is based on.
    pub(crate) fn publish(&self, snapshot: Arc<Snapshot>) {
        let mut table = self.table.lock();
        self.replace(&mut table, snapshot);
    }

    /// Sets this node's own strategy; `None` uses the cluster's.
    pub(crate) fn set_strategy(&self, strategy: Option<Strategy>) {
        let mut table = self.table.lock();
        table.strategy = strategy;
        let snapshot = Arc::clone(table.routes.snapshot());
        self.replace(&mut table, snapshot);
    }

    fn replace(&self, table: &mut Table, snapshot: Arc<Snapshot>) {
        let host = |_: &_| Arc::clone(&self.clock);
        let next = (table.routes).next(snapshot, table.strategy, (self.clock)(), host);
        table.routes = Arc::new(next);
        self.published.fetch_add(1, Ordering::Release);
        self.replaced.notify(usize::MAX);
    }

    /// Reweights the nodes' turns by their recent latency, at most once a second.
    pub(crate) fn refresh(&self, now: Time) {
        let before = Time(self.refreshed.load(Ordering::Relaxed));
        if now.since(before) >= REFRESH {
            self.refreshed.store(now.as_nanos(), Ordering::Relaxed);
            // Otherwise a node with few requests would keep an empty budget for days.
            self.add_retries(10);
            // Its window must move on even if the metrics are never read.
            self.imbalance();
            let mut table = self.table.lock();
            let snapshot = Arc::clone(table.routes.snapshot());
            self.replace(&mut table, snapshot);
        }
    }

    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(self.table.lock().routes.snapshot())
    }

    pub(crate) fn strategy(&self) -> Strategy {
        self.table.lock().routes.strategy()
    }

    /// Chooses a node for a request, avoiding `tried` if possible. Appends to `hot` the tables and
    /// keys that became hot or cooled down.
    pub(crate) fn pick(
        &self,
        request: &Request,
        tried: Tried,
        hot: &mut Vec<HotSpot>,
    ) -> Result<RoutedTarget, NoTarget> {
        let now = (self.clock)();
        let is_hot = self.count(request, now, hot);
        let key = request.affinity.filter(|_| !is_hot);
        let before = key.and_then(|key| self.affinity.lock().find(now, key));
        let known = before.filter(|_| tried.is_none());
        let chosen = self.ask(
            known.map_or_else(|| kind(request), |_| STICKY),
            |routes, turn| {
                let again = known.and_then(|peer| routes.pick_sticky(request, now, turn, peer));
                let pick = match again {
                    Some(again) => again,
                    None => routes.pick_excluding(request, now, turn, tried, is_hot)?,
                };
                if pick.distance() == Distance::Far {
                    self.counts.cross_datacenter.fetch_add(1, Ordering::Relaxed);
                }
                Ok(RoutedTarget::of(&pick, now))
            },
        );
        match &chosen {
            // The key keeps its node for the tables that are not hot.
            Ok(chosen) if is_hot && chosen.epoch.is_none() => {}
            Ok(chosen) => self.remember(request, now, before, chosen.peer),
            Err(_) => drop(self.counts.failures.fetch_add(1, Ordering::Relaxed)),
        }
        chosen
    }

    /// Returns where a request would go now and why, and the epoch if only a role's holder may
    /// serve it. The request is not counted.
    pub(crate) fn preview(&self, request: &Request) -> Result<(Choice, Option<Epoch>), NoTarget> {
        let routes = Arc::clone(&self.table.lock().routes);
        let pick = routes.pick(request, (self.clock)(), self.stripes[0].turn())?;
        Ok((pick.explain(), pick.epoch))
    }

    fn remember(&self, request: &Request, now: Time, known: Option<Peer>, chosen: Peer) {
        let Some(key) = request.affinity else {
            return;
        };
        self.affinity.lock().keep(now, key, chosen);
        if known == Some(chosen) {
            self.counts.affinity_hits.fetch_add(1, Ordering::Relaxed);
        } else if known.is_some() {
            self.counts.rebalances.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts the request's tables and key, and returns whether any is hot.
    fn count(&self, request: &Request, now: Time, hot: &mut Vec<HotSpot>) -> bool {
        let tables = request.reads.iter().chain(&request.writes);
        if request.key.is_none() && request.reads.is_empty() && request.writes.is_empty() {
            return false;
        }
        let before = hot.len();
        let mut hot_spots = self.hot_spots.lock();
        let mut is_hot = false;
        for table in tables {
            is_hot |= hot_spots.count(now, table, request.key, hot);
        }
        if request.reads.is_empty() && request.writes.is_empty() {
            is_hot = hot_spots.count(now, "", request.key, hot);
        }
        drop(hot_spots);
        let begun = hot[before..].iter().filter(|it| it.is_hot).count();
        if begun > 0 {
            self.counts
                .hot_spots
                .fetch_add(begun as u64, Ordering::Relaxed);
        }
        is_hot
    }

    /// Queries the current table with this thread's next counter value for this kind of request.
    /// Counts the request as routed if that succeeds.
    fn ask<T>(
        &self,
        kind: usize,
        question: impl FnOnce(&Routes<Clock>, u64) -> Result<T, NoTarget>,
    ) -> Result<T, NoTarget> {
        let published = self.published.load(Ordering::Acquire);
        CACHED.with_borrow_mut(|cached| {
            let is_old = |it: &mut Cached| (it.router, it.published) != (self.id, published);
            let old = cached.take_if(is_old);
            let cached = cached.get_or_insert_with(|| self.cache(published, old));
            let turn = &mut cached.turns[kind];
            *turn = turn.wrapping_add(1);
            let answer = question(&cached.routes, *turn);
            let routed = &self.stripes[cached.stripe].routed;
            routed.fetch_add(answer.is_ok().into(), Ordering::Relaxed);
            answer
        })
    }

    fn cache(&self, published: u64, old: Option<Cached>) -> Cached {
        let old = old.filter(|it| it.router == self.id);
        let (stripe, turns) = old.map_or_else(
            || {
                let stripe = self.stripes_taken.fetch_add(1, Ordering::Relaxed) % STRIPES;
                (stripe, [self.stripes[stripe].turn(); KINDS])
            },
            |old| (old.stripe, old.turns),
        );
        Cached {
            router: self.id,
            published,
            stripe,
            turns,
            routes: Arc::clone(&self.table.lock().routes),
        }
    }

    /// Counts a request that is sent for the first time.
    pub(crate) fn allow_retries(&self) {
        self.add_retries(RETRY_SHARE);
    }

    fn add_retries(&self, tenths: i64) {
        let may = self.retries.load(Ordering::Relaxed);
        let more = (may + tenths).min(RETRIES_MAX * 10);
        self.retries.store(more, Ordering::Relaxed);
    }

    /// Whether a request may be sent again: while a cluster is overloaded, retries would make it
    /// worse.
    pub(crate) fn may_retry(&self) -> bool {
        let takes = |may: i64| (may >= 10).then_some(may - 10);
        let taken = (self.retries).try_update(Ordering::Relaxed, Ordering::Relaxed, takes);
        taken.is_ok()
    }

    pub(crate) fn metrics(&self) -> RoutingMetrics {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        RoutingMetrics {
            queries_routed: self.stripes.iter().map(|it| count(&it.routed)).sum(),
            routing_failures: count(&self.counts.failures),
            hotspots_detected: count(&self.counts.hot_spots),
            affinity_hits: count(&self.counts.affinity_hits),
            cross_datacenter_routes: count(&self.counts.cross_datacenter),
            rebalances: count(&self.counts.rebalances),
            imbalance: self.imbalance(),
        }
    }

    /// Compares the shares of the nodes since the last window.
    fn imbalance(&self) -> u64 {
        let now = (self.clock)();
        let routes = Arc::clone(&self.table.lock().routes);
        let mut imbalance = self.imbalance.lock();
        if now.since(imbalance.since) < IMBALANCE_WINDOW {
            return imbalance.permille;
        }
        let chosen: BTreeMap<Peer, u64> = routes.chosen().collect();
        let before = std::mem::replace(&mut imbalance.chosen, chosen);
        let lately = imbalance.chosen.iter().map(|(peer, count)| {
            let before = before.get(peer).copied().unwrap_or(0);
            count.saturating_sub(before)
        });
        let lately: Vec<u64> = lately.collect();
        let targets = routes.snapshot().targets();
        let capacities = || targets.iter().map(|it| u64::from(it.offer.capacity));
        let (all, capacity) = (lately.iter().sum::<u64>(), capacities().sum::<u64>());
        let shares = lately.iter().zip(capacities());
        let over_fair = shares.map(|(count, own)| count * capacity * 1000 / (all * own).max(1));
        // Below 100 choices per node, chance decides.
        let is_enough = all >= 100 * lately.len() as u64 && all > 0;
        imbalance.permille = if is_enough {
            over_fair.max().unwrap_or(0)
        } else {
            0
        };
        imbalance.since = now;
        imbalance.permille
    }
}

impl fmt::Debug for Router {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Router")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::balance::{Offer, Target};
    use quorate_core::id::RoleName;

    use super::*;

    fn peer(node: u64) -> Peer {
        let node = NodeId(node);
        Peer { node, boot: 1 }
    }

    /// Nodes 1 to `nodes` have `orders` and `customers`, which node 1 owns. Each read of the clock
    /// advances it by a millisecond.
    fn router(nodes: u64) -> Router {
        let role = RoleName::new("primary").expect("a name");
        let tables = ["orders", "customers"].map(|it| (it.to_owned(), Some(role.clone())));
        let offer = Arc::new(Offer {
            tables: tables.into(),
            ..Offer::default()
        });
        let target = |node| Target {
            offer: Arc::clone(&offer),
            ..Target::new(peer(node), SocketAddr::from(([10, 0, 0, 1], 7000)))
        };
        let (targets, roles) = ((1..=nodes).map(target), [(role, Some((peer(1), Epoch(1))))]);
        let snapshot = Snapshot::new(targets.collect(), roles.into(), Strategy::default());
        let millis = AtomicU64::new(100_000);
        let clock = move || Time::from_millis(millis.fetch_add(1, Ordering::Relaxed));
        let router = Router::new(Arc::new(clock), Viewpoint::default(), 7);
        router.publish(Arc::new(snapshot));
        router
    }

    fn pick(router: &Router, request: &Request) -> RoutedTarget {
        let picked = router.pick(request, None, &mut Vec::new());
        picked.expect("an eligible node")
    }

    #[test]
    fn reads_reach_every_replica_when_interleaved_with_other_requests() {
        let router = router(3);
        let reads = Request::read("orders");
        for between in [Request::write("orders"), Request::read("customers")] {
            let mut readers = BTreeMap::new();
            for _ in 0..100 {
                pick(&router, &between).forget();
                *readers.entry(pick(&router, &reads).forget()).or_insert(0) += 1;
            }
            assert_eq!(readers, [(NodeId(2), 50), (NodeId(3), 50)].into());
        }
    }

    #[test]
    fn queries_without_a_table_reach_every_node_when_interleaved_with_plain_requests() {
        let router = router(2);
        let query = Request {
            needs_database: true,
            ..Request::default()
        };
        let after_plain_request = |_: &u32| {
            pick(&router, &Request::default()).forget();
            pick(&router, &query).forget() == NodeId(1)
        };
        assert_eq!((0..100).filter(after_plain_request).count(), 50);
    }

    fn read_with_affinity(router: &Router, table: &str, key: u64) -> NodeId {
        let affinity = Some(key);
        pick(
            router,
            &Request {
                affinity,
                ..Request::read(table)
            },
        )
        .forget()
    }

    #[test]
    fn sessions_of_two_reads_each_spread_over_two_replicas() {
        let router = router(3);
        let read = |nth: u64| read_with_affinity(&router, "orders", nth / 2);
        assert_eq!((0..100).map(read).filter(|it| it.0 == 2).count(), 50);
    }

    #[test]
    fn retry_that_moves_an_affinity_counts_as_a_rebalance() {
        let router = router(3);
        let first = read_with_affinity(&router, "customers", 7);
        let request = Request {
            affinity: Some(7),
            ..Request::read("customers")
        };
        let second = router.pick(&request, Some([first; 2]), &mut Vec::new());
        assert_ne!(second.expect("two are left").forget(), first);
        assert_eq!(router.metrics().rebalances, 1);
    }

    #[test]
    fn hot_table_does_not_move_an_affinity_for_other_tables() {
        let router = router(3);
        let first = read_with_affinity(&router, "customers", 7);
        let (orders, now) = (Request::read("orders"), (router.clock)());
        (0..70_000).for_each(|_| _ = router.count(&orders, now, &mut Vec::new()));
        for _ in 0..10 {
            read_with_affinity(&router, "orders", 7);
            assert_eq!(read_with_affinity(&router, "customers", 7), first);
        }
        assert!(router.metrics().hotspots_detected > 0);
    }

    #[test]
    fn pick_that_is_about_to_fail_does_not_count_as_routed() {
        let router = router(1);
        let failed = router.ask::<()>(0, |_, _| {
            assert_eq!(router.metrics().queries_routed, 0);
            Err(NoTarget::NoNode)
        });
        assert_eq!(failed, Err(NoTarget::NoNode));
        pick(&router, &Request::default()).forget();
        assert_eq!(router.metrics().queries_routed, 1);
    }

    #[test]
    fn forgotten_pick_records_no_latency() {
        let router = router(1);
        let first = pick(&router, &Request::default());
        let second = pick(&router, &Request::default());
        first.forget();
        second.forget();
        let (choice, _) = router.preview(&Request::default()).expect("one is there");
        assert_eq!(
            (choice.chosen.latency, choice.chosen.connections),
            (None, 0)
        );
    }

    #[test]
    fn dropped_target_records_its_wait_as_latency_unless_it_was_short() {
        let router = router(1);
        let latency_after = |millis| {
            let target = pick(&router, &Request::default());
            (0..millis).for_each(|_| _ = (router.clock)());
            drop(target);
            let (choice, _) = router.preview(&Request::default()).expect("one is there");
            choice.chosen.latency
        };
        assert_eq!(latency_after(1), None);
        assert!(latency_after(1000) > Some(Duration::from_millis(900)));
    }

    #[test]
    fn retry_budget_gains_one_retry_a_second_up_to_its_cap() {
        let router = router(1);
        let retries_after = |millis| {
            (0..millis).for_each(|_| router.refresh((router.clock)()));
            (0..100).filter(|_| router.may_retry()).count()
        };
        assert_eq!([0, 2_500, 30_000].map(retries_after), [10, 3, 10]);
    }

    #[test]
    fn imbalance_forgets_old_requests_without_being_read() {
        let router = router(3);
        (0..600).for_each(|_| _ = pick(&router, &Request::write("orders")).forget());
        (0..25_000).for_each(|_| router.refresh((router.clock)()));
        assert_eq!(router.metrics().imbalance, 0);
    }
}
