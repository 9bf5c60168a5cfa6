//! Reads single keys. Concurrent reads are combined into one statement, because the cost of a read
//! is mostly per statement and not per row.
//!
//! If no statement is in flight, a read is sent immediately. Otherwise reads accumulate, and the
//! next task that finishes its statement picks them up. A statement is always sent after its reads
//! arrived, so each read sees all writes that were acknowledged before it (clause C4 of the storage
//! contract).
//!
//! The shared statement returns only small values. A key is read again with its own statement
//! (`ReadIndividually`) if its value is needed but missing from the row, or if it has just expired.
//! If that statement also finds it just expired, the row is read once more with a share lock
//! (`expiry/mod.rs`).

use std::{convert::identity, sync::Arc, time::Duration};

use futures_util::future::join_all;
use kvstore_storage::{
    Budget, RejectionReason, StoreError, ValueReservation, limits::READ_WAIT_MS_MAX,
    reserve_for_entry,
};
use kvstore_types::{Entry, Key, Projection};
use tokio::{sync::oneshot, time::timeout};
use tokio_postgres::Row;

use super::queue::{CombinedRead, ReadQueue, ReadWaiter};
use crate::database::{
    errors::query::{QueryError, is_database_read_only, response_timeout_error},
    expiry::{
        confirmation::ExpiryConfirmer,
        visibility::{RowVisibility, visibility_of},
    },
    limits::DATABASE_SMALL_VALUE_BYTES,
    pool::{ConnectionPool, retried},
    rows::{self, ENTRY_CLOCK, ENTRY_VALUE, NO_INLINE_VALUES, StoredRow, bigint},
    store_clock::PostgresStoreClock,
};

pub(crate) struct KeyReader {
    pool: Arc<ConnectionPool>,
    clock: Arc<PostgresStoreClock>,
    confirmer: Arc<ExpiryConfirmer>,
    budget: Budget,
    queue: ReadQueue,
}

impl KeyReader {
    pub(crate) fn new(
        pool: &Arc<ConnectionPool>,
        clock: &Arc<PostgresStoreClock>,
        confirmer: &Arc<ExpiryConfirmer>,
        budget: &Budget,
    ) -> Self {
        Self {
            pool: Arc::clone(pool),
            clock: Arc::clone(clock),
            confirmer: Arc::clone(confirmer),
            budget: budget.clone(),
            queue: ReadQueue::new(pool.is_for_shard()),
        }
    }

    /// Reads one key, combining the read with any concurrent ones.
    pub(crate) async fn read(
        self: &Arc<Self>,
        key: &Key,
        projection: Projection,
    ) -> Result<Option<Entry>, StoreError> {
        let (reply, result) = oneshot::channel();
        let needs_task = self.queue.add(ReadWaiter { key: key.clone(), projection, reply })?;
        if needs_task {
            tokio::spawn(ReadTask { reader: Arc::clone(self), is_finished: false }.run());
        }

        // Each statement has its own timeout, but a queued read may have to wait for several
        // statements.
        let result = timeout(Duration::from_millis(READ_WAIT_MS_MAX), result).await;
        let read = match result {
            Ok(Ok(read)) => read?,
            Ok(Err(_)) => {
                return Err(
                    RejectionReason::StoreFailed.caused_by("the read task exited unexpectedly")
                );
            }
            Err(_) => return Err(response_timeout_error()),
        };

        match (read, projection) {
            (CombinedRead::Read(None), _) => Ok(None),
            (CombinedRead::Read(Some(entry)), Projection::Header) => Ok(Some(entry)),
            (CombinedRead::Read(Some(entry)), Projection::Full) => {
                Ok(Some(reserve_for_entry(&self.budget, entry)?))
            }
            (CombinedRead::ReadIndividually { .. }, Projection::Header) => {
                self.read_individually(key, projection).await
            }
            (CombinedRead::ReadIndividually { value_len }, Projection::Full) => {
                let reservation = ValueReservation::reserve(&self.budget, key, value_len)?;
                let Some(mut entry) = self.read_individually(key, projection).await? else {
                    return Ok(None);
                };
                entry.value = entry.value.map(|value| reservation.attach(value));
                Ok(Some(entry))
            }
        }
    }

