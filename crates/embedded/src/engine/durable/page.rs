//! Reads one page of a range, by merging a storage snapshot with the *dirty* keys, whose latest
//! changes have not been written back to the storage engine yet.
//!
//! A key is *examined* once the scan has passed it, even if the key has expired or the filter
//! excludes it. A page ends at its limit of entries, examined keys, bytes or time, so a page can be
//! empty and still have a successor. The next page starts after the last examined key.
//!
//! A page takes at most two storage scans (*spans*). The first one ends after
//! `SCAN_CACHED_RECORDS_MAX` examined keys, and the second one continues without filling the block
//! cache.

use std::{
    collections::BTreeMap,
    iter::Peekable,
    ops::ControlFlow,
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_storage::{Budget, EngineError, ReservedRead, ResponseReservation};
use kvstore_types::{Key, Page, Projection, RangeQuery, Timestamp, limits::PAGE_ENTRIES_MAX};

use super::read_view::{ReadView, decode_live_record, entry};
use crate::{
    entry_cache::key_state::CachedKeyState,
    limits::SCAN_CACHED_RECORDS_MAX,
    tables::{ReadMode, ScanRange, StorageEngine, Table, layout::key_after},
};

/// How many records a scan examines between deadline checks.
const RECORDS_PER_DEADLINE_CHECK: usize = 256;

/// The latest state of each dirty key, in key order.
pub(super) type DirtyKeyOverlay = BTreeMap<Key, Arc<CachedKeyState>>;

/// The dirty keys that a scan has not reached yet, in scan order.
type DirtyKeys<'a> = Peekable<Box<dyn Iterator<Item = (&'a Key, &'a Arc<CachedKeyState>)> + 'a>>;

type ScanStep = Result<ControlFlow<ScanStop>, EngineError>;

/// How the scan of a span ended.
enum SpanOutcome {
    /// All stored records and dirty keys have been examined.
    Finished,
    Stopped(ScanStop),
}

/// Why a scan stopped before the end of its range.
enum ScanStop {
    PageFull,
    /// The scan continues without the block cache, so that an export does not evict frequently read
    /// data.
    CacheLimit,
}

pub(super) struct PageBuilder<'a> {
    scan: &'a RangeQuery,
    now: Timestamp,
    deadline: Instant,
    page: Page,
    reservation: ResponseReservation,
    examined: usize,
    /// The last key that was examined, which is empty at first.
    last_key: Vec<u8>,
}

impl<'a> PageBuilder<'a> {
    pub(super) fn new(
        scan: &'a RangeQuery,
        now: Timestamp,
        budget: &Budget,
        time_max: Duration,
    ) -> Self {
        Self {
            scan,
            now,
            deadline: Instant::now() + time_max,
            page: Page::default(),
            reservation: ResponseReservation::new(budget),
            examined: 0,
            last_key: Vec::new(),
        }
    }

    pub(super) fn read<T: StorageEngine>(
        mut self,
        view: &ReadView<'_, T>,
        overlay: &'a DirtyKeyOverlay,
    ) -> Result<ReservedRead<Page>, EngineError> {
        let scan = self.scan;
        let mut dirty = dirty_keys(scan, overlay);
        let mut span = remaining_span(scan, scan.after.as_ref().map(Key::as_bytes));
        let mut mode = view.mode;

        while let SpanOutcome::Stopped(stop) = self.scan_span(view, &mut dirty, span, mode)? {
            match stop {
                ScanStop::CacheLimit => {
                    // A page of this length would delay the other requests of an async worker.
                    if mode == ReadMode::MemoryOnly {
                        return Err(EngineError::WouldBlock);
                    }
                    span = remaining_span(scan, Some(&self.last_key));
                    mode = ReadMode::Uncached;
                }
                ScanStop::PageFull => {
                    if !self.last_key.is_empty() {
                        self.page.next = Some(decode_stored_key(&self.last_key)?);
                    }
                    break;
                }
            }
        }

        Ok(self.reservation.attach(self.page))
    }

