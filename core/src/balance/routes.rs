//! One node's routing table: which nodes may serve a request, and which of them is picked.
//!
//! [`Routes::pick`] is a function of the table, the request, the time, the measurements of a few
//! nodes, and a turn counter. It runs in three steps:
//!
//! 1. **Hard filters** select the group: the owner of the written tables, or the nodes that have
//!    the read tables and are not being drained. They always apply.
//! 2. The counter selects two candidates of the group: the node whose turn it is, and a random
//!    rival. The first gets the request, unless the rival is clearly cheaper. So equal nodes get
//!    equal shares, and the routers do not all rush to one node, as they would if each picked the
//!    best node by load reports that are a second old. If the winner costs far more than the mean,
//!    the adaptive strategy also compares it with the winner of a second pair.
//! 3. **Soft filters** (suspicion, failures, slow start, a busy node) cause a few more draws, then
//!    draws in the next data centre. If those find no node, the soft filters are dropped.
//!
//! Example: nine nodes, and it is n4's turn. It has 3 requests in flight that take 8 ms each; the
//! rival n7 has 1 of 10 ms. The product of (3 + 1) and 8 is larger than that of (1 + 1) and 10: n7
//! gets the request.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::iter::successors;
use core::sync::atomic::{AtomicI32, Ordering::Relaxed};
use core::time::Duration;

use super::choice::{Candidate, Choice, Distance, Verdict, factor, fixed_cost, weights_of};
use super::load::{BUSY, BUSY_FOR, Entry, InFlight, exp2};
use super::offer::CAPACITY_DEFAULT;
use super::request::{NoTarget, Request};
use super::schedule::Schedule;
use super::tables::{Holder, Owner, Tables, serving_holder};
use super::{Snapshot, Target};
use crate::control::{Strategy, Weights};
use crate::fingerprint::scramble;
use crate::id::{Epoch, NodeId, Peer, RoleName, Zone};
use crate::time::Time;
use crate::transport::Priority;

/// A node that joins gets its full share after this time.
const SLOW_START: Duration = Duration::from_secs(30);
const NEVER: Time = Time(u64::MAX);
/// How often candidates are drawn in one data centre before the next one is tried.
const DRAWS: u64 = 8;
/// Up to this many nodes, a linear scan finds the one with the fewest connections.
const SCAN_MAX: usize = 32;
/// A rival is clearly cheaper if its cost is lower by this factor, as 256 times its logarithm.
const MARGIN: i32 = 64;
/// An affinity key moves only to a node that is four times cheaper (256 × log2).
const MOVING_MARGIN: i32 = 512;
/// Nodes whose latency differs from the mean by less than this factor (256 × log2) count as equally
/// fast.
const ALIKE: i32 = 256;

/// Where the routing node is, and where its requests may go beyond that.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Viewpoint {
    /// Its failure domain.
    pub zone: Option<Zone>,
    /// Its data centre, then those that its requests may spill to, in this order. Others come last.
    pub datacenters: Vec<Zone>,
}

/// The routing table of one node. `H` is what the adapter keeps with each target.
#[derive(Debug)]
pub struct Routes<H> {
    snapshot: Arc<Snapshot>,
    viewpoint: Viewpoint,
    strategy: Strategy,
    weights: Weights,
    /// A rival gets the request if its cost is lower by more than this.
    margin: i32,
    /// The fast path applies: no node names tables, and a pick compares only two nodes.
    has_fast_path: bool,
    /// The lowest latency of any node, as 256 times its logarithm. The loads share it.
    fastest: Arc<AtomicI32>,
    began: Time,
    /// When the table last had at most one node, unless it has had three since.
    alone_at: Option<Time>,
    /// One for each target of the snapshot, at the same index.
    pub(super) nodes: Vec<Node<H>>,
    pub(super) any: Group,
    /// The nodes that serve some table.
    databases: Group,
    tables: Arc<Tables>,
    /// One for each set of nodes in `tables`.
    groups: Vec<Group>,
    /// Under [`Strategy::LocalityAware`]: how many nodes each zone of this data centre has.
    senders: BTreeMap<Option<Zone>, u64>,
}

#[derive(Debug)]
pub(super) struct Node<H> {
    pub(super) entry: Arc<Entry<H>>,
    /// When its slow start ends.
    warm_at: Time,
    distance: Distance,
    is_suspected: bool,
}

/// Nodes that may serve the same requests, one tier for each data centre, the local one first.
/// Under [`Strategy::LocalityAware`] its other zones follow as a tier of their own.
type Group = Vec<Schedule>;

const OVERLOADED: NoTarget = NoTarget::Overloaded {
    retry_after: BUSY_FOR,
};

