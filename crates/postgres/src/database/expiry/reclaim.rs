//! The statements with which `sweep.rs` *reclaims* rows. An expired entry becomes a *tombstone*, which
//! is a row without a value that preserves its key's revision. A tombstone has an expiry time too,
//! and is then deleted. A row that is written concurrently is left unchanged.
//!
//! `retried!` runs a statement on a pooled connection and repeats it after a broken connection.

use std::time::Duration;

use futures_util::future::join_all;
use kvstore_storage::{StoreError, limits::RECLAIM_ITEMS_MAX, metrics};
use kvstore_types::Timestamp;
use tokio_postgres::types::ToSql;

use crate::database::{
    limits::{RECLAIM_CONNECTIONS_MAX, TOMBSTONE_SECONDS},
    pool::{pooling_mode::TransactionKind, retried},
    rows::{self, bigint},
    shared::PostgresState,
};

/// How many statements each connection runs before the sweeper measures its lag again.
const STATEMENTS_PER_CONNECTION: usize = 4;

/// The expiry times of the rows to reclaim.
#[derive(Clone, Copy)]
pub(super) struct ExpiredSpan {
    pub(crate) oldest: Timestamp,
    pub(crate) now: Timestamp,
}

impl ExpiredSpan {
    /// Returns how long the oldest row has been waiting to be reclaimed.
    pub(super) const fn lag(self) -> Duration {
        Duration::from_micros(self.now.as_micros().abs_diff(self.oldest.as_micros()))
    }
}

/// Whether a bounded amount of work has left any behind.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Backlog {
    Empty,
    MayRemain,
}

/// The result of one statement that reclaims rows.
struct Reclaimed {
    /// The number of entries and tombstones that had expired.
    rows: usize,
    /// The number of those rows that were entries.
    entries: usize,
}

impl PostgresState {
    /// Reclaims some of the rows that have expired.
    pub(super) async fn reclaim_rows(&self, span: ExpiredSpan) -> Result<Backlog, StoreError> {
        // Record that the table has held rows before removing any, so that a restore can tell an
        // emptied store from a new one.
        retried!(self, pooled => pooled.with_timeouts(pooled.execute(&pooled.statements.mark_reclaimed, &[])))?;

        let backlog = self.reclaim_once(span).await?;
        // A table that Citus has distributed uses only one connection.
        if backlog == Backlog::Empty || self.pool.is_distributed() {
            return Ok(backlog);
        }

        // The sweeper competes with the writers for the database's CPU, so it uses one connection
        // for each second of its lag.
        let connections_max = RECLAIM_CONNECTIONS_MAX.min(self.pool.capacity() / 2).max(1);
        let lag_seconds = usize::try_from(span.lag().as_secs()).unwrap_or(usize::MAX);
        let runs =
            (0..lag_seconds.clamp(1, connections_max)).map(|_| self.reclaim_repeatedly(span));

        // The connections share one backlog, so it is gone as soon as any of them runs out of rows.
        let mut backlog = Backlog::MayRemain;
        for result in join_all(runs).await {
            if result? == Backlog::Empty {
                backlog = Backlog::Empty;
            }
        }
        Ok(backlog)
    }

    /// Does the work of one connection.
    async fn reclaim_repeatedly(&self, span: ExpiredSpan) -> Result<Backlog, StoreError> {
        for _ in 0..STATEMENTS_PER_CONNECTION {
            if self.reclaim_once(span).await? == Backlog::Empty {
                return Ok(Backlog::Empty);
            }
        }
        Ok(Backlog::MayRemain)
    }

    /// Reclaims up to `RECLAIM_ITEMS_MAX` rows.
    async fn reclaim_once(&self, span: ExpiredSpan) -> Result<Backlog, StoreError> {
        let reclaimed = if self.pool.is_distributed() {
            self.reclaim_distributed(span.now).await?
        } else {
            self.reclaim_skipping_locked(span).await?
        };

        metrics::record_reclaimed(reclaimed.entries);
        Ok(if reclaimed.rows == RECLAIM_ITEMS_MAX { Backlog::MayRemain } else { Backlog::Empty })
    }

    /// Reclaims rows with one statement, which skips the rows that other sessions have locked.
    async fn reclaim_skipping_locked(&self, span: ExpiredSpan) -> Result<Reclaimed, StoreError> {
        let limit = bigint(RECLAIM_ITEMS_MAX as u64);
        let tombstones_until = tombstone_expiry(span.now);
        let parameters: [&(dyn ToSql + Sync); 4] =
            [&span.now.as_micros(), &limit, &tombstones_until, &span.oldest.as_micros()];

        let row = retried!(self, pooled => pooled.with_index_scans(
            TransactionKind::Write,
            pooled.query_one(&pooled.statements.reclaim, &parameters),
        ))?;
        Ok(Reclaimed { rows: rows::count(&row, 0)?, entries: rows::count(&row, 1)? })
    }

    /// Citus cannot lock rows in several shards with a SELECT. The rows are therefore read without
    /// locks, and each change is conditional on the revision that was read.
    async fn reclaim_distributed(&self, now: Timestamp) -> Result<Reclaimed, StoreError> {
        let limit = bigint(RECLAIM_ITEMS_MAX as u64);
        let found = retried!(self, pooled => pooled.query(&pooled.statements.expired_rows, &[&now.as_micros(), &limit]))?;

        let mut expired = Vec::new();
        let mut tombstones = Vec::new();
        for row in &found {
            let key_and_revision = (rows::column::<&str>(row, 0)?, rows::column::<i64>(row, 1)?);
            let is_tombstone: bool = rows::column(row, 2)?;
            if is_tombstone {
                tombstones.push(key_and_revision);
            } else {
                expired.push(key_and_revision);
            }
        }

        // Use the same lock order as writers.
        expired.sort_unstable();
        tombstones.sort_unstable();

        if !expired.is_empty() {
            let (keys, revisions): (Vec<_>, Vec<_>) = expired.iter().copied().unzip();
            let until = tombstone_expiry(now);
            retried!(self, pooled => pooled.with_timeouts(pooled.execute(&pooled.statements.write_tombstones, &[&keys, &revisions, &until])))?;
        }

        if !tombstones.is_empty() {
            let (keys, revisions): (Vec<_>, Vec<_>) = tombstones.into_iter().unzip();
            retried!(self, pooled => pooled.with_timeouts(pooled.execute(&pooled.statements.remove, &[&keys, &revisions, &now.as_micros()])))?;
        }

        Ok(Reclaimed { rows: found.len(), entries: expired.len() })
    }
}

fn tombstone_expiry(now: Timestamp) -> i64 {
    now.plus_seconds(TOMBSTONE_SECONDS).as_micros()
}
