//! The network between the nodes: which directed links are open, their latency, and the connections
//! over them.
//!
//! The model is TCP as a process sees it. Bytes arrive in order or not at all; a lost segment
//! delays all later ones; a cut link holds them until it heals or an end gives up. A process that
//! dies closes its ends, but the peers learn that only over an open link, so behind a cut their
//! ends stay half-open.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use quorate_core::id::LinkId;
use quorate_core::seed::Random;
use quorate_core::transport::Link;

use crate::plan::{Change, Quality};

/// The retransmission timeout.
const RETRANSMIT_NS: u64 = 200_000_000;

/// A set of directed links, with one bit for each ordered pair of nodes.
#[derive(Clone, Debug)]
struct LinkSet {
    nodes: usize,
    bits: Vec<u64>,
}

impl LinkSet {
    fn empty(nodes: usize) -> LinkSet {
        let bits = vec![0; (nodes * nodes).div_ceil(64)];
        LinkSet { nodes, bits }
    }

    fn contains(&self, (from, to): (usize, usize)) -> bool {
        let pair = from * self.nodes + to;
        self.bits[pair / 64] & (1 << (pair % 64)) != 0
    }

    fn set(&mut self, (from, to): (usize, usize), is_member: bool) {
        let pair = from * self.nodes + to;
        match is_member {
            true => self.bits[pair / 64] |= 1 << (pair % 64),
            false => self.bits[pair / 64] &= !(1 << (pair % 64)),
        }
    }
}

/// The state and quality of every directed link.
#[derive(Clone, Debug)]
pub struct Network {
    /// The links that each timed fault has cut, by its index; `None` for those without an end.
    cuts: BTreeMap<(Option<usize>, Firewall), LinkSet>,
    /// Their union, which each segment is checked against.
    cut: LinkSet,
    changes: u64,
    base: Quality,
    /// Overrides of the base quality; later ones win. Usually empty, which is the fast path.
    layers: Vec<Layer>,
    /// The stalled links, each with the indices of the faults that stall it.
    stalled: BTreeSet<(usize, usize, usize)>,
    /// Until when each link with a bandwidth limit is busy, and under which limit.
    busy: BTreeMap<(usize, usize), (u64, u64)>,
    /// Draws latencies and losses.
    pub random: Random,
}

/// What a cut link does with a dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Firewall {
    Drops,
    Rejects,
}

/// An override of the quality of some links.
#[derive(Clone, Debug)]
struct Layer {
    /// The fault that it belongs to; `None` for a link profile, which is permanent.
    fault: Option<usize>,
    links: LinkSet,
    change: Change,
}

impl Network {
    /// Creates a network in which all links are open.
    #[must_use]
    pub fn new(nodes: usize, base: Quality, random: Random) -> Network {
        Network {
            cut: LinkSet::empty(nodes),
            changes: 0,
            cuts: BTreeMap::new(),
            base,
            layers: Vec::new(),
            stalled: BTreeSet::new(),
            busy: BTreeMap::new(),
            random,
        }
    }

