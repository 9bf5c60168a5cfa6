//! Reading a database: a key, many keys, a page, and the headers that a batch will be evaluated against.

use std::time::{Duration, Instant};

use bytes::Bytes;
use foldhash::HashMap;
use kvstore_storage::{Allowance, Budget, EngineError, Held, ValueShare, hold_for_patch, limits::SCAN_TIME_MS_MAX};
use kvstore_types::{Entry, Header, Key, Page, Projection, RangeQuery, Timestamp, Value, WriteBatch, limits::PAGE_ENTRIES_MAX};
use rocksdb::{ColumnFamily, DBPinnableSlice, DBRawIterator, ReadOptions, Snapshot};

use super::database::Database;
use crate::{
    engine::{PrefetchedHeaders, ReadTier},
    limits::SCAN_CACHED_RECORDS_MAX,
    mapped,
    rocksdb::{
        errors::read_error,
        layout::{ENTRIES, META, POSITION, Record, Tip, VALUES, value_key},
    },
    write_back::{
        dirty::Latest,
        entry_cache::{Cached, Found, Ticket},
        overlay,
    },
};

/// How many records a scan examines between two looks at the clock.
const RECORDS_PER_CLOCK_LOOK: usize = 256;

/// Larger values stay out of the block cache: one would push out what hundreds of others need, and the allocator would keep its memory
/// for the thread that read it.
const CACHED_VALUE_BYTES_MAX: u64 = 256 << 10;

fn read_options(tier: ReadTier) -> ReadOptions {
    let mut options = ReadOptions::default();
    if tier != ReadTier::Disk {
        options.set_read_tier(rocksdb::ReadTier::BlockCache);
        // What was deleted takes time too.
        options.set_max_skippable_internal_keys(SCAN_CACHED_RECORDS_MAX as u64);
    }
    options
}

fn entry(key: &Key, record: &Record<'_>, value: Option<Bytes>) -> Entry {
    Entry { key: key.clone(), header: record.header, media_type: record.media_type(), value }
}

