//! Pairs the two ends of each connection, and matches each received message to its send.
//!
//! Each node numbers its connections independently. Two ends belong together if one boot dialled
//! the other, and one end received what the other sent. Most messages carry a unique probe or round
//! number, so the content distinguishes even connections that follow each other closely.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::id::{LinkId, Peer};
use quorate_core::node::{Action, Arrival, Event};

use super::boot::ReplayedBoot;
use crate::record::End;
use crate::trace::digest;

/// How far the ranks of two ends may differ among the ends that have the same message.
const RANKS_APART_MAX: usize = 16;

/// The connection and end of each link of each boot.
pub(super) type Connections = Vec<BTreeMap<LinkId, End>>;

/// Maps the `(boot, step)` that received a message to the `(boot, step)` that sent it.
pub(super) type Matches = BTreeMap<(usize, usize), (usize, usize)>;

/// The steps of a boot that sent or received each message, by the digest of its content.
type StepsByDigest = BTreeMap<u64, Vec<usize>>;

/// One end of a connection, as its boot saw it.
struct LocalEnd {
    index: usize,
    link: LinkId,
    from: Peer,
    to: Peer,
    is_dialed: bool,
    sent: StepsByDigest,
    received: StepsByDigest,
}

/// Finds the two ends of each connection, and matches receives to sends. Equal messages on one
/// connection are matched in order.
pub(super) fn pair(boots: &[ReplayedBoot]) -> (Connections, Matches) {
    let all = boots.iter().enumerate();
    let seen: Vec<LocalEnd> = all.flat_map(|(index, it)| ends_of(index, it)).collect();
    // Each end counts as a connection of its own until it is paired.
    let mut ends: Connections = vec![BTreeMap::new(); boots.len()];
    for (place, end) in seen.iter().enumerate() {
        ends[end.index].insert(end.link, (place, 0));
    }
    let mut matches = Matches::new();
    for (place, other) in called_ends(&seen) {
        let (dialed, called) = (&seen[place], &seen[other]);
        ends[called.index].insert(called.link, (place, 1));
        for (from, to) in [(dialed, called), (called, dialed)] {
            for (sent, received) in delivered(from, to).flatten() {
                matches.insert((to.index, *received), (from.index, *sent));
            }
        }
    }
    (ends, matches)
}

/// The boots whose processes ran on after their recordings broke off: another node has received
/// their unrecorded messages for at least 1 s. A killed process loses only its last 20 ms.
pub(super) fn outliving(boots: &[ReplayedBoot], matches: &Matches) -> BTreeSet<Peer> {
    let mut outliving = BTreeSet::new();
    for (index, boot) in boots.iter().enumerate() {
        // For each sender, when its first and last message after the recorded ones arrived.
        let (mut senders, mut unrecorded) = (BTreeMap::new(), BTreeMap::new());
        for (number, step) in boot.steps.iter().enumerate() {
            if let Event::LinkUp(Arrival { link, peer, .. }) = &step.event {
                senders.insert(*link, *peer);
            } else if let Event::Received { link, .. } = &step.event
                && let Some(sender) = senders.get(link)
            {
                unrecorded.entry(*sender).or_insert((step.now, step.now)).1 = step.now;
                if matches.contains_key(&(index, number)) {
                    unrecorded.remove(sender);
                }
            }
        }
        unrecorded.retain(|_, (first, last)| last.since(*first) >= Duration::from_secs(1));
        outliving.extend(unrecorded.into_keys());
    }
    outliving
}

/// For each message that one end sent and the other received: the steps that sent it, each paired
/// with the step that received it.
fn delivered<'a>(
    from: &'a LocalEnd,
    to: &'a LocalEnd,
) -> impl Iterator<Item = impl Iterator<Item = (&'a usize, &'a usize)>> {
    let sent = from.sent.iter();
    sent.filter_map(|(digest, steps)| Some(steps.iter().zip(to.received.get(digest)?)))
}

/// Maps the index of each dialling end to that of its accepting end, if that was recorded.
///
/// The pairs that share the most messages go first. Connections between two boots begin with the
/// same messages, so one that was closed at once can share more with the other end of its successor
/// than with its own. Both nodes usually see their connections come up in the same order, so two
/// pairs stay crossed only if they share more that way.
fn called_ends(seen: &[LocalEnd]) -> BTreeMap<usize, usize> {
    let mut shared = BTreeMap::new();
    for (place, other) in possible_pairs(seen) {
        let (dialed, end) = (&seen[place], &seen[other]);
        let count = delivered(dialed, end).count() + delivered(end, dialed).count();
        shared.insert((place, other), count);
    }
    let mut candidates = Vec::from_iter(shared.keys().copied());
    candidates.sort_by_key(|pair| Reverse(shared[pair]));
    let (mut pairs, mut diallers) = (BTreeMap::new(), BTreeMap::new());
    for (dialed, other) in candidates {
        if !pairs.contains_key(&dialed) && !diallers.contains_key(&other) {
            pairs.insert(dialed, other);
            diallers.insert(other, dialed);
        }
    }
    for (&(first, early), count) in &shared {
        if let (Some(&late), Some(&second)) = (pairs.get(&first), diallers.get(&early))
            && first < second
            && early < late
            && let Some(rest) = shared.get(&(second, late))
            && count + rest >= shared[&(first, late)] + shared[&(second, early)]
        {
            pairs.extend([(first, early), (second, late)]);
            diallers.extend([(early, first), (late, second)]);
        }
    }
    pairs
}

