//! An ordered map and set with ids as keys, for tables of members, connections and clients.
//!
//! A step looks its peer up in several such tables. In a B-tree of 1000 members each lookup misses
//! the cache half a dozen times, and here twice. Ids are grouped into pages of 64. A page has one
//! bit for each id and stores only the values that exist, so the bits below an id count to its
//! value.
//!
//! Example: n1, n3 and n70 make two pages. Page 0 has the bits 1 and 3, and page 1 has bit 6. One
//! bit is set below bit 3, so n3 has the second value of page 0.
//!
//! Ids are usually consecutive, and then a page is found at once. Otherwise a binary search finds
//! it. Memory grows with the number of entries, whatever their ids are.

use alloc::vec::Vec;
use core::fmt;
use core::marker::PhantomData;

use crate::id::{ClientId, LinkId, NodeId};

/// A key of an [`IdMap`].
pub trait Id: Copy {
    /// Its number.
    fn number(self) -> u64;
    /// The id with this number.
    fn from_number(number: u64) -> Self;
}

macro_rules! ids {
    ($($name:ident),*) => {$(
        impl Id for $name {
            fn number(self) -> u64 {
                self.0
            }

            fn from_number(number: u64) -> $name {
                $name(number)
            }
        }
    )*};
}

ids!(NodeId, LinkId, ClientId);

/// A map that iterates in the order of its keys. Its methods are those of a `BTreeMap`.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct IdMap<K, V> {
    /// Ordered by number. None is empty, so equal maps have equal pages.
    pages: Vec<Page<V>>,
    /// The number of the first page, or 0. Kept here to spare a lookup one cache miss.
    first: u64,
    len: usize,
    key: PhantomData<K>,
}

/// A set of ids.
pub type IdSet<K> = IdMap<K, ()>;

#[derive(Clone, PartialEq, Eq, Hash)]
struct Page<V> {
    /// An id of this page, divided by 64.
    number: u64,
    present: u64,
    values: Vec<V>,
}

impl<V> Page<V> {
    /// The index of the value of `id`, or else the index at which to insert it.
    #[inline]
    fn find(&self, id: u64) -> Result<usize, usize> {
        let bit = 1 << (id % 64);
        let index = (self.present & (bit - 1)).count_ones() as usize;
        match self.present & bit {
            0 => Err(index),
            _ => Ok(index),
        }
    }

    /// Frees memory when most values are gone.
    fn shrink(&mut self) {
        if self.values.len() * 8 <= self.values.capacity() {
            self.values.shrink_to(self.values.len() * 4);
        }
    }
}

/// Takes the lowest bit out of `present`, and returns its id.
fn next_id<K: Id>(page: u64, present: &mut u64) -> K {
    let bit = u64::from(present.trailing_zeros());
    *present &= *present - 1;
    K::from_number(page * 64 + bit)
}

impl<K: Id, V> IdMap<K, V> {
    /// The index of the page of `id`, or else the index at which to insert it.
    #[inline]
    fn find_page(&self, id: u64) -> Result<usize, usize> {
        let guess = usize::try_from((id / 64).wrapping_sub(self.first)).unwrap_or(usize::MAX);
        match self.pages.get(guess) {
            Some(page) if page.number == id / 64 => Ok(guess),
            _ => self.pages.binary_search_by_key(&(id / 64), |it| it.number),
        }
    }

    /// The value of a key.
    #[inline]
    pub fn get(&self, key: &K) -> Option<&V> {
        let page = &self.pages[self.find_page(key.number()).ok()?];
        page.values.get(page.find(key.number()).ok()?)
    }

