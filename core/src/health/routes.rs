//! Which route the messages of the hosts take to a member: directly, or through one other member
//! where that is clearly faster.
//!
//! Every member publishes its round trips, so each node knows how long every route through one
//! other member takes. It compares them every `route_interval`. A route must save a fifth and 1 ms,
//! three times in a row.
//!
//! Example: from n1 to n5 and back it takes 80 ms. n1 reaches n3 in 10 ms, and n3 publishes that it
//! reaches n5 in 12 ms. After three checks n1 opens a connection with n5 that n3 forwards, and the
//! hosts' messages take 22 ms. The nodes' own protocols stay on the direct connection, so no
//! election depends on n3, and the direct route is still measured. The hosts' messages return to it
//! at once when n3 is gone, and after three checks when it is nearly as fast.
//!
//! A published latency is a hint: a node may lie to attract traffic. So a link counts as the slower
//! of what its two ends publish.
//!
//! Invariants: I1 of two members the one with the lower id chooses, so that they never choose two
//! routes. I2 a relay connects directly: no route has two relays, and none leads in a circle. I3 a
//! route is chosen once in `route_interval` at most.

use alloc::vec;
use alloc::vec::Vec;

use super::PublishedLink;
use crate::id::NodeId;
use crate::id_map::IdMap;

/// Round trips are in units of 10 µs here. This value means unknown or saturated.
const NO_ROUTE: u16 = u16::MAX;
/// A route that saves less than 1 ms is not worth the work of a relay.
const SAVED_MIN: u16 = 100;
/// Checks in a row at which another route must be better.
const CHECKS: u32 = 3;

/// When the round trips that two ends publish differ by this and a factor of two, one of them lies
/// or measures badly.
const DISPUTED: u16 = 1_000;

/// A link of a member. Each comparison of routes reads all links, so they are small.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Link {
    /// The index of the other end in the table.
    to: u16,
    /// The slower of the round trips that the two ends publish.
    latency: u16,
}

/// The links of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct MemberLinks {
    links: Vec<Link>,
    /// For each link, the latency, the quality and the saturation that this member publishes.
    published: Vec<(u16, u8, bool)>,
}

/// The latency that a published link adds to a route. A link of quality 0 is unusable.
fn route_latency((latency, quality, _): (u16, u8, bool)) -> u16 {
    if quality == 0 { NO_ROUTE } else { latency }
}

impl MemberLinks {
    fn find(&self, to: u16) -> Option<usize> {
        self.links.iter().position(|link| link.to == to)
    }

    /// Like `find`, but looks around the index `near` first.
    fn find_near(&self, to: u16, near: usize) -> Option<usize> {
        let is_there = |at: &usize| self.links.get(*at).is_some_and(|link| link.to == to);
        let mut around = [near, near.wrapping_sub(1), near + 1].into_iter();
        around.find(is_there).or_else(|| self.find(to))
    }
}

/// The links that the members have published. Each member has an index, so that comparing routes
/// needs no search.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LinkTable {
    indices: IdMap<NodeId, u16>,
    /// The members and their links, by index.
    nodes: Vec<NodeId>,
    rows: Vec<MemberLinks>,
}

/// How a node reaches a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PeerPath {
    /// The member.
    pub node: NodeId,
    /// How long the direct route takes.
    pub latency: u16,
    /// The part of that time which a detour must beat: without noise, and without a queue of the
    /// hosts' own messages.
    pub to_beat: u16,
    /// The member may be a relay: it is not being drained.
    pub forwards: bool,
    /// The member that forwards the messages of the hosts, if any.
    pub relay: Option<NodeId>,
}

impl LinkTable {
    /// A node is a member: the table keeps links from and to it from now on.
    pub fn add(&mut self, node: NodeId) {
        let index = u16::try_from(self.nodes.len());
        if let (Ok(index), false) = (index, self.indices.contains(&node)) {
            self.indices.insert(node, index);
            self.nodes.push(node);
            self.rows.push(MemberLinks::default());
        }
    }

    /// Removes a former member. The last one in the table takes its place.
    pub fn remove(&mut self, node: NodeId) {
        let Some(index) = self.indices.remove(&node) else {
            return;
        };
        let at = usize::from(index);
        self.nodes.swap_remove(at);
        self.rows.swap_remove(at);
        if let Some(moved) = self.nodes.get(at) {
            self.indices.insert(*moved, index);
        }
        let last = u16::try_from(self.nodes.len()).unwrap_or(u16::MAX);
        for row in &mut self.rows {
            if let Some(at) = row.find(index) {
                row.links.remove(at);
                row.published.remove(at);
            }
            if let Some(at) = row.find(last) {
                row.links[at].to = index;
            }
        }
    }

