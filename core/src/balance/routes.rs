//! The routing table as one node asks it: who may do a request, and which of them does it.
//!
//! [`Routes::pick`] is a function of the table, the request, the time, what was measured of a few
//! nodes, and one word. It runs in three steps:
//!
//! 1. **Hard filters** name the group: the owner of what is changed, or the nodes that have what is
//!    read and are not being drained. They never fall.
//! 2. The word names two candidates of the group: the node whose turn it is, and a random rival.
//!    Who is in turn does the request, unless the rival is clearly cheaper. So equal nodes get
//!    equal shares to the request, and no node ever gets what all routers have to give: to take the
//!    best of all by what they said a second ago would send it there.
//! 3. **Soft filters** (suspicion, failures, slow start, a busy node) make it draw again, a few
//!    times, then in the next data centre. When that finds nobody, they fall.
//!
//! Example: nine nodes, and it is n4's turn. It has 3 requests in flight that take 8 ms each; the
//! rival n7 has 1 of 10 ms. The product of (3 + 1) and 8 is larger than that of (1 + 1) and 10: n7
//! does it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::sync::atomic::{AtomicI32, Ordering::Relaxed};
use core::time::Duration;

use super::choice::{Candidate, Choice, Distance, Verdict, factor, fixed_cost, weights_of};
use super::load::{BUSY, BUSY_FOR, Entry, InFlight, exp2};
use super::offer::is_prefix;
use super::request::{NoTarget, Request};
use super::turns::Turns;
use super::{Snapshot, Target};
use crate::control::{Strategy, Weights};
use crate::fingerprint::scramble;
use crate::id::{Epoch, NodeId, Peer, Zone};
use crate::time::Time;
use crate::transport::Priority;

/// A node that joins gets its full share after this time.
const SLOW_START: Duration = Duration::from_secs(30);
/// How often candidates are drawn in one data centre before the next one is tried.
const DRAWS: u64 = 8;
/// Up to this many nodes, a linear scan finds the one with the fewest connections.
const SCAN_MAX: usize = 32;
/// A rival is clearly cheaper if its cost is lower by this factor, as 256 times its logarithm.
const MARGIN: i32 = 64;
/// What belongs together moves only to a node that is cheaper by this factor, given likewise.
const MOVING_MARGIN: i32 = 512;
/// Nodes whose latency differs from the mean by less than this factor take turns alike.
const ALIKE: i32 = 256;

/// Who asks: a node, where it is, and where its requests may go beyond that.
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
    viewpoint: Arc<Viewpoint>,
    strategy: Strategy,
    weights: Weights,
    /// A rival does the request if its cost is lower by more than this.
    margin: i32,
    /// Any node has everything, and not all of them are compared.
    is_quick: bool,
    /// The latency that counts as ordinary, as 256 times its logarithm. The loads share it.
    ordinary: Arc<AtomicI32>,
    began: Time,
    /// Of each target of the snapshot, in its order.
    nodes: Vec<Node<H>>,
    pub(super) any: Group,
    tables: BTreeMap<String, Table>,
}

#[derive(Debug)]
struct Node<H> {
    entry: Arc<Entry<H>>,
    /// When its slow start is over.
    warm_at: Time,
    distance: Distance,
    is_suspected: bool,
}

/// Nodes that may do the same requests, by data centre: the own one first.
#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) tiers: Vec<Turns>,
    /// Some are left out because they are being drained.
    lacks_draining: bool,
}

#[derive(Debug, Default)]
struct Table {
    owner: Owner,
    /// All that have it but its owner.
    replicas: Group,
    /// All that have it.
    all: Group,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Owner {
    /// No role owns it.
    #[default]
    Nobody,
    /// Nobody alive holds the role, or the holder does not have the table.
    Missing(crate::id::RoleName),
    Node(usize, Epoch),
}

/// A chosen node.
#[derive(Debug)]
pub struct Pick<'a, H> {
    /// For a request that only one node may do: the epoch its holder must still hold the role
    /// under.
    pub epoch: Option<Epoch>,
    routes: &'a Routes<H>,
    drawn: Drawn,
    asked: Asked,
}

