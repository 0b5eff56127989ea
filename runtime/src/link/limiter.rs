//! How many connections may wait to be authenticated, and how many one address may have.
//!
//! Excess connections are closed before they cost anything. Unknown clients cannot keep members
//! out:
//!
//! * I1: an address from which a node was authenticated has its own handshake slots, up to the
//!   limit per address. Unknown addresses share `handshakes_max` slots.
//! * I2: when those are taken, a connection from another address takes a slot from the address
//!   that has most of them, until both have as many. IPv6 networks (/64) are compared first,
//!   because one host can use any number of their addresses.
//! * I3: a connection that has waited for [`SILENCE_MAX`] is evicted by any newer connection.
//!
//! With 64 slots, and three addresses that hold 21 each: a connection from a fourth address ends
//! the oldest of them and is served.

use std::collections::BTreeMap;
use std::convert::identity;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use async_channel::{Receiver, Sender};
use quorate_core::id::NodeId;
use quorate_core::time::Time;
use quorate_core::transport::Config;

use crate::peer_refusal::PeerRefusal;
use crate::sync::Mutex;

/// A handshake takes milliseconds, or a few round trips. A slower connection may be evicted.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// The limits, and what counts against them.
#[derive(Debug)]
pub(crate) struct ConnectionLimiter {
    handshakes_max: usize,
    handshakes_per_address_max: usize,
    connections_per_address_max: usize,
    counts: Mutex<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    /// Connections that are not authenticated, in the order in which they came.
    waiting: BTreeMap<u64, Waiting>,
    next: u64,
    addresses: BTreeMap<IpAddr, PerAddress>,
    /// Where each node was last authenticated, in a connection that this node accepted (`false`) or
    /// dialled (`true`). A node may listen on one address and connect from another.
    members: BTreeMap<(NodeId, bool), IpAddr>,
    rejected: u64,
}

#[derive(Debug)]
struct Waiting {
    from: IpAddr,
    since: Time,
    /// Dropping it ends the connection.
    _token: Sender<!>,
}

#[derive(Clone, Copy, Debug, Default)]
struct PerAddress {
    handshakes: usize,
    connections: usize,
    /// A node was authenticated there.
    is_member: bool,
}

impl ConnectionLimiter {
    pub(crate) fn new(config: &Config) -> Arc<ConnectionLimiter> {
        Arc::new(ConnectionLimiter {
            handshakes_max: config.handshakes_max,
            handshakes_per_address_max: config.handshakes_per_address_max,
            connections_per_address_max: config.connections_per_address_max,
            counts: Mutex::default(),
        })
    }

    /// Accepts a connection from an address, or returns why it is refused.
    pub(crate) fn admit(
        self: &Arc<ConnectionLimiter>,
        now: Time,
        from: IpAddr,
    ) -> Result<Permit, PeerRefusal> {
        let from = from.to_canonical();
        let mut counts = self.counts.lock();
        let own = counts.of(from);
        if let Err(reason) = self.make_room(&mut counts, now, from, own) {
            counts.rejected += 1;
            return Err(reason);
        }
        let own = counts.addresses.entry(from).or_insert(own);
        own.handshakes += 1;
        own.connections += 1;
        let nth = counts.next;
        counts.next += 1;
        let (token, revoked) = async_channel::bounded(1);
        let waiting = Waiting {
            from,
            since: now,
            _token: token,
        };
        counts.waiting.insert(nth, waiting);
        drop(counts);
        Ok(Permit {
            limiter: self.clone(),
            from,
            nth,
            revoked,
        })
    }

    fn make_room(
        &self,
        counts: &mut Counts,
        now: Time,
        from: IpAddr,
        own: PerAddress,
    ) -> Result<(), PeerRefusal> {
        if own.connections >= self.connections_per_address_max {
            return Err(PeerRefusal::TooManyOfAddress(own.connections));
        }
        let if_silent = |(nth, it): (&u64, &Waiting)| {
            let is_silent = now.since(it.since) >= SILENCE_MAX;
            is_silent.then_some(*nth)
        };
        let nth = if own.handshakes >= self.handshakes_per_address_max {
            let oldest = counts.waiting.iter().find(|(_, it)| it.from == from);
            let silent = oldest.and_then(if_silent);
            silent.ok_or(PeerRefusal::TooManyHandshakesOfAddress(own.handshakes))?
        } else {
            let all = counts.unknown().count();
            if own.is_member || all < self.handshakes_max {
                return Ok(());
            }
            let silent = counts.unknown().next().and_then(if_silent);
            let own_network = counts
                .unknown()
                .filter(|(_, it)| network(it.from) == network(from));
            silent
                .or_else(|| crowded(counts.unknown(), from, network))
                .or_else(|| crowded(own_network, from, identity))
                .ok_or(PeerRefusal::TooMany(all))?
        };
        counts.end_waiting(nth);
        counts.rejected += 1;
        Ok(())
    }