    /// A member publishes its links. Those with nodes that are no members are left out. Returns how
    /// many of them the other ends dispute.
    pub fn publish(&mut self, owner: NodeId, links: &[PublishedLink]) -> u64 {
        // Rows are ordered alike, so the owner is at about this index in each.
        let near = links.partition_point(|link| link.node < owner);
        let Some(&owner) = self.indices.get(&owner) else {
            return 0;
        };
        let mut row = MemberLinks {
            links: Vec::with_capacity(links.len()),
            published: Vec::with_capacity(links.len()),
        };
        let mut disputed = 0;
        for link in links {
            let to = self.indices.get(&link.node);
            let Some(&to) = to.filter(|to| **to != owner) else {
                continue;
            };
            let values = (link.latency, link.quality, link.is_saturated);
            let published = route_latency(values);
            let back = self.merge_reverse_latency(to, owner, published, near);
            let back = back.unwrap_or(published);
            let (latency, least) = (published.max(back), published.min(back));
            disputed += u64::from(latency != NO_ROUTE && latency - least > least.max(DISPUTED));
            row.links.push(Link { to, latency });
            row.published.push(values);
        }
        let old = core::mem::take(&mut self.rows[usize::from(owner)]);
        for (at, old) in old.links.iter().enumerate() {
            if row.find_near(old.to, at).is_none() {
                self.merge_reverse_latency(old.to, owner, 0, near);
            }
        }
        self.rows[usize::from(owner)] = row;
        disputed
    }

    /// Sets the latency of `owner → to` to the larger of its published value and `least`, which the
    /// other end publishes. Returns the published value. The link is probably at the index `near`.
    fn merge_reverse_latency(
        &mut self,
        owner: u16,
        to: u16,
        least: u16,
        near: usize,
    ) -> Option<u16> {
        let row = &mut self.rows[usize::from(owner)];
        let at = row.find_near(to, near)?;
        let published = route_latency(row.published[at]);
        row.links[at].latency = published.max(least);
        Some(published)
    }

    /// All links, with the member that publishes each.
    pub fn all(&self) -> impl Iterator<Item = (NodeId, PublishedLink)> {
        let rows = self.nodes.iter().zip(&self.rows);
        rows.flat_map(|(owner, row)| {
            let links = row.links.iter().zip(&row.published);
            links.map(|(link, &(latency, quality, is_saturated))| {
                let node = self.nodes[usize::from(link.to)];
                let link = PublishedLink {
                    node,
                    quality,
                    latency,
                    is_saturated,
                };
                (*owner, link)
            })
        })
    }

    /// How long the route from one member to another takes: the slower of the two published values.
    pub(super) fn latency(&self, from: NodeId, to: NodeId) -> u16 {
        (self.find(from, to)).map_or(NO_ROUTE, |(row, at)| row.links[at].latency)
    }

    /// Whether one member publishes that it saturates its link to another.
    pub(super) fn is_saturated(&self, from: NodeId, to: NodeId) -> bool {
        (self.find(from, to)).is_some_and(|(row, at)| row.published[at].2)
    }

    fn find(&self, from: NodeId, to: NodeId) -> Option<(&MemberLinks, usize)> {
        let row = &self.rows[usize::from(*self.indices.get(&from)?)];
        Some((row, row.find(*self.indices.get(&to)?)?))
    }

    /// How long the route to each relay takes, by index.
    fn to_relays(&self, paths: &[PeerPath]) -> Vec<u16> {
        let mut to_relays = vec![NO_ROUTE; self.nodes.len()];
        for path in paths.iter().filter(|path| path.forwards) {
            if let Some(index) = self.indices.get(&path.node) {
                to_relays[usize::from(*index)] = path.latency;
            }
        }
        to_relays
    }

    /// The fastest route to each member through one other, by index. The low 16 bits hold the index
    /// of the relay and the rest the latency, so the smallest value is the best route.
    fn fastest(&self, to_relays: &[u16]) -> Vec<u64> {
        let mut fastest = vec![u64::MAX; to_relays.len()];
        for ((relay, row), here) in (0u64..).zip(&self.rows).zip(to_relays) {
            if *here == NO_ROUTE {
                continue;
            }
            let here = u64::from(*here) << 16 | relay;
            for link in &row.links {
                let path = here + (u64::from(link.latency) << 16);
                if let Some(fastest) = fastest.get_mut(usize::from(link.to)) {
                    *fastest = path.min(*fastest);
                }
            }
        }
        fastest
    }
}

/// Chooses for each member the direct route or a detour through another member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DetourSelector {
    /// Consecutive checks that favoured another route to a member, in the order of the members.
    checks: Vec<(NodeId, u32)>,
}