    async fn read_combined(&self, waiters: Vec<ReadWaiter>) {
        match self.query_combined(&waiters).await {
            Ok(results) => {
                for (waiter, result) in waiters.into_iter().zip(results) {
                    // The caller may have stopped waiting.
                    let _ = waiter.reply.send(result);
                }
            }
            Err(error)
                if waiters.len() > 1
                    && error.may_affect_only_some_keys(self.pool.features().is_distributed()) =>
            {
                // Read each key separately, so that one bad row or shard does not fail all reads.
                let reads = waiters.into_iter().map(|waiter| self.read_combined(vec![waiter]));
                Box::pin(join_all(reads)).await;
            }
            Err(error) => {
                let error = error.into_store_error();
                for waiter in waiters {
                    let _ = waiter.reply.send(Err(error.clone()));
                }
            }
        }
    }

    async fn query_combined(
        &self,
        waiters: &[ReadWaiter],
    ) -> Result<Vec<Result<CombinedRead, StoreError>>, QueryError> {
        let names: Vec<_> = waiters.iter().map(|waiter| waiter.key.as_str()).collect();
        let needs_values = waiters.iter().any(|waiter| waiter.projection == Projection::Full);
        let inline_max =
            if needs_values { bigint(DATABASE_SMALL_VALUE_BYTES) } else { NO_INLINE_VALUES };
        // `identity` leaves the error as a `QueryError`, which `read_combined` needs to examine.
        let rows = retried!(self.pool, pooled => pooled.query(&pooled.statements.read_small, &[&names, &inline_max]), identity)?;

        let mut found = foldhash::HashMap::default();
        for row in &rows {
            found.insert(rows::column::<&str>(row, rows::KEY)?, row);
        }

        let results = waiters.iter().map(|waiter| match found.get(waiter.key.as_str()) {
            Some(row) => self.result_from_row(waiter, row),
            None => Ok(CombinedRead::Read(None)),
        });
        Ok(results.collect())
    }

    fn result_from_row(&self, waiter: &ReadWaiter, row: &Row) -> Result<CombinedRead, StoreError> {
        let stored = rows::stored(row)?;
        let header = stored.header;
        let now = self.clock.at(rows::column(row, ENTRY_CLOCK)?);

        let read_individually = CombinedRead::ReadIndividually { value_len: header.value_len };
        match visibility_of(&stored, now) {
            RowVisibility::Missing => return Ok(CombinedRead::Read(None)),
            // A writer may still treat this entry as live, so the row does not prove its absence.
            RowVisibility::JustExpired => return Ok(read_individually),
            RowVisibility::Live => {}
        }

        let entry = match waiter.projection {
            // A stored JSON media type may have to be verified against the value (`json_tag.rs`).
            Projection::Header if rows::needs_value(row, &header)? => return Ok(read_individually),
            Projection::Header => rows::entry(row, waiter.key.clone(), header, None)?,
            Projection::Full if header.value_len > DATABASE_SMALL_VALUE_BYTES => {
                return Ok(read_individually);
            }
            Projection::Full => {
                let value = rows::value(row, ENTRY_VALUE, &header)?;
                rows::entry(row, rows::key(row)?, header, Some(value))?
            }
        };
        Ok(CombinedRead::Read(Some(entry)))
    }

