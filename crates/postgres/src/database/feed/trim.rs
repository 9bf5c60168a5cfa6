//! Deletes the commits that exceed the retention limits. Every node trims the log.
//!
//! Each round first calls `kv_advance()`, because only numbered commits can be trimmed. This also
//! prevents a backlog of unnumbered commits while there are no readers.

use std::{sync::Arc, time::Duration};

use kvstore_storage::{StoreError, metrics};
use tokio_postgres::types::ToSql;

use super::{reader::ChangeFeed, tail::LogTail};
use crate::database::{
    background::PeriodicJob,
    config::FeedRetention,
    limits::{FEED_STATEMENT_COMMITS_MAX, FEED_TRIM_BYTES_MAX},
    pool::{ConnectionPool, pooling_mode::TransactionKind, retried},
    rows::{self, bigint, micros},
};

/// Once in this many rounds, the log is checked from its beginning. This happens even if the log
/// has not grown, because its commits may have exceeded the age limit.
const ROUNDS_PER_FULL_CHECK: u32 = 15;

/// The columns of `feed_trim.sql`.
const FIRST_KEPT: usize = 0;
const HAS_MORE: usize = 1;

pub(in crate::database) struct FeedTrimmer {
    pool: Arc<ConnectionPool>,
    tail: Arc<LogTail>,
    retention: FeedRetention,
    rounds: u32,
    /// The position of the end of the log when it was last trimmed, or 0 if that trim did not
    /// finish.
    trimmed_end: u64,
    /// The first position that was kept. The next trim starts there, so that it does not scan the
    /// index entries of deleted rows. Vacuum cannot remove those while a long transaction is open.
    first_kept: i64,
}

impl FeedTrimmer {
    pub(in crate::database) fn new(
        pool: &Arc<ConnectionPool>,
        feed: &ChangeFeed,
        retention: FeedRetention,
    ) -> Self {
        let pool = Arc::clone(pool);
        let tail = Arc::clone(&feed.tail);
        Self { pool, tail, retention, rounds: 0, trimmed_end: 0, first_kept: 0 }
    }

    /// Deletes some of the oldest commits, and returns whether more must be deleted.
    async fn trim(&mut self) -> Result<bool, StoreError> {
        let age = micros(self.retention.age);
        let bytes = bigint(self.retention.bytes);
        let commits_max = bigint(FEED_STATEMENT_COMMITS_MAX);
        let bytes_max = bigint(FEED_TRIM_BYTES_MAX);
        let parameters: [&(dyn ToSql + Sync); 5] =
            [&self.first_kept, &age, &bytes, &commits_max, &bytes_max];

        let row = retried!(self.pool, pooled => pooled.with_session_settings(
            TransactionKind::Search,
            pooled.query_opt(&pooled.statements.feed_trim, &parameters),
        ))?;
        let Some(row) = row else { return Ok(false) };

        self.first_kept = rows::column(&row, FIRST_KEPT)?;
        rows::column(&row, HAS_MORE)
    }

    async fn publish_age(&self) -> Result<(), StoreError> {
        let row = retried!(self.pool, pooled => pooled.with_session_settings(
            TransactionKind::Snapshot,
            pooled.query_opt(&pooled.statements.feed_age, &[]),
        ))?;
        let micros: i64 = row.map_or(Ok(0), |row| rows::column(&row, 0))?;

        let age = Duration::from_micros(micros.max(0).unsigned_abs());
        metrics::publish(vec![("changes_kept_seconds", age.as_secs_f64())]);
        Ok(())
    }
}

impl PeriodicJob for FeedTrimmer {
    const NAME: &str = "trim the change log";

    async fn run_round(&mut self) -> Result<(), StoreError> {
        let end = match self.tail.end().await {
            Ok(log_end) => log_end.id.position,
            // The change feed is off.
            Err(StoreError::NotSupported(_)) => return Ok(()),
            Err(error) => return Err(error),
        };

        let is_full_check = self.rounds.is_multiple_of(ROUNDS_PER_FULL_CHECK);
        self.rounds = self.rounds.wrapping_add(1);
        if is_full_check {
            // After a failover or the start of a new history, the log may contain positions below
            // `first_kept`.
            self.first_kept = 0;
            self.publish_age().await?;
        }

        let is_due = is_full_check || end != self.trimmed_end;
        if is_due && !self.pool.availability().is_read_only() {
            // After a failure, the next round tries again even if the log has not grown.
            self.trimmed_end = 0;
            let mut has_more = true;
            while has_more {
                has_more = self.trim().await?;
            }
            self.trimmed_end = end;
        }

        Ok(())
    }
}