/// Places of the nodes that were compared, the chosen one first; twice the same if it is alone.
type Drawn = [usize; 2];

impl<'a, H> Pick<'a, H> {
    fn node(&self) -> &'a Node<H> {
        &self.routes.nodes[self.drawn[0]]
    }

    /// Whom to ask.
    #[must_use]
    #[inline]
    pub fn target(&self) -> &'a Target {
        &self.routes.snapshot.targets()[self.drawn[0]]
    }

    /// How far away it is.
    #[must_use]
    #[inline]
    pub fn distance(&self) -> Distance {
        self.node().distance
    }

    /// Counts the request as in flight.
    #[must_use]
    #[inline]
    pub fn begin(&self, now: Time) -> InFlight<H> {
        self.node().entry.begin(now)
    }

    /// Why this one: the candidates follow from the table and the word, and are looked at again.
    #[must_use]
    pub fn explain(&self) -> Choice {
        let [chosen, rival] = self.drawn;
        let look = |place| self.routes.look(place, &self.asked);
        Choice {
            version: self.routes.snapshot.version,
            word: self.asked.word,
            strategy: self.routes.strategy,
            chosen: look(chosen),
            rival: (rival != chosen && self.routes.margin < i32::MAX).then(|| look(rival)),
        }
    }
}

/// What a choice depends on beside the table.
#[derive(Clone, Copy, Debug)]
struct Asked {
    now: Time,
    word: u64,
    priority: Priority,
    /// It has just not done the request.
    tried: Option<NodeId>,
}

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
            viewpoint: Arc::new(viewpoint),
            strategy: Strategy::default(),
            weights: Weights::default(),
            margin: 0,
            is_quick: false,
            ordinary: Arc::default(),
            began: now,
            nodes: Vec::new(),
            any: Group::default(),
            tables: BTreeMap::new(),
        }
    }

    /// The next table: what was measured of the nodes that stay is kept. `strategy` is this node's
    /// own choice; without one, the cluster's counts.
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
        self.ordinary.store(self.mean_latency(), Relaxed);
        let mut known = self.peers().zip(&self.nodes).peekable();
        let nodes = snapshot.targets().iter().map(|target| {
            while known.next_if(|(peer, _)| *peer < target.peer).is_some() {}
            let before = known.next_if(|(peer, _)| *peer == target.peer);
            self.node(target, before.map(|it| it.1), now, weights, &host)
        });
        let nodes = nodes.collect();
        let mut routes = Routes {
            viewpoint: Arc::clone(&self.viewpoint),
            strategy,
            weights,
            margin: match strategy {
                Strategy::RoundRobin | Strategy::WeightedRoundRobin => i32::MAX,
                Strategy::LeastConnections | Strategy::LocalityAware => 0,
                Strategy::Adaptive(_) => factor(weights, MARGIN),
            },
            is_quick: false,
            ordinary: Arc::clone(&self.ordinary),
            began: self.began,
            nodes,
            any: Group::default(),
            tables: BTreeMap::new(),
            snapshot,
        };
        routes.any = routes.group(0..routes.nodes.len());
        routes.tables = routes.index_tables();
        let compares_all = |turns| routes.compares_all(turns);
        routes.is_quick = routes.tables.is_empty() && !routes.any.tiers.iter().any(compares_all);
        routes
    }

    fn node(
        &self,
        target: &Target,
        before: Option<&Node<H>>,
        now: Time,
        weights: Weights,
        host: &impl Fn(&Target) -> H,
    ) -> Node<H> {
        let distance = self.distance(target);
        // Of those that a router meets when it begins itself, none is known to be new.
        let warm_at = match before {
            Some(before) => before.warm_at,
            None if now.since(self.began) > SLOW_START => now + SLOW_START,
            None => Time::ZERO,
        };
        let entry = before.map_or_else(
            || Arc::new(Entry::new(host(target), &self.ordinary)),
            |it| Arc::clone(&it.entry),
        );
        let careful_until = if target.suspected {
            Time(u64::MAX)
        } else {
            warm_at
        };
        let cost = (fixed_cost(weights, distance), target.offer.capacity);
        entry.renew(now, weights, cost, careful_until);
        Node {
            entry,
            warm_at,
            distance,
            is_suspected: target.suspected,
        }
    }

    /// Of the nodes whose latency is known, as 256 times its logarithm; 0 if none is.
    fn mean_latency(&self) -> i32 {
        let latencies = self.nodes.iter().map(|it| it.entry.latency());
        let known = latencies.filter(|latency| *latency > 0);
        let (sum, count) = known.fold((0, 0), |(sum, count), it| (sum + i64::from(it), count + 1));
        i32::try_from(sum / count.max(1)).unwrap_or(0)
    }

    fn distance(&self, target: &Target) -> Distance {
        let Viewpoint { zone, datacenters } = &*self.viewpoint;
        if datacenters.first() != target.offer.datacenter.as_ref() {
            Distance::Far
        } else if *zone == target.zone {
            Distance::Zone
        } else {
            Distance::Datacenter
        }
    }

    /// The facts that this table was made of.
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

    /// Of each node, how many requests it was chosen for.
    pub fn chosen(&self) -> impl Iterator<Item = (Peer, u64)> + '_ {
        let counts = self.nodes.iter().map(|it| it.entry.chosen());
        self.peers().zip(counts)
    }

    /// Of each node, how many requests of this router are in flight there.
    pub fn in_flight(&self) -> impl Iterator<Item = (Peer, usize)> + '_ {
        let counts = self.nodes.iter().map(|it| it.entry.in_flight());
        self.peers().zip(counts)
    }

    /// Begins a request at this very node.
    #[cfg(test)]
    pub(super) fn begin_at(&self, peer: Peer, now: Time) -> InFlight<H> {
        let place = self.snapshot.place(peer).expect("it is alive");
        self.nodes[place].entry.begin(now)
    }
}

