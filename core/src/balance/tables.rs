//! Which nodes have each table, and which of them owns it.
//!
//! The index follows from the offers and the holders of roles, so it is kept while those stay the
//! same. Most tables are on the same few sets of nodes, and a router schedules each set only once.
//!
//! Example: n1, n2 and n3 offer 200 tables under the role `primary`, which n2 holds. The index has
//! 200 rows and two sets: all three nodes, and the replicas n1 and n3.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::offer::{is_prefix, lookup};
use super::{Snapshot, Target};
use crate::id::{Epoch, RoleName};

/// A router remembers at most this many tables of nodes that are gone.
const LOST_MAX: usize = 4096;

/// The index of a role's holder among the targets, and the epoch of its grant.
pub(super) type Holder = (usize, Epoch);

/// The index of the tables. A node is named by its index among the targets.
#[derive(Debug, Default)]
pub(super) struct Tables {
    /// A name that ends in `*` has a row of its own: for tables that no other row names.
    pub(super) rows: BTreeMap<String, Table>,
    /// Each distinct set of nodes, with its number.
    sets: BTreeMap<Vec<usize>, usize>,
    /// The tables whose last node is gone, with their roles. No other owner takes them over.
    lost: BTreeMap<String, RoleName>,
}

/// The nodes that have a table.
#[derive(Clone, Debug)]
pub(super) struct Table {
    pub(super) owner: Owner,
    /// The number of the set of all nodes that have it, except its owner.
    pub(super) replicas: usize,
    /// The number of the set of all nodes that have it.
    pub(super) all: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    /// No role owns it.
    Nobody,
    /// No live node holds the role, or the holder does not have the table.
    Missing(RoleName),
    Node(Holder),
}

/// The name in a node's offer that matches a table best.
struct Match<'a> {
    node: usize,
    /// The length of the prefix. An exact name beats every prefix.
    fit: usize,
    role: Option<&'a RoleName>,
}

impl Tables {
    /// Whether two snapshots have the same index.
    pub(super) fn are_same(one: &Snapshot, other: &Snapshot) -> bool {
        let mut pairs = one.targets().iter().zip(other.targets());
        let is_same = |(one, other): (&Target, &Target)| {
            let is_shared = Arc::ptr_eq(&one.offer, &other.offer);
            one.peer == other.peer && (is_shared || one.offer.tables == other.offer.tables)
        };
        one.targets().len() == other.targets().len()
            && pairs.all(is_same)
            && one.roles() == other.roles()
    }

    /// Builds the index of `snapshot`. `self` is the index of `before`.
    pub(super) fn next(&self, before: &Snapshot, snapshot: &Snapshot) -> Tables {
        let mut next = Tables::default();
        for (name, matches) in matches_by_name(snapshot) {
            let owner = owner_among(&matches, snapshot);
            let all = Vec::from_iter(matches.iter().map(|it| it.node));
            let mut replicas = all.clone();
            replicas.retain(|node| !matches!(owner, Owner::Node((it, _)) if it == *node));
            let table = Table {
                owner,
                replicas: next.number_of(replicas),
                all: next.number_of(all),
            };
            next.rows.insert(name.into(), table);
        }
        let gone = before.targets().iter();
        let gone = gone.filter(|it| snapshot.index(it.peer).is_none());
        let gone = gone.flat_map(|it| &it.offer.tables);
        let gone = gone.filter_map(|(name, role)| Some((name, role.as_ref()?)));
        next.keep_lost(gone.chain(&self.lost), snapshot);
        next
    }

    fn number_of(&mut self, set: Vec<usize>) -> usize {
        let next = self.sets.len();
        *self.sets.entry(set).or_insert(next)
    }

    /// A table stays lost until a node names it, or the holder of its role names its own tables.
    fn keep_lost<'a>(
        &mut self,
        tables: impl Iterator<Item = (&'a String, &'a RoleName)>,
        snapshot: &Snapshot,
    ) {
        let is_served = |role| serving_holder(role, snapshot).is_some();
        self.lost = tables
            .filter(|(_, role)| snapshot.roles().contains_key(*role))
            .filter(|(name, role)| !self.rows.contains_key(*name) && !is_served(role))
            .take(LOST_MAX)
            .map(|(name, role)| (name.clone(), role.clone()))
            .collect();
        // If a live `prefix*` matches it, its writes would go to the holder of another role.
        for (name, role) in &self.lost {
            if let Some(mut table) = self.get(name).cloned() {
                table.owner = Owner::Missing(role.clone());
                self.rows.insert(name.clone(), table);
            }
        }
    }

    /// Whether no node names a table.
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(super) fn get(&self, name: &str) -> Option<&Table> {
        lookup(&self.rows, name)
    }

    /// Whether the last node that had a table is gone.
    pub(super) fn is_lost(&self, name: &str) -> bool {
        lookup(&self.lost, name).is_some() && self.get(name).is_none()
    }

    /// The sets of nodes, in the order of their numbers.
    pub(super) fn sets(&self) -> impl Iterator<Item = &[usize]> {
        let mut sets = Vec::from_iter(&self.sets);
        sets.sort_by_key(|(_, number)| **number);
        sets.into_iter().map(|(set, _)| set.as_slice())
    }
}

