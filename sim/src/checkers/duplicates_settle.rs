//! Of two connections to one boot of a node, dialled by different ends, both ends keep the one that
//! the lower id dialled. Otherwise each may close the other's, and both are lost. A direct
//! connection takes precedence over a relayed one.

use quorate_core::id::{LinkId, NodeId, Peer};
use quorate_core::id_map::IdMap;

use super::Verdict;

/// Whether a connection is relayed, and who dialled it. The lowest rank is kept.
pub type Rank = (bool, NodeId);

#[derive(Clone, Copy, Debug)]
struct Connection {
    peer: Peer,
    rank: Rank,
    /// The peer has since dialled through a relay, so it seems to lack this connection.
    is_spare: bool,
}

/// The connections that are up at each node.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    up: IdMap<NodeId, IdMap<LinkId, Connection>>,
}

impl Checker {
    /// A connection of a node comes up.
    pub fn up(&mut self, node: NodeId, link: LinkId, peer: Peer, rank: Rank) {
        let connection = Connection {
            peer,
            rank,
            is_spare: false,
        };
        self.of(node).insert(link, connection);
    }

    /// A peer dialled a node through a relay. It has lost its other connections to the node, or
    /// has not yet seen them come up. They count again once the node has no newer one.
    pub fn called_through_relay(&mut self, node: NodeId, by: Peer) {
        self.with(node, by).for_each(|it| it.is_spare = true);
    }

    /// A connection of a node goes down.
    pub fn down(&mut self, node: NodeId, link: LinkId) {
        if let Some(Connection { peer, .. }) = self.of(node).remove(&link)
            && self.with(node, peer).all(|it| it.is_spare)
        {
            self.with(node, peer).for_each(|it| it.is_spare = false);
        }
    }

    /// A process has ended.
    pub fn ended(&mut self, node: NodeId) {
        self.up.remove(&node);
    }

    fn of(&mut self, node: NodeId) -> &mut IdMap<LinkId, Connection> {
        self.up.get_or_insert_with(node, IdMap::default)
    }

    fn with(&mut self, node: NodeId, peer: Peer) -> impl Iterator<Item = &mut Connection> {
        let all = self.of(node).iter_mut().map(|(_, it)| it);
        all.filter(move |it| it.peer == peer)
    }

    /// A node closes a connection.
    ///
    /// # Errors
    /// It is the one both ends should keep.
    pub fn hangs_up(&mut self, node: NodeId, link: LinkId) -> Verdict {
        let verdict = self.may_close(node, link);
        self.down(node, link);
        verdict
    }

    fn may_close(&mut self, node: NodeId, link: LinkId) -> Verdict {
        let closed = self.of(node).get(&link).copied();
        let Some(Connection { peer, rank, .. }) = closed.filter(|it| !it.is_spare) else {
            return Ok(());
        };
        let is_later = |boot: &Peer| boot.node == peer.node && boot.boot > peer.boot;
        if self.of(node).values().any(|it| is_later(&it.peer)) {
            // A node closes all connections to an earlier boot.
            return Ok(());
        }
        let others = self.of(node).iter().filter(|(other, _)| *other != link);
        let rivals = others.filter(|(_, it)| it.peer == peer && !it.is_spare);
        let lowest = rivals.map(|(_, it)| it.rank).min();
        let (is_relayed, dialer) = rank;
        let which = if is_relayed { "relayed" } else { "direct" };
        must!(
            lowest.is_none_or(|lowest| lowest <= rank),
            "{node} closes the {which} connection to {peer} that {dialer} dialled, but both ends \
             must keep that one"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closing_the_connection_of_the_lower_id_is_rejected() {
        let (me, boot) = (NodeId(2), 1);
        let peer = Peer {
            node: NodeId(1),
            boot,
        };
        let mut checker = Checker::default();
        checker.up(me, LinkId(1), peer, (false, NodeId(1)));
        checker.up(me, LinkId(2), peer, (false, me));
        let mut relayed = checker.clone();
        relayed.up(me, LinkId(3), peer, (true, NodeId(1)));
        assert_eq!(relayed.hangs_up(me, LinkId(3)), Ok(()), "two are direct");
        assert_eq!(checker.clone().hangs_up(me, LinkId(2)), Ok(()));
        assert!(checker.clone().hangs_up(me, LinkId(1)).is_err());
        let mut later = checker.clone();
        later.up(me, LinkId(3), Peer { boot: 2, ..peer }, (false, me));
        assert_eq!(later.hangs_up(me, LinkId(1)), Ok(()), "that boot is over");
        let mut called = checker.clone();
        called.called_through_relay(me, peer);
        called.up(me, LinkId(3), peer, (true, NodeId(1)));
        assert_eq!(called.hangs_up(me, LinkId(1)), Ok(()), "it is lost");
        checker.down(me, LinkId(2));
        assert_eq!(checker.hangs_up(me, LinkId(1)), Ok(()));
    }

    #[test]
    fn connection_that_outlives_a_call_through_a_relay_is_checked_again() {
        let (me, node) = (NodeId(3), NodeId(4));
        let peer = Peer { node, boot: 1 };
        let [first, call, detour, second] = [1, 2, 3, 4].map(LinkId);
        let mut checker = Checker::default();
        checker.up(me, first, peer, (false, me));
        checker.called_through_relay(me, peer);
        checker.up(me, call, peer, (true, node));
        checker.down(me, call);
        checker.up(me, detour, peer, (true, me));
        checker.up(me, second, peer, (false, node));
        assert!(checker.clone().hangs_up(me, first).is_err());
        assert_eq!(checker.hangs_up(me, second), Ok(()));
    }
}
