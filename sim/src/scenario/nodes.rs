//! Parses node selectors: numbered nodes, Raft roles, zones, and random nodes.

use quorate_core::seed::{Seed, Stream};

use super::clause::{Clause, Parsed, excerpt, known};
use super::draft::Draft;
use super::problem::nearest;
use crate::plan::{NetworkLinks, PartitionMember, RaftRole, Who};

/// The words that select nodes, in addition to `n1`, `n2` and so on.
const NODES: &str = "\
    leader follower random all everyone zone voters learners minority majority rest";

/// Whether a word begins a node selector.
pub(super) fn is_name(word: &str) -> bool {
    numbered(word).is_some() || known(word, NODES).is_some()
}

/// Whether a word begins a selector whose nodes the seed draws.
pub(super) fn is_drawn(word: &str) -> bool {
    matches!(word, "random" | "minority" | "majority")
}

/// Whether a word begins a selector of a fixed group of nodes.
pub(super) fn is_group(word: &str) -> bool {
    matches!(word, "all" | "everyone" | "voters" | "learners" | "zone")
}

fn numbered(word: &str) -> Option<u64> {
    let digits = word.strip_prefix('n')?;
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| digits.parse().unwrap_or(u64::MAX))
}

fn sorted(nodes: &mut [u64]) -> Vec<Who> {
    nodes.sort_unstable();
    nodes.iter().copied().map(Who::Node).collect()
}

impl Draft {
    /// The node of that number, which must be in the cluster.
    fn node(&self, clause: &mut Clause<'_>, number: u64) -> Parsed<Who> {
        let place = clause.place();
        clause.next();
        if (1..=self.plan.nodes).contains(&number) {
            return Ok(Who::Node(number));
        }
        let what = match self.plan.nodes {
            1 => format!("n{number} is not in the cluster, which has only n1"),
            nodes => format!("n{number} is not in the cluster, which has n1 to n{nodes}"),
        };
        Err(place.problem(what))
    }

    /// Exactly one node.
    pub(super) fn one_node(&mut self, clause: &mut Clause<'_>) -> Parsed<Who> {
        let place = clause.place();
        let found = self.selector(clause)?;
        match found[..] {
            [who] => Ok(who),
            _ => Err(place.problem("expected one node, such as n1 or leader")),
        }
    }

    /// Parses one or more selectors, and returns their nodes without duplicates.
    pub(super) fn node_list(&mut self, clause: &mut Clause<'_>) -> Parsed<Vec<Who>> {
        let mut all = self.selector(clause)?;
        while clause.word().is_some_and(is_name) && clause.word() != Some("rest") {
            for who in self.selector(clause)? {
                if !all.contains(&who) {
                    all.push(who);
                }
            }
        }
        Ok(all)
    }

    /// Parses one selector, and returns its nodes.
    fn selector(&mut self, clause: &mut Clause<'_>) -> Parsed<Vec<Who>> {
        if let Some(number) = clause.word().and_then(numbered) {
            return Ok(vec![self.node(clause, number)?]);
        }
        let nodes = self.plan.nodes;
        let numbers = |all: std::ops::RangeInclusive<u64>| all.map(Who::Node).collect();
        let place = clause.place();
        match clause.one_of("a node, such as n1", NODES)? {
            "leader" => Ok(vec![Who::LEADER]),
            "follower" => Ok(vec![Who::Role(RaftRole::Follower)]),
            "random" => self.random_nodes(clause),
            "voters" => Ok(numbers(1..=self.plan.voters)),
            "learners" if self.plan.voters == nodes => {
                Err(place.problem("there are no learners: every node votes"))
            }
            "learners" => Ok(numbers(self.plan.voters + 1..=nodes)),
            "minority" if self.plan.voters < 3 => {
                Err(place.problem(format!("{} voters have no minority", self.plan.voters)))
            }
            "minority" => Ok(self.side_of_the_voters(true)),
            "majority" => Ok(self.side_of_the_voters(false)),
            "zone" => self.zone(clause),
            "rest" => Err(place.problem("`rest` is valid only in a partition")),
            _ => Ok(numbers(1..=nodes)),
        }
    }

    /// `random`, `random 2`, `random voter`, `random 2 voters`, `random learner`.
    fn random_nodes(&mut self, clause: &mut Clause<'_>) -> Parsed<Vec<Who>> {
        let count = super::values::ordinal(clause).unwrap_or(1) as usize;
        let (voters, nodes) = (self.plan.voters, self.plan.nodes);
        let place = clause.last_place();
        let among = if clause.eat("voter") || clause.eat("voters") {
            1..=voters
        } else if clause.eat("learner") || clause.eat("learners") {
            voters + 1..=nodes
        } else {
            let _ = clause.eat("node") || clause.eat("nodes");
            1..=nodes
        };
        let mut all: Vec<u64> = among.collect();
        if count > all.len() {
            return Err(place.problem(format!("there are only {} such nodes", all.len())));
        }
        self.random.shuffle(&mut all);
        Ok(sorted(&mut all[..count]))
    }

