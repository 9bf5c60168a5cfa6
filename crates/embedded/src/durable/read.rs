//! The read path of a database: single keys, multiple keys, pages, and the headers that are
//! prefetched for a write batch.

use std::{
    ops::ControlFlow,
    time::{Duration, Instant},
};

use bytes::Bytes;
use foldhash::HashMap;
use kvstore_storage::{
    Budget, EngineError, ReservedRead, ResponseReservation, ValueReservation,
    limits::SCAN_TIME_MS_MAX, reserve_for_patch,
};
use kvstore_types::{
    Entry, Header, Key, Page, Projection, RangeQuery, Timestamp, Value, WriteBatch,
    limits::{INLINE_VALUE_BYTES_MAX, PAGE_ENTRIES_MAX},
};

use super::database::{DatabaseGeneration, decode_tip};
use crate::{
    engine::{PrefetchedHeaders, ReadTier},
    limits::SCAN_CACHED_RECORDS_MAX,
    mapped,
    storage_engine::{
        ReadMode, ScanRange, StorageEngine, Table,
        layout::{EntryRecord, POSITION_KEY, key_after, value_key},
    },
    write_back::{
        entry_cache::{CachedEntry, EntryCacheLookup, FillTicket},
        overlay,
        write_set::DirtyKeyOverlay,
    },
};

/// How many records a scan examines between deadline checks.
const RECORDS_PER_DEADLINE_CHECK: usize = 256;

/// Larger values bypass the block cache. One such value would evict hundreds of small ones, and the
/// allocator would keep its memory tied to the thread that read it.
const CACHED_VALUE_BYTES_MAX: u64 = 256 << 10;

fn read_mode(tier: ReadTier) -> ReadMode {
    if tier == ReadTier::Disk { ReadMode::Cached } else { ReadMode::MemoryOnly }
}

fn entry(key: &Key, record: &EntryRecord<'_>, value: Option<Bytes>) -> Entry {
    Entry { key: key.clone(), header: record.header, media_type: record.media_type(), value }
}

/// Reads a value directly from the storage engine, whether or not it has expired.
pub(super) fn read_stored_value<T: StorageEngine>(
    storage: &T,
    key: &Key,
) -> Result<Option<Bytes>, EngineError> {
    let view = ReadView { storage, snapshot: storage.snapshot(), mode: ReadMode::Uncached };
    let stored = view.stored(key)?;
    decode_live_record(key, stored.as_deref(), Timestamp::ZERO)?
        .map(|record| view.value(key, &record))
        .transpose()
}

impl<T: StorageEngine> DatabaseGeneration<T> {
    pub(super) fn visit_cached(
        &self,
        keys: &[&str],
        now: Timestamp,
        visit: &mut kvstore_storage::ValueVisitor<'_>,
    ) -> Option<usize> {
        let found = self.cache.find_while_cached(keys, INLINE_VALUE_BYTES_MAX);
        let values = || {
            found.iter().map(|cached_state| {
                cached_state
                    .entry
                    .as_ref()
                    .filter(|cached| cached.header.is_live(now))
                    .map(|cached| &cached.value.bytes)
            })
        };
        // Touch the first byte, byte 64 and the last byte of each value, which covers every cache
        // line of a short value. The CPU's cache misses then overlap.
        let touch = |bytes: &Bytes| {
            [0, 64, bytes.len().wrapping_sub(1)]
                .iter()
                .fold(0, |all, at| all ^ bytes.get(*at).unwrap_or(&0))
        };
        std::hint::black_box(values().flatten().fold(0, |all, bytes| all ^ touch(bytes)));
        values().all(visit).then_some(found.len())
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
        let ticket = match self.cache.find(key, tier)? {
            EntryCacheLookup::Hit(known) => {
                let Some(CachedEntry { header, value }) =
                    known.entry.as_ref().filter(|cached| cached.header.is_live(now))
                else {
                    return Ok(None);
                };
                let bytes = match projection {
                    Projection::Full => Some(
                        ValueReservation::reserve(budget, key, header.value_len)?
                            .attach(value.bytes.clone()),
                    ),
                    Projection::Header => None,
                };
                return Ok(Some(Entry {
                    key: key.clone(),
                    header: *header,
                    media_type: value.media_type.clone(),
                    value: bytes,
                }));
            }
            EntryCacheLookup::Miss(ticket) => ticket,
        };
        let stored = self.storage.get(Table::Entries, key.as_bytes(), None, read_mode(tier))?;
        let Some(record) = decode_live_record(key, stored.as_deref(), now)? else {
            return Ok(None);
        };
        match (projection, record.inline) {
            (Projection::Header, _) => Ok(Some(entry(key, &record, None))),
            (Projection::Full, Some(value)) => {
                let value = Value::from_stored(Bytes::copy_from_slice(value), record.media_type());
                self.cache.fill(&ticket, key, record.header, &value);
                Ok(Some(Entry::new(key.clone(), record.header, value)))
            }
            (Projection::Full, None) => {
                drop(stored);
                self.get_out_of_line(key, now, tier, ticket, budget)
            }
        }
    }

