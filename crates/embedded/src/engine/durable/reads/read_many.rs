//! Consistent reads of several keys. They combine the entry cache with the storage engine, so they
//! neither need a write-back nor wait for one.

use kvstore_storage::{Budget, EngineError, ReservedRead, ResponseReservation};
use kvstore_types::{Entry, Key, Projection, Timestamp};

use super::{
    partial_read::PartialRead,
    read_view::{ReadView, decode_record},
};
use crate::{
    engine::durable::database::DatabaseGeneration,
    entry_cache::{
        PausedWrites,
        dirty_index::{EntryCacheLookup, FillTicket},
    },
    read_tier::ReadTier,
    tables::{ReadMode, StorageEngine, Table},
};

impl<T: StorageEngine> DatabaseGeneration<T> {
    /// Reads the keys at one point between two writes. Only the first `value_count` keys get
    /// out-of-line values. This may block.
    pub(crate) fn get_many(
        &self,
        keys: &[Key],
        value_count: usize,
        now: Timestamp,
        budget: &Budget,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        let paused = self.cache.pause_writes();
        // The last write may depend on an entry having expired, so the read must not be earlier.
        let now = now.max(self.position().stamp);
        let read = PartialRead::new(keys, value_count, now, budget, |key| paused.find(key))?;

        let view = self.view_after(paused, ReadMode::Cached);
        view.get_many(read, |entry| self.fill_cache_if_out_of_line(entry, ReadTier::Disk))
    }

    /// Reads the keys without their out-of-line values, and fills no cache. This may block.
    pub(crate) fn peek_many(
        &self,
        keys: &[Key],
        now: Timestamp,
        budget: &Budget,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        let paused = self.cache.pause_writes();
        let value_count = 0;
        let read = PartialRead::new(keys, value_count, now, budget, |key| paused.find(key))?;

        self.view_after(paused, ReadMode::Uncached).get_many(read, |_| ())
    }

    /// Takes the snapshot for the keys that the cache lacked, and lets writes continue.
    ///
    /// A key leaves the cache's dirty index once it is written back, so a snapshot from before the
    /// cache lookups could lack that key. Writes are still paused, so the snapshot contains no newer
    /// change either.
    fn view_after(&self, paused: PausedWrites<'_>, mode: ReadMode) -> ReadView<'_, T> {
        let snapshot = self.storage.snapshot();
        drop(paused);
        ReadView { storage: &self.storage, snapshot, mode }
    }

    /// Reads the keys one by one, which is consistent if none of them has changed since the read
    /// began. Otherwise, it returns `WouldBlock`, so that the caller falls back to `get_many`.
    pub(crate) fn get_many_from_memory(
        &self,
        keys: &[Key],
        now: Timestamp,
        tier: ReadTier,
        budget: &Budget,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        // `as_of` and `last_change` are log record numbers. `last_change` is an upper bound that
        // other keys can raise, which at worst causes an unnecessary fallback.
        let as_of = self.cache.visible_record();
        let now = now.max(self.position().stamp);
        let mut reservation = ResponseReservation::new(budget);
        let mut entries = Vec::with_capacity(keys.len());

        for key in keys {
            let (entry, last_change) = match self.cache.find(key, Projection::Full, tier)? {
                EntryCacheLookup::Hit(state) => {
                    let record = state.record;
                    (state.into_live_entry(key, Projection::Full, now), record)
                }
                EntryCacheLookup::Miss(ticket) => {
                    let entry = self.get_uncached_from_memory(key, now, tier, &ticket)?;
                    (entry, self.cache.last_change(key))
                }
            };

            if last_change > as_of {
                return Err(EngineError::WouldBlock);
            }

            if let Some(entry) = &entry {
                reservation.reserve(key, entry.header.value_len)?;
            }
            entries.push(entry);
        }
        Ok(reservation.attach(entries))
    }

    /// Reads an entry that the entry cache lacks from the storage engine's memory. Returns
    /// `WouldBlock` if `tier` does not allow that, or if the value is stored out of line.
    fn get_uncached_from_memory(
        &self,
        key: &Key,
        now: Timestamp,
        tier: ReadTier,
        ticket: &FillTicket,
    ) -> Result<Option<Entry>, EngineError> {
        // The key filter can prove that a key is missing without a lookup, so any tier may use it.
        if self.storage.lacks_entry(key.as_bytes()) {
            return Ok(None);
        }
        if tier == ReadTier::Cache {
            return Err(EngineError::WouldBlock);
        }

        let stored =
            self.storage.get(Table::Entries, key.as_bytes(), None, ReadMode::MemoryOnly)?;
        let record = decode_record(key, stored.as_deref())?;
        let inline_value = self.fill_cache(ticket, key, record.as_ref());

        let Some(record) = record.filter(|record| record.header.is_live(now)) else {
            return Ok(None);
        };
        let value = inline_value.ok_or(EngineError::WouldBlock)?;
        Ok(Some(Entry::new(key.clone(), record.header, value)))
    }
}
