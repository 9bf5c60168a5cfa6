//! Assembles one page of a key range from the rows that the database returns.
//!
//! `read_range.rs` uses a `PageBuilder` in these steps:
//!
//! 1. It alternates `query` and `add` until no more rows are needed or the time is over.
//! 2. If the values were not returned *inline* with their rows, it calls `read_values_and_commit`.
//!    For a sharded table, which has no common snapshot, `reread_changed` follows.
//! 3. It confirms that the keys in `just_expired` are unchanged. Those keys are not in the page,
//!    but a concurrent writer may have treated one as live. If a key has changed, `end_before` ends
//!    the page before that key, so that the next page reads it again.
//! 4. It calls `into_page`.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use kvstore_storage::{ReservedRead, ResponseReservation, StoreError, long_work};
use kvstore_types::{
    Entry, Key, KeyFilter, Page, Projection, RangeQuery, Revision, limits::PAGE_ENTRIES_MAX,
};
use tokio_postgres::Row;

use super::{
    connection::with_response_timeout,
    error::QueryError,
    pool::PooledConnection,
    read::JustExpired,
    rows::{self, ENTRY_CLOCK, ENTRY_VALUE, NO_INLINE_VALUES, StoredRow},
    scan_bounds::ScanBounds,
    shared::PostgresState,
    time::{ClockReading, PostgresStoreClock},
    visibility::{RowVisibility, visibility_of},
};

/// Selects which values are returned with their rows.
#[derive(Clone, Copy)]
pub(super) enum InlineValues {
    None,
    /// Values up to this size in bytes.
    UpTo(u64),
}

#[derive(PartialEq, Eq)]
pub(super) enum NeedsMoreRows {
    Yes,
    No,
}

/// A page that is being assembled.
pub(super) struct PageBuilder {
    pub(super) filter: Option<KeyFilter>,
    reverse: bool,
    /// The maximum number of rows to examine, including those that are left out of the page.
    records_max: usize,
    /// The time against which the page is checked for expiry. It is taken from the first query that
    /// returns a row that can expire.
    now: Option<ClockReading>,
    /// The maximum number of entries in the page.
    limit: usize,
    projection: Projection,
    time_max: Duration,
    deadline: Instant,
    entries: Vec<Entry>,
    pub(super) just_expired: JustExpired,
    /// For each key in `just_expired`, the last key examined before it.
    before_expired: Vec<Option<Key>>,
    /// The memory for recently expired keys until they are confirmed.
    expired_reservation: ResponseReservation,
    /// The memory for the entries. Large values are read only after memory has been reserved for
    /// them.
    pub(super) reservation: ResponseReservation,
    pub(super) examined: usize,
    /// The last key that was examined, whether or not it is in the page.
    pub(super) last: Option<Key>,
    /// The key after which the next page starts, or `None` if this page is the last one.
    pub(super) next: Option<Key>,
}

impl PageBuilder {
    pub(super) fn new(
        scan: &RangeQuery,
        PostgresState { budget, pool, .. }: &PostgresState,
    ) -> Self {
        Self {
            filter: scan.filter.clone(),
            reverse: scan.reverse,
            records_max: scan.records_max(),
            now: None,
            limit: scan.limit.clamp(1, PAGE_ENTRIES_MAX),
            projection: scan.projection,
            time_max: pool.time_limits.scan,
            deadline: Instant::now() + pool.time_limits.scan,
            entries: Vec::new(),
            just_expired: JustExpired::default(),
            before_expired: Vec::new(),
            expired_reservation: ResponseReservation::new(budget),
            reservation: ResponseReservation::new(budget),
            examined: 0,
            last: None,
            next: None,
        }
    }

    /// Returns the number of rows to request for a full page. The one row beyond the limit shows
    /// whether another page follows.
    pub(super) const fn rows_for_full_page(&self) -> usize {
        self.limit + 1
    }

    /// Queries up to `limit` rows.
    pub(super) async fn query(
        &self,
        pooled: &PooledConnection,
        bounds: &ScanBounds<'_>,
        limit: usize,
        values: InlineValues,
    ) -> Result<Vec<Row>, tokio_postgres::Error> {
        let statements = &pooled.statements;
        let statement =
            if self.reverse { &statements.page_descending } else { &statements.page_ascending };

        let value_max = match values {
            InlineValues::None => NO_INLINE_VALUES,
            InlineValues::UpTo(bytes) => rows::bigint(bytes),
        };
        let limit = rows::bigint(limit as u64);
        let time = rows::micros(self.time_max);

        pooled.query(statement, &[&&*bounds.from, &&*bounds.below, &limit, &value_max, &time]).await
    }