impl DetourSelector {
    /// Compares all routes. `paths` are those to the members that `me` reaches directly, in their
    /// order. Returns the members whose route must change, each with its relay; `None` is the
    /// direct route.
    pub fn check(
        &mut self,
        me: NodeId,
        paths: &[PeerPath],
        table: &LinkTable,
    ) -> Vec<(NodeId, Option<NodeId>)> {
        let to_relays = table.to_relays(paths);
        let fastest = table.fastest(&to_relays);
        let mut before = core::mem::take(&mut self.checks).into_iter().peekable();
        let mut changes = Vec::new();
        // The lower id chooses (I1).
        let first = paths.partition_point(|path| path.node <= me);
        for path in &paths[first..] {
            let Some(index) = table.indices.get(&path.node) else {
                continue;
            };
            let found = fastest[usize::from(*index)];
            let takes = u16::try_from(found >> 16).unwrap_or(NO_ROUTE);
            let relay = (found & 0xffff) as usize;
            let is_settled = match path.relay {
                None => !is_better(takes, path.to_beat),
                Some(relay) => {
                    let index = table.indices.get(&relay);
                    let here = index.map_or(NO_ROUTE, |index| to_relays[usize::from(*index)]);
                    let now = here.saturating_add(table.latency(relay, path.node));
                    is_better(now, path.to_beat) && !is_better(takes, now)
                }
            };
            if is_settled {
                continue;
            }
            while before.next_if(|(node, _)| *node < path.node).is_some() {}
            let checks = before.next_if(|(node, _)| *node == path.node);
            let checks = checks.map_or(1, |(_, checks)| checks + 1);
            if checks < CHECKS {
                self.checks.push((path.node, checks));
            } else {
                let is_detour = is_better(takes, path.to_beat);
                changes.push((path.node, is_detour.then(|| table.nodes[relay])));
            }
        }
        changes
    }
}

/// Whether a route is clearly faster than another one.
fn is_better(path: u16, than: u16) -> bool {
    let saved = than.saturating_sub(path);
    saved >= SAVED_MIN && u32::from(saved) * 5 >= u32::from(than)
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use super::*;
    use crate::seed::{Random, Seed, Stream};

    fn random_links(random: &mut Random, members: u64) -> Vec<PublishedLink> {
        let mut links = Vec::new();
        for node in (1..=members).map(NodeId) {
            if random.chance(800) {
                let quality = random.within(0..=3) as u8;
                let latency = random.within(0..=u64::from(NO_ROUTE)) as u16;
                links.push(PublishedLink {
                    node,
                    quality,
                    latency,
                    is_saturated: false,
                });
            }
        }
        links
    }

    /// The naive twin keeps all links by name, and tries every relay.
    #[test]
    fn fastest_paths_agree_with_a_naive_twin_while_members_come_and_go() {
        let mut random = Seed::from_number(5).stream(Stream::Plan);
        let mut table = LinkTable::default();
        let mut rows: BTreeMap<NodeId, BTreeMap<NodeId, u16>> = BTreeMap::new();
        for _ in 0..2_000 {
            let members = 12;
            let node = NodeId(random.within(1..=members));
            if random.chance(150) {
                table.remove(node);
                rows.remove(&node);
                for row in rows.values_mut() {
                    row.remove(&node);
                }
            } else {
                table.add(node);
                let links = random_links(&mut random, members);
                table.publish(node, &links);
                let of_member =
                    |link: &&PublishedLink| link.node != node && (rows.contains_key(&link.node));
                let latency = |link: &PublishedLink| match link.quality {
                    0 => NO_ROUTE,
                    _ => link.latency,
                };
                let row = links.iter().filter(of_member);
                let row = row.map(|link| (link.node, latency(link))).collect();
                rows.insert(node, row);
            }
            let paths: Vec<PeerPath> = random_links(&mut random, members)
                .into_iter()
                .map(|link| PeerPath {
                    node: link.node,
                    latency: link.latency,
                    to_beat: link.latency,
                    forwards: link.quality > 0,
                    relay: None,
                })
                .collect();
            let fastest = table.fastest(&table.to_relays(&paths));
            let published = |from: NodeId, to: NodeId| rows.get(&from)?.get(&to).copied();
            for (to, index) in table.indices.iter() {
                let through = |path: &PeerPath| {
                    let there = published(path.node, to)?;
                    let there = there.max(published(to, path.node).unwrap_or(0));
                    Some(path.latency.saturating_add(there))
                };
                let relays = paths.iter().filter(|path| path.forwards);
                let best = relays.filter_map(through).min().unwrap_or(NO_ROUTE);
                assert_eq!(
                    (fastest[usize::from(*index)] >> 16).min(u64::from(NO_ROUTE)),
                    u64::from(best),
                    "to {to}"
                );
            }
        }
    }

    #[test]
    fn member_that_lies_about_its_links_attracts_nothing_and_is_counted() {
        let [me, far, liar] = [1, 2, 3].map(NodeId);
        let link = |node, latency| PublishedLink {
            node,
            quality: 100,
            latency,
            is_saturated: false,
        };
        let path = |node, latency| PeerPath {
            node,
            latency,
            to_beat: latency,
            forwards: true,
            relay: None,
        };
        let mut table = LinkTable::default();
        for node in [me, far, liar] {
            table.add(node);
        }
        assert_eq!(table.publish(liar, &[link(far, 1)]), 0);
        let paths = [path(far, 8_000), path(liar, 1_000)];
        let check = |table: &LinkTable| {
            let mut routes = DetourSelector::default();
            let checks = (0..3).flat_map(|_| routes.check(me, &paths, table));
            checks.collect::<Vec<_>>()
        };
        assert_eq!(
            check(&table),
            [(far, Some(liar))],
            "the other end has not published yet"
        );
        assert_eq!(table.publish(far, &[link(liar, 9_000)]), 1);
        assert_eq!(table.publish(liar, &[link(far, 0)]), 1);
        assert_eq!(check(&table), []);
    }
}
