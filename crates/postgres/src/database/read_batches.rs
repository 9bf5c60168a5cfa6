//! Combines concurrent single-key reads into one statement, because the cost of a read is mostly
//! per statement and not per row.
//!
//! If no statement is in flight, a read is sent immediately. Otherwise reads accumulate, and the
//! next task that finishes its statement picks them up. A statement is always sent after its reads
//! arrived, so each read sees all writes that were acknowledged before it (C4).

use std::{convert::identity, sync::Arc, time::Duration};

use futures_util::future::join_all;
use kvstore_storage::{
    RejectionReason, StoreError, ValueReservation, limits::READ_WAIT_MS_MAX, reserve_for_entry,
};
use kvstore_types::{Entry, Key, Projection};
use tokio::{sync::oneshot, time::timeout};

use super::{
    error::QueryError,
    limits::DATABASE_SMALL_VALUE_BYTES,
    pool::retried,
    read_queue::{BatchedRead, ReadWaiter},
    rows::{self, AFTER_HEADER, bigint},
    shared::PostgresState,
    visibility::{RowVisibility, visibility_of},
};

/// Reads one key, combining the read with any concurrent ones.
pub(super) async fn read(
    shared: &Arc<PostgresState>,
    key: &Key,
    projection: Projection,
) -> Result<Option<Entry>, StoreError> {
    let (reply, result) = oneshot::channel();
    if shared.reads.add(ReadWaiter { key: key.clone(), projection, reply })? {
        tokio::spawn(run(ReadTaskGuard { shared: Arc::clone(shared), is_finished: false }));
    }
    let task_exited =
        |_| RejectionReason::StoreFailed.caused_by("the read task exited unexpectedly");
    // Each statement has its own timeout, but a queued read may have to wait for several
    // statements.
    let result = timeout(Duration::from_millis(READ_WAIT_MS_MAX), result).await;
    let result = result.map_err(|_| {
        RejectionReason::DatabaseUnavailable.caused_by("the database did not respond in time")
    })?;
    match result.map_err(task_exited)?? {
        BatchedRead::Read(entry) if projection == Projection::Header => Ok(entry),
        BatchedRead::ReadIndividually { .. } if projection == Projection::Header => {
            shared.read(key, projection).await
        }
        BatchedRead::Read(entry) => {
            Ok(entry.map(|entry| reserve_for_entry(&shared.budget, entry)).transpose()?)
        }
        BatchedRead::ReadIndividually { value_len } => {
            let reservation = ValueReservation::reserve(&shared.budget, key, value_len)?;
            let entry = shared.read(key, Projection::Full).await?;
            Ok(entry.map(|entry| Entry {
                value: entry.value.map(|value| reservation.attach(value)),
                ..entry
            }))
        }
    }
}

/// Represents a running read task. If the task panics, dropping this guard prevents queued reads
/// from waiting forever.
struct ReadTaskGuard {
    shared: Arc<PostgresState>,
    is_finished: bool,
}

impl Drop for ReadTaskGuard {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        self.shared.reads.fail();
    }
}

/// Serves queued reads until the queue is empty.
async fn run(mut guard: ReadTaskGuard) {
    while !guard.is_finished {
        let group = guard.shared.reads.take();
        guard.shared.read_group(group).await;
        guard.is_finished = !guard.shared.reads.should_continue();
    }
}

impl PostgresState {
    async fn read_group(&self, group: Vec<ReadWaiter>) {
        match self.query_group(&group).await {
            Ok(results) => {
                for (waiter, result) in group.into_iter().zip(results) {
                    // The caller may have stopped waiting.
                    let _ = waiter.reply.send(result);
                }
            }
            Err(error)
                if group.len() > 1 && error.may_spare_some_keys(self.pool.is_distributed()) =>
            {
                let reads = group.into_iter().map(|waiter| self.read_group(vec![waiter]));
                Box::pin(join_all(reads)).await;
            }
            Err(error) => {
                let error = error.into_store_error();
                for waiter in group {
                    let _ = waiter.reply.send(Err(error.clone()));
                }
            }
        }
    }

    async fn query_group(
        &self,
        group: &[ReadWaiter],
    ) -> Result<Vec<Result<BatchedRead, StoreError>>, QueryError> {
        let names: Vec<_> = group.iter().map(|waiter| waiter.key.as_str()).collect();
        let needs_values = group.iter().any(|waiter| waiter.projection == Projection::Full);
        let max = if needs_values { bigint(DATABASE_SMALL_VALUE_BYTES) } else { -1 };
        let rows = retried!(self, pooled => pooled.query(&pooled.statements.read_small, &[&names, &max]), identity)?;
        let mut found = foldhash::HashMap::default();
        for row in &rows {
            found.insert(rows::column::<&str>(row, 0)?, row);
        }
        let result_for = |ReadWaiter { key, projection, .. }: &ReadWaiter| {
            let Some(row) = found.get(key.as_str()) else { return Ok(BatchedRead::Read(None)) };
            let stored = rows::stored(row)?;
            match visibility_of(&stored, self.time.at(rows::column(row, AFTER_HEADER)?)) {
                RowVisibility::Missing => Ok(BatchedRead::Read(None)),
                RowVisibility::Live
                    if *projection == Projection::Header
                        && !rows::needs_value(row, &stored.header)? =>
                {
                    Ok(BatchedRead::Read(Some(rows::entry(row, key.clone(), stored.header, None)?)))
                }
                RowVisibility::Live
                    if *projection == Projection::Full
                        && stored.header.value_len <= DATABASE_SMALL_VALUE_BYTES =>
                {
                    let value = rows::value(row, AFTER_HEADER + 1, &stored.header)?;
                    Ok(BatchedRead::Read(Some(rows::entry(
                        row,
                        rows::key(row)?,
                        stored.header,
                        Some(value),
                    )?)))
                }
                RowVisibility::Live | RowVisibility::JustExpired => {
                    Ok(BatchedRead::ReadIndividually { value_len: stored.header.value_len })
                }
            }
        };
        Ok(group.iter().map(result_for).collect())
    }
}
