//! Reads given keys from the storage engine through the entry cache.
//!
//! The caller's `ReadTier` limits how far a read may go: `Cache` allows the entry cache and the key
//! filter (`lacks_entry`), `Memory` adds the storage engine's memory, and `Disk` allows everything.
//! A read that would have to go further fails with `WouldBlock`.
//!
//! A cache miss proves that the key is not dirty, so the storage engine has its current state. No
//! read here therefore waits for write-back. The miss yields a *ticket* for caching that state. A
//! later write of the key invalidates the ticket, so a slow reader cannot cache an outdated state.
//!
//! The methods whose names start with `stored_` also return expired entries, because a write that
//! replaces an entry must know what is really stored.

use bytes::Bytes;
use foldhash::HashMap;
use kvstore_storage::{
    Budget, EngineError, ReservedRead, ResponseReservation, ValueReservation, reserve_for_patch,
};
use kvstore_types::{
    Entry, Header, Item, Key, Projection, Timestamp, Value, WriteBatch,
    limits::INLINE_VALUE_BYTES_MAX,
};

use super::{
    partial_read::PartialRead,
    read_view::{
        BEFORE_ANY_EXPIRY, ReadView, decode_live_record, decode_record, entry, for_each_record,
        read_mode,
    },
    shared_reservations::SharedReservations,
};
use crate::{
    engine::{PartialPrefetch, PrefetchedHeaders, durable::applied_log::AppliedLog},
    entry_cache::{
        EntryCache, PausedWrites,
        dirty_index::{EntryCacheLookup, FillTicket},
        key_state::CachedHeader,
    },
    limits::SMALL_VALUE_BYTES_MAX,
    log::commit_record::is_out_of_line,
    read_tier::ReadTier,
    tables::{ReadMode, StorageEngine, Table, entry_record::EntryRecord},
};

/// A storage engine with the entry cache in front of it. Only this type fills the cache from the
/// storage engine.
pub(crate) struct CachedStorage<T> {
    storage: T,
    cache: EntryCache,
    /// Charges the memory budget for the cached values that readers hold.
    reservations: SharedReservations,
}

impl<T: StorageEngine> CachedStorage<T> {
    pub(crate) fn new(storage: T, cache: EntryCache) -> Self {
        Self { storage, cache, reservations: SharedReservations::default() }
    }

    pub(crate) const fn storage(&self) -> &T {
        &self.storage
    }

    pub(crate) const fn cache(&self) -> &EntryCache {
        &self.cache
    }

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

