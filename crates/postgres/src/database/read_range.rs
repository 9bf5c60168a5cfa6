//! Reads pages of a key range. Most pages need one statement, which returns the candidate rows
//! together with their values if those are small. At most one page of data is therefore held in
//! memory.
//!
//! One statement is not sufficient if a value is large, many rows are tombstones, or the table is
//! sharded. The headers are then read first to determine where the page ends, and only the values
//! within the page are read afterwards. Both steps use the same snapshot, unless the table is
//! sharded.

use std::{collections::HashMap, time::Instant};

use kvstore_storage::{RejectionReason, ReservedRead, ResponseReservation, StoreError};
use kvstore_types::{
    Entry, Key, KeyFilter, Page, Projection, RangeQuery, Revision,
    limits::{INLINE_VALUE_BYTES_MAX, PAGE_ENTRIES_MAX},
};
use tokio_postgres::Row;

use super::{
    connection::with_response_timeout,
    error::QueryError,
    limits::DATABASE_ATTEMPTS_MAX,
    pool::PooledConnection,
    pooling::TransactionKind,
    read::JustExpired,
    rows::{self, AFTER_HEADER},
    scan_bounds::ScanBounds,
    shared::PostgresState,
    time::{ClockReading, PostgresStoreClock},
    visibility::{RowVisibility, visibility_of},
};

/// The factor by which the number of requested rows grows with each query of a filtered scan.
const ROWS_GROWTH: usize = 16;
/// The time limit cannot end a scan before it has examined this many rows. The first queries of a
/// page can be tiny, so a slow database would otherwise need thousands of pages for one search.
const ROWS_BEFORE_TIME_LIMIT: usize = 1_000;

impl PostgresState {
    pub(super) async fn read_range(
        &self,
        scan: &RangeQuery,
    ) -> Result<ReservedRead<Page>, StoreError> {
        let mut was_disconnected = false;
        for _ in 0..DATABASE_ATTEMPTS_MAX {
            match self.try_read_page(scan).await {
                Ok(Some(page)) => return Ok(page),
                Ok(None) => {}
                Err(error) if error.is_broken_connection() && !was_disconnected => {
                    was_disconnected = true
                }
                Err(error) if error.is_conflict() => {}
                Err(error) => return Err(error.into_store_error()),
            }
        }
        Err(RejectionReason::Contention.into())
    }

    /// Reads a page in a snapshot's transaction, without its large values.
    pub(super) async fn read_range_in(
        &self,
        pooled: &mut PooledConnection,
        scan: &RangeQuery,
    ) -> Result<ReservedRead<Page>, QueryError> {
        let (mut builder, bounds) = (PageBuilder::new(scan, self), ScanBounds::new(scan));
        let (requested, values) =
            (builder.limit + 1, InlineValues::UpTo(INLINE_VALUE_BYTES_MAX as u64));
        let result =
            with_response_timeout(query_rows(pooled, &bounds, scan.reverse, requested, values))
                .await;
        let rows = pooled.check_result(result)?;
        let is_end = rows.len() < requested;
        if builder.add(rows, &self.time)? != NeedsMoreRows::No && !is_end {
            builder.next = builder.last.clone();
        }
        match self.confirm_expired(&builder.just_expired).await? {
            None => Ok(builder.into_page(Revision(0))),
            Some(_) => Err(StoreError::from(RejectionReason::Contention).into()),
        }
    }

    /// Makes one attempt to read a page. If a recently expired key turns out to have changed, the
    /// page ends before that key. Returns `None` if it was the first key examined, because the page
    /// would then make no progress.
    async fn try_read_page(
        &self,
        scan: &RangeQuery,
    ) -> Result<Option<ReservedRead<Page>>, QueryError> {
        let applied = self.applied();
        let bounds = ScanBounds::new(scan);
        // A single query can transfer too many values. With sharding, each shard would return
        // enough values for a whole page. With a filter, many values would only be discarded,
        // because the filter is applied in this process.
        let would_read_excess_values = scan.projection != Projection::Header
            && (self.pool.is_distributed() || scan.filter.is_some());
        let builder = if would_read_excess_values {
            None
        } else {
            self.build_in_one_query(scan, &bounds).await?
        };
        let mut builder = match builder {
            Some(builder) => builder,
            None => self.build_in_steps(scan, bounds).await?,
        };
        let makes_progress = match self.confirm_expired(&builder.just_expired).await? {
            Some(changed) => builder.end_before(changed, scan.reverse),
            None => true,
        };
        Ok(makes_progress.then(|| builder.into_page(applied)))
    }

