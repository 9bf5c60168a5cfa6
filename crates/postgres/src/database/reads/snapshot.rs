//! Implements `StoreSnapshot` as a `REPEATABLE READ` transaction.
//!
//! A brief snapshot borrows a connection, and confirms each expiry like any other read. A lasting one
//! takes its connection out of the pool, and reads the store clock once. It cannot confirm an expiry,
//! because a key that had expired by that time may have been written again long before it is read.

use std::sync::Arc;

use async_trait::async_trait;
use kvstore_storage::{RejectionReason, ReservedRead, SnapshotKind, StoreError, StoreSnapshot};
use kvstore_types::{Entry, Key, Page, RangeQuery, Timestamp};
use tokio::{
    runtime::Handle,
    sync::{Mutex, OwnedSemaphorePermit},
};

use super::{
    range::RangeReader,
    several_keys::{MultiKeyReader, ReadSource},
};
use crate::database::{
    errors::query::QueryError,
    limits::LASTING_SNAPSHOT_IDLE_MS_MAX,
    pool::{
        ConnectionPool,
        connection::with_response_timeout,
        pooled_connection::{PooledConnection, roll_back},
        pooling_mode::TransactionKind,
    },
    rows::CLOCK_MICROS,
    store_clock::{ClockReading, PostgresStoreClock},
};

pub(crate) struct Snapshots {
    pool: Arc<ConnectionPool>,
    clock: Arc<PostgresStoreClock>,
    multi_key_reader: Arc<MultiKeyReader>,
    range_reader: Arc<RangeReader>,
}

impl Snapshots {
    pub(crate) fn new(
        pool: &Arc<ConnectionPool>,
        clock: &Arc<PostgresStoreClock>,
        multi_key_reader: &Arc<MultiKeyReader>,
        range_reader: &Arc<RangeReader>,
    ) -> Self {
        Self {
            pool: Arc::clone(pool),
            clock: Arc::clone(clock),
            multi_key_reader: Arc::clone(multi_key_reader),
            range_reader: Arc::clone(range_reader),
        }
    }

    /// Returns `None` for a sharded table, whose shards have no common snapshot.
    pub(crate) async fn begin(
        &self,
        kind: SnapshotKind,
    ) -> Result<Option<Arc<dyn StoreSnapshot>>, StoreError> {
        if self.pool.features().is_distributed() {
            return Ok(None);
        }

        let permit = match kind {
            SnapshotKind::Brief => Some(self.pool.reserve_for_snapshot().await?),
            SnapshotKind::Lasting => None,
        };
        let mut pooled = self.pool.get().await?;
        // Mark the connection before BEGIN is sent. If this future is dropped while it waits for
        // the response, the connection is then closed instead of being reused with an open
        // transaction.
        pooled.mark_in_transaction();
        let result =
            with_response_timeout(pooled.begin_transaction(TransactionKind::Snapshot)).await;
        pooled.check_result(result).map_err(QueryError::into_store_error)?;

        let time = match kind {
            SnapshotKind::Brief => None,
            SnapshotKind::Lasting => Some(self.make_lasting(&mut pooled).await?),
        };
        Ok(Some(Arc::new(PostgresSnapshot {
            time,
            multi_key_reader: Arc::clone(&self.multi_key_reader),
            range_reader: Arc::clone(&self.range_reader),
            connection: Mutex::new(Some(pooled)),
            runtime: Handle::current(),
            _permit: permit,
        })))
    }

    /// Lets a transaction that has just begun wait for a client, and returns the time of its snapshot.
    async fn make_lasting(
        &self,
        pooled: &mut PooledConnection,
    ) -> Result<ClockReading, StoreError> {
        pooled.detach();

        let setting = format!(
            "SET LOCAL idle_in_transaction_session_timeout = {LASTING_SNAPSHOT_IDLE_MS_MAX}"
        );
        let result = with_response_timeout(async {
            pooled.client.batch_execute(&setting).await?;
            // The first query of a transaction takes its snapshot.
            pooled.query_one(&pooled.statements.clock, &[]).await
        })
        .await;

        let row = pooled.check_result(result).map_err(QueryError::into_store_error)?;
        self.clock.read(&row, CLOCK_MICROS)
    }
}

struct PostgresSnapshot {
    /// The time of a lasting snapshot.
    time: Option<ClockReading>,
    multi_key_reader: Arc<MultiKeyReader>,
    range_reader: Arc<RangeReader>,
    /// The connection on which the transaction is open. It is `None` only during `drop`, which
    /// moves it to the task that rolls back.
    connection: Mutex<Option<PooledConnection>>,
    runtime: Handle,
    _permit: Option<OwnedSemaphorePermit>,
}

#[async_trait]
impl StoreSnapshot for PostgresSnapshot {
    fn time(&self) -> Option<Timestamp> {
        self.time.map(|time| time.at)
    }

    async fn read_many(
        &self,
        keys: &[Key],
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.read_values_and_headers(keys, keys.len()).await
    }

    async fn read_values_and_headers(
        &self,
        keys: &[Key],
        value_count: usize,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        let mut connection = self.connection.lock().await;
        let pooled = connection.as_mut().ok_or(RejectionReason::DatabaseUnavailable)?;
        let source = ReadSource::Snapshot { pooled, time: self.time };
        self.multi_key_reader.read(keys, value_count, source).await
    }

    async fn read_range(&self, scan: &RangeQuery) -> Result<ReservedRead<Page>, StoreError> {
        let mut connection = self.connection.lock().await;
        let pooled = connection.as_mut().ok_or(RejectionReason::DatabaseUnavailable)?;
        let read = self.range_reader.read_in_snapshot(pooled, scan, self.time);
        read.await.map_err(QueryError::into_store_error)
    }
}

impl Drop for PostgresSnapshot {
    fn drop(&mut self) {
        if let Some(pooled) = self.connection.get_mut().take() {
            self.runtime.spawn(roll_back(pooled));
        }
    }
}
