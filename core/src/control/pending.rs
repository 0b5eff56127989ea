//! The proposals of this node that wait for their answer.
//!
//! Every proposal enters and leaves this table, so the usual case needs no search: the pool numbers
//! its client ids from 1 and gives each to one proposal at a time, and that number is an index.
//! Proposals without a free slot, such as most that the host numbers, go into a map.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::client_ids::slot_of;
use super::command::{Envelope, Key};
use crate::id::Ticket;
use crate::time::Time;

/// A proposal of this node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Proposal {
    /// The ticket to answer; none for an internal proposal.
    pub(super) ticket: Option<Ticket>,
    /// The tickets of callers that repeated the request meanwhile.
    pub(super) repeated: Vec<Ticket>,
    pub(super) envelope: Arc<Envelope>,
    /// Times it was forwarded to a leader.
    pub(super) tries: u64,
    /// Rounds of forwarding under the present leader, except those in which it waited in a queue.
    pub(super) rounds: u32,
    /// It was last repeated ahead of its backoff. Its answer then says nothing about the others.
    pub(super) is_out_of_turn: bool,
    /// When it is answered with "unknown".
    pub(super) give_up_at: Time,
    /// This node leads, and has appended it.
    pub(super) is_appended: bool,
}

impl Proposal {
    /// True in the rounds 0, 2, 4, 8, … Round 1 can follow round 0 at once, because all proposals
    /// share one timer.
    pub(super) fn has_backed_off(&self) -> bool {
        self.rounds == 0 || self.rounds >= 2 && self.rounds.is_power_of_two()
    }
}

/// Proposals by their keys. A key is in its slot or in the map, never in both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Pending {
    slots: Vec<Option<Proposal>>,
    others: BTreeMap<Key, Proposal>,
    len: usize,
}

impl Pending {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn insert(&mut self, key: Key, proposal: Proposal) {
        let slot = usize::from(slot_of(key.0));
        // The pool opens an id only when all others are in use. So an id that the host chose cannot
        // make the vector grow further than that.
        if (self.slots.len()..=self.len + 1).contains(&slot) {
            self.slots.resize(slot + 1, None);
        }
        let is_free = |held: &Option<Proposal>| held.iter().all(|it| it.envelope.key() == key);
        let replaced = match self.slots.get_mut(slot) {
            Some(held) if is_free(held) && !self.others.contains_key(&key) => {
                held.replace(proposal)
            }
            Some(_) | None => self.others.insert(key, proposal),
        };
        self.len += usize::from(replaced.is_none());
    }

    pub(super) fn get(&self, key: Key) -> Option<&Proposal> {
        let slot = self.slots.get(usize::from(slot_of(key.0)));
        let held = slot.and_then(|held| held.as_ref().filter(|it| it.envelope.key() == key));
        held.or_else(|| self.others.get(&key))
    }

    pub(super) fn get_mut(&mut self, key: Key) -> Option<&mut Proposal> {
        let slot = self.slots.get_mut(usize::from(slot_of(key.0)));
        let held = slot.and_then(|held| held.as_mut().filter(|it| it.envelope.key() == key));
        held.or_else(|| self.others.get_mut(&key))
    }

    pub(super) fn remove(&mut self, key: Key) -> Option<Proposal> {
        let slot = self.slots.get_mut(usize::from(slot_of(key.0)));
        let held = slot.and_then(|held| held.take_if(|it| it.envelope.key() == key));
        let removed = held.or_else(|| self.others.remove(&key))?;
        self.len -= 1;
        Some(removed)
    }

    /// All proposals, in no particular order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Proposal> {
        self.slots.iter().flatten().chain(self.others.values())
    }

    /// The same, to change them.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Proposal> {
        let in_slots = self.slots.iter_mut().flatten();
        in_slots.chain(self.others.values_mut())
    }

    /// The keys of the selected proposals, in ascending order.
    pub(super) fn keys(&self, is_selected: impl Fn(&Proposal) -> bool) -> Vec<Key> {
        let selected = self.iter().filter(|it| is_selected(it));
        let mut keys: Vec<Key> = selected.map(|it| it.envelope.key()).collect();
        keys.sort_unstable();
        keys
    }

    /// The same keys, in the order in which they were proposed.
    pub(super) fn oldest_first(&self, is_selected: impl Fn(&Proposal) -> bool) -> Vec<Key> {
        let mut keys = self.keys(is_selected);
        keys.sort_by_cached_key(|key| (self.get(*key).map(|it| it.give_up_at), key.1));
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::Command;
    use crate::id::{ClientId, RequestId};
    use crate::seed::{Seed, Stream};

    #[test]
    fn table_behaves_like_a_map_also_when_keys_share_a_slot() {
        let mut random = Seed::from_number(1).stream(Stream::Control);
        let (mut table, mut map) = (Pending::default(), BTreeMap::new());
        for tries in 0..5000 {
            let word = random.word();
            let envelope = Arc::new(Envelope {
                client: ClientId(word & 0x1_0007),
                request: RequestId(word >> 63),
                command: Command::Barrier,
            });
            let key = envelope.key();
            assert_eq!(table.get_mut(key), map.get_mut(&key));
            assert_eq!(table.get(key).is_some(), map.contains_key(&key));
            if word & 0x100 == 0 {
                assert_eq!(table.remove(key), map.remove(&key));
            } else {
                let proposal = Proposal {
                    ticket: None,
                    repeated: Vec::new(),
                    envelope,
                    tries,
                    rounds: 0,
                    is_out_of_turn: false,
                    give_up_at: Time::ZERO,
                    is_appended: false,
                };
                table.insert(key, proposal.clone());
                map.insert(key, proposal);
            }
            assert_eq!(table.len(), map.len());
            assert!(table.keys(|_| true).iter().eq(map.keys()));
        }
    }
}