    pub(super) fn is_over_time(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// Returns whether all required values have been read.
    pub(super) fn has_values(&self) -> bool {
        self.projection == Projection::Header
            || self.entries.iter().all(|entry| entry.value.is_some())
    }

    /// Returns the single time against which all rows of the page are checked for expiry. The first
    /// query that returns a row with an expiry time determines this time, which is the latest clock
    /// reading in that result.
    fn now(&mut self, rows: &[Row], time: &PostgresStoreClock) -> Result<ClockReading, StoreError> {
        if let Some(now) = self.now {
            return Ok(now);
        }

        // The statement reads the clock only for rows that can expire, and returns 0 for the
        // others.
        let mut latest_micros = 0;
        for row in rows {
            latest_micros = latest_micros.max(rows::column(row, ENTRY_CLOCK)?);
        }

        if latest_micros == 0 {
            // No row can expire, so any time will do, and a later query can still set the time.
            return Ok(time.at(0));
        }
        Ok(*self.now.insert(time.at(latest_micros)))
    }

    /// Adds the result of a query for `requested` rows, up to the first row that does not fit.
    pub(super) async fn add(
        &mut self,
        rows: Vec<Row>,
        requested: usize,
        time: &PostgresStoreClock,
    ) -> Result<NeedsMoreRows, StoreError> {
        let is_long = rows.len() >= long_work::ITEMS_MIN;
        long_work::run(|| is_long, async { self.add_rows(rows, requested, time) }).await
    }

    fn add_rows(
        &mut self,
        rows: Vec<Row>,
        requested: usize,
        time: &PostgresStoreClock,
    ) -> Result<NeedsMoreRows, StoreError> {
        let now = self.now(&rows, time)?;
        let is_end = rows.len() < requested;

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
                self.next = self.last.take();
                return Ok(NeedsMoreRows::No);
            }

            self.push_row(&row, key, &stored, &visibility)?;
        }

        if is_end {
            return Ok(NeedsMoreRows::No);
        }

