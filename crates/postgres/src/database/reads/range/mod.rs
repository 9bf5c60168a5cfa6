//! Reads one page of a key range, in one of two ways:
//!
//! - Most pages need one statement, which returns the rows together with their values.
//! - That is not enough if a value is large, many rows are skipped, or Citus has sharded the table.
//!   The headers are then read first to find the end of the page, and its values afterwards.
//!
//! A writer may still be updating an entry that has only just expired. Before a page omits such
//! entries, `confirm_expired` waits for their writers.

mod page_builder;
mod page_expiry;
mod page_query;
mod page_values;
mod scan_bounds;

use std::sync::Arc;

use kvstore_storage::{Budget, RejectionReason, ReservedRead, StoreError};
use kvstore_types::{Page, Projection, RangeQuery, Revision, limits::INLINE_VALUE_BYTES_MAX};

use self::{
    page_builder::{PageBuilder, PageProgress},
    page_query::{InlineValues, PageQuery},
};
use super::single_key::KeyReader;
use crate::database::{
    errors::query::QueryError,
    expiry::confirmation::{Confirmation, ExpiryConfirmer},
    limits::DATABASE_ATTEMPTS_MAX,
    pool::{
        ConnectionPool, connection::with_response_timeout, pooled_connection::PooledConnection,
    },
    revisions::RevisionSequence,
    store_clock::{ClockReading, PostgresStoreClock},
};

enum PageAttempt {
    Read(ReservedRead<Page>),
    /// The first key changed while its expiry was being confirmed, so the page must be read again.
    FirstKeyChanged,
}

pub(crate) struct RangeReader {
    pool: Arc<ConnectionPool>,
    clock: Arc<PostgresStoreClock>,
    confirmer: Arc<ExpiryConfirmer>,
    budget: Budget,
    revisions: Arc<RevisionSequence>,
    /// Reads an entry of a distributed table again if it changes while its page is read.
    key_reader: Arc<KeyReader>,
}

impl RangeReader {
    pub(crate) fn new(
        pool: &Arc<ConnectionPool>,
        clock: &Arc<PostgresStoreClock>,
        confirmer: &Arc<ExpiryConfirmer>,
        budget: &Budget,
        revisions: &Arc<RevisionSequence>,
        key_reader: &Arc<KeyReader>,
    ) -> Self {
        Self {
            pool: Arc::clone(pool),
            clock: Arc::clone(clock),
            confirmer: Arc::clone(confirmer),
            budget: budget.clone(),
            revisions: Arc::clone(revisions),
            key_reader: Arc::clone(key_reader),
        }
    }

