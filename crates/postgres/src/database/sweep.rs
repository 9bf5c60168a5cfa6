//! The expiry sweeper. It *reclaims* rows, which means that it turns expired entries into
//! tombstones and removes old tombstones. It also removes old idempotency records. It continues
//! without a pause while there is a backlog, because it must keep up with the fastest writer.
//!
//! A *tombstone* is a row without a value that preserves its key's revision. It has an expiry time
//! too, so one index finds both kinds of rows that are *due*. The sweeper's *lag* is the time since
//! the oldest due row expired. A *round* starts about once a second, and repeats `sweep` until
//! nothing more is due.
//!
//! Every node may sweep, and a row that is written concurrently is left unchanged. The sweeper also
//! monitors the database's clock, which it reads in every round anyway.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use kvstore_storage::{
    StoreError,
    limits::{RECLAIM_INTERVAL_MS, RECLAIM_ITEMS_MAX},
    metrics,
};
use kvstore_types::{Timestamp, limits::IDEMPOTENCY_KEPT_SECONDS};
use tokio_postgres::types::ToSql;

use super::{
    background::PeriodicJob,
    clock_watch::ClockMonitor,
    limits::{RECLAIM_CONNECTIONS_MAX, TOMBSTONE_SECONDS},
    pool::retried,
    pooling::TransactionKind,
    rows::{self, CLOCK_MICROS, bigint, micros},
    shared::PostgresState,
};

/// Computing the total size of the idempotency records reads all of them, so it is done only once
/// in this many rounds, which is every ten minutes.
const ROUNDS_PER_SIZE_CHECK: u32 = 600;
/// The sweeper searches the whole expiry index once in this many rounds. That finds the rows that
/// were committed long after they had expired.
const ROUNDS_PER_FULL_SEARCH: u32 = 10;
/// Each search starts this long before the earliest expiry time that the previous search found. A
/// row can be committed after its expiry time, so the previous search may not have seen it.
const SEARCH_OVERLAP_MICROS: i64 = 500_000;
/// How many statements each connection runs before the sweeper measures its lag again.
const STATEMENTS_PER_CONNECTION: usize = 4;

pub(super) struct Sweeper {
    shared: Arc<PostgresState>,
    clock: ClockMonitor,
    idempotency_bytes: u64,
    rounds_until_size_check: u32,
    /// The expiry time at which the next search starts. Starting there skips the index entries of
    /// reclaimed rows. Vacuum cannot remove those entries while a long transaction such as
    /// `pg_dump` is open.
    search_from: i64,
    /// Idempotency records with this timestamp or an earlier one must be removed to stay within the
    /// size limit.
    size_cutoff: i64,
}

/// The result of one statement that reclaims rows.
struct Reclaimed {
    /// The number of rows that were due, including tombstones.
    rows: usize,
    entries: usize,
}

impl PeriodicJob for Sweeper {
    const NAME: &str = "reclaim expired entries";

    async fn run_round(&mut self) -> Result<(), StoreError> {
        let mut started_at = self.begin_round();
        loop {
            let has_more = self.sweep().await?;
            if !has_more {
                return Ok(());
            }

            // A long backlog counts as several rounds, so that the periodic work still happens.
            if started_at.elapsed() >= Duration::from_millis(RECLAIM_INTERVAL_MS) {
                started_at = self.begin_round();
            }
        }
    }
}

impl Sweeper {
    pub(super) fn new(shared: &Arc<PostgresState>, idempotency_bytes: u64) -> Self {
        Self {
            shared: Arc::clone(shared),
            clock: ClockMonitor::default(),
            idempotency_bytes,
            rounds_until_size_check: 0,
            search_from: i64::MIN,
            size_cutoff: i64::MIN,
        }
    }

    /// Closes idle connections and counts down to the next size check and the next full search.
    /// This runs about once a second, even during a backlog. Returns the start time of the round.
    fn begin_round(&mut self) -> Instant {
        self.shared.pool.trim();
        self.rounds_until_size_check = self.rounds_until_size_check.saturating_sub(1);
        // The countdown to the size check also times the more frequent full searches.
        if self.rounds_until_size_check.is_multiple_of(ROUNDS_PER_FULL_SEARCH) {
            self.search_from = i64::MIN;
        }
        Instant::now()
    }

    /// Does a bounded amount of work, and returns whether more is due.
    async fn sweep(&mut self) -> Result<bool, StoreError> {
        let clock = self.shared.read_clock().await?;
        let now = self.shared.time.read(&clock, CLOCK_MICROS)?;
        self.clock.observe(rows::column(&clock, CLOCK_MICROS)?, now.saved);

        let first_due = self.first_due(now.at).await?;
        let first_micros = first_due.unwrap_or(now.at).as_micros();
        self.search_from = first_micros.saturating_sub(SEARCH_OVERLAP_MICROS);

        let lag = Duration::from_micros(now.at.as_micros().abs_diff(first_micros));
        metrics::publish(vec![("reclaim_lag_seconds", lag.as_secs_f64())]);
        if self.shared.pool.availability().is_read_only() {
            return Ok(false);
        }

        let has_more_rows = match first_due {
            Some(_) => self.shared.reclaim_rows(first_micros, now.at, lag).await?,
            None => false,
        };
        let has_more_records = self.prune_idempotency_records(now.at).await?;
        Ok(has_more_rows || has_more_records)
    }