    /// Reads an entry whose value is stored out of line. The record and the value must come from
    /// the same snapshot, because an overwrite deletes the old value.
    fn get_out_of_line(
        &self,
        key: &Key,
        now: Timestamp,
        tier: ReadTier,
        ticket: FillTicket,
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
        let value = Value::from_stored(view.value(key, &record)?, record.media_type());
        self.cache.fill(&ticket, key, record.header, &value);
        Ok(Some(entry(key, &record, Some(reservation.attach(value.into_parts().bytes)))))
    }

    /// Returns the header stored for a key, even if the entry has expired.
    pub(super) fn stored_header(
        &self,
        key: &Key,
        tier: ReadTier,
    ) -> Result<Option<Header>, EngineError> {
        if let Some(header) = self.cache.peek_header(key) {
            return Ok(header);
        }
        if tier == ReadTier::Cache {
            return Err(EngineError::WouldBlock);
        }
        let stored = self.storage.get(Table::Entries, key.as_bytes(), None, read_mode(tier))?;
        stored
            .map(|bytes| {
                EntryRecord::decode(&bytes)
                    .map(|record| record.header)
                    .map_err(|error| corrupt_record_error(key, &error))
            })
            .transpose()
    }

    /// Returns the value of an existing key, even if it has expired. The caller must account for
    /// its memory.
    pub(super) fn stored_value(&self, key: &Key) -> Result<Value, EngineError> {
        let value = self.stored_value_if_present(key, ReadTier::Disk, &Budget::default())?;
        value.ok_or_else(|| EngineError::Corrupt(format!("the value of key {key} is missing")))
    }

    fn stored_value_if_present(
        &self,
        key: &Key,
        tier: ReadTier,
        budget: &Budget,
    ) -> Result<Option<Value>, EngineError> {
        // No entry is expired at time zero.
        let entry = self.get(key, Projection::Full, Timestamp::ZERO, tier, budget)?;
        Ok(entry.and_then(|Entry { value, media_type, .. }| {
            Some(Value::from_stored(value?, media_type))
        }))
    }

    pub(super) fn prefetch(
        &self,
        batch: &WriteBatch,
        tier: ReadTier,
        budget: &Budget,
    ) -> Result<PrefetchedHeaders, EngineError> {
        // Read the position first. The headers may or may not reflect later changes, and the
        // committer checks for those.
        let as_of = self.position().revision;
        let headers = batch
            .items()
            .iter()
            .map(|item| self.stored_header(&item.key, tier))
            .collect::<Result<_, _>>()?;
        let mut values = HashMap::default();
        for (key, patch) in batch.patches() {
            if let Some(value) = self.stored_value_if_present(key, tier, budget)? {
                values.insert(key.clone(), reserve_for_patch(budget, patch, value)?);
            }
        }
        Ok(PrefetchedHeaders { generation: self.generation, as_of, headers, values })
    }

    /// Returns a consistent view of all applied writes: a storage snapshot, the changes that have
    /// not been written back yet, and the time at which to evaluate expiry. That time is never
    /// earlier than the last write, because the write may depend on an entry having expired.
    fn view(
        &self,
        now: Timestamp,
        tier: ReadTier,
    ) -> Result<(ReadView<'_, T>, DirtyKeyOverlay, Timestamp), EngineError> {
        let (snapshot, dirty) = self.snapshot(tier)?;
        let view = ReadView { storage: &self.storage, snapshot, mode: read_mode(tier) };
        if !dirty.is_empty() {
            return Ok((view, dirty, now.max(self.position().stamp)));
        }
        let tip = decode_tip(
            self.storage
                .get(Table::Meta, POSITION_KEY, Some(&view.snapshot), view.mode)?
                .as_deref(),
        )?;
        Ok((view, dirty, now.max(tip.position.stamp)))
    }