    /// Reads one key with its own statement.
    pub(super) async fn read_individually(
        &self,
        key: &Key,
        projection: Projection,
    ) -> Result<Option<Entry>, StoreError> {
        let name = key.as_str();
        let row = match projection {
            Projection::Full => {
                retried!(self.pool, pooled => pooled.query_opt(&pooled.statements.read, &[&name]))
            }
            Projection::Header => {
                retried!(self.pool, pooled => pooled.query_opt(&pooled.statements.read_header, &[&name]))
            }
        }?;
        let Some(row) = row else { return Ok(None) };

        let stored = rows::stored(&row)?;
        match visibility_of(&stored, self.clock.at(rows::column(&row, ENTRY_CLOCK)?)) {
            RowVisibility::Live => {
                let needs_value_for_type =
                    projection == Projection::Header && rows::needs_value(&row, &stored.header)?;
                if !needs_value_for_type {
                    return Ok(Some(entry(key, &stored, &row, projection)?));
                }

                // The media type is only certain once the value has been checked (`json_tag.rs`).
                let _reservation =
                    ValueReservation::reserve(&self.budget, key, stored.header.value_len)?;
                let full_entry = Box::pin(self.read_individually(key, Projection::Full)).await?;
                Ok(full_entry.map(|entry| Entry { value: None, ..entry }))
            }
            RowVisibility::Missing => Ok(None),
            RowVisibility::JustExpired => {
                match self.read_with_share_lock(key, &stored, projection).await {
                    // The database is read-only, so no new write can change the row. However, a
                    // write that was in flight when the database became read-only may still become
                    // visible later.
                    Err(error) if is_database_read_only(&error) => Ok(None),
                    read => read,
                }
            }
        }
    }

    /// Reads a key after waiting for any writer that has locked it. If the entry is still expired
    /// then, it is permanently missing.
    async fn read_with_share_lock(
        &self,
        key: &Key,
        expired: &StoredRow,
        projection: Projection,
    ) -> Result<Option<Entry>, StoreError> {
        self.confirmer.save_expiry(expired.header.expires_at.unwrap_or_default()).await?;

        let row = self.pool.retry_lock_timeouts(|| self.query_with_share_lock(key)).await?;
        let Some(row) = row else { return Ok(None) };

        let stored = rows::stored(&row)?;
        match visibility_of(&stored, self.clock.at(rows::column(&row, ENTRY_CLOCK)?)) {
            RowVisibility::Live => Ok(Some(entry(key, &stored, &row, projection)?)),
            RowVisibility::Missing | RowVisibility::JustExpired => Ok(None),
        }
    }

    async fn query_with_share_lock(&self, key: &Key) -> Result<Option<Row>, StoreError> {
        let name = key.as_str();
        retried!(self.pool, pooled => pooled.without_commit(
            pooled.query_opt(&pooled.statements.read_shared, &[&name]),
        ))
    }
}

/// A task that serves queued reads until the queue is empty.
struct ReadTask {
    reader: Arc<KeyReader>,
    is_finished: bool,
}

impl ReadTask {
    async fn run(mut self) {
        while !self.is_finished {
            // A shard gets only a part of the node's reads, so its statements would be small. Tokio
            // resumes this task after the other ready tasks, which may add their reads first.
            if self.reader.pool.is_for_shard() {
                tokio::task::yield_now().await;
            }

            let waiters = self.reader.queue.take();
            // Another task may have taken the reads for which this one was started.
            if !waiters.is_empty() {
                self.reader.read_combined(waiters).await;
            }
            self.is_finished = !self.reader.queue.should_continue();
        }
    }
}

impl Drop for ReadTask {
    /// If the task has panicked, this prevents queued reads from waiting forever.
    fn drop(&mut self) {
        if !self.is_finished {
            self.reader.queue.fail();
        }
    }
}

fn entry(
    key: &Key,
    stored: &StoredRow,
    row: &Row,
    projection: Projection,
) -> Result<Entry, StoreError> {
    let value = match projection {
        Projection::Full => Some(rows::value(row, ENTRY_VALUE, &stored.header)?),
        Projection::Header => None,
    };
    rows::entry(row, key.clone(), stored.header, value)
}
