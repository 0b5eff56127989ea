//! Weighted round robin: each node gets turns in proportion to its weight, evenly spread.
//!
//! Example: a, b and c weigh 1, 1 and 2. There are four turns: a has position 0, b has 1, c has 2
//! and 3. Strides of 3 through the positions give the order: 0, 3, 2, 1, which is a, c, c, b. It
//! is laid out when the table is made, so that a turn costs the same for any number of nodes.

use alloc::vec::Vec;
use core::iter::successors;

use crate::fingerprint::scramble;

/// The limit on the turns in a schedule, overall or per node. Shares are rounded to fit it.
const TURNS_MAX: u64 = 2048;
const TURNS_PER_NODE: u64 = 16;

/// Multiples of it spread evenly over all `u64`s (Knuth, The Art of Computer Programming, 6.4).
const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

/// Nodes and the order of their turns. They are named by their indices in the routing table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Schedule {
    /// Each node once.
    indices: Vec<u32>,
    order: Vec<u32>,
    /// If the weights differ and one node has a quarter of them or more: the heaviest node, and
    /// `order` without it.
    heaviest: Option<(u32, Vec<u32>)>,
    /// 2^64 / `order.len()`, rounded up: a remainder by two multiplications (Lemire et al. 2019).
    reciprocal: u64,
    /// If the winner of a pair costs more than this, the router draws a second pair.
    pub(super) costly: i32,
}

impl Schedule {
    /// Nodes by index and weight. A node of weight 0 gets no turn.
    pub(super) fn new(weighted: impl IntoIterator<Item = (usize, u32)>) -> Schedule {
        let weighted = weighted.into_iter().filter(|(_, weight)| *weight > 0);
        let (indices, weights): (Vec<u32>, Vec<u64>) = weighted
            .map(|(index, weight)| (u32::try_from(index).unwrap_or(u32::MAX), u64::from(weight)))
            .unzip();
        let divisor = weights.iter().copied().fold(0, common_divisor).max(1);
        let sum = weights.iter().sum::<u64>().max(1);
        let most = TURNS_MAX.max(TURNS_PER_NODE * indices.len() as u64);
        let turns = most.min(sum / divisor);
        let order = if turns == indices.len() as u64 {
            indices.clone()
        } else {
            let share = |weight: &u64| ((weight * turns + sum / 2) / sum).max(1);
            spread(&indices, weights.iter().map(share))
        };
        let heaviest = weights.iter().zip(&indices).max();
        let heaviest =
            heaviest.filter(|(most, _)| order.len() > indices.len() && 4 * **most >= sum);
        let without = |node: u32| order.iter().copied().filter(|it| *it != node).collect();
        Schedule {
            heaviest: heaviest.map(|(_, node)| (*node, without(*node))),
            indices,
            reciprocal: (u64::MAX / (order.len() as u64).max(1)).wrapping_add(1),
            order,
            costly: i32::MAX,
        }
    }

    /// Like `new`, with a function that returns the weight of each node.
    pub(super) fn weighted(indices: &[usize], weight: impl Fn(usize) -> u64) -> Schedule {
        let weighted = |&index| (index, u32::try_from(weight(index)).unwrap_or(u32::MAX));
        Schedule::new(indices.iter().map(weighted))
    }

    /// Each node once.
    pub(super) fn indices(&self) -> &[u32] {
        &self.indices
    }

    /// The node whose turn it is, and a random other one; twice the same if it is alone.
    #[inline]
    pub(super) fn draw(&self, number: u64) -> [usize; 2] {
        let turn = self.fraction(number);
        let random = number.wrapping_mul(GOLDEN);
        let random = (random ^ random >> 32).wrapping_mul(GOLDEN);
        // From one turn after this one to one before it, around the order.
        let behind = self.reciprocal + high(random, self.reciprocal.wrapping_neg());
        let (first, other) = (self.index(turn), self.index(turn.wrapping_add(behind)));
        if first == other {
            return [first, self.other(first, random)];
        }
        [first, other]
    }

    /// Another rival for a node with many turns that has drawn itself. If that happens often, it
    /// is chosen by weight, or a small node would get many turns of a large one that is avoided.
    #[cold]
    fn other(&self, than: usize, random: u64) -> usize {
        // `random` itself has led to this node's place in the order, so it is mixed again.
        let (all, random) = match &self.heaviest {
            Some((node, rest)) if *node as usize == than => (rest, scramble(random)),
            Some(_) => (&self.order, scramble(random)),
            None => (&self.indices, random),
        };
        let start = usize::try_from(high(random, all.len() as u64)).unwrap_or(0);
        let mut indices = all[start..].iter().chain(&all[..start]);
        let other = indices.find(|index| **index as usize != than);
        other.map_or(than, |index| *index as usize)
    }