    /// Tries to read the page with one statement. Returns `None` if that is not enough.
    async fn build_in_one_query(
        &self,
        scan: &RangeQuery,
        bounds: &ScanBounds<'_>,
    ) -> Result<Option<PageBuilder>, QueryError> {
        let mut builder = PageBuilder::new(scan, self);
        let requested = builder.limit + 1;
        let values = match scan.projection {
            Projection::Full => {
                InlineValues::UpTo(builder.reservation.values_max() / requested as u64)
            }
            Projection::Header => InlineValues::None,
        };
        let mut pooled = self.pool.get().await?;
        pooled.mark_in_transaction();
        let result =
            with_response_timeout(query_rows(&pooled, bounds, scan.reverse, requested, values))
                .await;
        pooled.mark_finished();
        let rows = pooled.check_result(result)?;
        drop(pooled);
        let is_end = rows.len() < requested;
        let is_complete = builder.add(rows, &self.time)? == NeedsMoreRows::No || is_end;
        Ok((is_complete && builder.has_values()).then_some(builder))
    }

    async fn build_in_steps(
        &self,
        scan: &RangeQuery,
        mut bounds: ScanBounds<'_>,
    ) -> Result<PageBuilder, QueryError> {
        let mut builder = PageBuilder::new(scan, self);
        let mut requested = builder.limit + 1;
        let mut pooled = self.pool.get().await?;
        let is_distributed = pooled.is_distributed;
        pooled.mark_in_transaction();
        let result = with_response_timeout(async {
            // Shards do not share a snapshot even within a transaction, so do not start one.
            let begin = async {
                if is_distributed {
                    Ok(())
                } else {
                    pooled.begin_transaction(TransactionKind::Snapshot).await
                }
            };
            let (begin_result, rows) = tokio::join!(biased; begin, query_rows(&pooled, &bounds, scan.reverse, requested, InlineValues::None));
            begin_result?;
            rows
        });
        let result = result.await;
        let mut rows = pooled.check_result(result)?;
        loop {
            let is_end = rows.len() < requested;
            if builder.add(rows, &self.time)? == NeedsMoreRows::No || is_end {
                break;
            }
            if builder.examined >= ROWS_BEFORE_TIME_LIMIT && builder.is_over_time() {
                builder.next = builder.last.clone();
                break;
            }
            // Matching keys may follow a long run of keys that the filter skips.
            requested = if builder.filter.is_some() {
                (requested * ROWS_GROWTH).min(PAGE_ENTRIES_MAX)
            } else {
                PAGE_ENTRIES_MAX
            };
            bounds.advance_past(builder.last.as_ref(), scan.reverse);
            let result = with_response_timeout(query_rows(
                &pooled,
                &bounds,
                scan.reverse,
                requested,
                InlineValues::None,
            ))
            .await;
            rows = pooled.check_result(result)?;
        }
        builder.read_values_and_commit(pooled).await?;
        if is_distributed {
            builder.reread_changed(self).await?;
        }
        Ok(builder)
    }
}

/// Selects which values are returned with their rows.
#[derive(Clone, Copy)]
enum InlineValues {
    None,
    /// Values up to this size in bytes.
    UpTo(u64),
}

async fn query_rows(
    pooled: &PooledConnection,
    bounds: &ScanBounds<'_>,
    reverse: bool,
    limit: usize,
    values: InlineValues,
) -> Result<Vec<Row>, tokio_postgres::Error> {
    let statement = if reverse {
        &pooled.statements.page_descending
    } else {
        &pooled.statements.page_ascending
    };
    let value_max = match values {
        InlineValues::None => -1,
        InlineValues::UpTo(bytes) => rows::bigint(bytes),
    };
    pooled
        .query(
            statement,
            &[&&*bounds.from, &&*bounds.below, &rows::bigint(limit as u64), &value_max],
        )
        .await
}

#[derive(PartialEq, Eq)]
enum NeedsMoreRows {
    Yes,
    No,
}

/// A page that is being assembled.
struct PageBuilder {
    filter: Option<KeyFilter>,
    records_max: usize,
    /// The time against which the page is checked for expiry. It is taken from the first query that
    /// returns a row that can expire.
    now: Option<ClockReading>,
    limit: usize,
    projection: Projection,
    deadline: Instant,
    entries: Vec<Entry>,
    just_expired: JustExpired,
    /// For each key in `just_expired`, the last key examined before it.
    before_expired: Vec<Option<Key>>,
    /// The memory for recently expired keys until they are confirmed.
    expired_reservation: ResponseReservation,
    /// The memory for the entries. Large values are read only after memory has been reserved for
    /// them.
    reservation: ResponseReservation,
    examined: usize,
    last: Option<Key>,
    next: Option<Key>,
}