/// A chosen node.
#[derive(Debug)]
pub struct Pick<'a, H> {
    /// If only a role's holder may serve the request: the epoch under which it must still hold the
    /// role.
    pub epoch: Option<Epoch>,
    routes: &'a Routes<H>,
    drawn: Drawn,
    context: PickContext,
}

/// The indices of the compared nodes, the chosen one first; twice the same if it is alone.
type Drawn = [usize; 2];

impl<'a, H> Pick<'a, H> {
    /// The node to send the request to.
    #[must_use]
    #[inline]
    pub fn target(&self) -> &'a Target {
        &self.routes.snapshot.targets()[self.drawn[0]]
    }

    /// How far away it is.
    #[must_use]
    #[inline]
    pub fn distance(&self) -> Distance {
        self.routes.nodes[self.drawn[0]].distance
    }

    /// Counts the request as in flight.
    #[must_use]
    #[inline]
    pub fn begin(&self, now: Time) -> InFlight<H> {
        self.routes.nodes[self.drawn[0]].entry.begin(now)
    }

    /// Explains the choice by the last two candidates that were compared.
    #[must_use]
    pub fn explain(&self) -> Choice {
        let [chosen, rival] = self.drawn;
        let candidate = |index| self.routes.candidate(index, &self.context);
        Choice {
            version: self.routes.snapshot.version,
            turn: self.context.turn,
            strategy: self.routes.strategy,
            chosen: candidate(chosen),
            rival: (rival != chosen && self.routes.margin < i32::MAX).then(|| candidate(rival)),
        }
    }
}

/// The inputs of a choice other than the table.
#[derive(Clone, Copy, Debug)]
struct PickContext {
    now: Time,
    turn: u64,
    priority: Priority,
    tried: Tried,
}

/// The last two nodes that failed to serve a request; twice the same after its first attempt.
pub type Tried = Option<[NodeId; 2]>;

/// How busy a node may be for a request of this priority.
const fn busy_max(priority: Priority) -> u16 {
    match priority {
        Priority::Critical => u16::MAX,
        Priority::High => 975,
        Priority::Normal => 950,
        Priority::Low => BUSY,
    }
}

impl<H> Routes<H> {
    /// The first table of a node.
    #[must_use]
    pub fn new(viewpoint: Viewpoint, now: Time) -> Routes<H> {
        Routes {
            snapshot: Arc::default(),
            viewpoint,
            strategy: Strategy::default(),
            weights: Weights::default(),
            margin: 0,
            has_fast_path: false,
            fastest: Arc::default(),
            began: now,
            alone_at: None,
            nodes: Vec::new(),
            any: Group::default(),
            databases: Group::default(),
            tables: Arc::default(),
            groups: Vec::new(),
            senders: BTreeMap::new(),
        }
    }

