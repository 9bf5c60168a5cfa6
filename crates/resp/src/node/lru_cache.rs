//! An LRU cache with limits on the number of entries and their total size. Unlike common cache
//! libraries, it never evicts a newly inserted entry before older ones. This matters because a
//! client uses a script or a cursor right after it is stored.

use std::{collections::BTreeMap, hash::Hash};

use foldhash::HashMap;

pub(crate) struct LruCache<K, V> {
    /// Each value with the sequence number of its last use.
    values: HashMap<K, (V, u64)>,
    /// The keys ordered by last use, each with the size of its value.
    order: BTreeMap<u64, (K, usize)>,
    uses: u64,
    bytes: usize,
    entries_max: usize,
    bytes_max: usize,
}

impl<K: Hash + Eq + Clone, V: Clone> LruCache<K, V> {
    pub(crate) fn new(entries_max: usize, bytes_max: usize) -> Self {
        Self {
            values: HashMap::default(),
            order: BTreeMap::new(),
            uses: 0,
            bytes: 0,
            entries_max,
            bytes_max,
        }
    }

    pub(crate) fn get(&mut self, key: &K) -> Option<V> {
        let (value, last_use) = self.values.get_mut(key)?;
        self.uses += 1;
        let entry = self.order.remove(&std::mem::replace(last_use, self.uses))?;
        self.order.insert(self.uses, entry);
        Some(value.clone())
    }

    pub(crate) fn insert(&mut self, key: K, value: V, bytes: usize) {
        self.remove(&key);
        self.uses += 1;
        self.values.insert(key.clone(), (value, self.uses));
        self.bytes += bytes;
        self.order.insert(self.uses, (key, bytes));
        while (self.order.len() > self.entries_max || self.bytes > self.bytes_max)
            && let Some((_, (oldest, bytes))) = self.order.pop_first()
        {
            self.values.remove(&oldest);
            self.bytes -= bytes;
        }
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let (value, last_use) = self.values.remove(key)?;
        self.bytes -= self.order.remove(&last_use).map_or(0, |(_, bytes)| bytes);
        Some(value)
    }
}
