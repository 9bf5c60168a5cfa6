//! `Recent`: a map with limits of entries and bytes, from which the oldest go first.

use std::{
    collections::{HashMap, VecDeque},
    hash::Hash,
};

pub(crate) struct Recent<K, V> {
    values: HashMap<K, V>,
    /// Keys with the bytes of their values, the oldest first.
    order: VecDeque<(K, usize)>,
    bytes: usize,
    entries_max: usize,
    bytes_max: usize,
}

impl<K: Hash + Eq + Clone, V: Clone> Recent<K, V> {
    pub(crate) fn new(entries_max: usize, bytes_max: usize) -> Self {
        Self { values: HashMap::new(), order: VecDeque::new(), bytes: 0, entries_max, bytes_max }
    }

    pub(crate) fn get(&self, key: &K) -> Option<V> {
        self.values.get(key).cloned()
    }

    pub(crate) fn insert(&mut self, key: K, value: V, bytes: usize) {
        if self.values.insert(key.clone(), value).is_none() {
            self.order.push_back((key, bytes));
            self.bytes += bytes;
        }
        while (self.order.len() > self.entries_max || self.bytes > self.bytes_max)
            && let Some((oldest, bytes)) = self.order.pop_front()
        {
            self.values.remove(&oldest);
            self.bytes -= bytes;
        }
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::new(self.entries_max, self.bytes_max);
    }
}