    /// Whether the directed link between two nodes is cut.
    #[must_use]
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut.contains((from, to))
    }

    /// Whether neither direction between two nodes is cut.
    #[must_use]
    pub fn connects(&self, one: usize, other: usize) -> bool {
        !self.is_cut(one, other) && !self.is_cut(other, one)
    }

    /// Cuts one directed link, indefinitely or until a fault ends. A node always reaches itself.
    pub fn close(&mut self, from: usize, to: usize, until: Option<usize>) {
        self.add_cut(from, to, until, Firewall::Drops);
    }

    /// Cuts one directed link as [`Network::close`] does, and refuses the dials over it.
    pub fn reject(&mut self, from: usize, to: usize, until: Option<usize>) {
        self.add_cut(from, to, until, Firewall::Rejects);
    }

    fn add_cut(&mut self, from: usize, to: usize, until: Option<usize>, firewall: Firewall) {
        if from == to {
            return;
        }
        self.changes += 1;
        self.cut.set((from, to), true);
        let empty = || LinkSet::empty(self.cut.nodes);
        let links = self.cuts.entry((until, firewall)).or_insert_with(empty);
        links.set((from, to), true);
    }

    /// Whether a firewall refuses the dials from one node to another.
    #[must_use]
    pub fn rejects(&self, from: usize, to: usize) -> bool {
        let mut cuts = self.cuts.iter();
        cuts.any(|((_, it), links)| *it == Firewall::Rejects && links.contains((from, to)))
    }

    /// Opens one directed link.
    pub fn open(&mut self, from: usize, to: usize) {
        self.changes += 1;
        for links in self.cuts.values_mut().chain([&mut self.cut]) {
            links.set((from, to), false);
        }
        self.stalled.retain(|it| (it.0, it.1) != (from, to));
    }

    /// Opens every link.
    pub fn open_all(&mut self) {
        self.end_cuts();
        self.stalled.clear();
    }

    /// Ends all cuts. Stalled links stay stalled.
    pub fn end_cuts(&mut self) {
        self.changes += 1;
        self.cut.bits.fill(0);
        self.cuts.clear();
    }

    /// Ends a fault: opens the links that no other fault cuts, and undoes its other effects.
    pub fn end(&mut self, fault: usize) {
        let ended = self.cuts.extract_if(.., |(by, _), _| *by == Some(fault));
        if ended.count() > 0 {
            self.changes += 1;
            for (at, bits) in self.cut.bits.iter_mut().enumerate() {
                *bits = self.cuts.values().fold(0, |all, it| all | it.bits[at]);
            }
        }
        self.layers.retain(|layer| layer.fault != Some(fault));
        self.stalled.retain(|(.., by)| *by != fault);
    }

    /// Stalls a link until a fault ends.
    pub fn stall(&mut self, from: usize, to: usize, fault: usize) {
        self.stalled.insert((from, to, fault));
    }

    /// Whether a link holds back all segments.
    #[must_use]
    pub fn is_stalled(&self, from: usize, to: usize) -> bool {
        let faults = (from, to, 0)..=(from, to, usize::MAX);
        !self.stalled.is_empty() && self.stalled.range(faults).next().is_some()
    }

    /// How often links were cut or opened.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Overrides the quality of some links, or of all. Without a fault the change is permanent.
    pub fn change(
        &mut self,
        fault: Option<usize>,
        pairs: Option<BTreeSet<(usize, usize)>>,
        change: Change,
    ) {
        let mut links = LinkSet::empty(self.cut.nodes);
        match pairs {
            Some(pairs) => pairs.iter().for_each(|it| links.set(*it, true)),
            None => links.bits.fill(u64::MAX),
        }
        self.layers.push(Layer {
            fault,
            links,
            change,
        });
    }

    /// Undoes the quality changes that faults made to some links, or to all.
    pub fn calm(&mut self, pairs: Option<&BTreeSet<(usize, usize)>>) {
        let Some(pairs) = pairs else {
            self.layers.retain(|layer| layer.fault.is_none());
            return;
        };
        for layer in self.layers.iter_mut().filter(|it| it.fault.is_some()) {
            pairs.iter().for_each(|it| layer.links.set(*it, false));
        }
    }

    /// Empties the queues of the links whose bandwidth has grown, and returns those links.
    pub fn take_widened(&mut self) -> BTreeSet<(usize, usize)> {
        let mut busy = std::mem::take(&mut self.busy);
        let mut widened = BTreeSet::new();
        busy.retain(|&(from, to), (_, limit)| {
            // 0 is no limit.
            let stays = (1..=*limit).contains(&self.quality(from, to).bandwidth);
            widened.extend((!stays).then_some((from, to)));
            stays
        });
        self.busy = busy;
        widened
    }

    /// The present properties of a link.
    pub fn quality(&self, from: usize, to: usize) -> Quality {
        let is_here = |layer: &&Layer| layer.links.contains((from, to));
        let here = self.layers.iter().filter(is_here);
        here.fold(self.base, |quality, layer| quality.with(&layer.change))
    }

    /// Whether any of these hops is cut or stalled.
    pub fn is_blocked(&self, hops: Hops) -> bool {
        hops.any(|(from, to)| self.is_cut(from, to) || self.is_stalled(from, to))
    }

    /// When a segment that is sent now over these hops arrives.
    pub fn arrival_over(&mut self, now: u64, hops: Hops, bytes: usize) -> u64 {
        let at = self.arrival(now, hops.first, bytes);
        hops.second.map_or(at, |hop| self.arrival(at, hop, bytes))
    }

    /// When a segment of this many bytes that is sent now arrives.
    pub fn arrival(&mut self, now: u64, (from, to): (usize, usize), bytes: usize) -> u64 {
        let quality = match self.layers.is_empty() {
            true => self.base,
            false => self.quality(from, to),
        };
        let random = &mut self.random;
        let mut takes = random.within(quality.latency_min.ns()..=quality.latency_max.ns());
        let mut chance = |permille: u16| permille > 0 && random.chance(permille);
        if chance(quality.loss_permille) {
            takes += RETRANSMIT_NS;
        }
        if chance(quality.reordering_permille) {
            takes *= 2;
        }
        if chance(quality.spike_permille) {
            takes += quality.spike.ns();
        }
        let is_twice = chance(quality.duplication_permille);
        let mut leaves = now;
        if quality.bandwidth > 0 {
            let bytes = (bytes as u64).saturating_mul(1 + u64::from(is_twice));
            let on_air = u128::from(bytes) * 1_000_000_000 / u128::from(quality.bandwidth);
            let (busy, limit) = self.busy.entry((from, to)).or_default();
            *limit = quality.bandwidth;
            *busy = now.max(*busy) + u64::try_from(on_air).unwrap_or(u64::MAX / 4);
            leaves = *busy;
        }
        leaves + takes + quality.delay.ns()
    }
}