/// The dialling and accepting ends that share a message. A node that is rejected for a day makes
/// thousands of equal connections, so only ends of about the same rank among them can be a pair.
fn possible_pairs(seen: &[LocalEnd]) -> BTreeSet<(usize, usize)> {
    // For each dialler and acceptor: the digest and direction of a message, and an end that has it.
    let mut by_boots: BTreeMap<(Peer, Peer), Vec<_>> = BTreeMap::new();
    for (place, end) in seen.iter().enumerate() {
        let (boots, there, back) = match end.is_dialed {
            true => ((end.from, end.to), &end.sent, &end.received),
            false => ((end.to, end.from), &end.received, &end.sent),
        };
        let messages = by_boots.entry(boots).or_default();
        messages.extend(there.keys().map(|digest| (*digest, false, place)));
        messages.extend(back.keys().map(|digest| (*digest, true, place)));
    }
    let mut pairs = BTreeSet::new();
    for mut messages in by_boots.into_values() {
        messages.sort_unstable();
        for equal in messages.chunk_by(|a, b| (a.0, a.1) == (b.0, b.1)) {
            let places = equal.iter().map(|(.., place)| *place);
            let (dialed, called): (Vec<_>, Vec<_>) = places.partition(|it| seen[*it].is_dialed);
            for (rank, place) in dialed.into_iter().enumerate() {
                let near = called.iter().take(rank + RANKS_APART_MAX + 1);
                let near = near.skip(rank.saturating_sub(RANKS_APART_MAX));
                pairs.extend(near.map(|other| (place, *other)));
            }
        }
    }
    pairs
}

fn ends_of(index: usize, this: &ReplayedBoot) -> Vec<LocalEnd> {
    let mut places: BTreeMap<LinkId, usize> = BTreeMap::new();
    let mut seen: Vec<LocalEnd> = Vec::new();
    for (number, step) in this.steps.iter().enumerate() {
        if let Event::LinkUp(Arrival {
            link, peer, dialed, ..
        }) = &step.event
        {
            places.insert(*link, seen.len());
            seen.push(LocalEnd {
                index,
                link: *link,
                from: this.info.boot,
                to: *peer,
                is_dialed: *dialed,
                sent: BTreeMap::new(),
                received: BTreeMap::new(),
            });
        } else if let Event::Received { link, message } = &step.event
            && let Some(place) = places.get(link)
        {
            let steps = seen[*place].received.entry(digest(message));
            steps.or_default().push(number);
        }
        for action in &step.actions {
            if let Action::Send { link, message, .. } = action
                && let Some(place) = places.get(link)
            {
                let steps = seen[*place].sent.entry(digest(message));
                steps.or_default().push(number);
            }
        }
    }
    seen
}

#[cfg(test)]
mod tests {
    use quorate_core::id::NodeId;

    use super::*;

    /// An end of a connection that n1 has dialled to n2.
    fn end(is_dialed: bool, sent: &[u64], received: &[u64]) -> LocalEnd {
        let [from, to] = if is_dialed { [1, 2] } else { [2, 1] }.map(|node| Peer {
            node: NodeId(node),
            boot: 1,
        });
        LocalEnd {
            index: usize::from(!is_dialed),
            link: LinkId(0),
            from,
            to,
            is_dialed,
            sent: sent.iter().map(|digest| (*digest, vec![0])).collect(),
            received: received.iter().map(|digest| (*digest, vec![0])).collect(),
        }
    }

    #[test]
    fn connection_that_was_closed_at_once_does_not_take_the_end_of_its_successor() {
        let seen = [
            end(true, &[1, 2], &[10]),
            end(true, &[1, 2, 3], &[10, 11]),
            end(false, &[10], &[]),
            end(false, &[10, 11], &[1, 2, 3]),
        ];
        assert_eq!(called_ends(&seen), [(0, 2), (1, 3)].into());
    }

    #[test]
    fn connection_whose_answer_was_lost_is_not_crossed_with_its_successor() {
        let called = || end(false, &[10], &[1]);
        let seen = [
            end(true, &[1], &[]),
            end(true, &[1], &[10]),
            called(),
            called(),
        ];
        assert_eq!(called_ends(&seen), [(0, 2), (1, 3)].into());
    }

    #[test]
    fn work_grows_linearly_with_the_number_of_equal_connections() {
        let count = 2_000;
        let dialed = (0..count).map(|_| end(true, &[1], &[10]));
        let mut seen = Vec::from_iter(dialed.chain((0..count).map(|_| end(false, &[10], &[1]))));
        // Its own message identifies a connection at any rank.
        seen.insert(0, end(true, &[1, 2], &[10]));
        seen.push(end(false, &[10], &[1, 2]));
        assert!(possible_pairs(&seen).len() < 40 * count);
        let pairs = called_ends(&seen);
        assert_eq!((pairs.len(), pairs[&0]), (count + 1, 2 * count + 1));
        assert!(pairs.values().skip(1).is_sorted());
    }

    #[test]
    fn connections_with_the_same_messages_are_paired_in_order() {
        let (dialed, called) = (|| end(true, &[1], &[10]), || end(false, &[10], &[1]));
        let seen = [dialed(), dialed(), called(), called(), end(true, &[], &[])];
        assert_eq!(called_ends(&seen), [(0, 2), (1, 3)].into());
    }
}