    /// How many connections were closed because of these limits.
    pub(crate) fn rejected(&self) -> u64 {
        self.counts.lock().rejected
    }

    /// Whether this is an address where a node was last authenticated.
    pub(crate) fn is_at(&self, node: NodeId, at: IpAddr) -> bool {
        let counts = self.counts.lock();
        let mut known = counts.members.range((node, false)..=(node, true));
        known.any(|(_, known)| *known == at.to_canonical())
    }

    /// A node was authenticated at an address.
    pub(crate) fn on_authenticated(&self, node: NodeId, at: IpAddr, is_dialed: bool) {
        // A dual-stack socket reports an IPv4 address in its IPv6-mapped form.
        let at = at.to_canonical();
        let mut counts = self.counts.lock();
        counts.members.insert((node, is_dialed), at);
        if let Some(it) = counts.addresses.get_mut(&at) {
            it.is_member = true;
        }
    }

    /// Forgets a node, so that it no longer gives its addresses their own slots.
    pub(crate) fn forget(&self, node: NodeId) {
        self.counts.lock().members.retain(|(it, _), _| *it != node);
    }
}

impl Counts {
    fn of(&self, address: IpAddr) -> PerAddress {
        let known = self.addresses.get(&address).copied();
        known.unwrap_or_else(|| PerAddress {
            is_member: self.members.values().any(|member| *member == address),
            ..PerAddress::default()
        })
    }

    /// The waiting connections of unknown addresses, oldest first.
    fn unknown(&self) -> impl Iterator<Item = (&u64, &Waiting)> {
        let waiting = self.waiting.iter();
        waiting.filter(|(_, it)| !self.addresses[&it.from].is_member)
    }

    fn end_waiting(&mut self, nth: u64) {
        if let Some(waiting) = self.waiting.remove(&nth)
            && let Some(own) = self.addresses.get_mut(&waiting.from)
        {
            own.handshakes -= 1;
        }
    }
}

/// The oldest connection of the group with the most slots, if it must give one to `from` (I2).
fn crowded<'a>(
    waiting: impl Iterator<Item = (&'a u64, &'a Waiting)>,
    from: IpAddr,
    group: fn(IpAddr) -> IpAddr,
) -> Option<u64> {
    let mut groups = BTreeMap::new();
    for (nth, it) in waiting {
        groups.entry(group(it.from)).or_insert((0, *nth)).0 += 1;
    }
    let own = groups.get(&group(from)).map_or(0, |(places, _)| *places);
    let (most, oldest) = groups.into_values().max()?;
    (most > own + 1).then_some(oldest)
}

/// The /64 of an IPv6 address. An IPv4 address stands for itself.
fn network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(it) => Ipv6Addr::from_bits(it.to_bits() >> 64 << 64).into(),
    }
}

/// The slot of one accepted connection; released when dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    limiter: Arc<ConnectionLimiter>,
    from: IpAddr,
    nth: u64,
    revoked: Receiver<!>,
}

impl Permit {
    /// Completes when the connection must make room before it is authenticated.
    pub(crate) async fn revoked(&self) {
        let _closed = self.revoked.recv().await;
    }

