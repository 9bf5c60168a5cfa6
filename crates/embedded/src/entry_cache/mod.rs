//! The entry cache, which finds the current state of a key in memory. It is strongly consistent: a
//! hit is never older than a value that any reader has already seen.
//!
//! A durable write stays in the [`DirtyIndex`] until it has been written back to the storage engine.
//! [`HotEntries`] holds the entries that are likely to be used again, and may evict any of them at
//! any time. All changes of one log record become visible together.
//!
//! A bulk write updates the hot entries that it overwrites, but does not add its new keys. A load
//! therefore evicts almost nothing.

pub(crate) mod dirty_index;
mod hot_entries;
pub(crate) mod key_state;

use std::{
    hash::BuildHasher,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use foldhash::fast::FixedState;
use kvstore_storage::EngineError;
use kvstore_types::{Header, Key, Value};
use parking_lot::{RwLock, RwLockWriteGuard};
use smallvec::SmallVec;

use self::{
    dirty_index::{DirtyIndex, EntryCacheLookup, FillTicket},
    hot_entries::HotEntries,
    key_state::CachedKeyState,
};
use crate::{engine::ReadTier, limits::BULK_RECORD_KEYS_MIN, util::mapped};

const STRIPES: usize = 1_024;
/// A load may repeat a key, so a bulk write admits only keys with at least this version.
const BULK_ADMISSION_VERSION_MIN: u64 = 4;
/// A full cache admits such a key at one in this many of its bulk updates.
const BULK_UPDATES_PER_ADMISSION: u64 = 8;

pub(crate) struct EntryCache {
    hot: HotEntries,
    dirty: DirtyIndex,
    /// Held exclusively by a write until all of its changes are visible.
    write_lock: RwLock<()>,
    /// The last record whose changes are visible.
    visible: AtomicU64,
    hits: metrics::Counter,
    misses: metrics::Counter,
}

impl EntryCache {
    /// Creates a cache for a storage engine whose last log record is `record`.
    pub(crate) fn new(capacity_bytes: u64, record: u64) -> Self {
        Self {
            hot: HotEntries::new(capacity_bytes),
            dirty: DirtyIndex::new(STRIPES),
            write_lock: RwLock::new(()),
            visible: AtomicU64::new(record),
            hits: metrics::counter!("kvstore_entry_cache_hits_total"),
            misses: metrics::counter!("kvstore_entry_cache_misses_total"),
        }
    }

    /// Looks up a key.
    ///
    /// # Errors
    /// Returns [`EngineError::WouldBlock`] if `tier` does not allow waiting for a write of the key.
    pub(crate) fn find(&self, key: &Key, tier: ReadTier) -> Result<EntryCacheLookup, EngineError> {
        let found = self.latest(key);
        match &found {
            EntryCacheLookup::Hit(state) => {
                if state.record > self.visible_record() {
                    if tier != ReadTier::Disk {
                        return Err(EngineError::WouldBlock);
                    }
                    // Wait for the write to finish, because its other keys may still be missing.
                    drop(self.write_lock.read());
                }
                self.hits.increment(1);
            }
            // Count misses only at this tier, because one read may try several tiers.
            EntryCacheLookup::Miss(_) if tier == ReadTier::Cache => self.misses.increment(1),
            EntryCacheLookup::Miss(_) => {}
        }
        Ok(found)
    }

    /// Looks up keys and then calls `snapshot`, with no write in between. A snapshot of the storage
    /// engine therefore has the matching state of each key that missed. This may block.
    pub(crate) fn find_all<S>(
        &self,
        keys: &[Key],
        snapshot: impl FnOnce() -> S,
    ) -> (Vec<Option<Arc<CachedKeyState>>>, S) {
        let _no_writes = self.write_lock.read();
        (keys.iter().map(|key| self.latest(key).hit()).collect(), snapshot())
    }

    /// Looks up keys in order, and stops at the first one that is not hot or whose value exceeds
    /// `value_bytes_max`.
    pub(crate) fn find_while_cached(
        &self,
        keys: &[&str],
        value_bytes_max: usize,
    ) -> SmallVec<[Arc<CachedKeyState>; 4]> {
        let find = |key: &&str| {
            self.hot.get_small(key).filter(|state| {
                state.record <= self.visible_record() && state.value_len() <= value_bytes_max
            })
        };
        let mut found = SmallVec::with_capacity(keys.len());
        found.extend(keys.iter().map_while(find));
        self.hits.increment(found.len() as u64);
        found
    }

    /// Returns a key's header without counting as an access. The header may belong to a write that
    /// is still in progress.
    pub(crate) fn peek_header(&self, key: &Key) -> Option<Option<Header>> {
        self.peek(key).hit().map(|state| state.header())
    }

    /// Returns a ticket for filling the cache if the key is not cached.
    pub(crate) fn ticket_if_missing(&self, key: &Key) -> Option<FillTicket> {
        match self.peek(key) {
            EntryCacheLookup::Hit(_) => None,
            EntryCacheLookup::Miss(ticket) => Some(ticket),
        }
    }

    /// Caches an entry read from the storage engine, or the fact that the key does not exist,
    /// unless the key may have been written since the ticket was issued.
    pub(crate) fn fill(&self, ticket: &FillTicket, key: &Key, entry: Option<(Header, Value)>) {
        let state = Arc::new(CachedKeyState::new(ticket.record, entry));
        self.dirty.fill(key, ticket, || self.hot.offer(key, state));
    }

    /// Starts adding a record that changes this many keys. The changes become visible together when
    /// the returned guard is dropped.
    pub(crate) fn begin_write(&self, record: u64, key_count: usize) -> CacheWrite<'_> {
        let admission = if key_count < BULK_RECORD_KEYS_MIN {
            CacheAdmission::All
        } else if self.hot.has_free_space() {
            CacheAdmission::Updates
        } else {
            CacheAdmission::SomeUpdates
        };
        CacheWrite { cache: self, record, admission, _guard: self.write_lock.write() }
    }

    pub(crate) fn visible_record(&self) -> u64 {
        self.visible.load(Ordering::Acquire)
    }

    /// See [`DirtyIndex::last_change`].
    pub(crate) fn last_change(&self, key: &Key) -> u64 {
        self.dirty.last_change(key)
    }

    /// See [`DirtyIndex::mark_written`].
    pub(crate) fn mark_written(&self, key: &Key, state: &Arc<CachedKeyState>) {
        self.dirty.mark_written(key, state);
    }

    /// Returns the approximate size of the hot entries in bytes.
    pub(crate) fn weight(&self) -> u64 {
        self.hot.weight()
    }

    /// Returns the latest state of a key, which may not be visible yet.
    #[inline]
    fn latest(&self, key: &Key) -> EntryCacheLookup {
        let hot = self.hot.get_small(key.as_str()).or_else(|| self.hot.get_large(key));
        let admit = |state: &_| self.hot.offer(key, Arc::clone(state));
        hot.map_or_else(|| self.dirty.find(key, admit), EntryCacheLookup::Hit)
    }

    fn peek(&self, key: &Key) -> EntryCacheLookup {
        self.hot.peek_small(key).map_or_else(|| self.dirty.find(key, |_| ()), EntryCacheLookup::Hit)
    }
}

