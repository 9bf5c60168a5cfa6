//! Implements `StoreSnapshot` as a `REPEATABLE READ` transaction.

use std::sync::Arc;

use async_trait::async_trait;
use kvstore_storage::{RejectionReason, ReservedRead, StoreError, StoreSnapshot};
use kvstore_types::{Entry, Key, Page, RangeQuery};
use tokio::{
    runtime::Handle,
    sync::{Mutex, OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use super::several_keys::ReadSource;
use crate::database::{
    errors::query::QueryError,
    pool::{
        connection::with_response_timeout,
        pooled_connection::{PooledConnection, roll_back},
        pooling_mode::TransactionKind,
    },
    shared::PostgresState,
};

pub(crate) struct PostgresSnapshot {
    shared: Arc<PostgresState>,
    /// The connection on which the transaction is open. It is `None` only during `drop`, which
    /// moves it to the task that rolls back.
    connection: Mutex<Option<PooledConnection>>,
    runtime: Handle,
    _permit: OwnedSemaphorePermit,
}

impl PostgresSnapshot {
    /// Returns `None` for a sharded table, whose shards have no common snapshot.
    pub(crate) async fn begin(
        shared: &Arc<PostgresState>,
        permits: &Arc<Semaphore>,
    ) -> Result<Option<Arc<dyn StoreSnapshot>>, StoreError> {
        if shared.pool.is_distributed() {
            return Ok(None);
        }

        let wait = shared.pool.time_limits.queue_wait;
        let Ok(Ok(permit)) = timeout(wait, Arc::clone(permits).acquire_owned()).await else {
            return Err(RejectionReason::ReadQueueFull.into());
        };

        let mut pooled = shared.pool.get().await?;
        // Mark the connection before BEGIN is sent. If this future is dropped while it waits for
        // the response, the connection is then closed instead of being reused with an open
        // transaction.
        pooled.mark_in_transaction();
        let result =
            with_response_timeout(pooled.begin_transaction(TransactionKind::Snapshot)).await;
        pooled.check_result(result).map_err(QueryError::into_store_error)?;

        Ok(Some(Arc::new(Self {
            shared: Arc::clone(shared),
            connection: Mutex::new(Some(pooled)),
            runtime: Handle::current(),
            _permit: permit,
        })))
    }
}

#[async_trait]
impl StoreSnapshot for PostgresSnapshot {
    async fn read_many(
        &self,
        keys: &[Key],
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        let mut connection = self.connection.lock().await;
        let pooled = connection.as_mut().ok_or(RejectionReason::DatabaseUnavailable)?;
        self.shared.read_many(keys, keys.len(), ReadSource::Snapshot(pooled)).await
    }

    async fn read_range(&self, scan: &RangeQuery) -> Result<ReservedRead<Page>, StoreError> {
        let mut connection = self.connection.lock().await;
        let pooled = connection.as_mut().ok_or(RejectionReason::DatabaseUnavailable)?;
        self.shared.read_range_in(pooled, scan).await.map_err(QueryError::into_store_error)
    }
}

impl Drop for PostgresSnapshot {
    fn drop(&mut self) {
        if let Some(pooled) = self.connection.get_mut().take() {
            self.runtime.spawn(roll_back(pooled));
        }
    }
}
