//! Decides which entries stay in memory. The callers keep them consistent with the store.
//!
//! Small entries are in a sharded cache. A large value might not fit into a shard, so those values
//! have a separate cache, which admits a value at its second read. If they need more than a small
//! share, they borrow half of the small entries' memory until they are no longer read.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use foldhash::fast::RandomState;
use kvstore_types::Key;
use parking_lot::Mutex;
use quick_cache::{OptionsBuilder, Weighter, sync::Cache};

use super::key_state::CachedKeyState;
use crate::limits::{LARGE_VALUE_CANDIDATES_MAX, LARGE_VALUE_IDLE_SECONDS, SMALL_VALUE_BYTES_MAX};

/// The approximate memory overhead of an entry, excluding its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 200;
/// The share of the cache for small entries that were used more than once.
const HOT_FRACTION: f64 = 0.875;

pub(super) struct HotEntries {
    small: Cache<Key, Arc<CachedKeyState>, ByteWeighter, RandomState>,
    /// The capacity of `small` while nothing is borrowed from it.
    small_bytes_max: u64,
    large: Cache<Key, Arc<LargeEntry>, ByteWeighter, RandomState>,
    /// The keys of the large values that were recently offered once.
    candidates: Cache<Key, ()>,
    /// When idle values were last evicted. The lock also orders changes of capacity.
    last_sweep: Mutex<Instant>,
}

struct LargeEntry {
    state: Arc<CachedKeyState>,
    /// Whether the value was read after the last sweep.
    was_read: AtomicBool,
}

impl HotEntries {
    /// Leaves a part of `budget_bytes` unused, because dirty entries may not be in this cache.
    pub(super) fn new(budget_bytes: u64) -> Self {
        let small_bytes_max = budget_bytes / 8 * 7;
        Self {
            small: cache(
                OptionsBuilder::new()
                    .estimated_items_capacity(usize::try_from(budget_bytes >> 10).unwrap_or(1))
                    .weight_capacity(small_bytes_max)
                    .hot_allocation(HOT_FRACTION),
            ),
            small_bytes_max,
            large: cache(
                OptionsBuilder::new()
                    .estimated_items_capacity(LARGE_VALUE_CANDIDATES_MAX)
                    .weight_capacity(budget_bytes / 2)
                    .shards(1),
            ),
            candidates: Cache::new(LARGE_VALUE_CANDIDATES_MAX),
            last_sweep: Mutex::new(Instant::now()),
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
        let entry = self.large.get(key)?;
        entry.was_read.store(true, Ordering::Relaxed);
        Some(Arc::clone(&entry.state))
    }

    /// Offers a state that a reader did not find here.
    pub(super) fn offer(&self, key: &Key, state: Arc<CachedKeyState>) {
        if state.value_len() <= SMALL_VALUE_BYTES_MAX {
            self.small.insert(key.clone(), state);
        } else if self.candidates.remove(key).is_some() {
            self.insert_large(key, LargeEntry { state, was_read: true.into() });
        } else {
            self.candidates.insert(key.clone(), ());
        }
    }

    /// Replaces or removes the cached state of a key that was written. If the key is not cached,
    /// `admits` decides whether a small entry is added.
    pub(super) fn update(&self, key: &Key, state: &Arc<CachedKeyState>, admits: bool) {
        let is_large = state.value_len() > SMALL_VALUE_BYTES_MAX;
        match self.large.peek(key) {
            Some(previous) if is_large => {
                let was_read = previous.was_read.load(Ordering::Relaxed).into();
                self.insert_large(key, LargeEntry { state: Arc::clone(state), was_read });
            }
            Some(_) => drop(self.large.remove(key)),
            None => {}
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

    /// Evicts the large values that are no longer read.
    pub(super) fn evict_idle(&self, now: Instant) {
        let mut last_sweep = self.last_sweep.lock();
        if now >= *last_sweep + Duration::from_secs(LARGE_VALUE_IDLE_SECONDS) {
            *last_sweep = now;
            self.large.retain(|_, entry| entry.was_read.swap(false, Ordering::Relaxed));
            self.divide_memory();
        }
    }

    fn insert_large(&self, key: &Key, entry: LargeEntry) {
        self.large.insert(key.clone(), Arc::new(entry));
        let _ordered = self.last_sweep.lock();
        self.divide_memory();
    }

    /// There are only two capacities, because `quick_cache` scales its other limits with each change
    /// and would accumulate rounding errors.
    fn divide_memory(&self) {
        let half = self.small_bytes_max / 2;
        let borrows = self.large.weight() + half > self.large.capacity();
        self.small.set_capacity(if borrows { half } else { self.small_bytes_max });
    }
}

fn cache<V: Clone>(options: &OptionsBuilder) -> Cache<Key, V, ByteWeighter, RandomState>
where
    ByteWeighter: Weighter<Key, V>,
{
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

impl Weighter<Key, Arc<LargeEntry>> for ByteWeighter {
    fn weight(&self, key: &Key, entry: &Arc<LargeEntry>) -> u64 {
        self.weight(key, &entry.state)
    }
}
