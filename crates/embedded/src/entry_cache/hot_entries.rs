//! Decides which entries stay in memory. The callers keep them consistent with the store.
//!
//! Small entries are packed into the segment cache, and each reader copies them. Large values are
//! shared with their readers, so they have a separate cache with a fixed share of the memory. It
//! admits a value at its second read.
//!
//! Dirty entries are stored elsewhere (`DirtyIndex`), so this module only leaves memory for them.

use std::sync::Arc;

use foldhash::fast::RandomState;
use kvstore_types::{Key, Projection};
use quick_cache::{OptionsBuilder, Weighter, sync::Cache};

use super::{
    key_state::{CachedHeader, CachedKeyState},
    packed_state::PackedState,
    segment_cache::{CacheAdmission, SegmentCache},
};
use crate::limits::{LARGE_VALUE_CANDIDATES_MAX, SMALL_VALUE_BYTES_MAX};

/// The approximate memory overhead of a large value, excluding its key and its bytes.
const LARGE_OVERHEAD_BYTES: usize = 300;

pub(super) struct HotEntries {
    small: SegmentCache,
    large: Cache<Key, Arc<CachedKeyState>, ByteWeighter, RandomState>,
    /// The keys of the large values that were recently offered once.
    candidates: Cache<Key, ()>,
    /// The part of the capacity that is left to the dirty entries.
    dirty_bytes: u64,
}

impl HotEntries {
    /// Creates a cache whose own share of the memory budget is `own_bytes`. Dirty entries get 1/16
    /// of that share, large values get 3/16, and small entries get the remainder.
    pub(super) fn new(own_bytes: u64) -> Self {
        let dirty_bytes = own_bytes / 16;
        let large_bytes = own_bytes / 16 * 3;
        let options = OptionsBuilder::new()
            .estimated_items_capacity(LARGE_VALUE_CANDIDATES_MAX)
            .weight_capacity(large_bytes)
            .shards(1)
            .build()
            .expect("both capacities are set");

        Self {
            small: SegmentCache::new(own_bytes - large_bytes - dirty_bytes),
            large: Cache::with_options(
                options,
                ByteWeighter,
                RandomState::default(),
                Default::default(),
            ),
            candidates: Cache::new(LARGE_VALUE_CANDIDATES_MAX),
            dirty_bytes,
        }
    }

    /// Returns a key's state. With [`Projection::Header`], its value may be empty.
    #[inline]
    pub(super) fn get(&self, key: &Key, projection: Projection) -> Option<CachedKeyState> {
        let small =
            self.small.get(key.as_bytes(), |packed| PackedState::parse(packed)?.unpack(projection));
        small.or_else(|| self.large.get(key).map(Arc::unwrap_or_clone))
    }

    /// Returns the state of a small entry, unless its value exceeds `value_bytes_max`.
    #[inline]
    pub(super) fn get_small(&self, key: &str, value_bytes_max: usize) -> Option<CachedKeyState> {
        self.small.get(key.as_bytes(), |packed| {
            let state = PackedState::parse(packed)?;
            if state.value_len() > value_bytes_max {
                return None;
            }
            state.unpack(Projection::Full)
        })
    }

    /// Looks up a key's header among the small entries. This does not count as a use.
    pub(super) fn peek_small_header(&self, key: &Key) -> CachedHeader {
        let cached = self.small.peek(key.as_bytes(), |packed| {
            Some(CachedHeader::known(PackedState::parse(packed)?.header()))
        });
        cached.unwrap_or(CachedHeader::Unknown)
    }

    pub(super) fn has_large(&self, key: &Key) -> bool {
        self.large.contains_key(key)
    }

    /// Offers a state that a reader did not find here. A large value is cached at its second offer.
    pub(super) fn offer(&self, key: &Key, state: &CachedKeyState) {
        if state.value_len() <= SMALL_VALUE_BYTES_MAX {
            self.put_small(key, state, CacheAdmission::FirstUse);
            return;
        }

        let was_offered_before = self.candidates.remove(key).is_some();
        if was_offered_before {
            self.large.insert(key.clone(), Arc::new(state.clone()));
        } else {
            self.candidates.insert(key.clone(), ());
        }
    }

    /// Replaces or removes the cached state of a key that was written. If the key is not cached,
    /// `admission` decides whether a small entry is added.
    pub(super) fn update(&self, key: &Key, state: &Arc<CachedKeyState>, admission: CacheAdmission) {
        let is_large = state.value_len() > SMALL_VALUE_BYTES_MAX;
        let is_deleted = state.entry.is_none();

        // A write never admits a large value, but it must not leave an outdated value behind.
        if self.has_large(key) {
            if is_large {
                self.large.insert(key.clone(), Arc::clone(state));
            } else {
                self.large.remove(key);
            }
        }

        if is_large || is_deleted {
            self.small.remove(key.as_bytes());
        } else {
            self.put_small(key, state, admission);
        }
    }

    /// Gives the small entries all of `capacity_bytes` that large values and dirty entries leave.
    pub(super) fn resize(&self, capacity_bytes: u64) {
        self.small.resize(capacity_bytes.saturating_sub(self.large.weight() + self.dirty_bytes));
    }

    pub(super) fn bytes(&self) -> u64 {
        self.small.bytes() + self.large.weight()
    }

    fn put_small(&self, key: &Key, state: &CachedKeyState, admission: CacheAdmission) {
        let prefix = PackedState::prefix(state);
        self.small.put(key.as_bytes(), [&prefix, state.value_bytes()], admission);
    }
}

#[derive(Debug, Clone)]
struct ByteWeighter;

impl Weighter<Key, Arc<CachedKeyState>> for ByteWeighter {
    fn weight(&self, key: &Key, state: &Arc<CachedKeyState>) -> u64 {
        (key.as_bytes().len() + state.value_len() + LARGE_OVERHEAD_BYTES) as u64
    }
}
