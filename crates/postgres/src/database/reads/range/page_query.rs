//! Defines `PageQuery`, the statement that returns the next rows of a key range.

use std::time::Duration;

use kvstore_types::{Key, RangeQuery, limits::PAGE_ENTRIES_MAX};
use tokio_postgres::{Error, Row};

use super::scan_bounds::ScanBounds;
use crate::database::{
    pool::{pooled_connection::PooledConnection, pooling_mode::TransactionKind},
    rows::{self, NO_INLINE_VALUES},
};

/// The factor by which the number of requested rows grows with each query of a filtered scan.
const ROWS_GROWTH: usize = 16;

/// Selects which values are returned with their rows.
#[derive(Clone, Copy)]
pub(super) enum InlineValues {
    None,
    /// Values up to this size in bytes.
    UpTo(u64),
}

pub(super) struct PageQuery<'a> {
    scan: &'a RangeQuery,
    bounds: ScanBounds<'a>,
    row_limit: usize,
    /// The statement skips the rows of deleted keys for at most this time.
    time_max: Duration,
}

impl<'a> PageQuery<'a> {
    pub(super) fn new(scan: &'a RangeQuery, time_max: Duration) -> Self {
        // The one row beyond a full page shows whether another page follows.
        let row_limit = entries_max(scan) + 1;
        Self { scan, bounds: ScanBounds::new(scan), row_limit, time_max }
    }

    pub(super) const fn row_limit(&self) -> usize {
        self.row_limit
    }

    /// Runs the query outside a transaction.
    pub(super) async fn send_alone(
        &self,
        pooled: &PooledConnection,
        values: InlineValues,
    ) -> Result<Vec<Row>, Error> {
        pooled.with_session_settings(TransactionKind::Snapshot, self.send(pooled, values)).await
    }

    /// Runs the query in a transaction that has begun.
    pub(super) async fn send(
        &self,
        pooled: &PooledConnection,
        values: InlineValues,
    ) -> Result<Vec<Row>, Error> {
        let statements = &pooled.statements;
        let statement = if self.scan.reverse {
            &statements.page_descending
        } else {
            &statements.page_ascending
        };

        let from: &str = &self.bounds.from;
        let below: &str = &self.bounds.below;
        let row_limit = rows::bigint(self.row_limit as u64);
        let value_max = match values {
            InlineValues::None => NO_INLINE_VALUES,
            InlineValues::UpTo(bytes) => rows::bigint(bytes),
        };
        let time_max = rows::micros(self.time_max);

        pooled.query(statement, &[&from, &below, &row_limit, &value_max, &time_max]).await
    }

    /// Begins the snapshot of a page and queries its first headers, in one round trip.
    pub(super) async fn begin_and_send(
        &self,
        pooled: &PooledConnection,
    ) -> Result<Vec<Row>, Error> {
        // The shards of Citus share no snapshot, so their transaction only carries the settings.
        let kind =
            if pooled.is_distributed { TransactionKind::Search } else { TransactionKind::Snapshot };
        let begin = pooled.begin_transaction(kind);
        let (begun, rows) = tokio::join!(biased; begin, self.send(pooled, InlineValues::None));
        begun?;
        rows
    }

    /// Makes the query continue after `last_key`, and request more rows.
    pub(super) fn advance_past(&mut self, last_key: Option<&Key>) {
        // Matching keys may follow a long run of keys that the filter skips.
        self.row_limit = if self.scan.filter.is_some() {
            (self.row_limit * ROWS_GROWTH).min(PAGE_ENTRIES_MAX)
        } else {
            PAGE_ENTRIES_MAX
        };
        self.bounds.advance_past(last_key, self.scan.reverse);
    }
}

/// Returns the maximum number of entries in a page of `scan`.
pub(super) fn entries_max(scan: &RangeQuery) -> usize {
    scan.limit.clamp(1, PAGE_ENTRIES_MAX)
}