    pub(crate) async fn read(&self, scan: &RangeQuery) -> Result<ReservedRead<Page>, StoreError> {
        let mut was_disconnected = false;
        for _ in 0..DATABASE_ATTEMPTS_MAX {
            match self.try_read_page(scan).await {
                Ok(PageAttempt::Read(page)) => return Ok(page),
                Ok(PageAttempt::FirstKeyChanged) => {}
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

    async fn try_read_page(&self, scan: &RangeQuery) -> Result<PageAttempt, QueryError> {
        let applied_revision = self.revisions.applied();
        let builder = self.build_page(scan).await?;

        let confirmed = match self.confirmer.confirm_expired(builder.just_expired()).await? {
            Confirmation::AllExpired => builder,
            Confirmation::Unconfirmed { index } => match builder.end_before_expired(index) {
                Some(shortened) => shortened,
                None => return Ok(PageAttempt::FirstKeyChanged),
            },
        };
        Ok(PageAttempt::Read(confirmed.into_page(applied_revision)))
    }

    async fn build_page(&self, scan: &RangeQuery) -> Result<PageBuilder, QueryError> {
        let query = PageQuery::new(scan, self.pool.time_limits().scan);

        // A single query can transfer too many values. With sharding, each shard would return
        // enough values for a whole page. With a filter, many values would only be discarded,
        // because the filter is applied in this process.
        let would_read_excess_values = scan.projection == Projection::Full
            && (self.pool.features().is_distributed() || scan.filter.is_some());
        if !would_read_excess_values
            && let Some(builder) = self.build_in_one_query(scan, &query).await?
        {
            return Ok(builder);
        }

        self.build_in_steps(scan, query).await
    }

    /// Tries to read the page with one statement. Returns `None` if that is not enough.
    async fn build_in_one_query(
        &self,
        scan: &RangeQuery,
        query: &PageQuery<'_>,
    ) -> Result<Option<PageBuilder>, QueryError> {
        let mut builder = PageBuilder::new(scan, &self.budget, self.pool.time_limits().scan);
        let values = match scan.projection {
            // Each row gets an equal share, so the result cannot exceed the page's size limit.
            Projection::Full => {
                InlineValues::UpTo(builder.value_bytes_max() / query.row_limit() as u64)
            }
            Projection::Header => InlineValues::None,
        };

        let mut pooled = self.pool.get().await?;
        // There is no transaction, but this cancels the statement if the request is dropped.
        pooled.mark_in_transaction();
        let result = with_response_timeout(query.send_alone(&pooled, values)).await;
        pooled.mark_finished();
        let rows = pooled.check_result(result)?;
        drop(pooled);

        let progress = builder.add(rows, query.row_limit(), &self.clock).await?;
        if progress == PageProgress::Complete && builder.has_values() {
            return Ok(Some(builder));
        }
        Ok(None)
    }

    /// Reads headers until the page is complete, and then reads the values of its entries.
    async fn build_in_steps(
        &self,
        scan: &RangeQuery,
        mut query: PageQuery<'_>,
    ) -> Result<PageBuilder, QueryError> {
        let mut builder = PageBuilder::new(scan, &self.budget, self.pool.time_limits().scan);
        let mut pooled = self.pool.get().await?;
        pooled.mark_in_transaction();

        let result = with_response_timeout(query.begin_and_send(&pooled)).await;
        let mut rows = pooled.check_result(result)?;

        while builder.add(rows, query.row_limit(), &self.clock).await?
            == PageProgress::NeedsMoreRows
        {
            if builder.is_out_of_time() {
                builder.end_after_last_examined();
                break;
            }

            query.advance_past(builder.last_examined());
            let result = with_response_timeout(query.send(&pooled, InlineValues::None)).await;
            rows = pooled.check_result(result)?;
        }

        builder.read_values_and_commit(&self.key_reader, pooled).await?;
        Ok(builder)
    }

    /// Reads a page in a snapshot's transaction. A lasting snapshot has a `time`.
    pub(super) async fn read_in_snapshot(
        &self,
        pooled: &mut PooledConnection,
        scan: &RangeQuery,
        time: Option<ClockReading>,
    ) -> Result<ReservedRead<Page>, QueryError> {
        let mut builder = PageBuilder::new(scan, &self.budget, self.pool.time_limits().scan);
        if let Some(time) = time {
            builder.judge_expiry_by(time);
        }
        let query = PageQuery::new(scan, self.pool.time_limits().scan);
        // As in `build_in_one_query`, the values cannot exceed the page's size limit.
        let share = builder.value_bytes_max() / query.row_limit() as u64;
        let values = InlineValues::UpTo(match scan.projection {
            Projection::Full => share,
            Projection::Header => INLINE_VALUE_BYTES_MAX as u64,
        });

        let result = with_response_timeout(query.send(pooled, values)).await;
        let rows = pooled.check_result(result)?;
        if builder.add(rows, query.row_limit(), &self.clock).await? == PageProgress::NeedsMoreRows {
            builder.end_after_last_examined();
        }
        builder.read_missing_values(pooled).await?;
        if time.is_some() {
            return Ok(builder.into_page(Revision(0)));
        }

        // A repeated read would see the same snapshot, so a changed first key fails the read.
        let confirmed = match self.confirmer.confirm_expired(builder.just_expired()).await? {
            Confirmation::AllExpired => Some(builder),
            Confirmation::Unconfirmed { index } => builder.end_before_expired(index),
        };
        let page = confirmed.map(|builder| builder.into_page(Revision(0)));
        page.ok_or_else(|| QueryError::Store(RejectionReason::Contention.into()))
    }
}