    /// Both sides come from one shuffle, so `minority` and `majority` of one event are disjoint.
    fn side_of_the_voters(&mut self, minority: bool) -> Vec<Who> {
        let mut all: Vec<u64> = (1..=self.plan.voters).collect();
        let word = *self.minority_seed.get_or_insert_with(|| self.random.word());
        let mut random = Seed::from_number(word).stream(Stream::Workload);
        random.shuffle(&mut all);
        let few = all.len().saturating_sub(1) / 2;
        let (smaller, larger) = all.split_at_mut(few);
        sorted(if minority { smaller } else { larger })
    }

    fn zone(&mut self, clause: &mut Clause<'_>) -> Parsed<Vec<Who>> {
        let zones = &self.plan.zones;
        let word = clause.word().unwrap_or_default();
        let members = zones.iter().zip(1..).filter(|(zone, _)| *zone == word);
        let members: Vec<Who> = members.map(|(_, node)| Who::Node(node)).collect();
        if members.is_empty() {
            let what = match nearest(word, zones.iter().map(String::as_str)) {
                _ if zones.is_empty() => "there are no zones; name them: `zones a a b`".to_string(),
                Some(near) => format!("no zone `{}`; did you mean `{near}`?", excerpt(word)),
                None => format!("no zone `{}`", excerpt(word)),
            };
            return Err(clause.place().problem(what));
        }
        clause.next();
        Ok(members)
    }

    /// `n1 n2 -> n3`, `zone a <-> zone b`, `leader`: one side alone means all its links.
    pub(super) fn links(&mut self, clause: &mut Clause<'_>) -> Parsed<NetworkLinks> {
        let place = clause.place();
        let from = self.side(clause)?;
        let both = match clause.word() {
            Some("<->") => true,
            Some("->") => false,
            _ if from.is_empty() => return Ok(NetworkLinks::default()),
            _ => return Ok(NetworkLinks::between(from, Vec::new())),
        };
        clause.next();
        let to = self.side(clause)?;
        if from.len() == 1 && from == to {
            return Err(place.conflict("a node always reaches itself"));
        }
        Ok(NetworkLinks { from, to, both })
    }

    /// The nodes at one end of the links. An empty list means all nodes.
    fn side(&mut self, clause: &mut Clause<'_>) -> Parsed<Vec<Who>> {
        if clause.eat("all") || clause.eat("everyone") || clause.eat("*") {
            return Ok(Vec::new());
        }
        self.node_list(clause)
    }

    /// `leader + 1 | rest`, `n1 n2 | n3 n4`, `zone a`: a single group is split from the rest.
    pub(super) fn groups(&mut self, clause: &mut Clause<'_>) -> Parsed<Vec<Vec<PartitionMember>>> {
        let place = clause.place();
        let mut groups = vec![self.group(clause)?];
        while clause.eat("|") || clause.eat("vs") {
            groups.push(self.group(clause)?);
        }
        if groups.len() == 1 {
            groups.push(vec![PartitionMember::Rest]);
        }
        let members = groups.concat();
        for (at, member) in members.iter().enumerate() {
            let name = match member {
                PartitionMember::One(who) => who.to_string(),
                PartitionMember::Rest => "`rest`".to_string(),
                PartitionMember::Others(_) => continue,
            };
            if members[..at].contains(member) {
                return Err(place.conflict(format!("{name} appears twice in the partition")));
            }
        }
        Ok(groups)
    }

    fn group(&mut self, clause: &mut Clause<'_>) -> Parsed<Vec<PartitionMember>> {
        let mut members = Vec::new();
        if clause.eat("nobody") {
            return Ok(members);
        }
        loop {
            if clause.eat("rest") {
                members.push(PartitionMember::Rest);
            } else if clause.eat("+") || clause.eat("with") {
                let count = super::values::number(clause, "a number of nodes", 0, 1_000)?;
                let _ = clause.eat("other") || clause.eat("others");
                members.push(PartitionMember::Others(usize::try_from(count).unwrap_or(0)));
            } else if clause.word().is_some_and(is_name) {
                members.extend(self.selector(clause)?.into_iter().map(PartitionMember::One));
            } else if !members.is_empty()
                && matches!(clause.word(), Some("|" | "vs" | "for") | None)
            {
                return Ok(members);
            } else {
                return Err(clause.unknown("nodes of a group", NODES));
            }
        }
    }
}
