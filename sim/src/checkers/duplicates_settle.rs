//! Of two connections to one boot of a node, dialled by different ends, both ends keep the one that
//! the lower id dialled. Otherwise each may close the other's, and both are lost. A direct
//! connection takes precedence over a relayed one.

use quorate_core::id::{LinkId, NodeId, Peer};
use quorate_core::id_map::IdMap;

use super::Verdict;

/// Whether a connection is relayed, and who dialled it. The lowest rank is kept.
pub type Rank = (bool, NodeId);

/// The connections that are up at each node: the other end, and the rank.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    up: IdMap<NodeId, IdMap<LinkId, (Peer, Rank)>>,
}

impl Checker {
    /// A node was told that a connection is up.
    pub fn up(&mut self, node: NodeId, link: LinkId, peer: Peer, rank: Rank) {
        self.of(node).insert(link, (peer, rank));
    }

    /// A peer dialled a node through a relay, which means that it lost its other connections to it.
    pub fn called_through_relay(&mut self, node: NodeId, by: Peer) {
        let links = self.of(node);
        let kept = links.iter().filter(|(_, (peer, _))| *peer != by);
        *links = kept.map(|(link, up)| (link, *up)).collect();
    }

    /// A node was told that a connection is down.
    pub fn down(&mut self, node: NodeId, link: LinkId) {
        self.of(node).remove(&link);
    }

    /// A process has ended.
    pub fn ended(&mut self, node: NodeId) {
        self.up.remove(&node);
    }

    fn of(&mut self, node: NodeId) -> &mut IdMap<LinkId, (Peer, Rank)> {
        self.up.get_or_insert_with(node, IdMap::default)
    }

    /// A node hangs a connection up.
    ///
    /// # Errors
    /// It is the one both ends should keep.
    pub fn hangs_up(&mut self, node: NodeId, link: LinkId) -> Verdict {
        let links = self.of(node);
        let Some((peer, rank)) = links.remove(&link) else {
            return Ok(());
        };
        let is_later = |boot: &Peer| boot.node == peer.node && boot.boot > peer.boot;
        if links.values().any(|(to, _)| is_later(to)) {
            // A node closes all connections to an earlier boot.
            return Ok(());
        }
        let others = links.values().filter(|(to, _)| *to == peer);
        let lowest = others.map(|(_, rank)| *rank).min();
        let (is_relayed, dialer) = rank;
        let which = if is_relayed { "forwarded" } else { "direct" };
        must!(
            lowest.is_none_or(|lowest| lowest <= rank),
            "{node} hangs up the {which} connection to {peer} that {dialer} dialled and both keep"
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
}