    /// The value of a key.
    #[inline]
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let page = self.find_page(key.number()).ok()?;
        let page = &mut self.pages[page];
        let index = page.find(key.number()).ok()?;
        page.values.get_mut(index)
    }

    /// Whether a key has a value.
    #[inline]
    pub fn contains(&self, key: &K) -> bool {
        let page = self.find_page(key.number());
        page.is_ok_and(|page| self.pages[page].find(key.number()).is_ok())
    }

    /// The value of a key, which `new` creates if there is none.
    pub fn get_or_insert_with(&mut self, key: K, new: impl FnOnce() -> V) -> &mut V {
        let id = key.number();
        let page = self.find_page(id).unwrap_or_else(|index| {
            let page = Page {
                number: id / 64,
                present: 0,
                values: Vec::with_capacity(1),
            };
            self.pages.insert(index, page);
            self.first = self.pages[0].number;
            index
        });
        let page = &mut self.pages[page];
        let index = page.find(id).unwrap_or_else(|index| {
            page.present |= 1 << (id % 64);
            page.values.insert(index, new());
            self.len += 1;
            index
        });
        &mut page.values[index]
    }

    /// Sets the value of a key, and returns the one that it had.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        if let Some(old) = self.get_mut(&key) {
            return Some(core::mem::replace(old, value));
        }
        self.get_or_insert_with(key, || value);
        None
    }

    /// Removes a key, and returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let at = self.find_page(key.number()).ok()?;
        let page = &mut self.pages[at];
        let value = page.values.remove(page.find(key.number()).ok()?);
        page.present &= !(1 << (key.number() % 64));
        if page.present == 0 {
            self.pages.remove(at);
            self.first = self.pages.first().map_or(0, |it| it.number);
        } else {
            page.shrink();
        }
        self.len -= 1;
        Some(value)
    }

    /// Removes the keys that `keeps` rejects.
    pub fn retain(&mut self, mut keeps: impl FnMut(K) -> bool) {
        self.pages.retain_mut(|page| {
            let mut left = page.present;
            page.values.retain(|_| {
                let key: K = next_id(page.number, &mut left);
                let is_kept = keeps(key);
                page.present &= !(u64::from(!is_kept) << (key.number() % 64));
                is_kept
            });
            page.shrink();
            page.present != 0
        });
        self.first = self.pages.first().map_or(0, |it| it.number);
        self.len = self.pages.iter().map(|page| page.values.len()).sum();
    }

    /// The number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// All keys and values.
    pub fn iter(&self) -> impl Iterator<Item = (K, &V)> + Clone {
        self.pages.iter().flat_map(|page| {
            let (values, mut present) = (page.values.iter(), page.present);
            values.map(move |value| (next_id(page.number, &mut present), value))
        })
    }

    /// All keys and values.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (K, &mut V)> {
        self.pages.iter_mut().flat_map(|page| {
            let (number, mut present) = (page.number, page.present);
            let values = page.values.iter_mut();
            values.map(move |value| (next_id(number, &mut present), value))
        })
    }

    /// All keys.
    pub fn keys(&self) -> impl Iterator<Item = K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    /// The highest key.
    #[must_use]
    pub fn last_key(&self) -> Option<K> {
        let page = self.pages.last()?;
        let bit = u64::from(page.present.ilog2());
        Some(K::from_number(page.number * 64 + bit))
    }

    /// All values.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.pages.iter().flat_map(|page| &page.values)
    }
}

impl<K, V> Default for IdMap<K, V> {
    fn default() -> IdMap<K, V> {
        IdMap {
            pages: Vec::new(),
            first: 0,
            len: 0,
            key: PhantomData,
        }
    }
}

impl<K: Id, V> FromIterator<(K, V)> for IdMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> IdMap<K, V> {
        let mut map = IdMap::default();
        for (key, value) in entries {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Id + fmt::Debug, V: fmt::Debug> fmt::Debug for IdMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use super::*;
    use crate::seed::{Seed, Stream};

    #[test]
    fn behaves_like_a_btree_map_with_dense_sparse_and_extreme_ids() {
        let mut random = Seed::from_number(1).stream(Stream::Workload);
        for (first, count, apart) in [(0, 200, 1), (5_000, 40, 37), (u64::MAX - 99, 100, 1)] {
            let (mut map, mut twin) = (IdMap::default(), BTreeMap::new());
            for turn in 0..6_000_u64 {
                let node = NodeId(first + random.below(count) * apart);
                // The map fills up and runs empty in turns.
                match (random.below(8), turn / 1_000 % 2) {
                    (0, 0) => {
                        let value = *map.get_or_insert_with(node, || turn);
                        assert_eq!(value, *twin.entry(node).or_insert(turn));
                    }
                    (1..6, 0) => assert_eq!(map.insert(node, turn), twin.insert(node, turn)),
                    _ => assert_eq!(map.remove(&node), twin.remove(&node)),
                }
                let other = NodeId(first.wrapping_sub(70).wrapping_add(random.below(400)));
                assert_eq!(map.get(&other), twin.get(&other));
                assert_eq!(map.get_mut(&node), twin.get_mut(&node));
                assert_eq!((map.len(), map.is_empty()), (twin.len(), twin.is_empty()));
                assert_eq!(map.last_key(), twin.keys().next_back().copied());
                if turn % 50 == 0 {
                    map.retain(|key| key.0 % 16 != turn % 16);
                    twin.retain(|key, _| key.0 % 16 != turn % 16);
                    assert!(map.iter().eq(twin.iter().map(|(key, it)| (*key, it))));
                    assert!(map.iter_mut().eq(twin.iter_mut().map(|(k, v)| (*k, v))));
                    assert_eq!(map, twin.clone().into_iter().rev().collect());
                }
            }
        }
    }
}