    /// Builds the next table, and keeps the measurements of the nodes that remain. `strategy`
    /// overrides the cluster's strategy on this node.
    #[must_use]
    pub fn next(
        &self,
        snapshot: Arc<Snapshot>,
        strategy: Option<Strategy>,
        now: Time,
        host: impl Fn(&Target) -> H,
    ) -> Routes<H> {
        let strategy = strategy.unwrap_or(snapshot.strategy());
        let weights = weights_of(strategy);
        let latencies = self.nodes.iter().map(|it| it.entry.load().latency());
        let fastest = latencies.filter(|latency| *latency > 0).min();
        self.fastest.store(fastest.unwrap_or(0), Relaxed);
        // A router that has just begun cannot tell which nodes are new: none gets a slow start. If
        // it was alone and meets several nodes, then its own node is the new one.
        let alone_at = (self.nodes.len() <= 1).then_some(now).or(self.alone_at);
        let was_alone = alone_at.is_some_and(|at| now.since(at) <= SLOW_START);
        let began = match was_alone && snapshot.targets().len() > 2 {
            true => now,
            false => self.began,
        };
        let warm_at = match now.since(began) > SLOW_START {
            true => now + SLOW_START,
            false => Time::ZERO,
        };
        // The capacity at which a request counts as one. Smaller counts are rounded down, which
        // least connections cannot afford. Larger ones would outweigh the latency.
        let capacities = snapshot.targets().iter().map(|it| it.offer.capacity);
        let largest = capacities.max().unwrap_or(CAPACITY_DEFAULT).max(1);
        let unit = match strategy == Strategy::LeastConnections {
            true => largest,
            false => largest.min(CAPACITY_DEFAULT),
        };
        let mut known = self.peers().zip(&self.nodes).peekable();
        let nodes = snapshot.targets().iter().map(|target| {
            while known.next_if(|(peer, _)| *peer < target.peer).is_some() {}
            let (entry, warm_at) = match known.next_if(|(peer, _)| *peer == target.peer) {
                Some((_, before)) => (Arc::clone(&before.entry), before.warm_at.min(warm_at)),
                None => (Arc::new(Entry::new(host(target), &self.fastest)), warm_at),
            };
            let (distance, is_suspected) = (self.distance(target), target.suspected);
            let slow_path_until = if is_suspected { NEVER } else { warm_at };
            let fixed = fixed_cost(weights, distance);
            let request_weight = 256 * u32::from(unit) / u32::from(target.offer.capacity.max(1));
            (entry.load()).renew(now, weights, fixed, request_weight, slow_path_until);
            Node {
                entry,
                warm_at,
                distance,
                is_suspected,
            }
        });
        let mut routes = Routes {
            strategy,
            weights,
            margin: match strategy {
                Strategy::RoundRobin | Strategy::WeightedRoundRobin => i32::MAX,
                Strategy::LeastConnections | Strategy::LocalityAware => 0,
                Strategy::Adaptive(_) => factor(weights, MARGIN),
            },
            fastest: Arc::clone(&self.fastest),
            nodes: nodes.collect(),
            tables: match Tables::are_same(&self.snapshot, &snapshot) {
                true => Arc::clone(&self.tables),
                false => Arc::new(self.tables.next(&self.snapshot, &snapshot)),
            },
            alone_at: alone_at.filter(|_| snapshot.targets().len() <= 2),
            snapshot,
            ..Routes::new(self.viewpoint.clone(), began)
        };
        if strategy == Strategy::LocalityAware {
            let targets = routes.snapshot.targets().iter();
            for target in targets.filter(|it| self.distance(it) != Distance::Far) {
                *routes.senders.entry(target.zone.clone()).or_default() += 1;
            }
        }
        routes.any = routes.group(now, 0..routes.nodes.len());
        routes.databases = routes.group(
            now,
            (0..routes.nodes.len()).filter(|it| routes.is_database(*it)),
        );
        let sets = routes.tables.sets();
        routes.groups = sets
            .map(|it| routes.group(now, it.iter().copied()))
            .collect();
        let compares_all = |turns| routes.compares_all(turns);
        routes.has_fast_path = routes.tables.is_empty() && !routes.any.iter().any(compares_all);
        routes
    }

    fn distance(&self, target: &Target) -> Distance {
        let Viewpoint { zone, datacenters } = &self.viewpoint;
        if datacenters.first() != target.offer.datacenter.as_ref() {
            Distance::Far
        } else if *zone == target.zone {
            Distance::Zone
        } else {
            Distance::Datacenter
        }
    }

    /// The snapshot that this table was built from.
    #[must_use]
    pub fn snapshot(&self) -> &Arc<Snapshot> {
        &self.snapshot
    }

    /// How requests are distributed.
    #[must_use]
    pub fn strategy(&self) -> Strategy {
        self.strategy
    }

    fn peers(&self) -> impl Iterator<Item = Peer> + '_ {
        self.snapshot.targets().iter().map(|it| it.peer)
    }

    /// How many requests each node was chosen for.
    pub fn chosen(&self) -> impl Iterator<Item = (Peer, u64)> + '_ {
        let counts = self.nodes.iter().map(|it| it.entry.load().chosen());
        self.peers().zip(counts)
    }
}

// ---- Which nodes may serve a request ----

impl<H> Routes<H> {
    /// Groups these nodes by data centre, and omits those that drain.
    fn group(&self, now: Time, indices: impl Iterator<Item = usize>) -> Group {
        let targets = self.snapshot.targets();
        let mut by_datacenter: BTreeMap<(usize, Option<&Zone>), Vec<usize>> = BTreeMap::new();
        let order = &self.viewpoint.datacenters;
        for index in indices {
            let target = &targets[index];
            if target.is_draining() {
                continue;
            }
            let datacenter = target.offer.datacenter.as_ref();
            let rank = match datacenter {
                None if order.is_empty() => Some(0),
                of => order.iter().position(|it| Some(it) == of),
            };
            let key = (rank.unwrap_or(usize::MAX), datacenter);
            by_datacenter.entry(key).or_default().push(index);
        }
        let by_capacity = |indices: &[usize]| Schedule::weighted(indices, |it| self.capacity(it));
        let mut tiers = Vec::new();
        for ((rank, _), mut indices) in by_datacenter {
            if self.strategy == Strategy::RoundRobin {
                tiers.push(Schedule::weighted(&indices, |_| 1));
            } else if self.strategy == Strategy::LocalityAware && rank == 0 {
                tiers.push(self.by_zone(&indices));
                // Other zones have few turns there or none, but come before other data centres.
                indices.retain(|index| targets[*index].zone != self.viewpoint.zone);
                tiers.extend((!indices.is_empty()).then(|| by_capacity(&indices)));
            } else if self.weights.latency > 0 {
                tiers.push(self.by_speed(now, &indices));
            } else {
                tiers.push(by_capacity(&indices));
            }
        }
        if let Strategy::Adaptive(_) = self.strategy {
            for turns in &mut tiers {
                turns.costly = self.mean_cost(turns).saturating_add(2 * self.margin);
            }
        }
        tiers
    }