impl PageBuilder {
    fn new(scan: &RangeQuery, PostgresState { budget, pool, .. }: &PostgresState) -> Self {
        Self {
            filter: scan.filter.clone(),
            records_max: scan.records_max(),
            now: None,
            limit: scan.limit.clamp(1, PAGE_ENTRIES_MAX),
            projection: scan.projection,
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

    fn is_over_time(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// Returns whether all required values have been read.
    fn has_values(&self) -> bool {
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
        let mut latest_micros = 0;
        for row in rows {
            latest_micros = latest_micros.max(rows::column(row, AFTER_HEADER)?);
        }
        if latest_micros == 0 {
            return Ok(time.at(0));
        }
        Ok(*self.now.insert(time.at(latest_micros)))
    }

    /// Adds rows to the page, stopping at the first one that does not fit.
    fn add(
        &mut self,
        rows: Vec<Row>,
        time: &PostgresStoreClock,
    ) -> Result<NeedsMoreRows, StoreError> {
        let now = self.now(&rows, time)?;
        for row in rows {
            let (key, stored) = (rows::key(&row)?, rows::stored(&row)?);
            let is_selected =
                self.filter.as_ref().is_none_or(|filter| filter.matches(key.as_str()));
            let visibility =
                if is_selected { visibility_of(&stored, now) } else { RowVisibility::Missing };
            let value_len =
                if self.projection == Projection::Full { stored.header.value_len } else { 0 };
            let is_full = self.entries.len() >= self.limit || self.examined >= self.records_max;
            let fits = !is_full
                && match visibility {
                    RowVisibility::Live => self.reservation.reserve_for_page(&key, value_len)?,
                    // Always examine at least one row, so that pagination makes progress.
                    RowVisibility::JustExpired => {
                        self.last.is_none() || self.expired_reservation.reserve(&key, 0).is_ok()
                    }
                    RowVisibility::Missing => true,
                };
            if !fits {
                self.next = self.last.take();
                return Ok(NeedsMoreRows::No);
            }
            self.examined += 1;
            match visibility {
                RowVisibility::Live => {
                    let value = rows::value_if_read(&row, AFTER_HEADER + 1, &stored.header)?;
                    self.entries.push(rows::entry(&row, key.clone(), stored.header, value)?);
                }
                RowVisibility::Missing => {}
                RowVisibility::JustExpired => {
                    self.just_expired.add(key.clone(), &stored.header);
                    self.before_expired.push(self.last.take());
                }
            }
            self.last = Some(key);
        }
        Ok(NeedsMoreRows::Yes)
    }

    /// Reads the values and commits the transaction, if there is one.
    async fn read_values_and_commit(
        &mut self,
        mut pooled: PooledConnection,
    ) -> Result<(), QueryError> {
        let needs_values = self.projection == Projection::Full && !self.entries.is_empty();
        let names: Vec<_> = self.entries.iter().map(|entry| entry.key.as_str()).collect();
        let revisions: Vec<_> =
            self.entries.iter().map(|entry| rows::bigint(entry.header.revision.0)).collect();
        let result = with_response_timeout(async {
            let values = async {
                match (needs_values, pooled.is_distributed) {
                    (false, _) => Ok(Vec::new()),
                    (true, false) => pooled.query(&pooled.statements.page_values, &[&names]).await,
                    (true, true) => {
                        pooled.query(&pooled.statements.page_values_at, &[&names, &revisions]).await
                    }
                }
            };
            let end = async {
                if pooled.is_distributed {
                    Ok(())
                } else {
                    pooled.client.batch_execute("COMMIT").await
                }
            };
            let (values, commit_result) = tokio::join!(biased; values, end);
            commit_result?;
            values
        });
        let result = result.await;
        let rows = pooled.check_result(result)?;
        pooled.mark_finished();
        let is_distributed = pooled.is_distributed;
        if !needs_values {
            return Ok(());
        }
        let mut values = HashMap::with_capacity(rows.len());
        for row in &rows {
            values.insert(rows::column::<&str>(row, 0)?, row);
        }
        for entry in &mut self.entries {
            match values.get(entry.key.as_str()) {
                Some(row) => rows::add_value(entry, row)?,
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
    async fn reread_changed(&mut self, shared: &PostgresState) -> Result<(), StoreError> {
        if self.projection == Projection::Header {
            return Ok(());
        }
        let bytes_max = self.reservation.values_max();
        let (mut kept, mut bytes, mut last_examined) =
            (Vec::with_capacity(self.entries.len()), 0, None);
        for entry in std::mem::take(&mut self.entries) {
            let key = entry.key.clone();
            let entry = match entry.value {
                Some(_) => Some(entry),
                None if last_examined.is_some() && self.is_over_time() => {
                    self.next = last_examined;
                    break;
                }
                None => shared.read(&key, Projection::Full).await?,
            };
            bytes += entry.as_ref().map_or(0, |entry| entry.header.value_len);
            if last_examined.is_some() && bytes > bytes_max {
                self.next = last_examined;
                break;
            }
            kept.extend(entry);
            last_examined = Some(key);
        }
        self.entries = kept;
        Ok(())
    }

    /// Ends the page before the recently expired key with index `expired`. Returns `false` if no
    /// key was examined before it.
    fn end_before(&mut self, expired: usize, reverse: bool) -> bool {
        let (Some(end), Some(before)) =
            (self.just_expired.key(expired), self.before_expired.get(expired))
        else {
            return false;
        };
        let is_before = |key: &Key| if reverse { key > end } else { key < end };
        // The page may already end before that key.
        if self.next.as_ref().is_some_and(is_before) {
            return true;
        }
        self.entries.retain(|entry| is_before(&entry.key));
        self.next.clone_from(before);
        self.next.is_some()
    }

    fn into_page(self, applied: Revision) -> ReservedRead<Page> {
        self.reservation.attach(Page { entries: self.entries, next: self.next, applied })
    }
}
