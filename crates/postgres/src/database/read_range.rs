//! Reads pages of a key range. Most pages need one statement, which returns the candidate rows
//! together with their values if those are small. At most one page of data is therefore held in
//! memory.
//!
//! A *tombstone* is the row of a deleted key. The statement skips tombstones until the page's time
//! limit. If it returns one, that time is over, and the page ends with the last returned row.
//!
//! A writer may still be updating an entry that has only just expired. Before a page omits such
//! entries, `confirm_expired` waits for their writers and returns the first one that has changed.
//!
//! One statement is not sufficient if a value is large, many rows have expired, or the table is
//! sharded. The headers are then read first to determine where the page ends, and only the values
//! within the page are read afterwards. Both steps use the same snapshot, unless the table is
//! sharded.

use kvstore_storage::{RejectionReason, ReservedRead, StoreError};
use kvstore_types::{
    Page, Projection, RangeQuery, Revision,
    limits::{INLINE_VALUE_BYTES_MAX, PAGE_ENTRIES_MAX},
};
use tokio_postgres::{Error, Row};

use super::{
    connection::with_response_timeout,
    error::QueryError,
    limits::DATABASE_ATTEMPTS_MAX,
    page_builder::{InlineValues, NeedsMoreRows, PageBuilder},
    pool::PooledConnection,
    pooling::TransactionKind,
    scan_bounds::ScanBounds,
    shared::PostgresState,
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
                // The first key changed while its expiry was being confirmed.
                Ok(None) => {}
                // A lost connection is retried only once.
                Err(error) if error.is_connection_lost() && !was_disconnected => {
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
        let mut builder = PageBuilder::new(scan, self);
        let bounds = ScanBounds::new(scan);
        let requested = builder.rows_for_full_page();
        let values = InlineValues::UpTo(INLINE_VALUE_BYTES_MAX as u64);

        let result = with_response_timeout(builder.query(pooled, &bounds, requested, values)).await;
        let rows = pooled.check_result(result)?;
        let needs_more = builder.add(rows, requested, &self.time).await?;
        if needs_more == NeedsMoreRows::Yes {
            // End the page early instead of querying again. `last` is the last key examined, and
            // `next` is the cursor from which the caller continues.
            builder.next = builder.last.clone();
        }

        // A repeated read would see the same snapshot, so a changed key fails the read.
        let changed_key = self.confirm_expired(&builder.just_expired).await?;
        if changed_key.is_some() {
            return Err(StoreError::from(RejectionReason::Contention).into());
        }
        Ok(builder.into_page(Revision(0)))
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
        let from_one_query = if would_read_excess_values {
            None
        } else {
            self.build_in_one_query(scan, &bounds).await?
        };
        let mut builder = match from_one_query {
            Some(builder) => builder,
            None => self.build_in_steps(scan, bounds).await?,
        };

        let makes_progress = match self.confirm_expired(&builder.just_expired).await? {
            Some(changed) => builder.end_before(changed),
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
        let requested = builder.rows_for_full_page();
        let values = match scan.projection {
            Projection::Full => {
                // Each row gets an equal share, so the result cannot exceed the page's size limit.
                InlineValues::UpTo(builder.reservation.values_max() / requested as u64)
            }
            Projection::Header => InlineValues::None,
        };

        let mut pooled = self.pool.get().await?;
        // There is no transaction, but this cancels the statement if the request is dropped.
        pooled.mark_in_transaction();
        let result = with_response_timeout(builder.query(&pooled, bounds, requested, values)).await;
        pooled.mark_finished();
        let rows = pooled.check_result(result)?;
        drop(pooled);

        let is_complete = builder.add(rows, requested, &self.time).await? == NeedsMoreRows::No;
        Ok((is_complete && builder.has_values()).then_some(builder))
    }

    /// Reads headers until the page is complete, and then reads the values of its entries.
    async fn build_in_steps(
        &self,
        scan: &RangeQuery,
        mut bounds: ScanBounds<'_>,
    ) -> Result<PageBuilder, QueryError> {
        let mut builder = PageBuilder::new(scan, self);
        let mut requested = builder.rows_for_full_page();

        let mut pooled = self.pool.get().await?;
        let is_distributed = pooled.is_distributed;
        pooled.mark_in_transaction();

        let result =
            with_response_timeout(begin_and_query(&pooled, &builder, &bounds, requested)).await;
        let mut rows = pooled.check_result(result)?;

        loop {
            let needs_more = builder.add(rows, requested, &self.time).await?;
            if needs_more == NeedsMoreRows::No {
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

            let query = builder.query(&pooled, &bounds, requested, InlineValues::None);
            let result = with_response_timeout(query).await;
            rows = pooled.check_result(result)?;
        }

        builder.read_values_and_commit(pooled).await?;
        if is_distributed {
            builder.reread_changed(self).await?;
        }
        Ok(builder)
    }
}

/// Begins the snapshot of a page and queries its first headers, in one round trip.
async fn begin_and_query(
    pooled: &PooledConnection,
    builder: &PageBuilder,
    bounds: &ScanBounds<'_>,
    requested: usize,
) -> Result<Vec<Row>, Error> {
    // Shards do not share a snapshot even within a transaction, so do not start one.
    let begin = async {
        if pooled.is_distributed {
            Ok(())
        } else {
            pooled.begin_transaction(TransactionKind::Snapshot).await
        }
    };
    let query = builder.query(pooled, bounds, requested, InlineValues::None);

    let (begun, rows) = tokio::join!(biased; begin, query);
    begun?;
    rows
}
