//! Assembles one page of a key range from the rows that `RangeReader` has queried.
//!
//! Each row is *examined*, but only the live entries that match the filter become part of the page.
//! The page ends when it reaches a limit on its entries, its examined rows, its memory or its time.

use std::time::{Duration, Instant};

use kvstore_storage::{Budget, ReservedRead, ResponseReservation, StoreError, long_work};
use kvstore_types::{Entry, Key, KeyFilter, Page, Projection, RangeQuery, Revision};
use tokio_postgres::Row;

use super::{page_expiry::PageExpiry, page_query::entries_max, page_values};
use crate::database::{
    errors::query::QueryError,
    expiry::{
        confirmation::JustExpired,
        visibility::{RowVisibility, visibility_of},
    },
    pool::pooled_connection::PooledConnection,
    reads::single_key::KeyReader,
    rows::{self, ENTRY_VALUE, StoredRow},
    store_clock::{ClockReading, PostgresStoreClock},
};

/// The time limit cannot end a scan before it has examined this many rows. The first queries of a
/// page can be tiny, so a slow database would otherwise need thousands of pages for one search.
const ROWS_BEFORE_TIME_LIMIT: usize = 1_000;

#[derive(PartialEq, Eq)]
pub(super) enum PageProgress {
    Complete,
    NeedsMoreRows,
}

pub(super) struct PageBuilder {
    filter: Option<KeyFilter>,
    reverse: bool,
    projection: Projection,
    entries_max: usize,
    examined_max: usize,
    deadline: Instant,

    entries: Vec<Entry>,
    expiry: PageExpiry,
    /// The memory for the entries. Large values are read only after memory has been reserved for
    /// them.
    reservation: ResponseReservation,
    examined_count: usize,
    last_examined: Option<Key>,
    /// The key after which the next page starts, or `None` if this page is the last one.
    next_page_after: Option<Key>,
}

impl PageBuilder {
    pub(super) fn new(scan: &RangeQuery, budget: &Budget, time_max: Duration) -> Self {
        Self {
            filter: scan.filter.clone(),
            reverse: scan.reverse,
            projection: scan.projection,
            entries_max: entries_max(scan),
            examined_max: scan.records_max(),
            deadline: Instant::now() + time_max,
            entries: Vec::new(),
            expiry: PageExpiry::new(budget),
            reservation: ResponseReservation::new(budget),
            examined_count: 0,
            last_examined: None,
            next_page_after: None,
        }
    }

    /// Makes the page judge expiry by `time` instead of the time of its first query.
    pub(super) const fn judge_expiry_by(&mut self, time: ClockReading) {
        self.expiry.set_now(time);
    }

    /// Adds the result of a query for `requested` rows, up to the first row that does not fit.
    pub(super) async fn add(
        &mut self,
        rows: Vec<Row>,
        requested: usize,
        clock: &PostgresStoreClock,
    ) -> Result<PageProgress, StoreError> {
        let is_long = rows.len() >= long_work::ITEMS_MIN;
        long_work::run(|| is_long, async { self.add_rows(rows, requested, clock) }).await
    }

    fn add_rows(
        &mut self,
        rows: Vec<Row>,
        requested: usize,
        clock: &PostgresStoreClock,
    ) -> Result<PageProgress, StoreError> {
        let now = self.expiry.now(&rows, clock)?;
        let is_end_of_range = rows.len() < requested;

        let mut has_tombstone = false;
        for row in rows {
            let key = rows::key(&row)?;
            let stored = rows::stored(&row)?;
            has_tombstone |= stored.is_tombstone;

            let is_selected =
                self.filter.as_ref().is_none_or(|filter| filter.matches(key.as_str()));
            let visibility =
                if is_selected { visibility_of(&stored, now) } else { RowVisibility::Missing };
            let fits = self.reserve_row(&key, &stored, &visibility)?;
            if !fits {
                self.next_page_after = self.last_examined.take();
                return Ok(PageProgress::Complete);
            }

            self.push_row(&row, key, &stored, &visibility)?;
        }

        if is_end_of_range {
            return Ok(PageProgress::Complete);
        }

        // The statement skips tombstones until the page's time
        // is over. A returned tombstone therefore ends the page.
        if has_tombstone {
            self.end_after_last_examined();
            return Ok(PageProgress::Complete);
        }
        Ok(PageProgress::NeedsMoreRows)
    }

