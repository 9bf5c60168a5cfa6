//! Implements `StoreSnapshot` as a `REPEATABLE READ` transaction.

use std::sync::Arc;

use async_trait::async_trait;
use kvstore_storage::{RejectionReason, ReservedRead, StoreError, StoreSnapshot};
use kvstore_types::{Entry, Key, Page, RangeQuery};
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
    pool::{
        ConnectionPool,
        connection::with_response_timeout,
        pooled_connection::{PooledConnection, roll_back},
        pooling_mode::TransactionKind,
    },
};

pub(crate) struct Snapshots {
    pool: Arc<ConnectionPool>,
    multi_key_reader: Arc<MultiKeyReader>,
    range_reader: Arc<RangeReader>,
}

impl Snapshots {
    pub(crate) fn new(
        pool: &Arc<ConnectionPool>,
        multi_key_reader: &Arc<MultiKeyReader>,
        range_reader: &Arc<RangeReader>,
    ) -> Self {
        Self {
            pool: Arc::clone(pool),
            multi_key_reader: Arc::clone(multi_key_reader),
            range_reader: Arc::clone(range_reader),
        }
    }

    /// Returns `None` for a sharded table, whose shards have no common snapshot.
    pub(crate) async fn begin(&self) -> Result<Option<Arc<dyn StoreSnapshot>>, StoreError> {
        if self.pool.features().is_distributed() {
            return Ok(None);
        }

        let permit = self.pool.reserve_for_snapshot().await?;
        let mut pooled = self.pool.get().await?;
        // Mark the connection before BEGIN is sent. If this future is dropped while it waits for
        // the response, the connection is then closed instead of being reused with an open
        // transaction.
        pooled.mark_in_transaction();
        let result =
            with_response_timeout(pooled.begin_transaction(TransactionKind::Snapshot)).await;
        pooled.check_result(result).map_err(QueryError::into_store_error)?;

        Ok(Some(Arc::new(PostgresSnapshot {
            multi_key_reader: Arc::clone(&self.multi_key_reader),
            range_reader: Arc::clone(&self.range_reader),
            connection: Mutex::new(Some(pooled)),
            runtime: Handle::current(),
            _permit: permit,
        })))
    }
}

struct PostgresSnapshot {
    multi_key_reader: Arc<MultiKeyReader>,
    range_reader: Arc<RangeReader>,
    /// The connection on which the transaction is open. It is `None` only during `drop`, which
    /// moves it to the task that rolls back.
    connection: Mutex<Option<PooledConnection>>,
    runtime: Handle,
    _permit: OwnedSemaphorePermit,
}

#[async_trait]
impl StoreSnapshot for PostgresSnapshot {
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
        self.multi_key_reader.read(keys, value_count, ReadSource::Snapshot(pooled)).await
    }

    async fn read_range(&self, scan: &RangeQuery) -> Result<ReservedRead<Page>, StoreError> {
        let mut connection = self.connection.lock().await;
        let pooled = connection.as_mut().ok_or(RejectionReason::DatabaseUnavailable)?;
        self.range_reader.read_in_snapshot(pooled, scan).await.map_err(QueryError::into_store_error)
    }
}

impl Drop for PostgresSnapshot {
    fn drop(&mut self) {
        if let Some(pooled) = self.connection.get_mut().take() {
            self.runtime.spawn(roll_back(pooled));
        }
    }
}