/// The content of a segment on a connection.
#[derive(Clone, Debug)]
pub enum Segment {
    /// Bytes.
    Bytes(Vec<u8>),
    /// The other end is closed.
    Close,
}

impl Segment {
    /// The number of bytes that it carries.
    pub fn bytes(&self) -> usize {
        match self {
            Segment::Bytes(bytes) => bytes.len(),
            Segment::Close => 0,
        }
    }
}

/// One direction of a connection: its segments and their arrival times.
#[derive(Clone, Debug, Default)]
pub struct Pipe {
    /// The segments in flight, each with its arrival time.
    pub segments: VecDeque<(u64, Segment)>,
    last_arrival: u64,
    /// Bytes that were sent and have not arrived.
    pub bytes: usize,
    /// Sent data is silently dropped.
    pub is_dead: bool,
}

impl Pipe {
    /// Takes the segments out, to be queued again for other times.
    pub fn take_segments(&mut self) -> VecDeque<(u64, Segment)> {
        self.last_arrival = 0;
        std::mem::take(&mut self.segments)
    }

    /// Queues a segment for `arrival`, or later to keep the order. Returns the actual time.
    pub fn push(&mut self, arrival: u64, segment: Segment) -> u64 {
        let arrival = arrival.max(self.last_arrival);
        self.last_arrival = arrival;
        self.segments.push_back((arrival, segment));
        arrival
    }
}

/// One end of a connection.
#[derive(Clone, Debug)]
pub struct End {
    /// The index of the host that owns this end.
    pub host: usize,
    /// The id of the connection on that host.
    pub link_id: LinkId,
    /// The transport state machine.
    pub link: Link,
    /// The process has not closed it.
    pub open: bool,
    /// The node has received `LinkUp` for it.
    pub up: bool,
    /// The node has admitted it, so it carries host traffic.
    pub is_admitted: bool,
    /// The address this end dialled.
    pub dialed: Option<SocketAddr>,
    /// The node gets `DialFailed` if the handshake fails.
    pub is_solicited: bool,
    /// The time of the queued tick for the link's deadline, or `u64::MAX`.
    pub armed: u64,
    /// Its machine crashed without closing it.
    pub is_abandoned: bool,
}

/// A connection: two ends, and the direction that starts at each.
#[derive(Clone, Debug)]
pub struct Conn {
    /// The host that forwards its bytes, if they go through one.
    pub relay: Option<usize>,
    /// The relay is used because it is faster than a direct connection that also exists.
    pub is_detour: bool,
    /// The dialler's end, then the other.
    pub ends: [End; 2],
    /// The data in flight from each end.
    pub pipes: [Pipe; 2],
}

impl Conn {
    /// The host at an end, and the host at the other one.
    pub fn hosts(&self, end: usize) -> (usize, usize) {
        (self.ends[end].host, self.ends[1 - end].host)
    }

    /// The hops that the bytes sent by an end take, in order.
    pub fn hops(&self, end: usize) -> Hops {
        hops(self.ends[end].host, self.relay, self.ends[1 - end].host)
    }