    fn mean_cost(&self, turns: &Schedule) -> i32 {
        let costs = turns.indices().iter().map(|it| self.cost(*it as usize));
        let mean = costs.map(i64::from).sum::<i64>() / turns.indices().len().max(1) as i64;
        i32::try_from(mean).unwrap_or(i32::MAX)
    }

    fn capacity(&self, index: usize) -> u64 {
        self.snapshot.targets()[index].offer.capacity.max(1).into()
    }

    /// Weights a node by the square root of its speed relative to the mean. The comparison of two
    /// candidates corrects the rest, but cannot help when both are slow.
    fn by_speed(&self, now: Time, indices: &[usize]) -> Schedule {
        let latency = |index: usize| self.nodes[index].entry.load().latency_at(now);
        let known = indices.iter().map(|it| latency(*it)).filter(|it| *it > 0);
        let (sum, count) = known.fold((0, 0), |(sum, count), it| (sum + it, count + 1));
        let mean = sum / i32::max(count, 1);
        Schedule::weighted(indices, |index| {
            let faster = match latency(index) {
                0 => 0,
                latency => (mean - latency).clamp(-1024, 1024),
            };
            let faster = if faster.abs() < ALIKE { 0 } else { faster / 2 };
            // 1024 stands for one.
            (self.capacity(index) * exp2(2560 + faster) / 1024).max(1)
        })
    }

    /// Assumes that every node sends requests. The local zone serves as many of its own as its
    /// share of the capacity allows; the zones that have capacity to spare get the rest.
    ///
    /// Example: zones a and b have two nodes each, and one of b is being drained, but its host
    /// keeps sending requests. b has a third of the capacity for half of the requests, so it serves
    /// two thirds of its own; the rest goes to a.
    fn by_zone(&self, indices: &[usize]) -> Schedule {
        const WHOLE: u64 = 10_000;
        let targets = self.snapshot.targets();
        // For each zone: its capacity, and how many of its nodes send requests.
        let senders = self.senders.iter().map(|(zone, count)| (zone, (0, *count)));
        let mut zones: BTreeMap<&Option<Zone>, (u64, u64)> = senders.collect();
        for &index in indices {
            zones.entry(&targets[index].zone).or_default().0 += self.capacity(index);
        }
        let capacity = zones.values().map(|it| it.0).sum::<u64>().max(1);
        let senders = zones.values().map(|it| it.1).sum::<u64>().max(1);
        let shares = |zone: &Option<Zone>| {
            let (has, sends) = zones.get(zone).copied().unwrap_or_default();
            (has * WHOLE / capacity, sends * WHOLE / senders)
        };
        let spare = |(has, sends): (u64, u64)| has.saturating_sub(sends);
        let all_spare: u64 = zones.keys().map(|zone| spare(shares(zone))).sum();
        let (has, sends) = shares(&self.viewpoint.zone);
        let kept = (has * WHOLE / sends.max(1)).min(WHOLE);
        let turns = Schedule::weighted(indices, |index| {
            let zone = &targets[index].zone;
            let part = if *zone == self.viewpoint.zone {
                kept
            } else {
                (WHOLE - kept) * spare(shares(zone)) / all_spare.max(1)
            };
            part * self.capacity(index) / zones[zone].0.max(1)
        });
        if turns.indices().is_empty() {
            return Schedule::weighted(indices, |_| 1);
        }
        turns
    }

    /// Fails if a request uses a table whose last node is gone.
    fn refuse_lost(&self, request: &Request) -> Result<(), NoTarget> {
        let mut used = request.writes.iter().chain(&request.reads);
        let lost = used.find(|it| self.tables.is_lost(it)).cloned();
        lost.map_or(Ok(()), |table| Err(NoTarget::UnknownTable { table }))
    }

    /// The live holder of a role.
    fn holder(&self, role: &RoleName) -> Result<Holder, NoTarget> {
        let found = self.snapshot.live_holder(role);
        found.ok_or_else(|| NoTarget::NoHolder { role: role.clone() })
    }

