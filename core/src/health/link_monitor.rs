//! The health of the link to each peer: latency, loss and bandwidth, a quality score computed from
//! them, and the state that follows from the score.
//!
//! The quality compares the time that a reference message of 16 KiB takes now with the best that
//! this link was capable of within the last hour:
//!
//! ```text
//! time    = round trip + 4 × its deviation + 16 KiB ÷ bandwidth + loss × retransmission time
//! quality = (best time + 10 ms) ÷ (time + 10 ms), in thousandths
//! ```
//!
//! Each of the four terms lowers the quality, and [`Delays`] shows by how much. The added 10 ms
//! keep a link within a rack good when it slows from 0.2 ms to 1 ms.
//!
//! A busy host must not look like a bad link. A node that handles its timers late handles answers
//! late as well, in several tasks, and the resulting deviation counts four times. So 16 times its
//! own lateness is taken off the time: if timers are 1 ms late on average, 16 ms. This allowance
//! offsets packet loss only once it reaches 200 ms.
//!
//! Example: a link has a round trip of 0.5 ms and a deviation of 0.1 ms. Then 5 of 100 round trips
//! are lost. A retransmission takes 200 ms, so that loss costs 10 ms on average: the quality falls
//! from 1000 to 10.9 ÷ 20.9 = 521. After three checks in a row the link is [`LinkState::Degraded`].
//!
//! Loss is measured twice, by late round trips and by retransmitted packets. The worse one counts.
//! The late round trips of a single stall stay in the window for minutes. So loss counts only if
//! the latest check with samples found new losses, or if three checks have found some.
//!
//! Invariants: I1 the state changes by at most one level a check, except that a member which is
//! dead or unreachable is bad at once. I2 a slow round trip that spans a pause of this node is
//! ignored: neither a paused process nor a clock jump degrades a link.

use alloc::vec::Vec;
use core::cmp::Ordering;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::PublishedLink;
use super::packets::{PacketWindow, Packets};
use super::routes::PeerPath;
use super::window::{Latency, Loss, RETRANSMISSION_US, Window};
use crate::cluster::Cluster;
use crate::histogram::Histogram;
use crate::id::NodeId;
use crate::id_map::IdMap;
use crate::time::Time;

/// After this many checks without a new measurement, a bandwidth counts only as a lower bound.
const BANDWIDTH_CHECKS: u8 = 12;
/// The message whose time is compared.
const REFERENCE_BYTES: u64 = 16 * 1024;
/// A delay too short to matter; it is added to both times.
const SLACK_US: u64 = 10_000;
/// Loss is computed over at least this many samples, so that one loss among the first ten does
/// not read as 10 %.
const LOSS_SAMPLES_MIN: u64 = 50;
/// A node's own lateness, times this factor, is the delay that it adds to a message.
const LATENESS: u64 = 16;
/// Measurements of connections are this old at most.
const MEASURED_FOR: Duration = Duration::from_secs(5);
/// Peers that are probed at one check in a mesh. In a larger one each is probed less often.
pub(super) const PROBES_MAX: usize = 20;
/// The same beyond a mesh, where a probe would keep up unused connections.
pub(super) const PROBES_BEYOND_MESH: usize = 2;
/// The best time is that of this span and the one before.
const BEST_SPAN: Duration = Duration::from_mins(30);

/// A link enters the state below the first quality, and recovers from it at the second.
const DEGRADED: (u32, u32) = (700, 800);
const BAD: (u32, u32) = (400, 500);
/// Consecutive checks needed for a worse state, and for a better one.
const CHECKS_DOWN: u32 = 3;
const CHECKS_UP: u32 = 5;

/// The overall state of a link.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum LinkState {
    /// About as fast as its best of the last hour.
    #[default]
    Good,
    /// Slower than it was, or lossy.
    Degraded,
    /// Hardly usable, or not at all.
    Bad,
}

/// The delays of a 16 KiB message on a link. Their sum determines the quality.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Delays {
    /// The round trip.
    pub latency: Duration,
    /// Four times its mean deviation.
    pub jitter: Duration,
    /// The time to transmit the message, if the bandwidth is known.
    pub transfer: Duration,
    /// The average delay from retransmissions.
    pub loss: Duration,
    /// The part that this node's own lateness explains. It does not count.
    pub own: Duration,
}

impl Delays {
    /// How long a small message and its answer take, retransmissions included, in units of 10 µs.
    /// It saturates at `u16::MAX`.
    pub(super) fn round_trip(&self) -> u16 {
        let took = (self.latency + self.loss).as_micros() / 10;
        u16::try_from(took).unwrap_or(u16::MAX)
    }

    /// The time of the message if nothing is lost.
    fn lossless_us(&self) -> u64 {
        to_micros(self.latency + self.jitter + self.transfer)
    }