        // The statement skips tombstones until the page's time limit. A returned tombstone
        // therefore means that the time is over, and the page ends with the last row.
        if has_tombstone {
            self.next.clone_from(&self.last);
            return Ok(NeedsMoreRows::No);
        }
        Ok(NeedsMoreRows::Yes)
    }

    /// Reserves the memory that a row needs. Returns `false` if the row does not fit into the page.
    fn reserve_row(
        &mut self,
        key: &Key,
        stored: &StoredRow,
        visibility: &RowVisibility,
    ) -> Result<bool, StoreError> {
        if self.entries.len() >= self.limit || self.examined >= self.records_max {
            return Ok(false);
        }

        let value_len =
            if self.projection == Projection::Full { stored.header.value_len } else { 0 };
        Ok(match visibility {
            RowVisibility::Live => self.reservation.reserve_for_page(key, value_len)?,
            // Always examine at least one row, so that pagination makes progress.
            RowVisibility::JustExpired => {
                let is_first_row = self.last.is_none();
                if is_first_row {
                    return Ok(true);
                }
                self.expired_reservation.reserve(key, 0).is_ok()
            }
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
        self.examined += 1;

        match visibility {
            RowVisibility::Live => {
                let value = rows::value_if_read(row, ENTRY_VALUE, &stored.header)?;
                self.entries.push(rows::entry(row, key.clone(), stored.header, value)?);
            }
            RowVisibility::Missing => {}
            RowVisibility::JustExpired => {
                self.just_expired.add(key.clone(), &stored.header);
                self.before_expired.push(self.last.take());
            }
        }

        self.last = Some(key);
        Ok(())
    }

    /// Reads the values and commits the transaction, if there is one.
    pub(super) async fn read_values_and_commit(
        &mut self,
        mut pooled: PooledConnection,
    ) -> Result<(), QueryError> {
        let needs_values = self.projection == Projection::Full && !self.entries.is_empty();
        let names: Vec<_> = self.entries.iter().map(|entry| entry.key.as_str()).collect();
        let revisions: Vec<_> =
            self.entries.iter().map(|entry| rows::bigint(entry.header.revision.0)).collect();

        let result = with_response_timeout(async {
            let values = async {
                if !needs_values {
                    return Ok(Vec::new());
                }
                query_values(&pooled, &names, &revisions).await
            };
            let (values, committed) = tokio::join!(biased; values, commit_snapshot(&pooled));
            committed?;
            values
        })
        .await;
        let rows = pooled.check_result(result)?;
        pooled.mark_finished();
        if !needs_values {
            return Ok(());
        }

        let is_distributed = pooled.is_distributed;
        drop(pooled);

        let is_long = rows.len() >= long_work::ITEMS_MIN;
        long_work::run(|| is_long, async { self.add_values(&rows, is_distributed) }).await
    }

    fn add_values(&mut self, rows: &[Row], is_distributed: bool) -> Result<(), QueryError> {
        let mut values = HashMap::with_capacity(rows.len());
        for row in rows {
            values.insert(rows::column::<&str>(row, rows::KEY)?, row);
        }

        for entry in &mut self.entries {
            match values.get(entry.key.as_str()) {
                Some(row) => rows::add_value(entry, row)?,
                // The entry changed after its header was read, so `reread_changed` rereads it.
                None if is_distributed => {}
                None => {
                    return Err(
                        StoreError::Corrupt(format!("key {} has no value", entry.key)).into()
                    );
                }
            }
        }
        Ok(())
    }

    /// Rereads the entries that changed between reading their headers and their values, which can
    /// happen without a shared snapshot. If the page runs out of memory or time, it ends after the
    /// last complete entry.
    pub(super) async fn reread_changed(
        &mut self,
        shared: &PostgresState,
    ) -> Result<(), StoreError> {
        if self.projection == Projection::Header {
            return Ok(());
        }

        let bytes_max = self.reservation.values_max();
        let mut kept = Vec::with_capacity(self.entries.len());
        let mut bytes = 0;
        let mut last_examined = None;

        for listed in std::mem::take(&mut self.entries) {
            // The first entry is exempt from both limits, so that pagination makes progress.
            let may_end_here = last_examined.is_some();
            let has_changed = listed.value.is_none();
            if has_changed && may_end_here && self.is_over_time() {
                self.next = last_examined;
                break;
            }

            let key = listed.key.clone();
            let entry =
                if has_changed { shared.read(&key, Projection::Full).await? } else { Some(listed) };

            bytes += entry.as_ref().map_or(0, |entry| entry.header.value_len);
            if may_end_here && bytes > bytes_max {
                self.next = last_examined;
                break;
            }

            if let Some(entry) = entry {
                kept.push(entry);
            }
            last_examined = Some(key);
        }

        self.entries = kept;
        Ok(())
    }

    /// Ends the page before the recently expired key with index `expired`. Returns `false` if no
    /// key was examined before it.
    pub(super) fn end_before(&mut self, expired: usize) -> bool {
        let Some(expired_key) = self.just_expired.key(expired) else { return false };
        let Some(preceding_key) = self.before_expired.get(expired) else { return false };

        let is_before =
            |key: &Key| if self.reverse { key > expired_key } else { key < expired_key };
        // The page may already end before that key.
        if self.next.as_ref().is_some_and(is_before) {
            return true;
        }

        self.entries.retain(|entry| is_before(&entry.key));
        self.next.clone_from(preceding_key);
        self.next.is_some()
    }

    pub(super) fn into_page(self, applied: Revision) -> ReservedRead<Page> {
        self.reservation.attach(Page { entries: self.entries, next: self.next, applied })
    }
}

async fn query_values(
    pooled: &PooledConnection,
    keys: &[&str],
    revisions: &[i64],
) -> Result<Vec<Row>, tokio_postgres::Error> {
    if pooled.is_distributed {
        pooled.query(&pooled.statements.page_values_in_shards, &[&keys, &revisions]).await
    } else {
        pooled.query(&pooled.statements.page_values, &[&keys]).await
    }
}

/// Ends the transaction in which the page was read. A distributed table is read without one.
async fn commit_snapshot(pooled: &PooledConnection) -> Result<(), tokio_postgres::Error> {
    if pooled.is_distributed {
        return Ok(());
    }
    pooled.client.batch_execute("COMMIT").await
}