    /// The peer has authenticated, so the connection stops counting as a handshake.
    pub(crate) fn on_authenticated(&self) {
        self.limiter.counts.lock().end_waiting(self.nth);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.limiter.counts.lock();
        counts.end_waiting(self.nth);
        if let Some(own) = counts.addresses.get_mut(&self.from) {
            own.connections -= 1;
            if own.connections == 0 {
                counts.addresses.remove(&self.from);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::id::ClusterId;
    use quorate_core::node;

    use super::*;

    const NOW: Time = Time::from_millis(5);

    fn limiter() -> Arc<ConnectionLimiter> {
        let cluster = ClusterId::new("test").expect("a name");
        let address = ([127, 0, 0, 1], 9).into();
        ConnectionLimiter::new(&Config {
            handshakes_max: 6,
            handshakes_per_address_max: 3,
            connections_per_address_max: 5,
            ..node::Config::lan(cluster, NodeId(1), address).transport
        })
    }

    fn address(last: u8) -> IpAddr {
        [10, 0, 0, last].into()
    }

    fn admit(limiter: &Arc<ConnectionLimiter>, last: u8) -> Permit {
        limiter.admit(NOW, address(last)).expect("room")
    }

    fn is_revoked(permit: &Permit) -> bool {
        permit.revoked.is_closed()
    }

    #[test]
    fn address_with_most_handshakes_makes_room_for_others() {
        let limiter = limiter();
        let handshakes = [1, 1, 1, 2, 2, 2].map(|last| admit(&limiter, last));
        let refused = limiter.admit(NOW, address(1)).expect_err("its share");
        assert_eq!(refused, PeerRefusal::TooManyHandshakesOfAddress(3));
        // 3 and 3, then 3, 2 and 1, then 2, 2 and 2.
        let others = [3, 3].map(|last| admit(&limiter, last));
        let revoked = handshakes.each_ref().map(is_revoked);
        assert_eq!(revoked, [true, false, false, true, false, false]);
        assert!(!others.iter().any(is_revoked));
        let refused = limiter.admit(NOW, address(3)).expect_err("all are equal");
        assert_eq!(refused, PeerRefusal::TooMany(6));
        assert_eq!(limiter.rejected(), 4);
    }

    #[test]
    fn members_have_places_of_their_own() {
        let limiter = limiter();
        let unknown: Vec<Permit> = (1..=6).map(|last| admit(&limiter, last)).collect();
        assert!(limiter.admit(NOW, address(7)).is_err());
        limiter.on_authenticated(NodeId(7), address(7), false);
        let member = [7, 7, 7].map(|last| admit(&limiter, last));
        assert!(limiter.admit(NOW, address(7)).is_err());
        assert!(!unknown.iter().chain(&member).any(is_revoked));
        // They do not count among the unknown either.
        drop(unknown);
        let _unauthenticated: Vec<Permit> = (1..=6).map(|last| admit(&limiter, last)).collect();
    }

    #[test]
    fn node_that_listens_on_one_address_and_connects_from_another_is_at_both() {
        let (limiter, node) = (limiter(), NodeId(7));
        let is_at = || [1, 2, 3].map(|last| limiter.is_at(node, address(last)));
        limiter.on_authenticated(node, address(1), false);
        limiter.on_authenticated(node, address(2), true);
        assert_eq!(is_at(), [true, true, false]);
        limiter.on_authenticated(node, address(3), false);
        assert_eq!(is_at(), [false, true, true]);
        limiter.forget(node);
        assert_eq!(is_at(), [false; 3]);
    }

    #[test]
    fn silent_connection_gives_way_to_a_newer_one() {
        let limiter = limiter();
        let silent = [1, 1, 1].map(|last| admit(&limiter, last));
        let soon = NOW + SILENCE_MAX / 2;
        assert!(limiter.admit(soon, address(1)).is_err());
        let later = NOW + SILENCE_MAX;
        let newer = limiter.admit(later, address(1)).expect("room");
        assert_eq!(silent.each_ref().map(is_revoked), [true, false, false]);
        assert!(!is_revoked(&newer));
    }

    #[test]
    fn silent_connection_of_any_unknown_address_gives_way() {
        let limiter = limiter();
        limiter.on_authenticated(NodeId(9), address(9), false);
        let member = admit(&limiter, 9);
        let silent = [1, 2, 3, 4, 5].map(|last| admit(&limiter, last));
        let later = NOW + SILENCE_MAX;
        let newer = [6, 7].map(|last| limiter.admit(later, address(last)).expect("room"));
        let revoked = silent.each_ref().map(is_revoked);
        assert_eq!(revoked, [true, false, false, false, false]);
        assert!(!is_revoked(&member) && !newer.iter().any(is_revoked));
    }

    #[test]
    fn ipv6_network_with_most_places_takes_none_from_another_network() {
        let limiter = limiter();
        let of_host = |host| limiter.admit(NOW, [0x2001, 0xdb8, 0, 0, 0, 0, 0, host].into());
        let others = [1, 1].map(|last| admit(&limiter, last));
        let _flood = [1, 2, 3, 4].map(|host| of_host(host).expect("room"));
        assert_eq!(of_host(5).expect_err("no room"), PeerRefusal::TooMany(6));
        assert!(!others.iter().any(is_revoked));
    }

    #[test]
    fn ipv6_network_may_take_all_places_but_makes_room_for_others() {
        let limiter = limiter();
        let admit = |net, host| limiter.admit(NOW, [0x2001, 0xdb8, 0, net, 0, 0, 0, host].into());
        let crowd = [1, 2, 3, 4, 5, 6].map(|host| admit(1, host).expect("room"));
        let other = admit(2, 1).expect("another network");
        assert_eq!(admit(1, 7).expect_err("full"), PeerRefusal::TooMany(6));
        assert!(is_revoked(&crowd[0]) && !is_revoked(&other));
    }

    #[test]
    fn authenticated_connection_still_counts_for_its_address() {
        let limiter = limiter();
        let mut permits = Vec::new();
        for _ in 0..5 {
            let permit = admit(&limiter, 1);
            permit.on_authenticated();
            permits.push(permit);
        }
        let refused = limiter.admit(NOW, address(1)).expect_err("it is full");
        assert_eq!(refused, PeerRefusal::TooManyOfAddress(5));
        permits.pop();
        drop(admit(&limiter, 1));
        drop(permits);
        let counts = limiter.counts.lock();
        assert!(counts.addresses.is_empty() && counts.waiting.is_empty());
    }
}