    /// How these delays compare with the link's best time, in thousandths.
    fn quality(&self, best_us: u64) -> u32 {
        let (own, loss) = (to_micros(self.own), to_micros(self.loss));
        let least = match own < u64::from(RETRANSMISSION_US) {
            true => best_us + loss,
            false => best_us,
        };
        let time_us = (self.lossless_us() + loss).saturating_sub(own).max(least);
        u32::try_from((best_us + SLACK_US) * 1000 / (time_us + SLACK_US)).unwrap_or(1000)
    }
}

/// How many bytes per second a link carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Bandwidth {
    /// The rate at which bytes were acknowledged lately: the mean if saturated, else the highest.
    pub bytes_per_second: u64,
    /// The link was not saturated lately, so the rate is only a lower bound.
    pub is_at_least: bool,
}

/// The health of the link between this node and a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LinkHealth {
    /// The other end of the link.
    pub node: NodeId,
    /// Good, degraded or bad.
    pub state: LinkState,
    /// From 0 to 1000: how fast the link is, compared with its best of the last hour.
    pub quality: u32,
    /// The delays from which the quality is computed.
    pub delays: Delays,
    /// The last round trips.
    pub latency: Latency,
    /// The loss of those round trips or, on Linux, of the last minute's packets to the peer,
    /// whichever has the higher lower bound.
    pub loss: Loss,
    /// Unknown while the hosts have exchanged nothing.
    pub bandwidth: Option<Bandwidth>,
    /// The member that forwards the messages of the hosts, if they do not go directly.
    pub relay: Option<NodeId>,
    /// The relay is only the faster route: there is a direct connection, too.
    pub is_detour: bool,
}

/// The measurements of a connection since they were last collected.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Measurement {
    /// The other end.
    pub node: NodeId,
    /// Times from sending bytes to their acknowledgement.
    pub round_trips: Vec<Duration>,
    /// How fast bytes were acknowledged.
    pub bandwidth: Option<Bandwidth>,
    /// The packets that were sent; none if the system does not count them.
    pub packets: Packets,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Link {
    window: Window,
    packets: PacketWindow,
    bandwidth: Option<Bandwidth>,
    /// Checks since the bandwidth was measured.
    bandwidth_age: u8,
    is_connected: bool,
    connected_at: Time,
    /// When the outstanding probe was sent.
    probed_at: Option<Time>,
    measured_at: Time,
    /// The best time of this span and of the last one, in microseconds; 0 if there is none.
    best: [u64; 2],
    /// What the measurements show. While the peer is unreachable the link is reported as bad.
    state: LinkState,
    /// The state that the last check indicates, and how many checks in a row have indicated it.
    next: LinkState,
    checks: u32,
    is_unreachable: bool,
    relay: Option<NodeId>,
    /// What this node's own lateness adds to the time of a message, as of the last check.
    own_us: u64,
}

/// The links of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct LinkMonitor {
    links: IdMap<NodeId, Link>,
    /// The round trips that have counted for any link.
    pub(super) round_trips: Histogram,
    checked_at: Time,
    /// When the present [`BEST_SPAN`] ends.
    span_ends: Time,
    /// Grows whenever the reported health of a link may have changed.
    changes: u64,
    /// How late this node handles its timers, smoothed, in microseconds.
    lateness_us: u64,
    /// The longest recent pause of this node, and a shorter one: when each ended, and its length.
    pauses: [(Time, Duration); 2],
}

/// What a check of the links has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Findings {
    /// Peers to probe.
    pub(super) probe: Vec<NodeId>,
    /// Links whose state has changed.
    pub(super) changed: Vec<LinkHealth>,
}

impl LinkMonitor {
    /// There is a direct connection, so the link is measured from now on.
    pub(super) fn on_up(&mut self, now: Time, node: NodeId) {
        let link = self.links.get_or_insert_with(node, Link::default);
        if !link.is_connected {
            link.connected_at = now;
        }
        (link.is_connected, link.measured_at) = (true, now);
    }

    /// The direct connection is gone, or the member is dead. The measurements are kept for its
    /// return.
    pub(super) fn on_down(&mut self, node: NodeId) {
        if let Some(link) = self.links.get_mut(&node) {
            (link.is_connected, link.probed_at) = (false, None);
            self.changes += u64::from(link.relay.is_some());
        }
    }

    /// A member is unreachable, or dead: its link is bad at once. The state is reported if that is
    /// new.
    pub(super) fn on_unreachable(&mut self, node: NodeId) -> Option<LinkHealth> {
        self.changes += 1;
        let link = self.links.get_or_insert_with(node, Link::default);
        if core::mem::replace(&mut link.is_unreachable, true) {
            return None;
        }
        (link.state != LinkState::Bad).then(|| link.health(node))
    }

    /// A member is reachable again: its link returns to its previous state. The state is reported
    /// if that is new.
    pub(super) fn on_reachable(&mut self, node: NodeId) -> Option<LinkHealth> {
        let link = self.links.get_mut(&node)?;
        if !core::mem::take(&mut link.is_unreachable) {
            return None;
        }
        self.changes += 1;
        link.checks = 0;
        (link.state != LinkState::Bad).then(|| link.health(node))
    }

