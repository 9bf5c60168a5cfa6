//! Removes the idempotency records that are too old or exceed the size limit, for `sweeper.rs`.

use std::time::Duration;

use kvstore_storage::{
    StoreError, early_evictions,
    limits::{IDEMPOTENCY_KEPT_SECONDS_MIN, RECLAIM_ITEMS_MAX},
};
use kvstore_types::{Timestamp, limits::IDEMPOTENCY_KEPT_SECONDS};

use super::sweeper::Backlog;
use crate::database::{
    pool::{ConnectionPool, pooling_mode::TransactionKind, retried},
    rows::{self, bigint, micros},
};

const REMOVED_MAX: u64 = RECLAIM_ITEMS_MAX as u64;

pub(super) struct IdempotencyPruner {
    bytes_max: u64,
    /// Records with this timestamp or an earlier one must be removed to stay within `bytes_max`.
    size_cutoff: i64,
}

impl IdempotencyPruner {
    pub(super) const fn new(bytes_max: u64) -> Self {
        Self { bytes_max, size_cutoff: i64::MIN }
    }

    /// Finds the records that exceed the size limit. This reads all records, and returns their size.
    pub(super) async fn check_size(&mut self, pool: &ConnectionPool) -> Result<u64, StoreError> {
        let bytes_max = bigint(self.bytes_max);
        let row = retried!(pool, pooled => pooled.with_any_plan(
            pooled.query_one(&pooled.statements.idempotency_cutoff, &[&bytes_max]),
        ))?;

        let newest_beyond_limit: Option<i64> = rows::column(&row, 0)?;
        self.size_cutoff = newest_beyond_limit.unwrap_or(i64::MIN);

        rows::number(&row, 1)
    }

    /// Removes a bounded number of records. Expired records go first, so that only the others are
    /// reported as dropped early.
    pub(super) async fn prune(
        &self,
        pool: &ConnectionPool,
        now: Timestamp,
    ) -> Result<Backlog, StoreError> {
        let retention = micros(Duration::from_secs(IDEMPOTENCY_KEPT_SECONDS));
        let age_cutoff = now.as_micros().saturating_sub(retention);
        if remove_until(pool, age_cutoff).await? == REMOVED_MAX {
            return Ok(Backlog::MayRemain);
        }

        // Young records stay even if they exceed the size limit, so that a retry remains safe.
        let retention_min = micros(Duration::from_secs(IDEMPOTENCY_KEPT_SECONDS_MIN));
        let size_cutoff = self.size_cutoff.min(now.as_micros().saturating_sub(retention_min));

        let is_over_limit = size_cutoff > age_cutoff;
        let evicted = if is_over_limit { remove_until(pool, size_cutoff).await? } else { 0 };
        early_evictions::count(evicted);
        if evicted > 0 {
            early_evictions::warn(Timestamp::from_micros(size_cutoff), now);
        }

        Ok(if evicted == REMOVED_MAX { Backlog::MayRemain } else { Backlog::Empty })
    }
}

/// Removes up to `REMOVED_MAX` records whose timestamp is `cutoff` or earlier, and counts them.
async fn remove_until(pool: &ConnectionPool, cutoff: i64) -> Result<u64, StoreError> {
    let limit = bigint(REMOVED_MAX);
    retried!(pool, pooled => pooled.with_session_settings(
        TransactionKind::Search,
        pooled.execute(&pooled.statements.remove_idempotency, &[&cutoff, &limit]),
    ))
}
