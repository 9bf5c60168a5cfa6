//! The entry cache, which finds the current state of a key in memory. It is strongly consistent: a
//! hit is never older than a value that any reader has already seen.
//!
//! A durable write stays in the [`DirtyIndex`] until it has been written back to the storage engine.
//! [`HotEntries`] holds the entries that are likely to be used again, and may evict any of them at
//! any time. All changes of one log record become visible together.
//!
//! The two main sequences of calls are:
//!
//! - A writer calls `begin_write`, calls `put` for each key, and drops the guard, which makes the
//!   record *visible*. A state is found as soon as it is put, so a reader compares the state's
//!   record number with the visible one. Write-back later calls `mark_written` for each key.
//! - A reader calls `find`. After a miss, it reads the storage engine and calls `fill` with the
//!   ticket from the miss. `fill` does nothing if the key may have been written in between.

pub(crate) mod dirty_index;
mod hot_entries;
pub(crate) mod key_state;
mod packed_state;
mod segment_cache;
mod write_admission;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use kvstore_storage::EngineError;
use kvstore_types::{Header, Key, Projection, Value};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use self::{
    dirty_index::{DirtyIndex, EntryCacheLookup, FillTicket},
    hot_entries::HotEntries,
    key_state::{CachedHeader, CachedKeyState},
    write_admission::WriteKind,
};
use crate::{read_tier::ReadTier, util::mapped};

/// The number of separately locked parts of the dirty index.
const STRIPES: usize = 1_024;

pub(crate) struct EntryCache {
    hot: HotEntries,
    dirty: DirtyIndex,
    /// Held exclusively by a write until all of its changes are visible.
    write_lock: RwLock<()>,
    /// The last record whose changes are visible.
    visible: AtomicU64,
}

impl EntryCache {
    /// Creates a cache for a storage engine whose last log record is `record`. The cache can always
    /// use `own_bytes` of the memory budget, and `resize` lets it borrow more.
    pub(crate) fn new(own_bytes: u64, record: u64) -> Self {
        Self {
            hot: HotEntries::new(own_bytes),
            dirty: DirtyIndex::new(STRIPES),
            write_lock: RwLock::new(()),
            visible: AtomicU64::new(record),
        }
    }

    /// Looks up a key. With [`Projection::Header`], the value of a hit may be empty.
    ///
    /// # Errors
    /// Returns [`EngineError::WouldBlock`] if `tier` does not allow waiting for a write of the key.
    pub(crate) fn find(
        &self,
        key: &Key,
        projection: Projection,
        tier: ReadTier,
    ) -> Result<EntryCacheLookup, EngineError> {
        let found = self.latest(key, projection);
        if let EntryCacheLookup::Hit(state) = &found
            && state.record > self.visible_record()
        {
            // The state belongs to a write that is in progress. Only `ReadTier::Disk` may block.
            if tier != ReadTier::Disk {
                return Err(EngineError::WouldBlock);
            }

            // Wait for the write to finish. Otherwise the reader could see this key's new state and
            // then the old state of another key of the same record.
            drop(self.write_lock.read());
        }
        Ok(found)
    }