    /// Drops the measurements of an earlier boot: the new one may run somewhere else.
    pub(super) fn on_new_boot(&mut self, node: NodeId) {
        if let Some(link) = self.links.get_mut(&node) {
            *link = Link {
                is_unreachable: link.is_unreachable,
                relay: link.relay,
                ..Link::default()
            };
        }
    }

    /// Drops the link with a former member.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.changes += u64::from(self.links.remove(&node).is_some());
    }

    /// Sets or clears the member that forwards the hosts' messages. Returns whether it changed.
    pub(super) fn set_relay(&mut self, node: NodeId, relay: Option<NodeId>) -> bool {
        if self.relay(node) == relay {
            return false;
        }
        self.links.get_or_insert_with(node, Link::default).relay = relay;
        self.changes += 1;
        true
    }

    /// The member that forwards the messages of the hosts.
    pub(super) fn relay(&self, node: NodeId) -> Option<NodeId> {
        self.links.get(&node)?.relay
    }

    /// The members reached through the relay `by`; with `has_direct` only those that have a direct
    /// connection as well.
    pub(super) fn relayed_by(&self, by: NodeId, has_direct: bool) -> impl Iterator<Item = NodeId> {
        let fits = move |link: &Link| link.relay == Some(by) && (link.is_connected || !has_direct);
        let relayed = self.links.iter().filter(move |(_, link)| fits(link));
        relayed.map(|(node, _)| node)
    }

    /// The routes to the directly connected members, by id.
    pub(super) fn paths(&self, cluster: &Cluster<'_>) -> impl Iterator<Item = PeerPath> {
        let direct = self.links.iter().filter(|(_, link)| link.is_connected);
        direct.map(|(node, link)| {
            let latency = match link.window.has_answer() {
                true => link.delays().round_trip(),
                false => u16::MAX,
            };
            let member = cluster.live_member(node);
            PeerPath {
                node,
                latency,
                to_beat: latency,
                forwards: member.is_none_or(|it| !cluster.is_draining(it.peer())),
                relay: link.relay,
            }
        })
    }

    /// Lowers the time that a detour must beat to the delays that it could avoid.
    pub(super) fn discount(&self, path: &mut PeerPath, is_mesh: bool, peer_saturates: bool) {
        let Some(link) = self.links.get(&path.node) else {
            return;
        };
        let delays = link.delays();
        let with_loss = |latency| Delays { latency, ..delays }.round_trip();
        if link.is_saturated() || peer_saturates {
            // The messages would wait as long at a relay, and the route would flap.
            let best = Duration::from_micros(link.best_us(to_micros(delays.latency)));
            path.to_beat = path.to_beat.min(with_loss(best));
        }
        if !is_mesh {
            // An idle link gets one sample a minute, so three checks could see the same slow one.
            // With too few samples the time is 0, which no detour beats.
            let recent = link.window.recent_min().map_or(0, with_loss);
            path.to_beat = path.to_beat.min(recent);
        }
    }

    /// This node has handled a timer `late`.
    pub(super) fn on_late(&mut self, now: Time, late: Duration) {
        // The cap keeps a single pause from masking later delays of the links.
        self.lateness_us = (self.lateness_us * 15 + to_micros(late).min(2 * SLACK_US)) / 16;
        let is_free = |(at, pause): (Time, _)| late >= pause || now.since(at) > MEASURED_FOR * 2;
        if let Some(place) = self.pauses.iter_mut().find(|it| is_free(**it)) {
            *place = (now, late);
        }
    }

    /// A probe was answered, ours or one of membership.
    pub(super) fn on_round_trip(&mut self, now: Time, node: NodeId, took: Duration) {
        self.on_sample(now, node, took, Duration::ZERO);
    }

    /// Records a round trip that ended at most `age` ago. One through a relay says nothing of the
    /// link, and is ignored.
    fn on_sample(&mut self, now: Time, node: NodeId, took: Duration, age: Duration) {
        let explains =
            |(at, pause): (Time, Duration)| pause * 2 >= took && now.since(at) <= took + age;
        let was_paused = self.pauses.into_iter().any(explains);
        if let Some(link) = self.links.get_mut(&node).filter(|link| link.is_connected) {
            (link.probed_at, link.measured_at) = (None, now);
            // A ping that waited for the connection measures the outage or the handshake. That
            // would count for minutes on a link with few round trips.
            let has_waited = took > now.since(link.connected_at);
            // Timers are always a little late. Dropping fast samples would inflate the loss.
            if !(has_waited || was_paused && link.window.is_outlier(took)) {
                link.window.add(took);
                self.round_trips.add(took, 1);
            }
        }
    }

    pub(super) fn on_measured(&mut self, now: Time, measurement: &Measurement) {
        for took in measurement.round_trips.iter().take(super::window::WINDOW) {
            self.on_sample(now, measurement.node, *took, MEASURED_FOR);
        }
        let Some(link) = self.links.get_mut(&measurement.node) else {
            return;
        };
        let is_saturated = measurement.bandwidth.is_some_and(|it| !it.is_at_least);
        link.packets.add(now, measurement.packets, is_saturated);
        if measurement.bandwidth.is_some() {
            (link.bandwidth, link.bandwidth_age) = (measurement.bandwidth, 0);
        }
    }

    /// Checks all links, and probes up to `probes` silent ones. This is due every `interval`.
    pub(super) fn check(&mut self, now: Time, interval: Duration, probes: usize) -> Findings {
        let was_late = now.since(self.checked_at) > interval * 2;
        self.checked_at = now;
        self.changes += 1;
        if now >= self.span_ends {
            self.span_ends = now + BEST_SPAN;
            for (_, link) in self.links.iter_mut() {
                link.best = [0, link.best[0]];
            }
        }
        let mut findings = Findings::default();
        let mut silent = Vec::new();
        for (node, link) in self.links.iter_mut() {
            let late_us = u64::from(link.window.smoothed().0) + u64::from(RETRANSMISSION_US);
            let wait = Duration::from_micros(late_us).max(interval / 2);
            let is_overdue = |since: &mut Time| now.since(*since) >= wait;
            if let Some(since) = link.probed_at.take_if(is_overdue).filter(|_| !was_late) {
                link.window.add_missing(now.since(since));
            }
            if let Some(bandwidth) = &mut link.bandwidth {
                link.bandwidth_age = link.bandwidth_age.saturating_add(1);
                bandwidth.is_at_least |= link.bandwidth_age > BANDWIDTH_CHECKS;
            }
            link.window.end_interval();
            link.packets.expire(now);
            link.own_us = self.lateness_us * LATENESS;
            if link.check() {
                findings.changed.push(link.health(node));
            }
            let may_probe = link.is_connected && link.probed_at.is_none();
            if may_probe && now.since(link.measured_at) >= interval / 2 {
                silent.push((link.measured_at, node, link.may_be_poor()));
            }
        }
        silent.sort_unstable();
        // Only new samples confirm a slow one or make it fade, so up to half of the probes go to
        // poor links first. The other half still finds new faults.
        let poor = silent.extract_if(.., |(_, _, is_poor)| *is_poor);
        let poor: Vec<_> = poor.take(probes / 2).collect();
        for (_, node, _) in poor.into_iter().chain(silent).take(probes) {
            if let Some(link) = self.links.get_mut(&node) {
                (link.probed_at, link.measured_at) = (Some(now), now);
                findings.probe.push(node);
            }
        }
        findings
    }

    /// Every link that is measured or unreachable, by node.
    pub(super) fn all(&self) -> impl Iterator<Item = LinkHealth> {
        let known = self.links.iter().filter(|(_, link)| link.is_known());
        known.map(|(node, link)| link.health(node))
    }

    /// The same links, as this node publishes them.
    pub(super) fn to_publish(&self) -> impl Iterator<Item = PublishedLink> {
        let known = self.links.iter().filter(|(_, link)| link.is_known());
        known.map(|(node, link)| {
            let delays = link.delays();
            PublishedLink {
                node,
                quality: u8::try_from(link.quality(&delays) / 10).unwrap_or(100),
                latency: delays.round_trip(),
                is_saturated: link.is_saturated(),
            }
        })
    }

    /// Grows whenever [`all`](Self::all) may return something else.
    pub(super) fn changes(&self) -> u64 {
        self.changes
    }
}