// ---- Who may do what ----

impl<H> Routes<H> {
    /// Those of the places that are not being drained, by data centre.
    fn group(&self, places: impl Iterator<Item = usize>) -> Group {
        let targets = self.snapshot.targets();
        let mut by_datacenter: BTreeMap<(usize, Option<&Zone>), Vec<usize>> = BTreeMap::new();
        let mut lacks_draining = false;
        let order = &self.viewpoint.datacenters;
        for place in places {
            let Some(target) = targets.get(place) else {
                continue;
            };
            if target.is_draining() {
                lacks_draining = true;
                continue;
            }
            let datacenter = target.offer.datacenter.as_ref();
            let rank = match datacenter {
                None if order.is_empty() => Some(0),
                of => order.iter().position(|it| Some(it) == of),
            };
            let key = (rank.unwrap_or(usize::MAX), datacenter);
            by_datacenter.entry(key).or_default().push(place);
        }
        let tiers = by_datacenter
            .into_iter()
            .map(|((rank, _), places)| match self.strategy {
                Strategy::RoundRobin => Turns::new(places.into_iter().map(|place| (place, 1))),
                Strategy::LocalityAware if rank == 0 => self.by_zone(&places),
                Strategy::Adaptive(_) => self.by_speed(&places),
                Strategy::LocalityAware
                | Strategy::WeightedRoundRobin
                | Strategy::LeastConnections => {
                    let capacity = |place: usize| u32::from(targets[place].offer.capacity);
                    Turns::new(places.into_iter().map(|place| (place, capacity(place))))
                }
            });
        Group {
            tiers: tiers.collect(),
            lacks_draining,
        }
    }