    /// The only node that may serve a request, if there is only one.
    fn owner(&self, request: &Request) -> Result<Option<Holder>, NoTarget> {
        if let Some(role) = &request.role {
            return self.holder(role).map(Some);
        }
        if !request.to_owner && request.writes.is_empty() {
            return Ok(None);
        }
        if self.tables.is_empty() {
            // The holder of the only role owns all tables. Without roles, every node does.
            let mut roles = self.snapshot.roles().keys();
            return match (roles.next(), roles.next()) {
                (None, _) => Ok(None),
                (Some(role), None) => self.holder(role).map(Some),
                (Some(_), Some(_)) => Err(NoTarget::SeveralOwners),
            };
        }
        // A table that no node has named belongs to the node that owns all others.
        let mut used = request.writes.iter().chain(&request.reads);
        let unknown = used.find(|name| self.tables.get(name).is_none());
        let owner = self.common_owner(&request.writes, request.to_owner || unknown.is_some())?;
        // Without an owner all known tables are read-only, and no node may take a change.
        owner.map(Some).ok_or_else(|| match unknown {
            Some(name) => NoTarget::UnknownTable { table: name.into() },
            None => NoTarget::ReadOnlyTable {
                table: self.tables.rows.keys().next().cloned().unwrap_or_default(),
            },
        })
    }

    /// The one node that owns the `written` tables, and with `owns_all` every table that has an
    /// owner. Its epoch is the latest of the written tables' roles, or else of all.
    fn common_owner(&self, written: &[String], owns_all: bool) -> Result<Option<Holder>, NoTarget> {
        let named = |name| Some((name, self.tables.get(String::as_str(name))?));
        let others = self.tables.rows.iter().take_while(|_| owns_all);
        let others = others.filter(|(_, table)| table.owner != Owner::Nobody);
        let (mut only, mut of_written): (Option<Holder>, _) = (None, None);
        for (name, table) in written.iter().filter_map(named).chain(others) {
            let owner = match &table.owner {
                Owner::Node(owner) => *owner,
                // A table that only replicas name must not stop the requests for other tables.
                Owner::Missing(role) => serving_holder(role, &self.snapshot)
                    .filter(|_| !written.contains(name))
                    .ok_or_else(|| NoTarget::NoHolder { role: role.clone() })?,
                Owner::Nobody => return Err(NoTarget::ReadOnlyTable { table: name.into() }),
            };
            if only.is_some_and(|(index, _)| index != owner.0) {
                return Err(NoTarget::SeveralOwners);
            }
            only = Some(owner).max(only);
            of_written = written.contains(name).then_some(owner).max(of_written);
        }
        Ok(of_written.or(only))
    }

    fn is_database(&self, index: usize) -> bool {
        !self.snapshot.targets()[index].offer.tables.is_empty()
    }

    fn needs_database(&self, request: &Request) -> bool {
        request.needs_database && !self.tables.is_empty()
    }

    /// Whether a node has all tables that a request reads.
    fn has_all(&self, index: usize, tables: &[String]) -> bool {
        let has = |name: &String| self.snapshot.targets()[index].offer.find(name).is_some();
        self.tables.is_empty() || tables.iter().all(has)
    }
}

// ---- Which of them is picked ----