impl Link {
    fn is_known(&self) -> bool {
        !self.window.is_empty() || self.is_unreachable
    }

    fn may_be_poor(&self) -> bool {
        let is_poor = self.state.max(self.next) != LinkState::Good;
        is_poor && self.window.has_answer() || self.window.ends_with_outlier()
    }

    fn delays(&self) -> Delays {
        let (round_trip, deviation) = self.window.smoothed();
        let micros = Duration::from_micros;
        let busy = self.bandwidth.filter(|bandwidth| !bandwidth.is_at_least);
        let transfer = busy.map_or(0, |bandwidth| {
            REFERENCE_BYTES * 1_000_000 / bandwidth.bytes_per_second.max(1)
        });
        let share = |(lost, samples): (u64, u64)| lost * 1000 / samples.max(LOSS_SAMPLES_MIN);
        let permille = share(self.window.ongoing_loss()).max(share(self.packets.ongoing_loss()));
        let retransmission = u64::from(round_trip) + u64::from(RETRANSMISSION_US);
        Delays {
            latency: micros(u64::from(round_trip)),
            jitter: micros(u64::from(deviation) * 4),
            transfer: micros(transfer),
            loss: micros(permille * retransmission / 1000),
            own: micros(self.own_us),
        }
    }

    fn is_saturated(&self) -> bool {
        self.bandwidth.is_some_and(|it| !it.is_at_least)
    }

    /// The best time of the last hour, the current time `now_us` included.
    fn best_us(&self, now_us: u64) -> u64 {
        let known = self.best.into_iter().filter(|best| *best > 0);
        known.min().unwrap_or(now_us).min(now_us)
    }