    /// A node that is much faster than the others takes more turns, and a much slower one fewer: by
    /// the root of the difference, since what is left is seen when candidates are compared. Among
    /// nodes of which half are ten times slower, most candidates would otherwise be slow ones.
    fn by_speed(&self, places: &[usize]) -> Turns {
        let ordinary = self.ordinary.load(Relaxed);
        let weight = |place: &usize| {
            let faster = match self.nodes[*place].entry.latency() {
                0 => 0,
                latency => (ordinary - latency).clamp(-1024, 1024),
            };
            let faster = if faster.abs() < ALIKE { 0 } else { faster / 2 };
            // 1024 stands for one.
            let times = exp2(2560 + faster);
            let capacity = u64::from(self.snapshot.targets()[*place].offer.capacity);
            u32::try_from(capacity * times / 1024)
                .unwrap_or(u32::MAX)
                .max(1)
        };
        Turns::new(places.iter().map(|place| (*place, weight(place))))
    }

    /// Every node of a zone sends its requests. The own zone does as much of them as its share of
    /// the capacity allows; the zones that have capacity to spare get the rest.
    ///
    /// Example: zones a and b have two nodes each, and one of b is being drained, but its host goes
    /// on sending requests. b has a third of the capacity for half of the requests, so it does two
    /// thirds of its own; the rest goes to a.
    fn by_zone(&self, places: &[usize]) -> Turns {
        const WHOLE: u64 = 10_000;
        let targets = self.snapshot.targets();
        let own = self.viewpoint.datacenters.first();
        let senders = targets
            .iter()
            .filter(|it| it.offer.datacenter.as_ref() == own);
        // Of each zone: its capacity, and how many nodes send there.
        let mut zones: BTreeMap<Option<&Zone>, (u64, u64)> = BTreeMap::new();
        let (mut capacity, mut sending) = (0, 0);
        for target in senders {
            zones.entry(target.zone.as_ref()).or_default().1 += 1;
            sending += 1;
        }
        for target in places.iter().map(|place| &targets[*place]) {
            zones.entry(target.zone.as_ref()).or_default().0 += u64::from(target.offer.capacity);
            capacity += u64::from(target.offer.capacity);
        }
        let (capacity, sending) = (capacity.max(1), sending.max(1));
        let share = |of: u64, all: u64| of * WHOLE / all;
        let spare =
            |(has, sends): (u64, u64)| share(has, capacity).saturating_sub(share(sends, sending));
        let home = zones
            .get(&self.viewpoint.zone.as_ref())
            .copied()
            .unwrap_or_default();
        let (has, sends) = (share(home.0, capacity), share(home.1, sending).max(1));
        let kept = (has * WHOLE / sends).min(WHOLE);
        let all_spare: u64 = zones.values().copied().map(spare).sum();
        let weight = |place: usize| {
            let target = &targets[place];
            let zone = zones
                .get(&target.zone.as_ref())
                .copied()
                .unwrap_or_default();
            let part = if target.zone == self.viewpoint.zone {
                kept
            } else {
                (WHOLE - kept) * spare(zone) / all_spare.max(1)
            };
            let weight = part * u64::from(target.offer.capacity) / zone.0.max(1);
            u32::try_from(weight).unwrap_or(u32::MAX)
        };
        let turns = Turns::new(places.iter().map(|place| (*place, weight(*place))));
        if turns.places().is_empty() {
            return Turns::new(places.iter().map(|place| (*place, 1)));
        }
        turns
    }