    /// Returns the first expiry time from `search_from` on, if it has passed. Here and below,
    /// `retried!` runs a statement on a pooled connection and repeats it after a broken connection.
    async fn first_due(&self, now: Timestamp) -> Result<Option<Timestamp>, StoreError> {
        let row = retried!(self.shared, pooled => pooled.query_one(&pooled.statements.first_expiry, &[&self.search_from]))?;
        let first_expiry = rows::column::<Option<i64>>(&row, 0)?.map(Timestamp::from_micros);
        Ok(first_expiry.filter(|at| *at <= now))
    }

    /// Removes idempotency records that have expired or exceed the size limit, and returns whether
    /// there may be more.
    #[expect(clippy::cast_precision_loss, reason = "the size is far below 2^53")]
    async fn prune_idempotency_records(&mut self, now: Timestamp) -> Result<bool, StoreError> {
        if self.rounds_until_size_check == 0 {
            // Reset the counter first, so that a failing query is not repeated in every round.
            self.rounds_until_size_check = ROUNDS_PER_SIZE_CHECK;

            // The row has two columns: the timestamp of the newest record beyond the size limit,
            // which is null if all records fit, and the total size of the records.
            let size_limit = bigint(self.idempotency_bytes);
            let row = retried!(self.shared, pooled => pooled.query_one(&pooled.statements.idempotency_cutoff, &[&size_limit]))?;
            self.size_cutoff = rows::column::<Option<i64>>(&row, 0)?.unwrap_or(i64::MIN);
            metrics::publish(vec![("idempotency_bytes", rows::number(&row, 1)? as f64)]);
        }

        let retention = micros(Duration::from_secs(IDEMPOTENCY_KEPT_SECONDS));
        let cutoff = now.as_micros().saturating_sub(retention).max(self.size_cutoff);

        let limit = bigint(RECLAIM_ITEMS_MAX as u64);
        let removed = retried!(self.shared, pooled => pooled.with_timeouts(pooled.execute(&pooled.statements.remove_idempotency, &[&cutoff, &limit])))?;
        Ok(bigint(removed) == limit)
    }
}

impl PostgresState {
    /// Reclaims some of the rows that expired from `first` (in microseconds) to `now`, and returns
    /// whether there may be more. A table that Citus has distributed uses one connection.
    async fn reclaim_rows(
        &self,
        first: i64,
        now: Timestamp,
        lag: Duration,
    ) -> Result<bool, StoreError> {
        // Record that the table has held rows before removing any, so that a restore can tell an
        // emptied store from a new one.
        retried!(self, pooled => pooled.with_timeouts(pooled.execute(&pooled.statements.mark_reclaimed, &[])))?;

        let has_more = self.reclaim_once(first, now).await?;
        if !has_more || self.pool.is_distributed() {
            return Ok(has_more);
        }

        // The sweeper competes with the writers for the database's CPU, so it uses one connection
        // for each second of its lag.
        let connections_max = RECLAIM_CONNECTIONS_MAX.min(self.pool.capacity() / 2).max(1);
        let connections =
            usize::try_from(lag.as_secs()).unwrap_or(usize::MAX).clamp(1, connections_max);

        let runs = (0..connections).map(|_| self.reclaim_repeatedly(first, now));

        // The connections share one backlog, so it is gone as soon as any of them runs out of rows.
        let mut all_have_more = true;
        for result in join_all(runs).await {
            all_have_more &= result?;
        }
        Ok(all_have_more)
    }

    /// Does the work of one connection, and returns whether more rows may be due.
    async fn reclaim_repeatedly(&self, first: i64, now: Timestamp) -> Result<bool, StoreError> {
        for _ in 0..STATEMENTS_PER_CONNECTION {
            let has_more = self.reclaim_once(first, now).await?;
            if !has_more {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reclaims up to `RECLAIM_ITEMS_MAX` rows, and returns whether more may be due.
    async fn reclaim_once(&self, first: i64, now: Timestamp) -> Result<bool, StoreError> {
        let reclaimed = if self.pool.is_distributed() {
            self.reclaim_distributed(now).await?
        } else {
            self.reclaim_unlocked(first, now).await?
        };

        metrics::record_reclaimed(reclaimed.entries);
        Ok(reclaimed.rows == RECLAIM_ITEMS_MAX)
    }

    /// Reclaims rows with one statement, which skips the rows that other sessions have locked.
    async fn reclaim_unlocked(&self, first: i64, now: Timestamp) -> Result<Reclaimed, StoreError> {
        let limit = bigint(RECLAIM_ITEMS_MAX as u64);
        let tombstones_until = tombstone_expiry(now);
        let parameters: [&(dyn ToSql + Sync); 4] =
            [&now.as_micros(), &limit, &tombstones_until, &first];

        let row = retried!(self, pooled => pooled.with_index_scans(
            TransactionKind::Write,
            pooled.query_one(&pooled.statements.reclaim, &parameters),
        ))?;
        let due_count = rows::count(&row, 0)?;
        let expired_count = rows::count(&row, 1)?;
        Ok(Reclaimed { rows: due_count, entries: expired_count })
    }

    /// Citus cannot lock rows in several shards with a SELECT. The rows are therefore read without
    /// locks, and each change is conditional on the revision that was read.
    async fn reclaim_distributed(&self, now: Timestamp) -> Result<Reclaimed, StoreError> {
        let limit = bigint(RECLAIM_ITEMS_MAX as u64);
        let due = retried!(self, pooled => pooled.query(&pooled.statements.expired_rows, &[&now.as_micros(), &limit]))?;

        let mut expired = Vec::new();
        let mut tombstones = Vec::new();
        for row in &due {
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

        Ok(Reclaimed { rows: due.len(), entries: expired.len() })
    }
}

fn tombstone_expiry(now: Timestamp) -> i64 {
    now.plus_seconds(TOMBSTONE_SECONDS).as_micros()
}