    /// Makes writes wait until the returned guard is dropped. This may block.
    pub(crate) fn pause_writes(&self) -> PausedWrites<'_> {
        PausedWrites { cache: self, _guard: self.write_lock.read() }
    }

    /// Returns the state of a key if it is hot and its value has at most `value_bytes_max`.
    #[inline]
    pub(crate) fn find_hot(&self, key: &str, value_bytes_max: usize) -> Option<CachedKeyState> {
        let state = self.hot.get_small(key, value_bytes_max)?;
        let is_visible = state.record <= self.visible_record();
        if is_visible { Some(state) } else { None }
    }

    /// Returns a key's header without counting as an access. The header may belong to a write that
    /// is still in progress.
    pub(crate) fn peek_header(&self, key: &Key) -> CachedHeader {
        let hot = self.hot.peek_small_header(key);
        if hot.is_known() {
            return hot;
        }

        match self.dirty.peek(key) {
            EntryCacheLookup::Hit(state) => CachedHeader::known(state.header()),
            EntryCacheLookup::Miss(_) => CachedHeader::Unknown,
        }
    }

    /// Returns a ticket for filling the cache if the key is not cached.
    pub(crate) fn ticket_if_missing(&self, key: &Key) -> Option<FillTicket> {
        if self.hot.peek_small_header(key).is_known() || self.hot.has_large(key) {
            return None;
        }

        match self.dirty.peek(key) {
            EntryCacheLookup::Hit(_) => None,
            EntryCacheLookup::Miss(ticket) => Some(ticket),
        }
    }

    /// Caches an entry read from the storage engine, or the fact that the key does not exist,
    /// unless the key may have been written since the ticket was issued.
    pub(crate) fn fill(&self, ticket: &FillTicket, key: &Key, entry: Option<(Header, Value)>) {
        let state = CachedKeyState::new(ticket.record, entry);
        self.dirty.fill(key, ticket, || self.hot.offer(key, &state));
    }

    /// Starts adding a record that changes this many keys. The changes become visible together when
    /// the returned guard is dropped.
    pub(crate) fn begin_write(&self, record: u64, key_count: usize) -> CacheWrite<'_> {
        let kind = WriteKind::of(key_count);
        CacheWrite { cache: self, record, kind, _guard: self.write_lock.write() }
    }

    pub(crate) fn visible_record(&self) -> u64 {
        self.visible.load(Ordering::Acquire)
    }

    /// Returns a log record after which the key has not changed.
    pub(crate) fn last_change(&self, key: &Key) -> u64 {
        self.dirty.last_change(key)
    }

    /// Forgets a dirty state that has been written back, unless the key has changed again.
    pub(crate) fn mark_written(&self, key: &Key, state: &Arc<CachedKeyState>) {
        self.dirty.mark_written(key, state);
    }

    /// Returns the memory that the hot entries use.
    pub(crate) fn bytes(&self) -> u64 {
        self.hot.bytes()
    }

    /// Sets the capacity. This may block while it evicts.
    pub(crate) fn resize(&self, capacity_bytes: u64) {
        self.hot.resize(capacity_bytes);
    }

    /// Returns the latest state of a key, which may not be visible yet.
    #[inline]
    fn latest(&self, key: &Key, projection: Projection) -> EntryCacheLookup {
        match self.hot.get(key, projection) {
            Some(state) => EntryCacheLookup::Hit(state),
            None => self.dirty.find(key, |state| self.hot.offer(key, state)),
        }
    }
}

pub(crate) struct PausedWrites<'a> {
    cache: &'a EntryCache,
    _guard: RwLockReadGuard<'a, ()>,
}

impl PausedWrites<'_> {
    /// Looks up a key. After a miss, the storage engine has the key's state. An earlier snapshot
    /// may not have it, because write-back continues.
    pub(crate) fn find(&self, key: &Key) -> Option<CachedKeyState> {
        self.cache.latest(key, Projection::Full).hit()
    }
}

pub(crate) struct CacheWrite<'a> {
    cache: &'a EntryCache,
    record: u64,
    kind: WriteKind,
    _guard: RwLockWriteGuard<'a, ()>,
}

impl CacheWrite<'_> {
    /// Stores the new state of a key. An `entry` of `None` means that the key was deleted.
    pub(crate) fn put(&self, key: &Key, entry: Option<(Header, &Value)>) -> Arc<CachedKeyState> {
        // A deleted key is never admitted to the hot entries, so its version does not matter.
        let version = entry.map_or(0, |(header, _)| header.version);
        let admission = self.kind.admission(key, version);

        let entry = entry.map(|(header, value)| {
            // Copy the value, because a slice of the request would keep the entire body and its
            // memory reservation alive.
            (header, Value::from_stored(mapped::copy(&value.bytes), value.media_type.clone()))
        });

        let state = Arc::new(CachedKeyState::new(self.record, entry));
        self.cache.dirty.write(key, &state, || self.cache.hot.update(key, &state, admission));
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