    /// Returns the header stored for a key, even if the entry has expired.
    pub(crate) fn stored_header(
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
    pub(crate) fn stored_value(&self, key: &Key) -> Result<Value, EngineError> {
        let value = self.stored_value_if_present(key, ReadTier::Disk, &Budget::default())?;
        value.ok_or_else(|| EngineError::Corrupt(format!("the value of key {key} is missing")))
    }

    /// Reads the keys at one point between two writes. Only the first `value_count` keys get
    /// out-of-line values. This may block.
    pub(crate) fn get_many(
        &self,
        applied: &AppliedLog,
        keys: &[Key],
        value_count: usize,
        now: Timestamp,
        budget: &Budget,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        let paused = self.cache.pause_writes();
        // The last write may depend on an entry having expired, so the read must not be earlier.
        let now = now.max(applied.position().stamp);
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

    /// Reads the keys one by one, which is consistent if none of them has changed since the read
    /// began. Otherwise, it returns `WouldBlock`, so that the caller falls back to `get_many`.
    pub(crate) fn get_many_from_memory(
        &self,
        applied: &AppliedLog,
        keys: &[Key],
        now: Timestamp,
        tier: ReadTier,
        budget: &Budget,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        // `as_of` and `last_change` are log record numbers. `last_change` is an upper bound that
        // other keys can raise, which at worst causes an unnecessary fallback.
        let as_of = self.cache.visible_record();
        let now = now.max(applied.position().stamp);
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

    /// Reads the values that the batch's patches need, and the headers that are cached. The result
    /// lists the keys whose headers must still be read with [`Self::stored_headers`].
    pub(crate) fn start_prefetch(
        &self,
        applied: &AppliedLog,
        batch: &WriteBatch,
        tier: ReadTier,
        budget: &Budget,
    ) -> Result<PartialPrefetch, EngineError> {
        let generation = applied.generation();
        let mut values = HashMap::default();

        // A batch that deletes the keys from one page of a listing carries their headers from that
        // page, so it needs no reads. The headers are ignored if the page may have been read before
        // a Raft snapshot replaced the database.
        if let Some((as_of, listed)) = batch.listed_headers()
            && applied.is_own_revision(as_of)
        {
            let headers = listed.iter().copied().map(Some).collect();
            let known = PrefetchedHeaders { generation, as_of, headers, values };
            return Ok(PartialPrefetch::new(known, Vec::new()));
        }

        // Read the position first. The headers may or may not reflect later changes, and the
        // committer checks for those.
        let as_of = applied.position().revision;

        // Read the values first, because reading a value also caches its header.
        for (key, patch) in batch.patches() {
            if let Some(value) = self.stored_value_if_present(key, tier, budget)? {
                values.insert(key.clone(), reserve_for_patch(budget, patch, value)?);
            }
        }

        let mut headers = Vec::with_capacity(batch.items().len());
        let mut missing = Vec::new();
        for (index, Item { key, .. }) in batch.items().iter().enumerate() {
            let header = match self.cache.peek_header(key) {
                CachedHeader::Present(header) => Some(header),
                CachedHeader::Absent => None,
                CachedHeader::Unknown => {
                    if !self.storage.lacks_entry(key.as_bytes()) {
                        missing.push((key, index));
                    }
                    // For a key in `missing`, this is a placeholder until its header has been read.
                    None
                }
            };
            headers.push(header);
        }

        Ok(PartialPrefetch::new(PrefetchedHeaders { generation, as_of, headers, values }, missing))
    }

    pub(crate) fn stored_headers(
        &self,
        keys: &[Key],
        tier: ReadTier,
    ) -> Result<Vec<Option<Header>>, EngineError> {
        if tier == ReadTier::Cache {
            return Err(EngineError::WouldBlock);
        }

        let mut headers = Vec::with_capacity(keys.len());
        for_each_record(&self.storage, keys, None, read_mode(tier), |_, record| {
            headers.push(record.map(|record| record.header));
            Ok(())
        })?;
        Ok(headers)
    }

    pub(crate) fn uncached_keys(&self, keys: &[Key]) -> Vec<Key> {
        keys.iter().filter(|key| self.ticket_for_lookup(key).is_some()).cloned().collect()
    }

    /// Loads the keys that are not cached yet with one batched lookup.
    pub(crate) fn warm_cache(
        &self,
        keys: &[Key],
        projection: Projection,
    ) -> Result<(), EngineError> {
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
            let is_wanted = projection == Projection::Full;
            if is_wanted && is_out_of_line(value_len) && value_len <= SMALL_VALUE_BYTES_MAX as u64 {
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

    /// Caches the result of a lookup unless the value is stored out of line. Returns the value, or
    /// `None` if the key is missing or its value is out of line. Missing and expired keys are
    /// cached too, because a write often follows such a read.
    fn fill_cache(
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
    fn fill_cache_if_out_of_line(&self, entry: &Entry, tier: ReadTier) {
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

    fn stored_value_if_present(
        &self,
        key: &Key,
        tier: ReadTier,
        budget: &Budget,
    ) -> Result<Option<Value>, EngineError> {
        let entry = self.get(key, Projection::Full, BEFORE_ANY_EXPIRY, tier, budget)?;
        let Some(Entry { value: Some(bytes), media_type, .. }) = entry else { return Ok(None) };
        Ok(Some(Value::from_stored(bytes, media_type)))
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

    /// Returns a ticket for filling the cache if only a lookup in the storage engine can find the
    /// state of a key.
    fn ticket_for_lookup(&self, key: &Key) -> Option<FillTicket> {
        let ticket = self.cache.ticket_if_missing(key)?;
        let is_known_missing = self.storage.lacks_entry(key.as_bytes());
        if is_known_missing { None } else { Some(ticket) }
    }
}
