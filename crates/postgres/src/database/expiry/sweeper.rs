//! The expiry sweeper, which every node runs. It finds the rows that have expired, has `reclaim.rs`
//! remove them, and prunes old idempotency records. It also monitors the database's clock, which it
//! reads anyway.
//!
//! A *round* starts about once a second. It continues without a pause while there is a backlog,
//! because the sweeper must keep up with the fastest writer.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_storage::{StoreError, limits::RECLAIM_INTERVAL_MS, metrics};
use kvstore_types::Timestamp;

use super::{
    clock_monitor::ClockMonitor,
    idempotency_pruner::IdempotencyPruner,
    reclaim::{Backlog, ExpiredSpan},
};
use crate::database::{
    background::PeriodicJob,
    pool::retried,
    rows::{self, CLOCK_MICROS},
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

pub(crate) struct Sweeper {
    shared: Arc<PostgresState>,
    clock: ClockMonitor,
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
    pub(crate) fn new(shared: &Arc<PostgresState>, idempotency_bytes: u64) -> Self {
        Self {
            shared: Arc::clone(shared),
            clock: ClockMonitor::default(),
            idempotency_records: IdempotencyPruner::new(idempotency_bytes),
            rounds_until_size_check: 0,
            search_from: i64::MIN,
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

    /// Does a bounded amount of work.
    async fn sweep(&mut self) -> Result<Backlog, StoreError> {
        let clock = self.shared.read_clock().await?;
        let now = self.shared.time.read(&clock, CLOCK_MICROS)?;
        // `saved` is a time that is stored in the database. Entries that had expired by then stay
        // expired, even if the database's clock is set back.
        self.clock.observe(rows::column(&clock, CLOCK_MICROS)?, now.saved);

        let oldest_expiry = self.oldest_expiry(now.at).await?;
        let span = ExpiredSpan { oldest: oldest_expiry.unwrap_or(now.at), now: now.at };
        self.search_from = span.oldest.as_micros().saturating_sub(SEARCH_OVERLAP_MICROS);

        metrics::publish(vec![("reclaim_lag_seconds", span.lag().as_secs_f64())]);
        if self.shared.pool.availability().is_read_only() {
            return Ok(Backlog::Empty);
        }

        let row_backlog = match oldest_expiry {
            Some(_) => self.shared.reclaim_rows(span).await?,
            None => Backlog::Empty,
        };

        if self.rounds_until_size_check == 0 {
            // Reset the counter first, so that a failing query is not repeated in every round.
            self.rounds_until_size_check = ROUNDS_PER_SIZE_CHECK;
            self.idempotency_records.check_size(&self.shared).await?;
        }
        let record_backlog = self.idempotency_records.prune(&self.shared, now.at).await?;

        Ok(if row_backlog == Backlog::Empty { record_backlog } else { Backlog::MayRemain })
    }

    /// Returns the first expiry time from `search_from` on, if it has passed.
    async fn oldest_expiry(&self, now: Timestamp) -> Result<Option<Timestamp>, StoreError> {
        let row = retried!(self.shared, pooled => pooled.query_one(&pooled.statements.first_expiry, &[&self.search_from]))?;
        let first_expiry = rows::column::<Option<i64>>(&row, 0)?.map(Timestamp::from_micros);
        Ok(first_expiry.filter(|at| *at <= now))
    }
}
