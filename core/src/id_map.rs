//! An ordered map and set with ids as keys, for tables of members, connections and clients.
//!
//! A step looks its peer up in several such tables. A lookup here reads one page and one value,
//! where a B-tree searches a node on each level. Ids are grouped into pages of 64. A page has one
//! bit for each id and stores only the values that exist. The number of bits that are set below an
//! id is the index of its value.
//!
//! Example: n1, n3 and n70 make two pages. Page 0 has the bits 1 and 3, and page 1 has bit 6. One
//! bit is set below bit 3, so n3 has the second value of page 0.
//!
//! The pages of small ids, which are the usual ones, are in an array. All others are in a B-tree,
//! so a peer that chooses its ids can make neither the array large nor an insertion slow.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::fmt;
use core::marker::PhantomData;

use crate::id::{ClientId, LinkId, NodeId};

/// The pages of the ids below 4096 are in the array.
const LOW_PAGES: usize = 64;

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

/// A map that iterates in the order of its keys. Its methods resemble those of a `BTreeMap`.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct IdMap<K, V> {
    /// Indexed by page number. The last page is not empty, so equal maps have equal pages.
    low: Vec<Page<V>>,
    /// Keyed by page number. No page is empty.
    high: BTreeMap<u64, Page<V>>,
    len: usize,
    key: PhantomData<K>,
}

/// A set of ids.
pub type IdSet<K> = IdMap<K, ()>;

#[derive(Clone, PartialEq, Eq, Hash)]
struct Page<V> {
    present: u64,
    values: Vec<V>,
}

impl<V> Page<V> {
    const fn new() -> Page<V> {
        let values = Vec::new();
        Page { present: 0, values }
    }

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
}

/// Takes the lowest bit out of `present`, and returns its id.
fn next_id<K: Id>(page: u64, present: &mut u64) -> K {
    let bit = u64::from(present.trailing_zeros());
    *present &= *present - 1;
    K::from_number(page * 64 + bit)
}

/// The index of the page of `id` in the array, if it belongs there.
#[inline]
fn low_index(id: u64) -> Option<usize> {
    usize::try_from(id / 64).ok().filter(|it| *it < LOW_PAGES)
}

impl<K: Id, V> IdMap<K, V> {
    #[inline]
    fn page(&self, id: u64) -> Option<&Page<V>> {
        match low_index(id) {
            Some(index) => self.low.get(index),
            None => self.high_page(id),
        }
    }

    #[inline]
    fn page_mut(&mut self, id: u64) -> Option<&mut Page<V>> {
        match low_index(id) {
            Some(index) => self.low.get_mut(index),
            None => self.high_page_mut(id),
        }
    }

    /// Not inlined, so that each lookup does not carry a copy of the search in a B-tree.
    #[inline(never)]
    fn high_page(&self, id: u64) -> Option<&Page<V>> {
        self.high.get(&(id / 64))
    }

    #[inline(never)]
    fn high_page_mut(&mut self, id: u64) -> Option<&mut Page<V>> {
        self.high.get_mut(&(id / 64))
    }

    /// All pages with their numbers.
    fn pages(&self) -> impl Iterator<Item = (u64, &Page<V>)> + Clone {
        let high = self.high.iter().map(|(number, page)| (*number, page));
        (0..).zip(&self.low).chain(high)
    }

    fn pages_mut(&mut self) -> impl Iterator<Item = (u64, &mut Page<V>)> {
        let high = self.high.iter_mut().map(|(number, page)| (*number, page));
        (0..).zip(&mut self.low).chain(high)
    }

    /// The value of a key.
    #[inline]
    pub fn get(&self, key: &K) -> Option<&V> {
        let page = self.page(key.number())?;
        page.values.get(page.find(key.number()).ok()?)
    }

    /// The value of a key.
    #[inline]
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let page = self.page_mut(key.number())?;
        let index = page.find(key.number()).ok()?;
        page.values.get_mut(index)
    }

    /// Whether a key has a value.
    #[inline]
    pub fn contains(&self, key: &K) -> bool {
        let page = self.page(key.number());
        page.is_some_and(|page| page.find(key.number()).is_ok())
    }

    /// The value of a key, which `new` creates if there is none.
    pub fn get_or_insert_with(&mut self, key: K, new: impl FnOnce() -> V) -> &mut V {
        let id = key.number();
        let page = match low_index(id) {
            Some(index) => {
                if self.low.len() <= index {
                    self.low.resize_with(index + 1, Page::new);
                }
                &mut self.low[index]
            }
            None => self.high.entry(id / 64).or_insert_with(Page::new),
        };
        let index = page.find(id).unwrap_or_else(|index| {
            // A random id is alone in its page, so a new page gets room for one value only.
            page.values.reserve_exact(usize::from(page.present == 0));
            page.present |= 1 << (id % 64);
            page.values.insert(index, new());
            self.len += 1;
            index
        });
        &mut page.values[index]
    }

    /// Sets the value of a key, and returns its previous value.
    #[inline]
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        if let Some(old) = self.get_mut(&key) {
            return Some(core::mem::replace(old, value));
        }
        self.get_or_insert_with(key, || value);
        None
    }

    /// Removes a key, and returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let id = key.number();
        let page = self.page_mut(id)?;
        let value = page.values.remove(page.find(id).ok()?);
        page.present &= !(1 << (id % 64));
        if page.values.len() * 8 <= page.values.capacity() {
            page.values.shrink_to(page.values.len() * 4);
        }
        if page.present == 0 {
            self.high.remove(&(id / 64));
            while self.low.pop_if(|page| page.present == 0).is_some() {}
        }
        self.len -= 1;
        Some(value)
    }

    /// Removes the keys that `keeps` rejects.
    pub fn retain(&mut self, mut keeps: impl FnMut(K) -> bool) {
        let rejected: Vec<K> = self.keys().filter(|key| !keeps(*key)).collect();
        for key in rejected {
            self.remove(&key);
        }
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
        self.pages().flat_map(|(number, page)| {
            let (values, mut present) = (page.values.iter(), page.present);
            values.map(move |value| (next_id(number, &mut present), value))
        })
    }

    /// All keys and values.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (K, &mut V)> {
        self.pages_mut().flat_map(|(number, page)| {
            let (values, mut present) = (page.values.iter_mut(), page.present);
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
        let high = self.high.last_key_value().map(|(at, page)| (*at, page));
        let (number, page) = high.or_else(|| (0..).zip(&self.low).last())?;
        let bit = u64::from(page.present.ilog2());
        Some(K::from_number(number * 64 + bit))
    }

    /// All values.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.pages().flat_map(|(_, page)| &page.values)
    }
}

impl<K, V> Default for IdMap<K, V> {
    fn default() -> IdMap<K, V> {
        IdMap {
            low: Vec::new(),
            high: BTreeMap::new(),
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
    use super::*;
    use crate::seed::{Seed, Stream};

    #[test]
    fn behaves_like_a_btree_map_with_dense_sparse_and_extreme_ids() {
        let mut random = Seed::from_number(1).stream(Stream::Workload);
        for (first, count, apart) in [(0, 200, 1), (3_500, 40, 37), (u64::MAX - 99, 100, 1)] {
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