    pub(super) fn get_many(
        &self,
        keys: &[Key],
        now: Timestamp,
        budget: &Budget,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        let (view, dirty, now) = self.view(now, ReadTier::Disk)?;
        let mut reservation = ResponseReservation::new(budget);
        let mut entries = Vec::with_capacity(keys.len());
        for key in keys {
            if let Some(dirty_entry) = dirty.get(key) {
                let found = overlay::live_entry(key, dirty_entry, Projection::Full, now);
                found
                    .iter()
                    .try_for_each(|entry| reservation.reserve(key, entry.header.value_len))?;
                entries.push(found);
                continue;
            }
            let stored = view.stored(key)?;
            entries.push(match decode_live_record(key, stored.as_deref(), now)? {
                Some(record) => {
                    reservation.reserve(key, record.header.value_len)?;
                    Some(entry(key, &record, Some(view.value(key, &record)?)))
                }
                None => None,
            });
        }
        Ok(reservation.attach(entries))
    }

    /// Reads the keys one by one, which is consistent as long as no write starts concurrently.
    /// Returns `WouldBlock` if one does or if a value is large, so that the caller falls back to
    /// `get_many`.
    pub(super) fn get_many_from_memory(
        &self,
        keys: &[Key],
        now: Timestamp,
        tier: ReadTier,
        budget: &Budget,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, EngineError> {
        let read = || {
            let (now, mut reservation) =
                (now.max(self.position().stamp), ResponseReservation::new(budget));
            let mut entries = Vec::with_capacity(keys.len());
            for key in keys {
                let entry = self.get(key, Projection::Full, now, tier, budget)?;
                match entry.as_ref().map(|entry| entry.header.value_len) {
                    Some(bytes) if bytes > INLINE_VALUE_BYTES_MAX as u64 => {
                        return Err(EngineError::WouldBlock);
                    }
                    Some(bytes) => reservation.reserve(key, bytes)?,
                    None => {}
                }
                entries.push(entry);
            }
            Ok(reservation.attach(entries))
        };
        self.cache.between_writes(read).unwrap_or(Err(EngineError::WouldBlock))
    }

    pub(super) fn read_range(
        &self,
        scan: &RangeQuery,
        now: Timestamp,
        tier: ReadTier,
        budget: &Budget,
    ) -> Result<ReservedRead<Page>, EngineError> {
        let applied = self.position().revision;
        let (view, dirty, now) = self.view(now, tier)?;
        let mut page = view.page(scan, now, budget)?;
        page.value.applied = applied;
        overlay::merge_into_page(&mut page.value, &dirty, scan, now);
        Ok(page)
    }
}

/// Why a scan stopped before the end of its range.
enum ScanStop {
    PageFull,
    /// The scan continues without the block cache, so that an export does not evict frequently read
    /// data.
    CacheLimit,
}

/// A storage snapshot and the mode in which to read it.
struct ReadView<'a, T: StorageEngine> {
    storage: &'a T,
    snapshot: T::Snapshot<'a>,
    mode: ReadMode,
}