/// Which of a record's keys become hot entries.
#[derive(Debug, Clone, Copy)]
enum CacheAdmission {
    All,
    /// The keys that have been updated several times.
    Updates,
    /// A sample of those keys, which soon includes every key that is updated frequently.
    SomeUpdates,
}

impl CacheAdmission {
    fn includes(self, key: &Key, version: u64) -> bool {
        match self {
            Self::All => true,
            Self::Updates => version >= BULK_ADMISSION_VERSION_MIN,
            Self::SomeUpdates => {
                let turn = || FixedState::default().hash_one(key).wrapping_add(version);
                version >= BULK_ADMISSION_VERSION_MIN
                    && turn().is_multiple_of(BULK_UPDATES_PER_ADMISSION)
            }
        }
    }
}

pub(crate) struct CacheWrite<'a> {
    cache: &'a EntryCache,
    record: u64,
    admission: CacheAdmission,
    _guard: RwLockWriteGuard<'a, ()>,
}

impl CacheWrite<'_> {
    /// Stores the new state of a key.
    pub(crate) fn put(&self, key: &Key, entry: Option<(Header, &Value)>) -> Arc<CachedKeyState> {
        let admits = entry.is_some_and(|(header, _)| self.admission.includes(key, header.version));
        let entry = entry.map(|(header, value)| {
            // Copy the value, because a slice of the request would keep the entire body and its
            // memory reservation alive.
            (header, Value::from_stored(mapped::copy(&value.bytes), value.media_type.clone()))
        });
        let state = Arc::new(CachedKeyState::new(self.record, entry));
        self.cache.dirty.write(key, &state, || self.cache.hot.update(key, &state, admits));
        state
    }
}

impl Drop for CacheWrite<'_> {
    fn drop(&mut self) {
        self.cache.visible.store(self.record, Ordering::Release);
    }
}

#[cfg(test)]
mod tests;
