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
use kvstore_types::{
    Entry, Header, Key, Projection, Timestamp, Value, limits::INLINE_VALUE_BYTES_MAX,
};

use super::{
    database::DatabaseGeneration,
    read_view::{ReadView, decode_live_record, decode_record, entry, for_each_record},
};
use crate::{
    engine::ReadTier,
    entry_cache::{
        dirty_index::{EntryCacheLookup, FillTicket},
        key_state::CachedHeader,
    },
    limits::SMALL_VALUE_BYTES_MAX,
    log::commit_record::is_out_of_line,
    tables::{ReadMode, StorageEngine, Table, layout::EntryRecord},
};

/// The time at which to evaluate expiry if expired entries must be found too.
const BEFORE_ANY_EXPIRY: Timestamp = Timestamp::ZERO;

pub(super) fn read_mode(tier: ReadTier) -> ReadMode {
    if tier == ReadTier::Disk { ReadMode::Cached } else { ReadMode::MemoryOnly }
}

/// Reads a value directly from the storage engine, whether or not it has expired.
pub(super) fn read_stored_value<T: StorageEngine>(
    storage: &T,
    key: &Key,
) -> Result<Option<Bytes>, EngineError> {
    let view = ReadView { storage, snapshot: storage.snapshot(), mode: ReadMode::Uncached };
    let stored = view.stored(key)?;
    decode_live_record(key, stored.as_deref(), BEFORE_ANY_EXPIRY)?
        .map(|record| view.value(key, &record))
        .transpose()
}

impl<T: StorageEngine> DatabaseGeneration<T> {
    /// Passes small cached values to `visit`, up to the first key that requires [`Self::get`].
    /// Returns the number of keys visited, or `None` if the visitor asked to stop.
    pub(super) fn visit_cached(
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
    pub(super) fn get(
        &self,
        key: &Key,
        projection: Projection,
        now: Timestamp,
        tier: ReadTier,
        budget: &Budget,
    ) -> Result<Option<Entry>, EngineError> {
        let ticket = match self.cache.find(key, projection, tier)? {
            EntryCacheLookup::Hit(known) => {
                let Some(mut entry) = known.into_live_entry(key, projection, now) else {
                    return Ok(None);
                };

                if let Some(value) = entry.value.take() {
                    entry.value = Some(self.reservations.attach(budget, key, value)?);
                }
                return Ok(Some(entry));
            }
            EntryCacheLookup::Miss(ticket) => ticket,
        };

        // Report a key that is known to be missing even in the cache tier. Such reads would
        // otherwise raise the hit rate of the memory tier, and cold reads would try that tier in
        // vain.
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
        match (projection, inline_value) {
            (Projection::Header, _) => Ok(Some(entry(key, &record, None))),
            (Projection::Full, Some(value)) => {
                Ok(Some(Entry::new(key.clone(), record.header, value)))
            }
            (Projection::Full, None) => {
                drop(stored);
                self.get_out_of_line(key, now, tier, budget)
            }
        }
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

    pub(super) fn uncached_keys(&self, keys: &[Key]) -> Vec<Key> {
        keys.iter().filter(|key| self.ticket_for_lookup(key).is_some()).cloned().collect()
    }

    /// Returns a ticket for filling the cache if only a lookup in the storage engine can find the
    /// state of a key.
    fn ticket_for_lookup(&self, key: &Key) -> Option<FillTicket> {
        let ticket = self.cache.ticket_if_missing(key)?;
        (!self.storage.lacks_entry(key.as_bytes())).then_some(ticket)
    }

    /// Loads the keys that are not cached yet with one batched lookup.
    pub(super) fn warm_cache(&self, keys: &[Key]) -> Result<(), EngineError> {
        let (keys, tickets): (Vec<&Key>, Vec<FillTicket>) =
            keys.iter().filter_map(|key| Some((key, self.ticket_for_lookup(key)?))).unzip();

        let mut tickets = tickets.iter();
        let mut out_of_line = Vec::new();
        for_each_record(&self.storage, &keys, None, ReadMode::Cached, |key, record| {
            // The keys are visited in order, and each has a ticket.
            if let Some(ticket) = tickets.next() {
                self.fill_cache(ticket, key, record.as_ref());
            }

            let value_len = record.map_or(0, |record| record.header.value_len);
            if is_out_of_line(value_len) && value_len <= SMALL_VALUE_BYTES_MAX as u64 {
                out_of_line.push(key.clone());
            }
            Ok(())
        })?;

        // Reading an out-of-line value offers it to the cache. Each value is dropped before the
        // next is read, so the reads use an unlimited budget.
        for key in &out_of_line {
            self.get_out_of_line(key, BEFORE_ANY_EXPIRY, ReadTier::Disk, &Budget::default())?;
        }
        Ok(())
    }

    /// Reads an entry whose value is stored out of line. The record and the value must come from
    /// the same snapshot, because an overwrite deletes the old value.
    fn get_out_of_line(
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

    /// Returns the header stored for a key, even if the entry has expired.
    pub(super) fn stored_header(
        &self,
        key: &Key,
        tier: ReadTier,
    ) -> Result<Option<Header>, EngineError> {
        match self.cache.peek_header(key) {
            CachedHeader::Present(header) => return Ok(Some(header)),
            CachedHeader::Absent => return Ok(None),
            CachedHeader::Unknown => {}
        }

        if self.storage.lacks_entry(key.as_bytes()) {
            return Ok(None);
        }
        if tier == ReadTier::Cache {
            return Err(EngineError::WouldBlock);
        }

        let stored = self.storage.get(Table::Entries, key.as_bytes(), None, read_mode(tier))?;
        Ok(decode_record(key, stored.as_deref())?.map(|record| record.header))
    }

    /// Returns the value of an existing key, even if it has expired. The caller must account for
    /// its memory.
    pub(super) fn stored_value(&self, key: &Key) -> Result<Value, EngineError> {
        let value = self.stored_value_if_present(key, ReadTier::Disk, &Budget::default())?;
        value.ok_or_else(|| EngineError::Corrupt(format!("the value of key {key} is missing")))
    }

    pub(super) fn stored_value_if_present(
        &self,
        key: &Key,
        tier: ReadTier,
        budget: &Budget,
    ) -> Result<Option<Value>, EngineError> {
        let entry = self.get(key, Projection::Full, BEFORE_ANY_EXPIRY, tier, budget)?;
        Ok(entry.and_then(|Entry { value, media_type, .. }| {
            Some(Value::from_stored(value?, media_type))
        }))
    }
}