    /// Who has which table. A name that ends in `*` has a row of its own: for tables that no other
    /// row names.
    fn index_tables(&self) -> BTreeMap<String, Table> {
        let targets = self.snapshot.targets();
        let names = targets.iter().flat_map(|target| target.offer.tables.keys());
        let mut rows: BTreeMap<&str, BTreeSet<usize>> =
            names.map(|name| (name.as_str(), BTreeSet::new())).collect();
        // From the offers to the rows: to ask each offer for each row would take quadratic time.
        for (place, target) in targets.iter().enumerate() {
            for name in target.offer.tables.keys() {
                let first = name.strip_suffix('*').unwrap_or(name);
                let fitting = rows.range_mut(first..);
                let fitting = fitting.take_while(|(row, _)| *row == name || is_prefix(name, row));
                fitting.for_each(|(_, places)| _ = places.insert(place));
            }
        }
        let table = |name: &str, places: BTreeSet<usize>| {
            let having = places.into_iter().filter_map(|place| {
                let role = targets[place].offer.find(name)?;
                Some((place, role))
            });
            let having: Vec<_> = having.collect();
            let held = having.iter().filter_map(|(place, role)| {
                let (holder, epoch) = self.snapshot.holder((*role)?)?;
                (holder == targets[*place].peer).then_some((epoch, *place))
            });
            let owner = match held.max() {
                Some((epoch, place)) => Owner::Node(place, epoch),
                None => match having.iter().find_map(|(_, role)| *role) {
                    Some(role) => Owner::Missing(role.clone()),
                    None => Owner::Nobody,
                },
            };
            let places = having.iter().map(|(place, _)| *place);
            let is_replica = |place: &usize| !matches!(owner, Owner::Node(it, _) if it == *place);
            Table {
                replicas: self.group(places.clone().filter(is_replica)),
                all: self.group(places),
                owner,
            }
        };
        rows.into_iter()
            .map(|(name, places)| (name.into(), table(name, places)))
            .collect()
    }

    fn table(&self, name: &str) -> Option<&Table> {
        self.tables.get(name).or_else(|| {
            let fitting = self.tables.iter().filter(|(it, _)| is_prefix(it, name));
            fitting.max_by_key(|(it, _)| it.len()).map(|it| it.1)
        })
    }

    /// The only node that may do a request, if there is only one. A table that nobody has named is
    /// with the node that owns all others.
    fn owner(&self, request: &Request) -> Result<Option<(usize, Epoch)>, NoTarget> {
        if let Some(role) = &request.role {
            let held = self.snapshot.holder(role);
            let placed = held.and_then(|(peer, epoch)| Some((self.snapshot.place(peer)?, epoch)));
            let missing = || NoTarget::NoHolder { role: role.clone() };
            return placed.map(Some).ok_or_else(missing);
        }
        if !request.to_owner && request.writes.is_empty() {
            return Ok(None);
        }
        if self.tables.is_empty() {
            return self.owner_of_roles();
        }
        let written = request
            .writes
            .iter()
            .map(|name| (name.as_str(), self.table(name)));
        let written: Vec<_> = written.collect();
        let mut named = request.writes.iter().chain(&request.reads);
        let is_named = named.all(|name| self.table(name).is_some());
        let every = self
            .tables
            .iter()
            .map(|(name, table)| (name.as_str(), Some(table)));
        let every = every.filter(|(_, table)| {
            // What nobody may change asks for no owner.
            let is_owned = table.is_some_and(|it| it.owner != Owner::Nobody);
            is_owned && (request.to_owner || !is_named)
        });
        let mut only = None;
        for (name, table) in written.into_iter().chain(every) {
            let Some(table) = table else {
                continue;
            };
            let owner = match &table.owner {
                Owner::Node(place, epoch) => (*place, *epoch),
                Owner::Missing(role) => return Err(NoTarget::NoHolder { role: role.clone() }),
                Owner::Nobody => return Err(NoTarget::ReadOnlyTable { table: name.into() }),
            };
            if only.is_some_and(|(place, _)| place != owner.0) {
                return Err(NoTarget::SeveralOwners);
            }
            only = Some(owner).max(only);
        }
        Ok(only)
    }

    /// Where nobody has named tables, the holder of the only role owns them all; without roles,
    /// every node does.
    fn owner_of_roles(&self) -> Result<Option<(usize, Epoch)>, NoTarget> {
        let mut roles = self.snapshot.roles().iter();
        let Some((role, _)) = roles.next() else {
            return Ok(None);
        };
        if roles.next().is_some() {
            return Err(NoTarget::SeveralOwners);
        }
        self.owner(&Request::to_role(role.clone()))
    }