/// The live holder of a role, if it has named a table of that role.
pub(super) fn serving_holder(role: &RoleName, snapshot: &Snapshot) -> Option<Holder> {
    let owners = |index: usize| snapshot.targets()[index].offer.tables.values().flatten();
    let holder = snapshot.live_holder(role);
    holder.filter(|(index, _)| owners(*index).any(|it| it == role))
}

/// For each offered name, the nodes that have a table of that name.
fn matches_by_name(snapshot: &Snapshot) -> BTreeMap<&str, Vec<Match<'_>>> {
    let targets = snapshot.targets();
    let mut rows: BTreeMap<&str, Vec<Match<'_>>> = BTreeMap::new();
    for name in targets.iter().flat_map(|target| target.offer.tables.keys()) {
        rows.entry(name).or_default();
    }
    // From the offers to the rows: to ask each offer for each row would take quadratic time.
    for (node, target) in targets.iter().enumerate() {
        for (name, role) in &target.offer.tables {
            let fitting = rows.range_mut(name.trim_suffix('*')..);
            let fitting = fitting.take_while(|(row, _)| *row == name || is_prefix(name, row));
            for (row, matches) in fitting {
                let fit = if row == name { usize::MAX } else { name.len() };
                let role = role.as_ref();
                match matches.last_mut().filter(|it| it.node == node) {
                    Some(known) if known.fit > fit => {}
                    Some(known) => *known = Match { node, fit, role },
                    None => matches.push(Match { node, fit, role }),
                }
            }
        }
    }
    rows
}

/// Finds the owner of a table among the nodes that have it: it takes the roles with the longest
/// matching name, and picks the holder with the latest epoch.
fn owner_among(matches: &[Match<'_>], snapshot: &Snapshot) -> Owner {
    // A misspelt role must not take a table from a real one.
    let claim = |it: &Match<'_>| Some((snapshot.roles().contains_key(it.role?), it.fit));
    let best = matches.iter().filter_map(claim).max();
    let best = matches.iter().filter(|it| claim(it) == best);
    let mut roles = Vec::from_iter(best.filter_map(|it| it.role));
    roles.dedup();
    let offers = |(node, _): &Holder, role: &RoleName| {
        let found = matches.binary_search_by_key(node, |it| it.node);
        found.is_ok_and(|at| matches[at].role == Some(role))
    };
    let holder = |role: &&RoleName| snapshot.live_holder(role).filter(|it| offers(it, role));
    let holders = roles.iter().filter_map(holder);
    let latest = holders.max_by_key(|&(node, epoch)| (epoch, node));
    match (latest, roles.first()) {
        (Some(holder), _) => Owner::Node(holder),
        (None, Some(&role)) => Owner::Missing(role.clone()),
        (None, None) => Owner::Nobody,
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;
    use crate::balance::Offer;
    use crate::control::Strategy;
    use crate::id::{NodeId, Peer};

    /// Three nodes with 200 tables, which the node at the index `holder` owns.
    fn snapshot(holder: usize) -> Snapshot {
        let role = RoleName::new("primary").unwrap();
        let tables = (0..200).map(|it| (format!("table_{it}"), Some(role.clone())));
        let offer = Offer {
            tables: tables.collect(),
            ..Offer::default()
        };
        let targets = [1, 2, 3].map(NodeId).map(|node| Target {
            offer: offer.clone().into(),
            ..Target::new(Peer { node, boot: 1 }, ([10, 0, 0, 1], 7000).into())
        });
        let roles = [(role, Some((targets[holder].peer, Epoch(7))))];
        Snapshot::new(targets.into(), roles.into(), Strategy::default())
    }

    #[test]
    fn tables_on_the_same_nodes_share_their_sets() {
        let tables = Tables::default().next(&Snapshot::default(), &snapshot(1));
        assert_eq!(tables.rows.len(), 200);
        assert_eq!(Vec::from_iter(tables.sets()), [&[0, 2][..], &[0, 1, 2]]);
    }

    #[test]
    fn index_outlasts_a_suspicion_but_not_a_grant() {
        let mut suspected = snapshot(1);
        suspected.targets[0].suspected = true;
        assert!(Tables::are_same(&snapshot(1), &suspected));
        assert!(!Tables::are_same(&snapshot(1), &snapshot(2)));
    }
}