impl Database {
    /// A value over 4 KiB holds its share of the budget, which is taken before it is read.
    pub(super) fn get(
        &self,
        key: &Key,
        projection: Projection,
        now: Timestamp,
        tier: ReadTier,
        budget: &Budget,
    ) -> Result<Option<Entry>, EngineError> {
        let ticket = match self.cache.find(key, tier)? {
            Found::Known(known) => {
                let Some(Cached { header, value }) = known.entry.as_ref().filter(|cached| cached.header.is_live(now)) else {
                    return Ok(None);
                };
                let bytes = match projection {
                    Projection::Full => Some(ValueShare::take(budget, key, header.value_len)?.hold(value.bytes.clone())),
                    Projection::Header => None,
                };
                return Ok(Some(Entry { key: key.clone(), header: *header, media_type: value.media_type.clone(), value: bytes }));
            }
            Found::Unknown(ticket) => ticket,
        };
        let stored = self.db.get_pinned_cf_opt(self.family(ENTRIES)?, key, &read_options(tier)).map_err(read_error)?;
        let Some(record) = live(key, stored.as_deref(), now)? else { return Ok(None) };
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

    /// Reads an entry whose value lies apart: record and value from one snapshot, since an overwrite removes the value.
    fn get_out_of_line(
        &self,
        key: &Key,
        now: Timestamp,
        tier: ReadTier,
        ticket: Ticket,
        budget: &Budget,
    ) -> Result<Option<Entry>, EngineError> {
        let view = View::of(self, self.db.snapshot(), tier)?;
        let stored = view.stored(key)?;
        let Some(record) = live(key, stored.as_deref(), now)? else { return Ok(None) };
        let share = ValueShare::take(budget, key, record.header.value_len)?;
        let value = Value::from_stored(view.value(key, &record)?, record.media_type());
        self.cache.fill(&ticket, key, record.header, &value);
        Ok(Some(entry(key, &record, Some(share.hold(value.into_parts().bytes)))))
    }

    /// What is stored under a key, expired or not, without its value.
    pub(super) fn stored_header(&self, key: &Key, tier: ReadTier) -> Result<Option<Header>, EngineError> {
        if let Some(header) = self.cache.peek_header(key) {
            return Ok(header);
        }
        if tier == ReadTier::Cache {
            return Err(EngineError::WouldBlock);
        }
        let stored = self.db.get_pinned_cf_opt(self.family(ENTRIES)?, key, &read_options(tier)).map_err(read_error)?;
        stored.map(|bytes| Record::decode(&bytes).map(|record| record.header).map_err(|error| damaged(key, &error))).transpose()
    }

    /// The value of a key that has a header, expired or not. Its memory is the caller's matter.
    pub(super) fn stored_value(&self, key: &Key) -> Result<Value, EngineError> {
        let value = self.stored_entry(key, ReadTier::Disk, &Budget::default())?;
        value.ok_or_else(|| EngineError::Damaged(format!("the value of key {key} is missing")))
    }

    fn stored_entry(&self, key: &Key, tier: ReadTier, budget: &Budget) -> Result<Option<Value>, EngineError> {
        // Nothing had expired then.
        let entry = self.get(key, Projection::Full, Timestamp::ZERO, tier, budget)?;
        Ok(entry.and_then(|Entry { value, media_type, .. }| Some(Value::from_stored(value?, media_type))))
    }

    pub(super) fn prefetch(&self, batch: &WriteBatch, tier: ReadTier, budget: &Budget) -> Result<PrefetchedHeaders, EngineError> {
        // The position comes first: a change after it may or may not be in the headers, and the committer will look.
        let as_of = self.position().revision;
        let headers = batch.items().iter().map(|item| self.stored_header(&item.key, tier)).collect::<Result<_, _>>()?;
        let mut values = HashMap::default();
        for (key, patch) in batch.patches() {
            if let Some(value) = self.stored_entry(key, tier, budget)? {
                values.insert(key.clone(), hold_for_patch(budget, patch, value)?);
            }
        }
        Ok(PrefetchedHeaders { generation: self.number, as_of, headers, values })
    }

    /// Everything that was applied, what RocksDB lacks of it, and the store time at which several entries are shown: no earlier than the last
    /// write, which may rest on one of them having expired.
    fn view(&self, now: Timestamp, tier: ReadTier) -> Result<(View<'_>, Latest, Timestamp), EngineError> {
        let (snapshot, dirty) = self.snapshot(tier)?;
        let view = View::of(self, snapshot, tier)?;
        if !dirty.is_empty() {
            return Ok((view, dirty, now.max(self.position().stamp)));
        }
        let stored = view.snapshot.get_pinned_cf_opt(self.family(META)?, POSITION, read_options(tier)).map_err(read_error)?;
        let tip = stored.map(|bytes| Tip::decode(&bytes)).transpose()?;
        Ok((view, dirty, tip.map_or(now, |tip| now.max(tip.position.stamp))))
    }

    pub(super) fn get_many(&self, keys: &[Key], now: Timestamp, budget: &Budget) -> Result<Held<Vec<Option<Entry>>>, EngineError> {
        let (view, dirty, now) = self.view(now, ReadTier::Disk)?;
        let mut room = Allowance::of(budget);
        let mut entries = Vec::with_capacity(keys.len());
        for key in keys {
            if let Some(known) = dirty.get(key) {
                let found = overlay::live(key, known, Projection::Full, now);
                found.iter().try_for_each(|entry| room.take(key, entry.header.value_len))?;
                entries.push(found);
                continue;
            }
            let stored = view.stored(key)?;
            entries.push(match live(key, stored.as_deref(), now)? {
                Some(record) => {
                    room.take(key, record.header.value_len)?;
                    Some(entry(key, &record, Some(view.value(key, &record)?)))
                }
                None => None,
            });
        }
        Ok(room.hold(entries))
    }

    pub(super) fn read_range(&self, scan: &RangeQuery, now: Timestamp, tier: ReadTier, budget: &Budget) -> Result<Held<Page>, EngineError> {
        let applied = self.position().revision;
        let (view, dirty, now) = self.view(now, tier)?;
        let mut page = view.page(scan, now, budget)?;
        page.value.applied = applied;
        overlay::complete(&mut page.value, &dirty, scan, now);
        Ok(page)
    }
}

/// What becomes of the blocks that a scan reads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Blocks {
    /// They are put into the block cache.
    Cached,
    /// They are not: an export must not push out what others read often, nor fill the memory by itself.
    Passing,
}

/// A snapshot across column families.
struct View<'a> {
    snapshot: Snapshot<'a>,
    entries: &'a ColumnFamily,
    values: &'a ColumnFamily,
    tier: ReadTier,
}

impl<'a> View<'a> {
    fn of(database: &'a Database, snapshot: Snapshot<'a>, tier: ReadTier) -> Result<Self, EngineError> {
        let (entries, values) = (database.family(ENTRIES)?, database.family(VALUES)?);
        Ok(Self { snapshot, entries, values, tier })
    }