    /// Reserves the memory that a row needs. Returns `false` if the row does not fit into the page.
    fn reserve_row(
        &mut self,
        key: &Key,
        stored: &StoredRow,
        visibility: &RowVisibility,
    ) -> Result<bool, StoreError> {
        if self.entries.len() >= self.entries_max || self.examined_count >= self.examined_max {
            return Ok(false);
        }

        let value_len =
            if self.projection == Projection::Full { stored.header.value_len } else { 0 };
        // Always examine at least one row, so that pagination makes progress.
        let is_first_row = self.last_examined.is_none();
        Ok(match visibility {
            RowVisibility::Live => self.reservation.reserve_for_page(key, value_len)?,
            RowVisibility::JustExpired => is_first_row || self.expiry.reserve(key),
            RowVisibility::Missing => true,
        })
    }

    /// Counts a row as examined, and keeps it if it is live or has just expired.
    fn push_row(
        &mut self,
        row: &Row,
        key: Key,
        stored: &StoredRow,
        visibility: &RowVisibility,
    ) -> Result<(), StoreError> {
        self.examined_count += 1;

        match visibility {
            RowVisibility::Live => {
                let value = rows::value_if_read(row, ENTRY_VALUE, &stored.header)?;
                self.entries.push(rows::entry(row, key.clone(), stored.header, value)?);
            }
            RowVisibility::JustExpired => {
                self.expiry.add(key.clone(), &stored.header, self.last_examined.take());
            }
            RowVisibility::Missing => {}
        }

        self.last_examined = Some(key);
        Ok(())
    }

    pub(super) const fn last_examined(&self) -> Option<&Key> {
        self.last_examined.as_ref()
    }

    pub(super) fn is_out_of_time(&self) -> bool {
        self.examined_count >= ROWS_BEFORE_TIME_LIMIT && Instant::now() >= self.deadline
    }

    /// Ends the page although it has room for more entries.
    pub(super) fn end_after_last_examined(&mut self) {
        self.next_page_after.clone_from(&self.last_examined);
    }

    /// Returns the limit on the total size of the page's values.
    pub(super) const fn value_bytes_max(&self) -> u64 {
        self.reservation.values_max()
    }

    /// Returns whether all required values have been read.
    pub(super) fn has_values(&self) -> bool {
        self.projection == Projection::Header
            || self.entries.iter().all(|entry| entry.value.is_some())
    }

    /// Reads the required values that the page still lacks, in the transaction of a snapshot.
    pub(super) async fn read_missing_values(
        &mut self,
        pooled: &mut PooledConnection,
    ) -> Result<(), QueryError> {
        if self.has_values() {
            return Ok(());
        }
        page_values::read_missing_values(pooled, &mut self.entries).await
    }

    /// Reads the values of the entries, and ends the transaction in which their headers were read.
    pub(super) async fn read_values_and_commit(
        &mut self,
        key_reader: &KeyReader,
        pooled: PooledConnection,
    ) -> Result<(), QueryError> {
        let is_distributed = pooled.is_distributed;
        page_values::read_values_and_commit(pooled, &mut self.entries, self.projection).await?;

        // The shards of a distributed table have no common snapshot, so entries may have changed.
        if is_distributed && self.projection == Projection::Full {
            let listed = std::mem::take(&mut self.entries);
            let page = page_values::reread_changed(
                key_reader,
                listed,
                self.value_bytes_max(),
                self.deadline,
            )
            .await?;
            self.entries = page.entries;
            if let Some(last_key) = page.cut_after {
                self.next_page_after = Some(last_key);
            }
        }
        Ok(())
    }

    /// Returns the keys that were left out because they have just expired. The caller must confirm
    /// that no writer has changed them.
    pub(super) const fn just_expired(&self) -> &JustExpired {
        self.expiry.just_expired()
    }

    /// Ends the page before the key at `index` of `just_expired`, so that the next page reads that
    /// key again. Returns `None` if no key was examined before it, so that no page is left.
    pub(super) fn end_before_expired(mut self, index: usize) -> Option<Self> {
        let expired = self.expiry.get(index)?;
        let ends_earlier = self
            .next_page_after
            .as_ref()
            .is_some_and(|end| precedes(end, expired.key, self.reverse));
        if ends_earlier {
            return Some(self);
        }

        self.next_page_after = Some(expired.preceding_key?.clone());
        self.entries.retain(|entry| precedes(&entry.key, expired.key, self.reverse));
        Some(self)
    }

    pub(super) fn into_page(self, applied: Revision) -> ReservedRead<Page> {
        self.reservation.attach(Page { entries: self.entries, next: self.next_page_after, applied })
    }
}

/// Returns whether a scan reaches `key` before `other`.
fn precedes(key: &Key, other: &Key, reverse: bool) -> bool {
    if reverse { key > other } else { key < other }
}