    /// Whether a target has all that a request reads.
    fn has_all(&self, target: &Target, tables: &[String]) -> bool {
        self.tables.is_empty() || tables.iter().all(|name| target.offer.find(name).is_some())
    }
}

// ---- Which of them does it ----

impl<H> Routes<H> {
    /// Chooses the node for a request.
    ///
    /// # Errors
    /// [`NoTarget`] says why there is none.
    #[inline(always)]
    pub fn pick(&self, request: &Request, now: Time, word: u64) -> Result<Pick<'_, H>, NoTarget> {
        self.pick_another(request, now, word, None, false)
    }

    /// The same, for a request that `tried` has just not done. If many ask for the same (`is_hot`),
    /// all nodes that have it take part, however far away they are.
    ///
    /// # Errors
    /// [`NoTarget`] says why there is none.
    #[inline(always)]
    pub fn pick_another(
        &self,
        request: &Request,
        now: Time,
        word: u64,
        tried: Option<NodeId>,
        is_hot: bool,
    ) -> Result<Pick<'_, H>, NoTarget> {
        let asked = |tried| Asked {
            now,
            word,
            priority: request.priority,
            tried,
        };
        if self.is_quick
            && tried.is_none()
            && request.is_for_any()
            && let Some(drawn) = self.pick_quickly(now, word)
        {
            return Ok(self.picked(drawn, None, asked(None)));
        }
        self.pick_with_care(request, asked(tried), is_hot)
    }

    /// The choice as it mostly is: any node may do the request, few requests are in flight, and
    /// nothing speaks against the cheaper node.
    #[inline(always)]
    fn pick_quickly(&self, now: Time, word: u64) -> Option<Drawn> {
        let [first, rival] = self.any.tiers.first()?.draw(word);
        let (a, b) = (&self.nodes[first].entry, &self.nodes[rival].entry);
        if a.needs_care(now) || b.needs_care(now) {
            return None;
        }
        let by_connections = i32::from(self.weights.connections);
        let (a, b) = (a.quick_cost(by_connections)?, b.quick_cost(by_connections)?);
        let is_cheaper = a - b > self.margin;
        Some(if is_cheaper {
            [rival, first]
        } else {
            [first, rival]
        })
    }

    /// Only some may do the request, or something speaks against those that were looked at.
    #[inline(never)]
    fn pick_with_care(
        &self,
        request: &Request,
        asked: Asked,
        is_hot: bool,
    ) -> Result<Pick<'_, H>, NoTarget> {
        if let Some((place, epoch)) = self.owner(request)? {
            return self.pick_owner(request, asked, place, epoch);
        }
        if self.tables.is_empty() {
            return self.choose(&self.any, asked, &[]);
        }
        let mut group = &self.any;
        for table in request.reads.iter().rev() {
            let Some(readers) = self.readers(table, is_hot) else {
                return self.pick_for_unnamed(request, asked, table);
            };
            group = readers;
        }
        self.choose(group, asked, request.reads.get(1..).unwrap_or_default())
    }

    /// Who reads a table, if somebody has named it.
    #[inline]
    fn readers(&self, table: &str, is_hot: bool) -> Option<&Group> {
        let table = self.table(table)?;
        let is_alone = table.replicas.tiers.is_empty();
        Some(if is_hot || is_alone {
            &table.all
        } else {
            &table.replicas
        })
    }

    /// Who owns everything there is also has the tables that nobody has named, such as those of the
    /// system.
    fn pick_for_unnamed(
        &self,
        request: &Request,
        asked: Asked,
        table: &str,
    ) -> Result<Pick<'_, H>, NoTarget> {
        let mut everything = Request {
            to_owner: true,
            ..Request::default()
        };
        match self.owner(&everything) {
            Ok(Some((place, epoch))) => {
                everything.priority = request.priority;
                self.pick_owner(&everything, asked, place, epoch)
            }
            Ok(None) | Err(_) => Err(NoTarget::UnknownTable {
                table: table.into(),
            }),
        }
    }

    /// Chooses the node that has done the earlier requests of the same affinity, if it still may,
    /// nothing speaks against it, and the choice of another one would not be cheaper by far: after
    /// a rolling restart the node that came back last would otherwise never get a session.
    #[must_use]
    pub fn pick_again(
        &self,
        request: &Request,
        now: Time,
        word: u64,
        peer: Peer,
    ) -> Option<Pick<'_, H>> {
        let place = self.snapshot.place(peer)?;
        let target = self.snapshot.targets().get(place)?;
        if target.is_draining() || !self.has_all(target, &request.reads) {
            return None;
        }
        let another = self.pick(request, now, word).ok()?;
        if another.epoch.is_some() {
            return None;
        }
        let (asked, rival) = (another.asked, another.drawn[0]);
        let verdict = self.judge(place, &asked);
        let is_fit = matches!(verdict, Verdict::Fit | Verdict::Warming);
        let moves = verdict == self.judge(rival, &asked)
            && self.cost(place) - self.cost(rival) > factor(self.weights, MOVING_MARGIN);
        (is_fit && !moves).then(|| self.picked([place; 2], None, asked))
    }

    fn pick_owner(
        &self,
        request: &Request,
        asked: Asked,
        place: usize,
        epoch: Epoch,
    ) -> Result<Pick<'_, H>, NoTarget> {
        let Some(target) = self.snapshot.targets().get(place) else {
            return Err(NoTarget::NoNode);
        };
        let is_elsewhere =
            |name: &&String| self.table(name).is_some() && target.offer.find(name).is_none();
        if let Some(table) = request.reads.iter().find(is_elsewhere).cloned() {
            return Err(NoTarget::NotTogether { table });
        }
        if self.judge(place, &asked) == Verdict::Busy {
            let retry_after = BUSY_FOR;
            return Err(NoTarget::Overloaded { retry_after });
        }
        Ok(self.picked([place; 2], Some(epoch), asked))
    }

    fn choose(
        &self,
        group: &Group,
        asked: Asked,
        others: &[String],
    ) -> Result<Pick<'_, H>, NoTarget> {
        // A verdict outweighs every cost.
        let rank = |place| ((self.judge(place, &asked) as i64) << 32) + i64::from(self.cost(place));
        let mut fallback = None;
        for turns in &group.tiers {
            for nth in 0..DRAWS {
                let word = match nth {
                    0 => asked.word,
                    _ => scramble(asked.word ^ nth << 60),
                };
                let drawn = self.draw(turns, word, rank);
                if !others.is_empty() && !self.has_all(&self.snapshot.targets()[drawn[0]], others) {
                    continue;
                }
                let verdict = self.judge(drawn[0], &asked);
                if verdict == Verdict::Fit {
                    return Ok(self.picked(drawn, None, asked));
                }
                if fallback.is_none_or(|(known, _)| verdict < known) {
                    fallback = Some((verdict, drawn));
                }
            }
        }
        match fallback {
            // The soft filters fall, but for this one.
            Some((verdict, drawn)) if verdict != Verdict::Busy => {
                Ok(self.picked(drawn, None, asked))
            }
            _ => self.choose_by_scan(group, asked, others),
        }
    }

    /// The draws found only busy nodes, or none that has all tables. That must not be chance.
    fn choose_by_scan(
        &self,
        group: &Group,
        asked: Asked,
        others: &[String],
    ) -> Result<Pick<'_, H>, NoTarget> {
        let targets = self.snapshot.targets();
        let places = group.tiers.iter().flat_map(|turns| from(turns, asked.word));
        let mut having = places
            .filter(|place| self.has_all(&targets[*place], others))
            .peekable();
        let is_busy = having.peek().is_some();
        if let Some(place) = having.find(|place| self.judge(*place, &asked) != Verdict::Busy) {
            return Ok(self.picked([place; 2], None, asked));
        }
        if is_busy {
            let retry_after = BUSY_FOR;
            return Err(NoTarget::Overloaded { retry_after });
        }
        Err(match others.first() {
            _ if group.lacks_draining => NoTarget::Draining,
            Some(table) => NoTarget::NotTogether {
                table: table.clone(),
            },
            None => NoTarget::NoNode,
        })
    }

    fn compares_all(&self, turns: &Turns) -> bool {
        self.strategy == Strategy::LeastConnections && turns.places().len() <= SCAN_MAX
    }

    /// The node whose turn it is and a random rival; the rival first if it is cheaper by more than
    /// the margin.
    fn draw(&self, turns: &Turns, word: u64, rank: impl Fn(usize) -> i64) -> Drawn {
        let [first, rival] = turns.draw(word);
        if self.compares_all(turns) {
            let least = from(turns, word).min_by_key(|place| rank(*place));
            return [least.unwrap_or(first), first];
        }
        if rank(first) - rank(rival) > self.margin.into() {
            [rival, first]
        } else {
            [first, rival]
        }
    }

    /// What a request costs at a node.
    fn cost(&self, place: usize) -> i32 {
        let by_connections = i32::from(self.weights.connections);
        self.nodes[place].entry.cost(by_connections)
    }

    #[inline]
    fn picked(&self, drawn: Drawn, epoch: Option<Epoch>, asked: Asked) -> Pick<'_, H> {
        Pick {
            epoch,
            routes: self,
            drawn,
            asked,
        }
    }

    fn look(&self, place: usize, asked: &Asked) -> Candidate {
        let node = &self.nodes[place];
        let own = u32::try_from(node.entry.in_flight()).unwrap_or(u32::MAX);
        let latency = node.entry.latency();
        Candidate {
            node: self.snapshot.targets()[place].peer.node,
            connections: own.saturating_add(node.entry.pending(asked.now)),
            distance: node.distance,
            verdict: self.judge(place, asked),
            latency: (latency > 0).then(|| Duration::from_nanos(exp2(latency))),
            busy: node.entry.busy(),
        }
    }

    /// What speaks against a node.
    fn judge(&self, place: usize, asked: &Asked) -> Verdict {
        let node = &self.nodes[place];
        let busy_max = busy_max(asked.priority);
        if node.entry.is_busier(busy_max, asked.now) {
            Verdict::Busy
        } else if asked
            .tried
            .is_some_and(|tried| self.snapshot.targets()[place].peer.node == tried)
        {
            Verdict::Tried
        } else if node.entry.is_ejected(asked.now) {
            Verdict::Ejected
        } else if node.is_suspected {
            Verdict::Suspected
        } else if node.warm_at > asked.now && !node.is_warm_enough(asked) {
            Verdict::Warming
        } else {
            Verdict::Fit
        }
    }
}

/// Each node once, from the one whose turn it is.
fn from(turns: &Turns, word: u64) -> impl Iterator<Item = usize> + '_ {
    let (places, turn) = (turns.places(), turns.turn(word) as u32);
    let start = places.partition_point(|place| *place < turn);
    let order = places[start..].iter().chain(&places[..start]);
    order.map(|place| *place as usize)
}

impl<H> Node<H> {
    /// In its slow start a node takes as many of its turns as time has passed, and at least a
    /// tenth.
    #[cold]
    fn is_warm_enough(&self, asked: &Asked) -> bool {
        let left = self.warm_at.since(asked.now).as_millis();
        // The caller may have read its clock before the node joined.
        let passed = 1000_u128.saturating_sub(left * 1000 / SLOW_START.as_millis());
        u128::from(scramble(!asked.word) % 1000) < passed.max(100)
    }
}