    /// Merges the stored records in `span` with the dirty keys.
    fn scan_span<T: StorageEngine>(
        &mut self,
        view: &ReadView<'_, T>,
        dirty: &mut DirtyKeys<'_>,
        span: ScanRange,
        mode: ReadMode,
    ) -> Result<SpanOutcome, EngineError> {
        let snapshot = Some(&view.snapshot);
        let scanned = view.storage.scan(Table::Entries, span, snapshot, mode, |key, stored| {
            self.merge_record(view, dirty, key, stored)
        });

        match scanned {
            Ok(Some(stop)) => Ok(SpanOutcome::Stopped(stop)),
            // The stored records are exhausted, but dirty keys may follow the last record.
            Ok(None) => match self.add_dirty_keys_before(dirty, None)? {
                ControlFlow::Continue(()) => Ok(SpanOutcome::Finished),
                ControlFlow::Break(stop) => Ok(SpanOutcome::Stopped(stop)),
            },
            // The scan looks at one more record than it returns. If that record is corrupt, only
            // the next page fails, so that every intact record can be listed.
            Err(EngineError::Corrupt(_)) if self.has_all_entries() => {
                Ok(SpanOutcome::Stopped(ScanStop::PageFull))
            }
            Err(error) => Err(error),
        }
    }

    /// Examines the dirty keys up to a stored record, and then the record if it is still current.
    #[inline]
    fn merge_record<T: StorageEngine>(
        &mut self,
        view: &ReadView<'_, T>,
        dirty: &mut DirtyKeys<'_>,
        key: &[u8],
        stored: &[u8],
    ) -> ScanStep {
        if let ControlFlow::Break(stop) = self.add_dirty_keys_before(dirty, Some(key))? {
            return Ok(ControlFlow::Break(stop));
        }

        // A dirty state of the same key has replaced or deleted the stored record.
        match dirty.next_if(|(dirty_key, _)| dirty_key.as_bytes() == key) {
            Some((dirty_key, state)) => self.add_dirty(dirty_key, state),
            None => self.add_stored(view, key, stored),
        }
    }