    /// Whether an end sends over one of these links.
    pub fn sends_over(&self, end: usize, links: &BTreeSet<(usize, usize)>) -> bool {
        self.hops(end).any(|hop| links.contains(&hop))
    }
}

/// One directed link between two hosts, or two with a relay in between.
#[derive(Clone, Copy, Debug)]
pub struct Hops {
    first: (usize, usize),
    second: Option<(usize, usize)>,
}

impl Hops {
    /// Whether `test` holds for one of the links.
    pub fn any(self, test: impl Fn((usize, usize)) -> bool) -> bool {
        test(self.first) || self.second.is_some_and(test)
    }
}

/// The hops from one host to another, directly or through a relay.
pub fn hops(from: usize, relay: Option<usize>, to: usize) -> Hops {
    Hops {
        first: (from, relay.unwrap_or(to)),
        second: relay.map(|relay| (relay, to)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::span::Span;
    use quorate_core::seed::{Seed, Stream};

    #[test]
    fn segments_arrive_in_order_however_long_each_takes() {
        let mut pipe = Pipe::default();
        assert_eq!(pipe.push(50, Segment::Bytes(vec![1])), 50);
        assert_eq!(
            pipe.push(20, Segment::Close),
            50,
            "the slow one holds up the fast one"
        );
        assert_eq!(pipe.push(60, Segment::Close), 60);
    }

    fn links() -> Network {
        let base = crate::plan::Plan::quiet("q", 1, 3).network;
        let random = Seed::from_number(1).stream(Stream::Network);
        Network::new(3, base, random)
    }

    #[test]
    fn cuts_are_directed_and_a_node_always_reaches_itself() {
        let mut links = links();
        links.close(0, 1, Some(7));
        links.close(2, 2, None);
        assert!(links.is_cut(0, 1) && !links.is_cut(1, 0) && !links.is_cut(2, 2));
        links.close(1, 0, Some(8));
        links.close(0, 1, Some(8));
        links.end(7);
        assert!(links.is_cut(0, 1), "the later fault still holds it");
        links.end(8);
        assert!(!links.is_cut(0, 1) && !links.is_cut(1, 0));
        let arrival = links.arrival(5, (0, 1), 9) - 5;
        assert!((200_000..=1_000_000).contains(&arrival));
    }

    #[test]
    fn quality_changes_stack_and_end_independently() {
        let mut links = links();
        let latency = |ms| Change {
            latency: Some((Span::from_ms(ms), Span::from_ms(ms))),
            ..Change::default()
        };
        let pair = Some(BTreeSet::from([(0, 1)]));
        links.change(None, pair.clone(), latency(10));
        links.change(Some(1), None, latency(20));
        links.change(Some(2), pair.clone(), latency(30));
        let takes = |links: &mut Network, pair| links.arrival(0, pair, 1) / 1_000_000;
        assert_eq!(
            (takes(&mut links, (0, 1)), takes(&mut links, (1, 0))),
            (30, 20)
        );
        links.end(2);
        assert_eq!(takes(&mut links, (0, 1)), 20);
        links.calm(pair.as_ref());
        assert_eq!(
            (takes(&mut links, (0, 1)), takes(&mut links, (1, 0))),
            (10, 20)
        );
        links.calm(None);
        assert_eq!(
            (takes(&mut links, (0, 1)), takes(&mut links, (1, 0))),
            (10, 0)
        );
    }

    #[test]
    fn bandwidth_is_shared_and_duplicates_consume_it() {
        let mut links = links();
        let change = Change {
            latency: Some((Span::ZERO, Span::ZERO)),
            bandwidth: Some(1_000),
            ..Change::default()
        };
        links.change(Some(1), None, change);
        assert_eq!(links.arrival(0, (0, 1), 500), 500_000_000);
        assert_eq!(links.arrival(0, (0, 1), 500), 1_000_000_000);
        assert_eq!(links.arrival(0, (1, 0), 500), 500_000_000);
        let change = Change {
            duplication_permille: Some(1_000),
            ..Change::default()
        };
        links.change(Some(2), None, change);
        assert_eq!(links.arrival(0, (1, 0), 500), 1_500_000_000);
    }

    #[test]
    fn stall_outlasts_a_shorter_cut() {
        let mut links = links();
        links.stall(0, 1, 7);
        links.close(0, 1, Some(8));
        links.end(8);
        assert!(links.is_stalled(0, 1) && !links.is_cut(0, 1));
    }
}