    fn quality(&self, delays: &Delays) -> u32 {
        let is_silent = !self.window.is_empty() && !self.window.has_answer();
        match self.is_unreachable || is_silent {
            true => 0,
            false => delays.quality(self.best_us(delays.lossless_us())),
        }
    }

    fn health(&self, node: NodeId) -> LinkHealth {
        let (delays, late) = (self.delays(), self.window.loss());
        let retransmitted = self.packets.loss().filter(|it| it.low >= late.low);
        LinkHealth {
            node,
            state: match self.is_unreachable {
                true => LinkState::Bad,
                false => self.state,
            },
            quality: self.quality(&delays),
            delays,
            latency: self.window.latency(),
            loss: retransmitted.unwrap_or(late),
            bandwidth: self.bandwidth,
            relay: self.relay,
            is_detour: self.relay.is_some() && self.is_connected,
        }
    }

    /// Judges the link. Returns whether its state has changed.
    fn check(&mut self) -> bool {
        if self.window.is_empty() || self.is_unreachable {
            return false;
        }
        let delays = self.delays();
        let lossless = delays.lossless_us();
        if self.best[0] == 0 || lossless < self.best[0] {
            self.best[0] = lossless;
        }
        self.on_quality(self.quality(&delays))
    }

    /// Counts a check. Returns whether enough in a row have changed the state.
    fn on_quality(&mut self, quality: u32) -> bool {
        let next = next_state(self.state, quality);
        if next != self.next {
            (self.next, self.checks) = (next, 0);
        }
        let needed = match next.cmp(&self.state) {
            Ordering::Greater => CHECKS_DOWN,
            Ordering::Less => CHECKS_UP,
            Ordering::Equal => return false,
        };
        self.checks += 1;
        let is_due = self.checks >= needed;
        if is_due {
            (self.state, self.checks) = (next, 0);
        }
        is_due
    }
}

/// Saturates after 71 minutes, so that sums cannot overflow.
fn to_micros(span: Duration) -> u64 {
    super::window::micros(span).into()
}