    /// Examines the dirty keys that precede `stored_key`, or all of them if it is `None`.
    #[inline]
    fn add_dirty_keys_before(
        &mut self,
        dirty: &mut DirtyKeys<'_>,
        stored_key: Option<&[u8]>,
    ) -> ScanStep {
        let reverse = self.scan.reverse;
        while let Some((key, state)) = dirty.next_if(|(key, _)| precedes(key, stored_key, reverse))
        {
            if let ControlFlow::Break(stop) = self.add_dirty(key, state)? {
                return Ok(ControlFlow::Break(stop));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    fn add_dirty(&mut self, key: &Key, state: &CachedKeyState) -> ScanStep {
        let is_deleted = state.entry.is_none();
        if is_deleted {
            return Ok(ControlFlow::Continue(()));
        }
        if self.is_full() {
            return Ok(ControlFlow::Break(ScanStop::PageFull));
        }

        if let Some(entry) = state.clone().into_live_entry(key, self.scan.projection, self.now) {
            let fits = self.reserve(key, entry.header.value_len)?;
            if !fits {
                return Ok(ControlFlow::Break(ScanStop::PageFull));
            }
            self.page.entries.push(entry);
        }

        Ok(self.advance_to(key.as_bytes()))
    }

    fn add_stored<T: StorageEngine>(
        &mut self,
        view: &ReadView<'_, T>,
        stored_key: &[u8],
        stored: &[u8],
    ) -> ScanStep {
        if self.is_full() {
            return Ok(ControlFlow::Break(ScanStop::PageFull));
        }

        // Records of keys that the filter excludes are not decoded.
        let is_selected = self.scan.filter.is_none()
            || std::str::from_utf8(stored_key).is_ok_and(|key| self.scan.selects(key));
        if !is_selected {
            return Ok(self.advance_to(stored_key));
        }

        let key = decode_stored_key(stored_key)?;
        if let Some(record) = decode_live_record(&key, Some(stored), self.now)? {
            let fits = self.reserve(&key, record.header.value_len)?;
            if !fits {
                return Ok(ControlFlow::Break(ScanStop::PageFull));
            }

            let includes_value = self.scan.projection == Projection::Full;
            let value = if includes_value { Some(view.value(&key, &record)?) } else { None };
            self.page.entries.push(entry(&key, &record, value));
        }

        Ok(self.advance_to(stored_key))
    }

    fn has_all_entries(&self) -> bool {
        self.page.entries.len() >= self.scan.limit.clamp(1, PAGE_ENTRIES_MAX)
    }

    #[inline]
    fn is_full(&self) -> bool {
        self.has_all_entries() || self.examined >= self.scan.records_max() || self.is_out_of_time()
    }

    #[inline]
    fn is_out_of_time(&self) -> bool {
        // Reading the clock is costly, so only the last record of each interval checks the
        // deadline.
        let is_check_due =
            self.examined % RECORDS_PER_DEADLINE_CHECK == RECORDS_PER_DEADLINE_CHECK - 1;
        is_check_due && Instant::now() >= self.deadline
    }

    /// Returns `false` if the entry does not fit into the page.
    fn reserve(&mut self, key: &Key, value_len: u64) -> Result<bool, EngineError> {
        let bytes = if self.scan.projection == Projection::Full { value_len } else { 0 };
        self.reservation.reserve_for_page(key, bytes)
    }

    /// Marks `key` as examined, and interrupts the scan when it reaches the limit for cached reads.
    #[inline]
    fn advance_to(&mut self, key: &[u8]) -> ControlFlow<ScanStop> {
        self.examined += 1;
        self.last_key.clear();
        self.last_key.extend_from_slice(key);

        if self.examined == SCAN_CACHED_RECORDS_MAX {
            ControlFlow::Break(ScanStop::CacheLimit)
        } else {
            ControlFlow::Continue(())
        }
    }
}

/// Returns whether a key could be on the page that `scan` asks for.
pub(super) fn covers(scan: &RangeQuery, key: &Key) -> bool {
    let after = scan.after.as_ref();
    scan.range.contains(key)
        && after.is_none_or(|after| is_before(after.as_bytes(), key.as_bytes(), scan.reverse))
        && scan.selects(key.as_str())
}

fn dirty_keys<'a>(scan: &'a RangeQuery, overlay: &'a DirtyKeyOverlay) -> DirtyKeys<'a> {
    let covered = overlay.iter().filter(|(key, _)| covers(scan, key));
    let in_scan_order: Box<dyn Iterator<Item = _>> =
        if scan.reverse { Box::new(covered.rev()) } else { Box::new(covered) };
    in_scan_order.peekable()
}

/// Returns whether `key` comes before `stored_key` in a scan. `None` is the end of the scan.
#[inline]
fn precedes(key: &Key, stored_key: Option<&[u8]>, reverse: bool) -> bool {
    stored_key.is_none_or(|stored_key| is_before(key.as_bytes(), stored_key, reverse))
}

/// Returns whether `one` comes before `other` in the direction of the scan.
fn is_before(one: &[u8], other: &[u8], reverse: bool) -> bool {
    if reverse { one > other } else { one < other }
}

/// Returns the part of a query's range that remains after the key `after`.
fn remaining_span(scan: &RangeQuery, after: Option<&[u8]>) -> ScanRange {
    let mut lower = scan.range.lower().to_vec();
    let mut upper = scan.range.upper();

    if let Some(after) = after {
        if scan.reverse {
            // The upper bound is exclusive, so `after` itself is left out.
            upper = Some(match upper {
                Some(range_end) => range_end.min(after.to_vec()),
                None => after.to_vec(),
            });
        } else {
            lower = lower.max(key_after(after));
        }
    }
    ScanRange { lower, upper, reverse: scan.reverse }
}

fn decode_stored_key(bytes: &[u8]) -> Result<Key, EngineError> {
    Key::from_stored(bytes).map_err(|error| EngineError::Corrupt(format!("a stored key: {error}")))
}
