//! The expiry sweeper, which every node runs. It reclaims the rows that have expired, and prunes
//! old idempotency records.
//!
//! To *reclaim* an expired entry, the sweeper turns it into a tombstone with the same revision. A
//! tombstone has an expiry time too, and is then deleted. A row that is written concurrently is
//! left unchanged.
//!
//! A round starts about once a second. It continues without a pause while there is a backlog,
//! because the sweeper must keep up with the fastest writer.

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
use kvstore_types::Timestamp;
use tokio_postgres::types::ToSql;

use super::{
    gauges::{GaugeShare, SweepGauges},
    idempotency_pruner::IdempotencyPruner,
};
use crate::database::{
    background::PeriodicJob,
    limits::{RECLAIM_CONNECTIONS_MAX, TOMBSTONE_SECONDS},
    pool::{ConnectionPool, pooling_mode::TransactionKind, retried},
    rows::{self, CLOCK_MICROS, bigint},
    store_clock::PostgresStoreClock,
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

pub(crate) struct Sweeper {
    pool: Arc<ConnectionPool>,
    /// The pool for `kv_meta`, which differs from `pool` if that leads to a shard.
    main_pool: Arc<ConnectionPool>,
    gauges: GaugeShare,
    clock: Arc<PostgresStoreClock>,
    idempotency_records: IdempotencyPruner,
    rounds_until_size_check: u32,
    /// The expiry time at which the next search starts. Starting there skips the index entries of
    /// reclaimed rows. Vacuum cannot remove those entries while a long transaction such as
    /// `pg_dump` is open.
    search_from: i64,
}

impl PeriodicJob for Sweeper {
    const NAME: &str = "reclaim expired entries";

    async fn run_round(&mut self) -> Result<(), StoreError> {
        let mut started_at = self.begin_round();
        while self.sweep().await? == Backlog::MayRemain {
            // A long backlog counts as several rounds, so that the periodic work still happens.
            if started_at.elapsed() >= Duration::from_millis(RECLAIM_INTERVAL_MS) {
                started_at = self.begin_round();
            }
        }
        Ok(())
    }
}

impl Sweeper {
    pub(crate) fn new(
        pool: &Arc<ConnectionPool>,
        main_pool: &Arc<ConnectionPool>,
        clock: &Arc<PostgresStoreClock>,
        gauges: &Arc<SweepGauges>,
        idempotency_bytes: u64,
    ) -> Self {
        Self {
            pool: Arc::clone(pool),
            main_pool: Arc::clone(main_pool),
            gauges: GaugeShare::new(gauges),
            clock: Arc::clone(clock),
            idempotency_records: IdempotencyPruner::new(idempotency_bytes),
            rounds_until_size_check: 0,
            search_from: i64::MIN,
        }
    }

    /// Closes idle connections and counts down to the next size check and the next full search.
    /// This runs about once a second, even during a backlog. Returns the start time of the round.
    fn begin_round(&mut self) -> Instant {
        self.pool.trim();
        self.rounds_until_size_check = self.rounds_until_size_check.saturating_sub(1);
        // The countdown to the size check also times the more frequent full searches.
        if self.rounds_until_size_check.is_multiple_of(ROUNDS_PER_FULL_SEARCH) {
            self.search_from = i64::MIN;
        }
        Instant::now()
    }

    /// Does a bounded amount of work.
    async fn sweep(&mut self) -> Result<Backlog, StoreError> {
        let clock_row = self.clock.query(&self.pool).await?;
        let now = self.clock.read(&clock_row, CLOCK_MICROS)?;

        let oldest_expiry = self.oldest_expiry(now.at).await?;
        let span = ExpiredSpan { oldest: oldest_expiry.unwrap_or(now.at), now: now.at };
        self.search_from = span.oldest.as_micros().saturating_sub(SEARCH_OVERLAP_MICROS);

        self.gauges.publish_lag(span.lag());
        if self.pool.availability().is_read_only() {
            return Ok(Backlog::Empty);
        }

        let row_backlog = match oldest_expiry {
            Some(_) => self.reclaim_rows(span).await?,
            None => Backlog::Empty,
        };

        if self.rounds_until_size_check == 0 {
            // Reset the counter first, so that a failing query is not repeated in every round.
            self.rounds_until_size_check = ROUNDS_PER_SIZE_CHECK;
            let record_bytes = self.idempotency_records.check_size(&self.pool).await?;
            self.gauges.publish_record_bytes(record_bytes);
        }
        let record_backlog = self.idempotency_records.prune(&self.pool, now.at).await?;

        Ok(if row_backlog == Backlog::Empty { record_backlog } else { Backlog::MayRemain })
    }

    /// Returns the first expiry time from `search_from` on, if it has passed.
    async fn oldest_expiry(&self, now: Timestamp) -> Result<Option<Timestamp>, StoreError> {
        let row = retried!(self.pool, pooled => pooled.with_session_settings(
            TransactionKind::Snapshot,
            pooled.query_opt(&pooled.statements.first_expiry, &[&self.search_from]),
        ))?;
        let Some(row) = row else { return Ok(None) };

        let first_expiry = Timestamp::from_micros(rows::column(&row, 0)?);
        Ok((first_expiry <= now).then_some(first_expiry))
    }

    /// Reclaims some of the rows that have expired.
    async fn reclaim_rows(&self, span: ExpiredSpan) -> Result<Backlog, StoreError> {
        // Record that the table has held rows before removing any, so that a restore can tell an
        // emptied store from a new one.
        retried!(self.main_pool, pooled => pooled.with_session_settings(
            TransactionKind::Write,
            pooled.execute(&pooled.statements.mark_reclaimed, &[]),
        ))?;

        let backlog = self.reclaim_once(span).await?;
        // A table that Citus has distributed uses only one connection.
        if backlog == Backlog::Empty || self.pool.features().is_distributed() {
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
        let reclaimed = if self.pool.features().is_distributed() {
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

        let row = retried!(self.pool, pooled => pooled.with_session_settings(
            TransactionKind::Search,
            pooled.query_one(&pooled.statements.reclaim, &parameters),
        ))?;
        Ok(Reclaimed { rows: rows::count(&row, 0)?, entries: rows::count(&row, 1)? })
    }

    /// Citus cannot lock rows in several shards with a SELECT. The rows are therefore read without
    /// locks, and each change is conditional on the revision that was read.
    async fn reclaim_distributed(&self, now: Timestamp) -> Result<Reclaimed, StoreError> {
        let limit = bigint(RECLAIM_ITEMS_MAX as u64);
        let found = retried!(self.pool, pooled => pooled.with_session_settings(
            TransactionKind::Snapshot,
            pooled.query(&pooled.statements.expired_rows, &[&now.as_micros(), &limit]),
        ))?;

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
            retried!(self.pool, pooled => pooled.with_session_settings(
                TransactionKind::Search,
                pooled.execute(&pooled.statements.write_tombstones, &[&keys, &revisions, &until]),
            ))?;
        }

        if !tombstones.is_empty() {
            let (keys, revisions): (Vec<_>, Vec<_>) = tombstones.into_iter().unzip();
            retried!(self.pool, pooled => pooled.with_session_settings(
                TransactionKind::Search,
                pooled.execute(&pooled.statements.remove, &[&keys, &revisions, &now.as_micros()]),
            ))?;
        }

        Ok(Reclaimed { rows: found.len(), entries: expired.len() })
    }
}

/// The expiry times of the rows to reclaim.
#[derive(Clone, Copy)]
struct ExpiredSpan {
    oldest: Timestamp,
    now: Timestamp,
}

impl ExpiredSpan {
    /// Returns how long the oldest row has been waiting to be reclaimed.
    const fn lag(self) -> Duration {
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

fn tombstone_expiry(now: Timestamp) -> i64 {
    now.plus_seconds(TOMBSTONE_SECONDS).as_micros()
}
