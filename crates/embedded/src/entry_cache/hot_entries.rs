//! Decides which entries stay in memory. The callers keep them consistent with the store.
//!
//! Small entries are in a sharded cache. A large value might not fit into a shard, so those values
//! have a separate cache with a fixed share of the memory. It admits a value at its second read.

use std::sync::Arc;

use foldhash::fast::RandomState;
use kvstore_types::Key;
use quick_cache::{OptionsBuilder, Weighter, sync::Cache};

use super::key_state::CachedKeyState;
use crate::limits::{LARGE_VALUE_CANDIDATES_MAX, SMALL_VALUE_BYTES_MAX};

/// The approximate memory overhead of an entry, excluding its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 200;
/// The share of the cache for small entries that were used more than once.
const HOT_FRACTION: f64 = 0.875;

pub(super) struct HotEntries {
    small: Cache<Key, Arc<CachedKeyState>, ByteWeighter, RandomState>,
    large: Cache<Key, Arc<CachedKeyState>, ByteWeighter, RandomState>,
    /// The keys of the large values that were recently offered once.
    candidates: Cache<Key, ()>,
}

impl HotEntries {
    /// Leaves a part of `budget_bytes` unused, because dirty entries may not be in this cache.
    pub(super) fn new(budget_bytes: u64) -> Self {
        Self {
            small: cache(
                OptionsBuilder::new()
                    .estimated_items_capacity(usize::try_from(budget_bytes >> 10).unwrap_or(1))
                    .weight_capacity(budget_bytes / 4 * 3)
                    .hot_allocation(HOT_FRACTION),
            ),
            large: cache(
                OptionsBuilder::new()
                    .estimated_items_capacity(LARGE_VALUE_CANDIDATES_MAX)
                    .weight_capacity(budget_bytes / 16 * 3)
                    .shards(1),
            ),
            candidates: Cache::new(LARGE_VALUE_CANDIDATES_MAX),
        }
    }

    #[inline]
    pub(super) fn get_small(&self, key: &str) -> Option<Arc<CachedKeyState>> {
        self.small.get(key)
    }

    /// Like [`Self::get_small`], but does not count as a use.
    pub(super) fn peek_small(&self, key: &Key) -> Option<Arc<CachedKeyState>> {
        self.small.peek(key)
    }

    pub(super) fn get_large(&self, key: &Key) -> Option<Arc<CachedKeyState>> {
        self.large.get(key)
    }

    /// Offers a state that a reader did not find here.
    pub(super) fn offer(&self, key: &Key, state: Arc<CachedKeyState>) {
        if state.value_len() <= SMALL_VALUE_BYTES_MAX {
            self.small.insert(key.clone(), state);
        } else if self.candidates.remove(key).is_some() {
            self.large.insert(key.clone(), state);
        } else {
            self.candidates.insert(key.clone(), ());
        }
    }

    /// Replaces or removes the cached state of a key that was written. If the key is not cached,
    /// `admits` decides whether a small entry is added.
    pub(super) fn update(&self, key: &Key, state: &Arc<CachedKeyState>, admits: bool) {
        let is_large = state.value_len() > SMALL_VALUE_BYTES_MAX;
        match self.large.contains_key(key) {
            true if is_large => self.large.insert(key.clone(), Arc::clone(state)),
            true => drop(self.large.remove(key)),
            false => {}
        }
        if is_large || state.entry.is_none() {
            self.small.remove(key);
        } else if admits || self.small.contains_key(key) {
            // This counts as a use, so keys that are written once do not evict frequent ones.
            self.small.insert(key.clone(), Arc::clone(state));
        }
    }

    /// Returns whether small entries can be added without evicting others.
    pub(super) fn has_free_space(&self) -> bool {
        self.small.weight() < self.small.capacity() / 8 * 7
    }

    pub(super) fn weight(&self) -> u64 {
        self.small.weight() + self.large.weight()
    }
}

fn cache(options: &OptionsBuilder) -> Cache<Key, Arc<CachedKeyState>, ByteWeighter, RandomState> {
    let options = options.build().expect("both capacities are set");
    Cache::with_options(options, ByteWeighter, RandomState::default(), Default::default())
}

#[derive(Debug, Clone)]
struct ByteWeighter;

impl Weighter<Key, Arc<CachedKeyState>> for ByteWeighter {
    fn weight(&self, key: &Key, state: &Arc<CachedKeyState>) -> u64 {
        (key.as_bytes().len() + state.value_len() + ENTRY_OVERHEAD_BYTES) as u64
    }
}