    /// Each node once, beginning with the one whose turn it is.
    pub(super) fn rotation(&self, number: u64) -> impl Iterator<Item = usize> {
        let turn = self.turn(number);
        let start = self.indices.partition_point(|it| (*it as usize) < turn);
        let (before, after) = self.indices.split_at(start);
        after.iter().chain(before).map(|index| *index as usize)
    }

    /// The node whose turn it is.
    #[inline]
    pub(super) fn turn(&self, number: u64) -> usize {
        self.index(self.fraction(number))
    }

    /// How far through the order a turn is, in fractions of 2^64.
    #[inline]
    fn fraction(&self, number: u64) -> u64 {
        // The lower half is enough: the order has a break once in 2^32 turns.
        self.reciprocal.wrapping_mul(number & 0xffff_ffff)
    }

    #[inline]
    fn index(&self, fraction: u64) -> usize {
        let position = high(fraction, self.order.len() as u64);
        self.order[usize::try_from(position).unwrap_or(0)] as usize
    }
}

/// Gives each node as many positions as its share, and steps through them.
fn spread(indices: &[u32], shares: impl Iterator<Item = u64>) -> Vec<u32> {
    let shares = indices.iter().zip(shares);
    let positions = shares.flat_map(|(index, share)| (0..share).map(|_| *index));
    let positions: Vec<u32> = positions.collect();
    let count = positions.len();
    // The golden ratio spreads the turns of a heavy node most evenly.
    let is_coprime = |stride: &usize| common_divisor(*stride as u64, count as u64) == 1;
    let stride = (count * 618 / 1000 + 1..).find(is_coprime).unwrap_or(1);
    let order = successors(Some(0), |position| Some((position + stride) % count));
    order.take(count).map(|at| positions[at]).collect()
}

#[inline]
#[allow(clippy::cast_possible_truncation)]
const fn high(a: u64, b: u64) -> u64 {
    ((a as u128 * b as u128) >> 64) as u64
}

fn common_divisor(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { common_divisor(b, a % b) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_nodes_take_turns_in_order_and_never_with_themselves() {
        let turns = Schedule::new((0..3).map(|index| (index + 5, 100)));
        let order: Vec<usize> = (0..6).map(|turn| turns.turn(turn)).collect();
        assert_eq!(order, [5, 6, 7, 5, 6, 7]);
        for nodes in 1..200 {
            let turns = Schedule::new((0..nodes).map(|index| (index, 7)));
            let mut rivals = alloc::vec![0; nodes];
            for number in (0..3000).chain(u64::from(u32::MAX) - 9..1 << 32) {
                let [turn, rival] = turns.draw(number);
                assert_eq!(turn as u64, number % nodes as u64);
                assert!(rival != turn || nodes == 1);
                rivals[rival] += 1;
            }
            let most = 2 * 3000 / nodes + 20;
            assert!(rivals.iter().all(|count| *count < most), "{rivals:?}");
        }
    }

    #[test]
    fn weighted_nodes_get_their_shares_evenly_spread() {
        let turns = Schedule::new([100, 200, 0, 50, 1000].into_iter().enumerate());
        let count = |turns: &Schedule, index| turns.order.iter().filter(|it| **it == index).count();
        let shares = [0, 1, 2, 3, 4].map(|index| count(&turns, index));
        assert_eq!(shares, [2, 4, 0, 1, 20]);
        let (mut last, mut gaps) = (None, Vec::new());
        for turn in (0..270).filter(|turn| turns.turn(*turn) == 1) {
            gaps.extend(last.replace(turn).map(|last| turn - last));
        }
        assert!(gaps.iter().all(|gap| (3..=13).contains(gap)), "{gaps:?}");

        let uneven = (0..1000).map(|index| (index, 1_000_003 + 1_000_002 * (index as u32 % 2)));
        let turns = Schedule::new(uneven);
        let shares = [0, 1].map(|index| count(&turns, index));
        assert_eq!(shares, [11, 21], "rounded, or the order would be too long");
        let turns = Schedule::new([(0, 9), (1, 1)]);
        assert!((0..100).all(|number| turns.draw(number) != [0, 0]));
    }
}