    fn stored(&self, key: &Key) -> Result<Option<DBPinnableSlice<'_>>, EngineError> {
        self.snapshot.get_pinned_cf_opt(self.entries, key, read_options(self.tier)).map_err(read_error)
    }

    /// The value of a record, from wherever it lies.
    fn value(&self, key: &Key, Record { header, inline, .. }: &Record<'_>) -> Result<Bytes, EngineError> {
        if let Some(value) = inline {
            return Ok(Bytes::copy_from_slice(value));
        }
        let mut options = read_options(self.tier);
        options.fill_cache(header.value_len <= CACHED_VALUE_BYTES_MAX);
        let stored = self
            .snapshot
            .get_pinned_cf_opt(self.values, value_key(key, header.revision), options)
            .map_err(read_error)?
            .ok_or_else(|| EngineError::Damaged(format!("the value of key {key} at revision {} is missing", header.revision)))?;
        if stored.len() as u64 != header.value_len {
            return Err(EngineError::Damaged(format!("the value of key {key} has {} bytes, not {}", stored.len(), header.value_len)));
        }
        Ok(mapped::copy(&stored))
    }

    /// The page as far as it is in RocksDB.
    fn page(&self, scan: &RangeQuery, now: Timestamp, budget: &Budget) -> Result<Held<Page>, EngineError> {
        let mut cursor = self.cursor(scan, scan.after.as_ref().map(Key::as_bytes), Blocks::Cached);
        let mut page = Page::default();
        let limit = scan.limit.clamp(1, PAGE_ENTRIES_MAX);
        let deadline = Instant::now() + Duration::from_millis(SCAN_TIME_MS_MAX);
        let mut room = Allowance::of(budget);
        let (mut examined, mut last) = (0, Vec::new());
        while let Some((stored_key, stored)) = cursor.item() {
            let scan_is_over = examined >= scan.records_max()
                || (examined % RECORDS_PER_CLOCK_LOOK == RECORDS_PER_CLOCK_LOOK - 1 && Instant::now() >= deadline);
            if page.entries.len() >= limit || scan_is_over {
                page.next = place(&last)?;
                return Ok(room.hold(page));
            }
            examined += 1;
            // The record of a key that a filter leaves out is not decoded.
            if scan.filter.is_none() || std::str::from_utf8(stored_key).is_ok_and(|key| scan.selects(key)) {
                let key = stored_key_of(stored_key)?;
                if let Some(record) = live(&key, Some(stored), now)? {
                    let is_full = scan.projection == Projection::Full;
                    if !room.take_for_page(&key, if is_full { record.header.value_len } else { 0 })? {
                        page.next = place(&last)?;
                        return Ok(room.hold(page));
                    }
                    let value = if is_full { Some(self.value(&key, &record)?) } else { None };
                    page.entries.push(entry(&key, &record, value));
                }
            }
            last.clear();
            last.extend_from_slice(stored_key);
            if examined == SCAN_CACHED_RECORDS_MAX {
                if self.tier != ReadTier::Disk {
                    return Err(EngineError::WouldBlock);
                }
                cursor = self.cursor(scan, Some(&last), Blocks::Passing);
            } else {
                cursor.advance();
            }
        }
        cursor.finish()?;
        Ok(room.hold(page))
    }

    /// An iterator that stands at the first record of the scan after this key.
    fn cursor(&self, scan: &RangeQuery, after: Option<&[u8]>, blocks: Blocks) -> Cursor<'_> {
        let mut options = read_options(self.tier);
        options.fill_cache(blocks == Blocks::Cached);
        let mut lower = scan.range.lower().to_vec();
        let mut upper = scan.range.upper();
        match (after, scan.reverse) {
            // No key holds a zero byte, so this is the first text after the key.
            (Some(after), false) => lower = lower.max([after, &[0]].concat()),
            (Some(after), true) => upper = Some(upper.map_or_else(|| after.to_vec(), |upper| upper.min(after.to_vec()))),
            (None, _) => {}
        }
        let is_empty = upper.as_ref().is_some_and(|upper| *upper <= lower);
        options.set_iterate_lower_bound(lower);
        if let Some(upper) = upper {
            options.set_iterate_upper_bound(upper);
        }
        let mut inner = self.snapshot.raw_iterator_cf_opt(self.entries, options);
        if !is_empty {
            if scan.reverse { inner.seek_to_last() } else { inner.seek_to_first() }
        }
        Cursor { inner, reverse: scan.reverse, is_empty }
    }
}

/// A position in the records of a scan.
struct Cursor<'a> {
    inner: DBRawIterator<'a>,
    reverse: bool,
    /// Nothing can lie between the bounds: the iterator was never placed.
    is_empty: bool,
}

impl Cursor<'_> {
    fn item(&self) -> Option<(&[u8], &[u8])> {
        if self.is_empty { None } else { self.inner.item() }
    }

    fn advance(&mut self) {
        if self.reverse { self.inner.prev() } else { self.inner.next() }
    }

    /// Tells the end of the range from a failed read.
    fn finish(self) -> Result<(), EngineError> {
        self.inner.status().map_err(read_error)
    }
}

fn stored_key_of(bytes: &[u8]) -> Result<Key, EngineError> {
    Key::from_stored(bytes).map_err(|error| EngineError::Damaged(format!("a stored key: {error}")))
}

/// The last key examined, if there is one.
fn place(last: &[u8]) -> Result<Option<Key>, EngineError> {
    (!last.is_empty()).then(|| stored_key_of(last)).transpose()
}

/// The record of a key, unless it is absent or has expired.
fn live<'a>(key: &Key, stored: Option<&'a [u8]>, now: Timestamp) -> Result<Option<Record<'a>>, EngineError> {
    let record = stored.map(Record::decode).transpose().map_err(|error| damaged(key, &error))?;
    Ok(record.filter(|record| record.header.is_live(now)))
}

fn damaged(key: &Key, error: &kvstore_types::DecodeError) -> EngineError {
    EngineError::Damaged(format!("the record of key {key}: {error}"))
}
