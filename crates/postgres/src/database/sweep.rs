//! The expiry sweeper. It turns expired entries into tombstones, and removes old tombstones and
//! idempotency records.
//!
//! Every node may sweep. Each change is conditional on the revision that was read, so a row that is
//! written concurrently is left unchanged. The sweeper also monitors the database's clock, which it
//! reads in every round anyway.

use std::{sync::Arc, time::Duration};

use kvstore_storage::{StoreError, limits::RECLAIM_ITEMS_MAX, metrics};
use kvstore_types::{Timestamp, limits::IDEMPOTENCY_KEPT_SECONDS};
use tokio::task::JoinHandle;

use super::{
    clock_watch::ClockMonitor, limits::TOMBSTONE_SECONDS, pool::retried, rows,
    shared::PostgresState,
};

/// Computing the total size of the idempotency records reads all of them, so it is done only once
/// in this many rounds, which is every ten minutes.
const ROUNDS_PER_SIZE_CHECK: u32 = 600;

/// The state that is kept between sweeps.
pub(super) struct SweepState {
    clock: ClockMonitor,
    idempotency_bytes: u64,
    rounds_until_size_check: u32,
    /// Idempotency records with this timestamp or an earlier one must be removed to stay within the
    /// size limit.
    size_cutoff: i64,
}

impl SweepState {
    pub(super) fn new(idempotency_bytes: u64) -> Self {
        Self {
            clock: ClockMonitor::default(),
            idempotency_bytes,
            rounds_until_size_check: 0,
            size_cutoff: i64::MIN,
        }
    }
}

/// A handle to the sweeper task. Dropping it stops the task.
pub(super) struct ExpirySweepTask(Option<JoinHandle<()>>);

impl ExpirySweepTask {
    pub(super) fn start(
        shared: &Arc<PostgresState>,
        every: Option<Duration>,
        mut state: SweepState,
    ) -> Self {
        let shared = Arc::downgrade(shared);
        Self(every.map(|every| {
            tokio::spawn(async move {
                let mut ticks = tokio::time::interval(every);
                ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
                loop {
                    ticks.tick().await;
                    let Some(shared) = shared.upgrade() else { return };
                    match shared.sweep(&mut state).await {
                        Ok(reclaimed) => metrics::record_reclaimed(reclaimed),
                        // The next round tries again. Requests already report an unavailable
                        // database.
                        Err(error) => tracing::debug!(%error, "failed to reclaim expired entries"),
                    }
                }
            })
        }))
    }

    pub(super) fn stop(&self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}

impl Drop for ExpirySweepTask {
    fn drop(&mut self) {
        self.stop();
    }
}

impl PostgresState {
    /// Runs one bounded sweep and returns the number of reclaimed entries.
    async fn sweep(&self, state: &mut SweepState) -> Result<usize, StoreError> {
        self.pool.trim();
        let clock = retried!(self, lease => lease.query_one(&lease.statements.clock, &[]))?;
        let now = self.time.read(&clock, 0)?;
        state.clock.observe(rows::column(&clock, 0)?, now.saved);
        let now = now.at;
        self.record_writable(&clock)?;
        if self.pool.availability().is_read_only() {
            return Ok(0);
        }
        let limit = rows::bigint(RECLAIM_ITEMS_MAX as u64);
        let due = retried!(self, lease => lease.query(&lease.statements.expired_rows, &[&now.as_micros(), &limit]))?;
        let (mut expired, mut tombstones) = (Vec::new(), Vec::new());
        for row in &due {
            let key_and_revision = (rows::column::<&str>(row, 0)?, rows::column::<i64>(row, 1)?);
            if rows::column(row, 2)? {
                tombstones.push(key_and_revision)
            } else {
                expired.push(key_and_revision)
            }
        }
        // Use the same lock order as writers.
        expired.sort_unstable();
        tombstones.sort_unstable();
        if !expired.is_empty() {
            let (keys, revisions): (Vec<_>, Vec<_>) = expired.iter().copied().unzip();
            let until = now.plus_seconds(TOMBSTONE_SECONDS).as_micros();
            retried!(self, lease => lease.with_timeouts(lease.execute(&lease.statements.write_tombstones, &[&keys, &revisions, &until])))?;
        }
        if !tombstones.is_empty() {
            let (keys, revisions): (Vec<_>, Vec<_>) = tombstones.into_iter().unzip();
            retried!(self, lease => lease.with_timeouts(lease.execute(&lease.statements.remove, &[&keys, &revisions, &now.as_micros()])))?;
        }
        self.prune_idempotency_records(now, state).await?;
        Ok(expired.len())
    }

    /// Removes idempotency records that have expired or exceed the size limit.
    async fn prune_idempotency_records(
        &self,
        now: Timestamp,
        state: &mut SweepState,
    ) -> Result<(), StoreError> {
        if state.rounds_until_size_check == 0 {
            // Reset the counter first, so that a failing query is not repeated in every round.
            state.rounds_until_size_check = ROUNDS_PER_SIZE_CHECK;
            let size_limit = rows::bigint(state.idempotency_bytes);
            let row = retried!(self, lease => lease.query_one(&lease.statements.idempotency_cutoff, &[&size_limit]))?;
            state.size_cutoff = rows::column::<Option<i64>>(&row, 0)?.unwrap_or(i64::MIN);
        }
        state.rounds_until_size_check -= 1;
        let cutoff = now
            .as_micros()
            .saturating_sub(rows::bigint(IDEMPOTENCY_KEPT_SECONDS * 1_000_000))
            .max(state.size_cutoff);
        let limit = rows::bigint(RECLAIM_ITEMS_MAX as u64);
        retried!(self, lease => lease.with_timeouts(lease.execute(&lease.statements.remove_idempotency, &[&cutoff, &limit]))).map(drop)
    }
}
