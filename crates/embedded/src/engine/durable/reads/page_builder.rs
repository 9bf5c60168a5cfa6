//! Collects the entries of one page of a range scan, and decides when the page is full. `page.rs`
//! passes in each key in scan order, either with its stored record or with its dirty state.
//!
//! A key is *examined* once the scan has passed it, even if the key has expired or the filter
//! excludes it. Only deleted keys do not count. A page ends at its limit of entries, examined keys,
//! bytes or time, so a page can be empty and still have a successor. The next page starts after the
//! last examined key.

use std::{
    ops::ControlFlow,
    time::{Duration, Instant},
};

use kvstore_storage::{Budget, EngineError, ReservedRead, ResponseReservation};
use kvstore_types::{Key, Page, Projection, RangeQuery, Timestamp, limits::PAGE_ENTRIES_MAX};

use super::read_view::{ReadView, decode_live_record, entry};
use crate::{
    entry_cache::key_state::CachedKeyState, limits::SCAN_CACHED_RECORDS_MAX, tables::StorageEngine,
};

/// How many records a scan examines between deadline checks.
const RECORDS_PER_DEADLINE_CHECK: usize = 256;

pub(super) type ScanStep = Result<ControlFlow<ScanStop>, EngineError>;

/// Why a scan stopped before the end of its range.
pub(super) enum ScanStop {
    PageFull,
    /// The scan continues without the block cache, so that an export does not evict frequently read
    /// data.
    CacheLimit,
}

pub(super) struct PageBuilder<'a> {
    pub(crate) scan: &'a RangeQuery,
    now: Timestamp,
    deadline: Instant,
    page: Page,
    reservation: ResponseReservation,
    examined: usize,
    /// The last key that was examined, which is empty at first.
    last_key: Vec<u8>,
}

impl<'a> PageBuilder<'a> {
    pub(crate) fn new(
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

    pub(super) fn add_dirty(&mut self, key: &Key, state: &CachedKeyState) -> ScanStep {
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

    pub(super) fn add_stored<T: StorageEngine>(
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

    pub(super) fn last_examined_key(&self) -> &[u8] {
        &self.last_key
    }

    /// Makes the next page start after the last examined key.
    pub(super) fn set_next_page(&mut self) -> Result<(), EngineError> {
        if !self.last_key.is_empty() {
            self.page.next = Some(decode_stored_key(&self.last_key)?);
        }
        Ok(())
    }

    pub(crate) fn finish(self) -> ReservedRead<Page> {
        self.reservation.attach(self.page)
    }

    /// Returns whether the page has reached its limit of entries.
    pub(super) fn has_all_entries(&self) -> bool {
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

fn decode_stored_key(bytes: &[u8]) -> Result<Key, EngineError> {
    Key::from_stored(bytes).map_err(|error| EngineError::Corrupt(format!("a stored key: {error}")))
}
