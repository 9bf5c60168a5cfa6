//! Counts the keys that connections watch, for `INFO` and `CLIENT LIST`. A key counts once, however
//! often it is watched.

use std::{collections::hash_map::Entry, sync::Arc};

use foldhash::{HashMap, HashSet};
use kvstore_types::Key;
use parking_lot::Mutex;

use crate::node::client_activity::ClientActivity;

/// The number of keys for which an empty table keeps its capacity.
const SPARE_CAPACITY: usize = 64;

/// The number of connections that watch each key.
#[derive(Default)]
pub(crate) struct WatchCounts(Mutex<HashMap<Key, usize>>);

impl WatchCounts {
    pub(crate) fn watched_keys(&self) -> usize {
        self.0.lock().len()
    }
}

/// The keys of one connection. They count until this value is dropped.
pub(crate) struct CountedWatches {
    counts: Arc<WatchCounts>,
    activity: Arc<ClientActivity>,
    keys: HashSet<Key>,
}

impl CountedWatches {
    pub(crate) fn new(counts: Arc<WatchCounts>, activity: Arc<ClientActivity>) -> Self {
        Self { counts, activity, keys: HashSet::default() }
    }

    pub(crate) fn add(&mut self, keys: Vec<Key>) {
        let mut watchers = self.counts.0.lock();
        for key in keys {
            if self.keys.insert(key.clone()) {
                *watchers.entry(key).or_default() += 1;
            }
        }

        self.activity.set_watched_keys(self.keys.len());
    }
}

impl Drop for CountedWatches {
    fn drop(&mut self) {
        self.activity.set_watched_keys(0);

        let mut watchers = self.counts.0.lock();
        for key in self.keys.drain() {
            let Entry::Occupied(mut count) = watchers.entry(key) else { continue };
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }

        // The memory budget covers only the keys that are still watched, so a mostly empty table
        // must release its memory.
        let needed = watchers.len() + SPARE_CAPACITY;
        if watchers.capacity() > 4 * needed {
            watchers.shrink_to(needed);
        }
    }
}