impl<H> Routes<H> {
    /// Chooses the node for a request. Raise `turn` by one for each call, so that the nodes rotate.
    ///
    /// # Errors
    /// [`NoTarget`] says why there is none.
    #[inline(always)]
    pub fn pick(&self, request: &Request, now: Time, turn: u64) -> Result<Pick<'_, H>, NoTarget> {
        self.pick_excluding(request, now, turn, None, false)
    }

    /// Like [`pick`](Self::pick), for a request that the `tried` nodes have failed to serve. If its
    /// table or key `is_hot`, the owner is a candidate too, unless it alone is the nearest.
    ///
    /// # Errors
    /// [`NoTarget`] says why there is none.
    #[inline(always)]
    pub fn pick_excluding(
        &self,
        request: &Request,
        now: Time,
        turn: u64,
        tried: Tried,
        is_hot: bool,
    ) -> Result<Pick<'_, H>, NoTarget> {
        let context = |tried| PickContext {
            now,
            turn,
            priority: request.priority,
            tried,
        };
        if self.has_fast_path
            && tried.is_none()
            && request.is_for_any()
            && let Some(drawn) = self.pick_fast(now, turn)
        {
            return Ok(self.picked(drawn, None, context(None)));
        }
        self.pick_slow(request, context(tried), is_hot)
    }

    /// The fast path: any node may serve the request, few requests are in flight, no soft filter
    /// applies to either candidate, and one pair is enough.
    #[inline(always)]
    fn pick_fast(&self, now: Time, turn: u64) -> Option<Drawn> {
        let turns = self.any.first()?;
        let [first, rival] = turns.draw(turn);
        let (a, b) = (&self.nodes[first].entry, &self.nodes[rival].entry);
        if a.load().needs_slow_path(now) || b.load().needs_slow_path(now) {
            return None;
        }
        let by_connections = i32::from(self.weights.connections);
        let a = a.fast_path_cost(by_connections)?;
        let b = b.fast_path_cost(by_connections)?;
        let swaps = a - b > self.margin && a - b > self.margin_between(first, rival);
        let (drawn, cost) = match swaps {
            true => ([rival, first], b),
            false => ([first, rival], a),
        };
        (cost <= turns.costly).then_some(drawn)
    }

    /// The slow path: only some nodes may serve the request, or a soft filter may apply.
    #[inline(never)]
    fn pick_slow(
        &self,
        request: &Request,
        context: PickContext,
        is_hot: bool,
    ) -> Result<Pick<'_, H>, NoTarget> {
        if request.role.is_none() && !self.tables.is_empty() {
            self.refuse_lost(request)?;
        }
        if let Some(owner) = self.owner(request)? {
            if request.role.is_some() {
                self.refuse_elsewhere(owner.0, &request.writes)?;
            }
            return self.pick_owner(owner, &request.reads, context);
        }
        let reads = match self.tables.is_empty() {
            true => &[],
            false => request.reads.as_slice(),
        };
        let mut preferred = None;
        let mut all = match self.needs_database(request) {
            true => &self.databases,
            false => &self.any,
        };
        // Backwards, so that the groups of the first table with an owner remain.
        for name in reads.iter().rev() {
            let Some(table) = self.tables.get(name) else {
                // The owner of all named tables also has the others, such as those of the system.
                let owner = match self.common_owner(&[], true) {
                    Err(error @ NoTarget::NoHolder { .. }) => return Err(error),
                    owner => owner.ok().flatten(),
                };
                let owner = owner.ok_or_else(|| NoTarget::UnknownTable { table: name.into() })?;
                return self.pick_owner(owner, reads, context);
            };
            if preferred.is_none() || table.owner != Owner::Nobody {
                all = &self.groups[table.all];
                let spreads = is_hot && self.can_share(all, &table.owner);
                preferred = (!spreads).then_some(&self.groups[table.replicas]);
            }
        }
        let others = if reads.len() > 1 { reads } else { &[] };
        // The owner reads if the replicas lack a table or fail, or are too busy for a hot table.
        let is_failing = |it: &Drawn| self.verdict(it[0], &context) > Verdict::Warming;
        let replica = match preferred.map_or(Ok(None), |it| self.choose(it, others, &context)) {
            Err(_) if is_hot => None,
            replica => replica?,
        };
        let drawn = match replica {
            Some(replica) if !is_failing(&replica) => Some(replica),
            Some(_) | None => self.choose(all, others, &context)?,
        };
        let drawn = drawn.ok_or_else(|| self.why_none(reads))?;
        let verdict = |index| self.verdict(index, &context);
        let is_busy = |index| self.has_all(index, others) && verdict(index) == Verdict::Busy;
        // A failing node is no relief for busy ones: the caller would only wait for its timeout.
        if verdict(drawn[0]) == Verdict::Ejected && all.iter().any(|it| it.rotation(0).any(is_busy))
        {
            return Err(OVERLOADED);
        }
        Ok(self.picked(drawn, None, context))
    }

    /// Whether another node of the group is as near as the owner, which would otherwise get nearly
    /// all reads of a hot table.
    fn can_share(&self, group: &Group, owner: &Owner) -> bool {
        let nearest = group.first().map_or(&[][..], Schedule::indices);
        let distance = |index: usize| self.nodes[index].distance;
        match owner {
            // This strategy also schedules other zones, for the requests that spill.
            Owner::Node((owner, _)) if self.strategy == Strategy::LocalityAware => {
                let mut others = nearest.iter().map(|it| *it as usize);
                others.any(|it| it != *owner && distance(it) <= distance(*owner))
            }
            Owner::Node(_) | Owner::Missing(_) | Owner::Nobody => nearest.len() > 1,
        }
    }

    /// Why no node may read these tables. Any node that has all of them is being drained.
    fn why_none(&self, reads: &[String]) -> NoTarget {
        if (0..self.nodes.len()).any(|index| self.has_all(index, reads)) {
            return NoTarget::Draining;
        }
        match reads.get(1) {
            Some(name) => NoTarget::NotTogether { table: name.into() },
            None => NoTarget::NoNode,
        }
    }

    /// Chooses `peer`, which served earlier requests with the same affinity key, if it is still
    /// eligible, is fit or in its slow start, and the usual pick is not much cheaper. Without the
    /// last condition, the node that returns last from a rolling restart would never get a session.
    /// A key that has spilled to another data centre returns as soon as a local node is fit.
    #[must_use]
    pub fn pick_sticky(
        &self,
        request: &Request,
        now: Time,
        turn: u64,
        peer: Peer,
    ) -> Option<Pick<'_, H>> {
        let index = self.snapshot.index(peer)?;
        if self.snapshot.targets()[index].is_draining()
            || !self.has_all(index, &request.reads)
            || self.needs_database(request) && !self.is_database(index)
        {
            return None;
        }
        // The node may be the owner, which stays fit while the replicas are busy.
        let with_owner = |_| self.pick_excluding(request, now, turn, None, true);
        let another = self.pick(request, now, turn).or_else(with_owner).ok()?;
        if another.epoch.is_some() {
            return None;
        }
        let (context, rival) = (another.context, another.drawn[0]);
        let verdict = self.verdict(index, &context);
        let is_fit = matches!(verdict, Verdict::Fit | Verdict::Warming);
        let rival_verdict = self.verdict(rival, &context);
        let is_far = |index: usize| self.nodes[index].distance == Distance::Far;
        let returns = is_far(index) && !is_far(rival) && rival_verdict == Verdict::Fit;
        // An equal node must not look cheaper just because it has been idle.
        let load = self.nodes[index].entry.load();
        let decay = self.nodes[rival].entry.load().decay(now, load.latency());
        // One request counts for much at a small node, so both costs include one of that size.
        let by_connections = i32::from(self.weights.connections);
        let cost = |it: usize| self.nodes[it].entry.cost_beside(load, by_connections);
        let moves = verdict == rival_verdict
            && !load.is_briefly_silent()
            && cost(index) - cost(rival) - decay > factor(self.weights, MOVING_MARGIN);
        (is_fit && !moves && !returns).then(|| self.picked([index; 2], None, context))
    }

    fn pick_owner(
        &self,
        (index, epoch): Holder,
        reads: &[String],
        context: PickContext,
    ) -> Result<Pick<'_, H>, NoTarget> {
        self.refuse_elsewhere(index, reads)?;
        if self.verdict(index, &context) == Verdict::Busy {
            return Err(OVERLOADED);
        }
        Ok(self.picked([index; 2], Some(epoch), context))
    }

    /// Fails if one of the tables is served by other nodes only.
    fn refuse_elsewhere(&self, index: usize, tables: &[String]) -> Result<(), NoTarget> {
        let offer = &self.snapshot.targets()[index].offer;
        let is_elsewhere =
            |name: &&String| self.tables.get(name).is_some() && offer.find(name).is_none();
        let found = tables.iter().find(is_elsewhere).cloned();
        found.map_or(Ok(()), |table| Err(NoTarget::NotTogether { table }))
    }

    /// Draws from a group until it finds a fit node that also has the `others` tables. `None` if no
    /// node of the group has them.
    fn choose(
        &self,
        group: &Group,
        others: &[String],
        context: &PickContext,
    ) -> Result<Option<Drawn>, NoTarget> {
        let mut fallback = None;
        for turns in group {
            for nth in 0..DRAWS {
                let turn = match nth {
                    0 => context.turn,
                    _ => scramble(context.turn ^ nth << 60),
                };
                let drawn = self.draw(turns, turn, others, context);
                if !self.has_all(drawn[0], others) {
                    continue;
                }
                let verdict = self.verdict(drawn[0], context);
                if verdict == Verdict::Fit {
                    return Ok(Some(drawn));
                }
                if fallback.is_none_or(|(known, _)| verdict < known) {
                    fallback = Some((verdict, drawn));
                }
            }
            // Every draw may have missed the fit nodes, or gone to one that lacks a table.
            let is_fit = |it: &usize| {
                self.has_all(*it, others) && self.verdict(*it, context) == Verdict::Fit
            };
            if let Some(index) = turns.rotation(context.turn).find(is_fit) {
                return Ok(Some([index; 2]));
            }
        }
        // No node is fit. All soft filters are dropped, except the one for busy nodes.
        let indices = group.iter().flat_map(|it| it.rotation(context.turn));
        let able = indices.filter(|it| self.has_all(*it, others));
        let scanned = able.map(|it| (self.verdict(it, context), [it; 2]));
        match fallback.into_iter().chain(scanned).min_by_key(|it| it.0) {
            Some((Verdict::Busy, _)) => Err(OVERLOADED),
            best => Ok(best.map(|(_, drawn)| drawn)),
        }
    }

    fn compares_all(&self, turns: &Schedule) -> bool {
        self.strategy == Strategy::LeastConnections && turns.indices().len() <= SCAN_MAX
    }

    /// The node whose turn it is and a random rival; the rival first if it is cheaper by more than
    /// the margin. If the winner is costly, it is compared with the winner of a second pair.
    fn draw(&self, turns: &Schedule, turn: u64, tables: &[String], context: &PickContext) -> Drawn {
        // A missing table outweighs every verdict, and a verdict outweighs every cost.
        let rank = |index| {
            let lacks = i64::from(!self.has_all(index, tables)) << 40;
            lacks + ((self.verdict(index, context) as i64) << 32) + i64::from(self.cost(index))
        };
        let [first, rival] = turns.draw(turn);
        if self.compares_all(turns) {
            // A node in its slow start has few requests, but takes no turns from older nodes.
            let warm_at = self.nodes[first].warm_at.max(context.now);
            // Ties go to the start of the rotation. If that node is of no use, draw another, or
            // its neighbour would get all its turns.
            let is_usable = |turn: &u64| {
                let index = turns.turn(*turn);
                self.has_all(index, tables) && self.verdict(index, context) == Verdict::Fit
            };
            let starts = successors(Some(turn), |it| Some(scramble(*it)));
            let start = starts.take(2 * DRAWS as usize).find(is_usable);
            let warm = turns
                .rotation(start.unwrap_or(turn))
                .filter(|it| self.nodes[*it].warm_at <= warm_at);
            let least = warm.min_by_key(|index| rank(*index));
            return [least.unwrap_or(first), first];
        }
        let compare = |[first, rival]: Drawn| {
            let margin = self.margin_between(first, rival).into();
            match rank(first) - rank(rival) > margin {
                true => [rival, first],
                false => [first, rival],
            }
        };
        let drawn = compare([first, rival]);
        if self.cost(drawn[0]) <= turns.costly {
            return drawn;
        }
        match compare(turns.draw(scramble(turn))) {
            [other, _] if other != drawn[0] => compare([drawn[0], other]),
            _ => drawn,
        }
    }

    /// By how much the rival must be cheaper to get the turn. Under `LocalityAware` the capacities
    /// decide how much leaves the zone, but a far node that hangs loses its turns.
    #[inline]
    fn margin_between(&self, first: usize, rival: usize) -> i32 {
        if self.strategy != Strategy::LocalityAware {
            return self.margin;
        }
        match self.nodes[rival].distance.cmp(&self.nodes[first].distance) {
            core::cmp::Ordering::Less => factor(self.weights, MOVING_MARGIN),
            core::cmp::Ordering::Equal => self.margin,
            core::cmp::Ordering::Greater => i32::MAX,
        }
    }

    /// What a request costs at a node.
    fn cost(&self, index: usize) -> i32 {
        let by_connections = i32::from(self.weights.connections);
        self.nodes[index].entry.cost(by_connections)
    }

    #[inline]
    fn picked(&self, drawn: Drawn, epoch: Option<Epoch>, context: PickContext) -> Pick<'_, H> {
        Pick {
            epoch,
            routes: self,
            drawn,
            context,
        }
    }

    fn candidate(&self, index: usize, context: &PickContext) -> Candidate {
        let node = &self.nodes[index];
        let own = u32::try_from(node.entry.in_flight()).unwrap_or(u32::MAX);
        let load = node.entry.load();
        let latency = load.latency();
        Candidate {
            node: self.snapshot.targets()[index].peer.node,
            connections: own.saturating_add(load.pending_at(context.now)),
            distance: node.distance,
            verdict: self.verdict(index, context),
            latency: (latency > 0).then(|| Duration::from_nanos(exp2(latency))),
            busy: load.busy(),
        }
    }

    /// The most severe soft filter that applies to a node.
    fn verdict(&self, index: usize, context: &PickContext) -> Verdict {
        let node = &self.nodes[index];
        let is_tried =
            |tried: [NodeId; 2]| tried.contains(&self.snapshot.targets()[index].peer.node);
        let load = node.entry.load();
        if load.is_busier(busy_max(context.priority), context.now) {
            Verdict::Busy
        } else if context.tried.is_some_and(is_tried) {
            Verdict::Tried
        } else if load.is_ejected(context.now) {
            Verdict::Ejected
        } else if node.is_suspected {
            Verdict::Suspected
        } else if node.warm_at > context.now && !is_warm_enough(node.warm_at, context) {
            Verdict::Warming
        } else {
            Verdict::Fit
        }
    }
}

/// In its slow start a node takes a share of its turns that grows linearly, at least a tenth.
#[cold]
fn is_warm_enough(warm_at: Time, context: &PickContext) -> bool {
    let left = warm_at.since(context.now).as_millis();
    // The caller may have read its clock before the node joined.
    let passed = 1000_u128.saturating_sub(left * 1000 / SLOW_START.as_millis());
    u128::from(scramble(!context.turn) % 1000) < passed.max(100)
}
