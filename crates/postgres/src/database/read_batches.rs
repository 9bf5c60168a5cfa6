//! Batching of reads: single keys that arrive together are read by one statement. Most of what a read costs is its statement, not its row.
//!
//! A read that finds nobody reading goes at once, alone. While statements are under way the next reads gather, and whoever is done takes
//! all of them. Each is sent after its reads arrived, so each sees what was acknowledged before them (C4).

use std::{sync::Arc, time::Duration};

use kvstore_storage::{
    Reason, StoreError, ValueReservation, limits::READ_WAIT_MS_MAX, reserve_for_entry,
};
use kvstore_types::{Entry, Key, Projection};
use tokio::{sync::oneshot, time::timeout};

use super::{
    limits::DATABASE_SMALL_VALUE_BYTES,
    pool::retried,
    read_queue::{BatchedRead, Waiter},
    rows::{self, AFTER_HEADER, bigint},
    shared::PostgresState,
    visibility::{Visibility, visibility_of},
};

/// Reads one key, with others where there are any.
pub(super) async fn read(
    shared: &Arc<PostgresState>,
    key: &Key,
) -> Result<Option<Entry>, StoreError> {
    let (reply, result) = oneshot::channel();
    if shared.reads.add(Waiter { key: key.clone(), reply })? {
        tokio::spawn(run(ReadTaskGuard { shared: Arc::clone(shared), is_finished: false }));
    }
    let task_exited = |_| Reason::StoreFailed.caused_by("the task that read it ended");
    // Its own statement has a deadline, but those before it in the queue have theirs too.
    let result = timeout(Duration::from_millis(READ_WAIT_MS_MAX), result).await;
    let result = result.map_err(|_| {
        Reason::DatabaseUnavailable.caused_by("the database did not answer in time")
    })?;
    match result.map_err(task_exited)?? {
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

/// A statement under way. Where its task panics, those who wait must not wait for it for ever.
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

/// Reads what waits until nothing does.
async fn run(mut guard: ReadTaskGuard) {
    while !guard.is_finished {
        let group = guard.shared.reads.take();
        guard.shared.read_group(group).await;
        guard.is_finished = !guard.shared.reads.should_continue();
    }
}

impl PostgresState {
    async fn read_group(&self, group: Vec<Waiter>) {
        let names: Vec<_> = group.iter().map(|waiter| waiter.key.as_str()).collect();
        match self.query_group(&names).await {
            Ok(results) => {
                for (waiter, result) in group.into_iter().zip(results) {
                    // A caller that went away does not need its answer.
                    let _ = waiter.reply.send(result);
                }
            }
            Err(error) => {
                for waiter in group {
                    let _ = waiter.reply.send(Err(error.clone()));
                }
            }
        }
    }

    async fn query_group(
        &self,
        names: &[&str],
    ) -> Result<Vec<Result<BatchedRead, StoreError>>, StoreError> {
        let limit = bigint(DATABASE_SMALL_VALUE_BYTES);
        let rows =
            retried!(self, lease => lease.query(&lease.statements.read_small, &[&names, &limit]))?;
        let mut found = foldhash::HashMap::default();
        for row in &rows {
            found.insert(rows::column::<&str>(row, 0)?, row);
        }
        let result_for = |name: &&str| {
            let Some(row) = found.get(name) else { return Ok(BatchedRead::Read(None)) };
            let stored = rows::stored(row)?;
            match visibility_of(&stored, self.time.at(rows::column(row, AFTER_HEADER)?)) {
                Visibility::Missing => Ok(BatchedRead::Read(None)),
                Visibility::Live if stored.header.value_len <= DATABASE_SMALL_VALUE_BYTES => {
                    let value = rows::value(row, AFTER_HEADER + 1, &stored.header)?;
                    Ok(BatchedRead::Read(Some(rows::entry(
                        row,
                        rows::key(row)?,
                        stored.header,
                        Some(value),
                    )?)))
                }
                Visibility::Live | Visibility::JustExpired => {
                    Ok(BatchedRead::ReadIndividually { value_len: stored.header.value_len })
                }
            }
        };
        Ok(names.iter().map(result_for).collect())
    }
}