/// The state that a quality indicates, one level away at most.
fn next_state(state: LinkState, quality: u32) -> LinkState {
    match state {
        LinkState::Good if quality < DEGRADED.0 => LinkState::Degraded,
        LinkState::Degraded if quality < BAD.0 => LinkState::Bad,
        LinkState::Degraded if quality >= DEGRADED.1 => LinkState::Good,
        LinkState::Bad if quality >= BAD.1 => LinkState::Degraded,
        LinkState::Good | LinkState::Degraded | LinkState::Bad => state,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seed::{Seed, Stream};

    const INTERVAL: Duration = Duration::from_secs(5);
    const PEER: NodeId = NodeId(2);

    /// A link that is measured `per_check` times between two checks.
    struct Scenario {
        now: Time,
        monitor: LinkMonitor,
        states: Vec<LinkState>,
    }

    impl Scenario {
        fn new() -> Scenario {
            let mut monitor = LinkMonitor::default();
            monitor.on_up(Time::ZERO, PEER);
            Scenario {
                now: Time::ZERO + INTERVAL,
                monitor,
                states: Vec::new(),
            }
        }

        fn check(&mut self, round_trips: &[Duration]) -> Findings {
            for took in round_trips {
                self.monitor.on_round_trip(self.now, PEER, *took);
            }
            self.now = self.now + INTERVAL;
            let findings = self.monitor.check(self.now, INTERVAL, PROBES_MAX);
            self.states
                .extend(findings.changed.iter().map(|link| link.state));
            findings
        }

        fn link(&self) -> LinkHealth {
            self.monitor.all().next().expect("it was measured")
        }
    }

    fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn link_has_no_quality_until_it_answers_and_its_first_answer_is_not_late() {
        let mut scenario = Scenario::new();
        assert_eq!(scenario.check(&[]).probe, [PEER]);
        scenario.check(&[]);
        assert_eq!(
            (scenario.link().quality, scenario.link().loss.permille),
            (0, 1000)
        );
        scenario.check(&[millis(250); 9]);
        assert_eq!(scenario.link().loss.permille, 100);
    }

    #[test]
    fn link_that_loses_is_degraded_after_three_checks_and_recovers() {
        let mut scenario = Scenario::new();
        let well = [millis(1); 10];
        (0..10).for_each(|_| drop(scenario.check(&well)));
        assert_eq!(
            (scenario.link().quality, scenario.link().state),
            (1000, LinkState::Good)
        );
        let lossy: Vec<Duration> = [vec_of(millis(1), 9), vec_of(millis(300), 1)].concat();
        for _ in 0..12 {
            scenario.check(&lossy);
        }
        assert_eq!(scenario.states, [LinkState::Degraded, LinkState::Bad]);
        assert_eq!(scenario.link().loss.permille, 100);
        (0..40).for_each(|_| drop(scenario.check(&well)));
        let rise = [LinkState::Degraded, LinkState::Good];
        assert_eq!(scenario.states[2..], rise, "one level at a time");
    }

    #[test]
    fn one_stall_neither_degrades_a_link_nor_lengthens_its_route() {
        let mut scenario = Scenario::new();
        let well = [millis(1); 2];
        for _ in 0..2 {
            (0..50).for_each(|_| drop(scenario.check(&well)));
            // The probes that have waited, and later what the connection has measured.
            scenario.check(&[millis(2_900), millis(1_900), millis(900), millis(1)]);
            scenario.check(&[millis(3_000), millis(1)]);
            (0..10).for_each(|_| drop(scenario.check(&well)));
            assert_eq!(scenario.states, []);
            assert_eq!(scenario.link().delays.round_trip(), 100);
            assert_eq!(scenario.link().loss.permille, 40, "it is still reported");
        }
    }

    #[test]
    fn slow_answers_degrade_a_link_only_if_they_recur() {
        for (every, is_degraded) in [(40, false), (10, true)] {
            let mut scenario = Scenario::new();
            for check in 1..=200 {
                scenario.check(&[millis(if check % every == 0 { 150 } else { 1 })]);
            }
            assert_eq!(!scenario.states.is_empty(), is_degraded, "{every}");
            assert_eq!(scenario.link().latency.p99, millis(150));
        }
    }

    #[test]
    fn link_that_becomes_faster_stays_good() {
        let mut scenario = Scenario::new();
        for took in [120, 60, 1] {
            (0..50).for_each(|_| drop(scenario.check(&[millis(took)])));
        }
        assert_eq!(scenario.states, []);
    }

    #[test]
    fn jitter_degrades_a_link_only_when_it_grows() {
        let mut random = Seed::from_number(4).stream(Stream::Plan);
        let mut scenario = Scenario::new();
        for (jitter, checks, is_degraded) in [(20, 10_000, false), (80, 20, true)] {
            let mut one_way = || millis(random.within(80 - jitter..=80 + jitter));
            for _ in 0..checks {
                scenario.check(&[one_way() + one_way()]);
            }
            assert_eq!(!scenario.states.is_empty(), is_degraded, "{jitter}");
        }
    }

    #[test]
    fn rare_losses_degrade_a_link_although_most_checks_see_none() {
        let mut scenario = Scenario::new();
        for check in 1..=100 {
            scenario.check(&[millis(if check % 25 == 20 { 300 } else { 1 })]);
        }
        assert_eq!(scenario.states, [LinkState::Degraded]);
    }

    #[test]
    fn link_recovers_when_the_last_transfer_was_congested() {
        let mut scenario = Scenario::new();
        let well = [millis(1); 10];
        scenario.check(&well);
        let congested = Measurement {
            packets: Packets::default(),
            node: PEER,
            round_trips: Vec::new(),
            bandwidth: Some(Bandwidth {
                bytes_per_second: 100_000,
                is_at_least: false,
            }),
        };
        scenario.monitor.on_measured(scenario.now, &congested);
        (0..40).for_each(|_| drop(scenario.check(&well)));
        assert!(scenario.states.contains(&LinkState::Bad));
        assert_eq!(scenario.link().state, LinkState::Good);
    }

    fn vec_of(took: Duration, count: usize) -> Vec<Duration> {
        core::iter::repeat_n(took, count).collect()
    }

    #[test]
    fn silent_peer_is_probed_and_its_silence_is_loss() {
        let mut scenario = Scenario::new();
        assert_eq!(scenario.check(&[]).probe, [PEER]);
        assert_eq!(
            scenario.check(&[millis(1)]).probe,
            [PEER],
            "not measured since"
        );
        scenario.check(&[]);
        assert_eq!(scenario.link().loss.permille, 500);
        // This node was paused: that does not count against the link.
        scenario.now = scenario.now + INTERVAL * 4;
        scenario.check(&[]);
        assert_eq!(scenario.link().latency.samples, 2);
    }

    /// Round trips of 1 ms take up to 13 ms, because this node handles everything 2 ms late.
    #[test]
    fn busy_host_does_not_degrade_its_links() {
        let quality_if_late = |late| {
            let mut random = Seed::from_number(9).stream(Stream::Plan);
            let mut scenario = Scenario::new();
            (0..10).for_each(|_| drop(scenario.check(&[millis(1); 10])));
            for _ in 0..20 {
                let busy = [(); 10].map(|()| millis(random.within(1..=13)));
                for _ in 0..20 {
                    scenario.monitor.on_late(scenario.now, late);
                }
                scenario.check(&busy);
            }
            (scenario.link().quality, scenario.link().state)
        };
        assert_eq!(quality_if_late(millis(2)), (1000, LinkState::Good));
        let (quality, state) = quality_if_late(Duration::ZERO);
        assert!(quality < 700 && state != LinkState::Good, "{quality}");
    }

    /// Checks in which TCP repairs the given number of losses among 100 packets, with no late round
    /// trip.
    fn with_repaired_losses(losses: &[u32], bandwidth: Option<Bandwidth>) -> Scenario {
        let mut scenario = Scenario::new();
        for &lost in losses {
            let measurement = Measurement {
                node: PEER,
                round_trips: Vec::new(),
                bandwidth,
                packets: Packets { sent: 100, lost },
            };
            scenario.monitor.on_measured(scenario.now, &measurement);
            scenario.check(&[millis(1)]);
        }
        scenario
    }

    #[test]
    fn retransmissions_degrade_a_link_until_their_reports_expire() {
        let mut scenario = with_repaired_losses(&[5; 5], None);
        assert_eq!(scenario.link().loss.permille, 50);
        assert_eq!(scenario.states, [LinkState::Degraded]);
        scenario.monitor.on_down(PEER);
        (0..15).for_each(|_| drop(scenario.check(&[])));
        assert_eq!(scenario.states, [LinkState::Degraded, LinkState::Good]);
    }

    #[test]
    fn retransmissions_of_one_stall_or_of_a_saturated_link_are_only_reported() {
        let saturated = Bandwidth {
            bytes_per_second: 1 << 30,
            is_at_least: false,
        };
        for (losses, bandwidth) in [([0, 0, 0, 30, 20], None), ([10; 5], Some(saturated))] {
            let link = with_repaired_losses(&losses, bandwidth).link();
            assert_eq!(
                (link.loss.permille, link.delays.loss),
                (100, Duration::ZERO)
            );
        }
    }

    #[test]
    fn silence_of_a_peer_is_loss_although_its_system_acknowledges_all_packets() {
        let mut scenario = with_repaired_losses(&[0], None);
        (0..5).for_each(|_| drop(scenario.check(&[])));
        assert!(scenario.link().loss.permille > 500);
    }

    /// An idle tokio handles its timers about 1 ms late.
    #[test]
    fn only_a_very_busy_host_explains_losses() {
        for (late, is_degraded) in [(1, true), (10, true), (15, false)] {
            let mut scenario = Scenario::new();
            (0..100).for_each(|_| scenario.monitor.on_late(scenario.now, millis(late)));
            let lossy = [vec_of(millis(1), 19), vec_of(millis(300), 1)].concat();
            (0..10).for_each(|_| drop(scenario.check(&lossy)));
            assert_eq!(!scenario.states.is_empty(), is_degraded, "{late} ms");
        }
    }

    #[test]
    fn round_trip_that_waited_for_the_first_connection_is_ignored() {
        let mut scenario = Scenario::new();
        scenario.now = Time::ZERO + millis(20);
        scenario.check(&[millis(80), millis(20)]);
        assert_eq!(scenario.link().delays.latency, millis(20));
    }

    #[test]
    fn round_trip_that_began_before_a_reconnection_is_ignored() {
        let mut scenario = Scenario::new();
        scenario.check(&[millis(1)]);
        scenario.monitor.on_down(PEER);
        scenario.monitor.on_up(scenario.now, PEER);
        scenario.now = scenario.now + millis(2);
        scenario.check(&[millis(100), millis(1)]);
        let latency = scenario.link().latency;
        assert_eq!((latency.samples, latency.p99), (2, millis(1)));
    }

    #[test]
    fn round_trip_over_a_pause_or_a_jump_of_the_clock_is_ignored() {
        let mut scenario = Scenario::new();
        (0..10).for_each(|_| drop(scenario.check(&[millis(1); 10])));
        let before = scenario.link();
        scenario.now = scenario.now + millis(2_000);
        scenario.monitor.on_late(scenario.now, millis(1_900));
        scenario.check(&[millis(2_001)]);
        assert_eq!(scenario.link().loss, before.loss);
        assert!(scenario.link().quality >= 990, "{:?}", scenario.link());
        // Too few for a longer path.
        (0..7).for_each(|_| drop(scenario.check(&[millis(300)])));
        assert!(scenario.link().loss.permille > 0, "later ones count again");
    }

    #[test]
    fn shorter_pause_after_a_long_one_is_ignored_too() {
        let mut scenario = Scenario::new();
        scenario.check(&[millis(100); 10]);
        scenario.monitor.on_late(scenario.now, millis(2_000));
        scenario.now = scenario.now + millis(5_000);
        scenario.monitor.on_late(scenario.now, millis(1_000));
        scenario.check(&[millis(1_050)]);
        assert_eq!(scenario.link().loss.permille, 0);
    }

    #[test]
    fn late_timer_drops_no_fast_round_trips() {
        let mut scenario = Scenario::new();
        scenario.monitor.on_late(scenario.now, millis(1));
        scenario.check(&[Duration::from_micros(200); 4]);
        assert_eq!(scenario.link().latency.samples, 4);
    }

    #[test]
    fn probe_is_not_lost_because_it_takes_longer_than_the_interval() {
        let mut scenario = Scenario::new();
        let mut answers = Vec::new();
        for now in (0..30_000).step_by(20) {
            let (monitor, time) = (&mut scenario.monitor, Time::from_millis(now));
            if answers.contains(&now) {
                monitor.on_round_trip(time, PEER, millis(160));
            }
            if now % 100 == 0 && monitor.check(time, millis(100), 1).probe == [PEER] {
                answers.push(now + 160);
            }
        }
        assert_eq!(scenario.link().loss.permille, 0);
    }

    #[test]
    fn unreachable_member_is_bad_at_once() {
        let mut scenario = Scenario::new();
        scenario.check(&[millis(1); 3]);
        let bad = scenario.monitor.on_unreachable(PEER).expect("it changed");
        assert_eq!((bad.state, bad.quality), (LinkState::Bad, 0));
        assert_eq!(scenario.monitor.on_unreachable(PEER), None, "unchanged");
        let good = scenario.monitor.on_reachable(PEER).expect("it changed");
        assert_eq!((good.state, good.quality), (LinkState::Good, 1000));
        assert_eq!(scenario.monitor.on_reachable(PEER), None, "unchanged");
    }

    #[test]
    fn each_check_probes_a_bounded_number_of_peers() {
        let mut monitor = LinkMonitor::default();
        (1..=100).for_each(|node| monitor.on_up(Time::ZERO, NodeId(node)));
        let mut probed = Vec::new();
        for check in 1..=5 {
            let findings = monitor.check(Time::ZERO + INTERVAL * check, INTERVAL, PROBES_MAX);
            assert_eq!(findings.probe.len(), PROBES_MAX);
            probed.extend(findings.probe);
        }
        probed.sort_unstable();
        probed.dedup();
        assert_eq!(probed.len(), 100, "each in its turn");
    }

    /// Checks 200 idle links 300 times. `took` answers each probe, given the number of the check.
    fn probe_idle_links(
        mut took: impl FnMut(u32, NodeId) -> Duration,
    ) -> impl Iterator<Item = (u32, Findings)> {
        let mut monitor = LinkMonitor::default();
        (1..=200).for_each(|node| monitor.on_up(Time::ZERO, NodeId(node)));
        (1..=300).map(move |check| {
            let now = Time::ZERO + INTERVAL * check;
            let findings = monitor.check(now, INTERVAL, PROBES_BEYOND_MESH);
            for node in &findings.probe {
                let took = took(check, *node);
                monitor.on_round_trip(now + took, *node, took);
            }
            (check, findings)
        })
    }

    #[test]
    fn idle_link_is_good_within_three_minutes_of_two_slow_probes() {
        // The peer's second probe is slow, and so is the one that follows it at once.
        let is_slow = |check, node| matches!((check, node), (101 | 102, PEER));
        let took = |check, node| millis(if is_slow(check, node) { 100 } else { 1 });
        let changes = probe_idle_links(took)
            .filter_map(|(check, findings)| Some((check, findings.changed.first()?.state)));
        let (check, state) = changes.last().expect("the slow probes count");
        assert_eq!(state, LinkState::Good);
        assert!(INTERVAL * (check - 101) <= Duration::from_mins(3));
    }

    #[test]
    fn slow_links_leave_half_of_the_probes_to_the_others() {
        let took = |check, node: NodeId| millis(if check > 100 && node.0 <= 9 { 100 } else { 1 });
        let mut probed = alloc::collections::BTreeSet::new();
        for (_, findings) in probe_idle_links(took).skip(100) {
            assert_eq!(findings.probe.len(), PROBES_BEYOND_MESH);
            probed.extend(findings.probe);
        }
        assert_eq!(probed.len(), 200);
    }

    /// The quality never rises when one of its parts gets worse; and it agrees with the formula of
    /// the module in floats.
    #[test]
    fn quality_falls_with_each_part_and_agrees_with_a_naive_twin() {
        let mut random = Seed::from_number(8).stream(Stream::Plan);
        for _ in 0..5_000 {
            let mut parts = [(); 4].map(|()| random.within(0..=400_000));
            let best = random.within(1..=50_000);
            let of = |parts: [u64; 4]| {
                let [latency, jitter, transfer, loss] = parts.map(Duration::from_micros);
                let delays = Delays {
                    latency,
                    jitter,
                    transfer,
                    loss,
                    own: Duration::ZERO,
                };
                delays.quality(best.min(delays.lossless_us()))
            };
            let before = of(parts);
            let time = parts.iter().sum::<u64>() as f64;
            let exact = (best.min(parts[..3].iter().sum()) as f64 + 1e4) / (time + 1e4) * 1000.0;
            assert!((f64::from(before) - exact).abs() <= 1.0, "{before} {exact}");
            let worse = random.within(0..=3) as usize;
            parts[worse] += random.within(0..=100_000);
            assert!(of(parts) <= before, "{parts:?}");
        }
    }

    #[test]
    fn good_checks_do_not_count_towards_a_bad_state() {
        let mut link = Link {
            state: LinkState::Degraded,
            ..Link::default()
        };
        let changes = [900, 900, 300, 300, 300].map(|quality| link.on_quality(quality));
        assert_eq!(changes, [false, false, false, false, true]);
        assert_eq!(link.state, LinkState::Bad);
    }
}