impl<'a, T: StorageEngine> ReadView<'a, T> {
    fn stored(&self, key: &Key) -> Result<Option<T::Value<'a>>, EngineError> {
        self.storage.get(Table::Entries, key.as_bytes(), Some(&self.snapshot), self.mode)
    }

    /// Returns the value of a record, whether it is stored inline or out of line.
    fn value(
        &self,
        key: &Key,
        EntryRecord { header, inline, .. }: &EntryRecord<'_>,
    ) -> Result<Bytes, EngineError> {
        if let Some(value) = inline {
            return Ok(Bytes::copy_from_slice(value));
        }
        let mode = if self.mode == ReadMode::Cached && header.value_len > CACHED_VALUE_BYTES_MAX {
            ReadMode::Uncached
        } else {
            self.mode
        };
        let stored = self
            .storage
            .get(Table::Values, &value_key(key, header.revision), Some(&self.snapshot), mode)?
            .ok_or_else(|| {
                EngineError::Corrupt(format!(
                    "the value of key {key} at revision {} is missing",
                    header.revision
                ))
            })?;
        if stored.len() as u64 != header.value_len {
            return Err(EngineError::Corrupt(format!(
                "the value of key {key} has {} bytes instead of {}",
                stored.len(),
                header.value_len
            )));
        }
        Ok(mapped::copy(&stored))
    }

    /// Reads a page from the storage snapshot, without the changes that have not been written back.
    fn page(
        &self,
        scan: &RangeQuery,
        now: Timestamp,
        budget: &Budget,
    ) -> Result<ReservedRead<Page>, EngineError> {
        let (mut page, mut reservation) = (Page::default(), ResponseReservation::new(budget));
        let limit = scan.limit.clamp(1, PAGE_ENTRIES_MAX);
        let deadline = Instant::now() + Duration::from_millis(SCAN_TIME_MS_MAX);
        let (mut examined, mut last) = (0, Vec::new());
        let (mut span, mut mode) =
            (remaining_span(scan, scan.after.as_ref().map(Key::as_bytes)), self.mode);
        loop {
            let stop = self.storage.scan(
                Table::Entries,
                span,
                Some(&self.snapshot),
                mode,
                |stored_key, stored| {
                    let scan_limit_reached = examined >= scan.records_max()
                        || (examined % RECORDS_PER_DEADLINE_CHECK
                            == RECORDS_PER_DEADLINE_CHECK - 1
                            && Instant::now() >= deadline);
                    if page.entries.len() >= limit || scan_limit_reached {
                        return Ok(ControlFlow::Break(ScanStop::PageFull));
                    }
                    examined += 1;
                    // Records of keys that the filter excludes are not decoded.
                    if scan.filter.is_none()
                        || std::str::from_utf8(stored_key).is_ok_and(|key| scan.selects(key))
                    {
                        let key = decode_stored_key(stored_key)?;
                        if let Some(record) = decode_live_record(&key, Some(stored), now)? {
                            let includes_values = scan.projection == Projection::Full;
                            if !reservation.reserve_for_page(
                                &key,
                                if includes_values { record.header.value_len } else { 0 },
                            )? {
                                return Ok(ControlFlow::Break(ScanStop::PageFull));
                            }
                            let value = if includes_values {
                                Some(self.value(&key, &record)?)
                            } else {
                                None
                            };
                            page.entries.push(entry(&key, &record, value));
                        }
                    }
                    last.clear();
                    last.extend_from_slice(stored_key);
                    Ok(if examined == SCAN_CACHED_RECORDS_MAX {
                        ControlFlow::Break(ScanStop::CacheLimit)
                    } else {
                        ControlFlow::Continue(())
                    })
                },
            )?;
            match stop {
                Some(ScanStop::CacheLimit) if mode == ReadMode::MemoryOnly => {
                    return Err(EngineError::WouldBlock);
                }
                Some(ScanStop::CacheLimit) => {
                    (span, mode) = (remaining_span(scan, Some(&last)), ReadMode::Uncached)
                }
                Some(ScanStop::PageFull) => {
                    page.next = resume_key(&last)?;
                    return Ok(reservation.attach(page));
                }
                None => return Ok(reservation.attach(page)),
            }
        }
    }
}

/// Returns the part of a query's range that remains after the key `after`.
fn remaining_span(scan: &RangeQuery, after: Option<&[u8]>) -> ScanRange {
    let (mut lower, mut upper) = (scan.range.lower().to_vec(), scan.range.upper());
    match (after, scan.reverse) {
        (Some(after), false) => lower = lower.max(key_after(after)),
        (Some(after), true) => {
            upper = Some(upper.map_or_else(|| after.to_vec(), |upper| upper.min(after.to_vec())))
        }
        (None, _) => {}
    }
    ScanRange { lower, upper, reverse: scan.reverse }
}

fn decode_stored_key(bytes: &[u8]) -> Result<Key, EngineError> {
    Key::from_stored(bytes).map_err(|error| EngineError::Corrupt(format!("a stored key: {error}")))
}

/// Returns the key after which the next page starts, or `None` if no key was examined.
fn resume_key(last: &[u8]) -> Result<Option<Key>, EngineError> {
    (!last.is_empty()).then(|| decode_stored_key(last)).transpose()
}

/// Decodes a key's record. Returns `None` if the record is missing or has expired.
fn decode_live_record<'a>(
    key: &Key,
    stored: Option<&'a [u8]>,
    now: Timestamp,
) -> Result<Option<EntryRecord<'a>>, EngineError> {
    let record = stored
        .map(EntryRecord::decode)
        .transpose()
        .map_err(|error| corrupt_record_error(key, &error))?;
    Ok(record.filter(|record| record.header.is_live(now)))
}

fn corrupt_record_error(key: &Key, error: &kvstore_types::DecodeError) -> EngineError {
    EngineError::Corrupt(format!("the record of key {key}: {error}"))
}
