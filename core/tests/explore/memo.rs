//! Memoisation of steps: one machine has few states, and they recur in many cluster states.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

const SHARDS: usize = 64;

type Shard<V> = Mutex<BTreeMap<(u64, u64), Arc<V>>>;

/// A thread-safe cache, keyed by two hashes.
#[derive(Debug)]
pub(crate) struct Memo<V> {
    shards: Vec<Shard<V>>,
}

impl<V> Default for Memo<V> {
    fn default() -> Memo<V> {
        let shards = (0..SHARDS).map(|_| Mutex::default()).collect();
        Memo { shards }
    }
}

impl<V> Memo<V> {
    /// The value of a key; equal keys must compute equal values.
    pub(crate) fn get(&self, key: (u64, u64), compute: impl FnOnce() -> V) -> Arc<V> {
        let shard = &self.shards[((key.0 ^ key.1) % SHARDS as u64) as usize];
        if let Some(known) = shard.lock().expect("no thread panicked").get(&key) {
            return Arc::clone(known);
        }
        // The lock is not held here. At worst two threads compute the same value.
        let computed = Arc::new(compute());
        shard
            .lock()
            .expect("no thread panicked")
            .insert(key, Arc::clone(&computed));
        computed
    }
}
