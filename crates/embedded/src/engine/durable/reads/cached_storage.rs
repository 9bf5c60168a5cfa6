//! Reads single keys through the entry cache.
//!
//! The caller's `ReadTier` limits how far a read may go: `Cache` allows the entry cache and the key
//! filter (`lacks_entry`), `Memory` adds the storage engine's memory, and `Disk` allows everything.
//! A read that would have to go further fails with `WouldBlock`.
//!
//! A cache miss proves that the key has no change that awaits write-back, so the storage engine has
//! its current state. The miss yields a *ticket* for caching that state. A later write of the key
//! invalidates the ticket, so a slow reader cannot cache an outdated state.
//!
//! A value of up to 4 KiB is *inline*, which means that it is part of the key's record. A larger
//! value is stored *out of line* and takes a second lookup.

use bytes::Bytes;
use kvstore_storage::{Budget, EngineError, ValueReservation};
use kvstore_types::{Entry, Key, Projection, Timestamp, Value, limits::INLINE_VALUE_BYTES_MAX};

use super::read_view::{ReadView, decode_live_record, decode_record, entry};
use crate::{
    engine::durable::database::DatabaseGeneration,
    entry_cache::dirty_index::{EntryCacheLookup, FillTicket},
    log::commit_record::is_out_of_line,
    read_tier::ReadTier,
    tables::{ReadMode, StorageEngine, Table, entry_record::EntryRecord},
};

/// The time at which to evaluate expiry if expired entries must be found too.
pub(super) const BEFORE_ANY_EXPIRY: Timestamp = Timestamp::ZERO;

/// Returns how the storage engine may serve a read of this tier. `Cached` may block on the disk,
/// and adds what it reads to the block cache.
pub(super) fn read_mode(tier: ReadTier) -> ReadMode {
    if tier == ReadTier::Disk { ReadMode::Cached } else { ReadMode::MemoryOnly }
}

impl<T: StorageEngine> DatabaseGeneration<T> {
    /// Passes small cached values to `visit`, up to the first key that requires [`Self::get`].
    /// Returns the number of keys visited, or `None` if the visitor asked to stop.
    pub(crate) fn visit_cached(
        &self,
        keys: &[&str],
        now: Timestamp,
        visit: &mut kvstore_storage::ValueVisitor<'_>,
    ) -> Option<usize> {
        for (visited, key) in keys.iter().enumerate() {
            let Some(state) = self.cache.find_hot(key, INLINE_VALUE_BYTES_MAX) else {
                return Some(visited);
            };

            let live = state.entry.as_ref().filter(|cached| cached.header.is_live(now));
            let wants_more = visit(live.map(|cached| &*cached.value));
            if !wants_more {
                return None;
            }
        }
        Some(keys.len())
    }

    /// Reads one entry. For a value over 4 KiB, memory is reserved from `budget` before the read
    /// and held for as long as the value.
    pub(crate) fn get(
        &self,
        key: &Key,
        projection: Projection,
        now: Timestamp,
        tier: ReadTier,
        budget: &Budget,
    ) -> Result<Option<Entry>, EngineError> {
        let ticket = match self.cache.find(key, projection, tier)? {
            EntryCacheLookup::Hit(state) => {
                let Some(mut entry) = state.into_live_entry(key, projection, now) else {
                    return Ok(None);
                };

                if let Some(value) = entry.value.take() {
                    entry.value = Some(self.reservations.attach(budget, key, value)?);
                }
                return Ok(Some(entry));
            }
            EntryCacheLookup::Miss(ticket) => ticket,
        };

        // Even the cache tier asks the key filter. Callers try the memory tier only while its hit
        // rate is high. If missing keys were answered there, they would inflate that rate, and
        // reads of keys on disk would try the memory tier in vain.
        if self.storage.lacks_entry(key.as_bytes()) {
            return Ok(None);
        }
        if tier == ReadTier::Cache {
            return Err(EngineError::WouldBlock);
        }

        let stored = self.storage.get(Table::Entries, key.as_bytes(), None, read_mode(tier))?;
        let record = decode_record(key, stored.as_deref())?;
        let inline_value = self.fill_cache(&ticket, key, record.as_ref());

        let Some(record) = record.filter(|record| record.header.is_live(now)) else {
            return Ok(None);
        };
        if projection == Projection::Header {
            return Ok(Some(entry(key, &record, None)));
        }
        if let Some(value) = inline_value {
            return Ok(Some(Entry::new(key.clone(), record.header, value)));
        }

        drop(stored);
        self.get_out_of_line(key, now, tier, budget)
    }

    /// Caches the result of a lookup unless the value is stored out of line. Returns the value, or
    /// `None` if the key is missing or its value is out of line. Missing and expired keys are
    /// cached too, because a write often follows such a read.
    pub(super) fn fill_cache(
        &self,
        ticket: &FillTicket,
        key: &Key,
        record: Option<&EntryRecord<'_>>,
    ) -> Option<Value> {
        let Some(record) = record else {
            self.cache.fill(ticket, key, None);
            return None;
        };

        let inline_bytes = record.inline?;
        let value = Value::from_stored(Bytes::copy_from_slice(inline_bytes), record.media_type());
        self.cache.fill(ticket, key, Some((record.header, value.clone())));
        Some(value)
    }

    /// Reads an entry whose value is stored out of line. The record and the value must come from
    /// the same snapshot, because an overwrite deletes the old value.
    pub(super) fn get_out_of_line(
        &self,
        key: &Key,
        now: Timestamp,
        tier: ReadTier,
        budget: &Budget,
    ) -> Result<Option<Entry>, EngineError> {
        let view = ReadView {
            storage: &self.storage,
            snapshot: self.storage.snapshot(),
            mode: read_mode(tier),
        };

        let stored = view.stored(key)?;
        let Some(record) = decode_live_record(key, stored.as_deref(), now)? else {
            return Ok(None);
        };

        let reservation = ValueReservation::reserve(budget, key, record.header.value_len)?;
        let value = view.value(key, &record)?;
        let mut found = entry(key, &record, Some(value));
        self.fill_cache_if_out_of_line(&found, tier);

        found.value = found.value.map(|value| reservation.attach(value));
        Ok(Some(found))
    }

    /// Offers an entry with an out-of-line value to the cache if the entry is still current.
    ///
    /// Reading a large value takes so long that a ticket from before the read would rarely be valid
    /// on a busy store. This therefore takes a new ticket, and then checks the header again.
    pub(super) fn fill_cache_if_out_of_line(&self, entry: &Entry, tier: ReadTier) {
        let Entry { key, header, .. } = entry;
        if is_out_of_line(header.value_len)
            && let Some(ticket) = self.cache.ticket_if_missing(key)
            && self.stored_header(key, tier).is_ok_and(|current| current == Some(*header))
            && let Some(value) = &entry.value
        {
            let value = Value::from_stored(value.clone(), entry.media_type.clone());
            self.cache.fill(&ticket, key, Some((*header, value)));
        }
    }
}
