//! Confirms that entries have expired, before a read reports them as missing.
//!
//! A writer that read the time earlier may still be updating the row as a live entry (`mod.rs`).
//! A reader therefore takes these steps:
//!
//! 1. It saves the expiry time in the database. A writer that locks the row later sees that time
//!    and starts over, even if the database's clock is set back.
//! 2. It takes a share lock on the row, which waits for a writer that has already locked the row.
//! 3. It checks that the row still has the same revision.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::try_join_all;
use kvstore_storage::{RejectionClass, StoreError};
use kvstore_types::{Header, Key, Revision, Timestamp};
use tokio_postgres::Row;

use super::saved_time::SavedTime;
use crate::database::{
    errors::query::{QueryError, is_database_read_only},
    limits::{CONFIRMATIONS_MAX, DATABASE_LOCK_MS_MAX},
    pool::{
        ConnectionPool,
        connection::with_response_timeout,
        pooled_connection::{PooledConnection, roll_back},
        pooling_mode::TransactionKind,
        retried,
    },
    rows::{self, bigint},
    schema::distribute::by_shard,
};

/// The keys that a read found recently expired, with the revisions that they had.
#[derive(Debug, Default)]
pub(crate) struct JustExpired {
    keys: Vec<(Key, Revision)>,
    /// The latest expiry time among the keys.
    latest: Timestamp,
}

impl JustExpired {
    pub(crate) fn add(&mut self, key: Key, header: &Header) {
        self.keys.push((key, header.revision));
        self.latest = self.latest.max(header.expires_at.unwrap_or_default());
    }

    /// Returns the key at `index`, in insertion order.
    pub(crate) fn key(&self, index: usize) -> Option<&Key> {
        self.keys.get(index).map(|(key, _)| key)
    }
}

#[derive(PartialEq, Eq)]
pub(crate) enum Confirmation {
    AllExpired,
    /// The key at this index has changed or may still change, so it must be read again. The keys
    /// before it are confirmed.
    Unconfirmed {
        index: usize,
    },
}

pub(crate) struct ExpiryConfirmer {
    pool: Arc<ConnectionPool>,
    saved_time: Arc<SavedTime>,
}

impl ExpiryConfirmer {
    pub(crate) fn new(pool: &Arc<ConnectionPool>, saved_time: &Arc<SavedTime>) -> Self {
        Self { pool: Arc::clone(pool), saved_time: Arc::clone(saved_time) }
    }

    /// Waits for the writers of recently expired keys, and checks that the keys are unchanged.
    pub(crate) async fn confirm_expired(
        &self,
        just_expired: &JustExpired,
    ) -> Result<Confirmation, StoreError> {
        if just_expired.keys.is_empty() {
            return Ok(Confirmation::AllExpired);
        }

        match self.confirm_in_chunks(just_expired).await {
            // No new write can change the rows of a read-only database.
            Err(error) if is_database_read_only(&error) => Ok(Confirmation::AllExpired),
            result => result,
        }
    }

    /// The first chunk is retried after lock timeouts, because the caller can make no progress
    /// without it. A later chunk is reported as unconfirmed instead, so that a listing can end its
    /// page before that chunk.
    async fn confirm_in_chunks(
        &self,
        just_expired: &JustExpired,
    ) -> Result<Confirmation, StoreError> {
        self.save_expiry(just_expired.latest).await?;

        let started = Instant::now();
        let mut chunks = just_expired.keys.chunks(CONFIRMATIONS_MAX);
        let Some(first_chunk) = chunks.next() else { return Ok(Confirmation::AllExpired) };
        if let Some(index) =
            self.pool.retry_lock_timeouts(|| self.find_changed(first_chunk)).await?
        {
            return Ok(Confirmation::Unconfirmed { index });
        }

        let mut chunk_start = first_chunk.len();
        for chunk in chunks {
            // Each statement may wait for row locks, so limit the total wait to about one lock
            // timeout.
            if started.elapsed() > Duration::from_millis(DATABASE_LOCK_MS_MAX) {
                return Ok(Confirmation::Unconfirmed { index: chunk_start });
            }

            match self.find_changed(chunk).await {
                Ok(None) => chunk_start += chunk.len(),
                Ok(Some(offset)) => {
                    return Ok(Confirmation::Unconfirmed { index: chunk_start + offset });
                }
                // Another transaction holds a lock on a row in this chunk.
                Err(StoreError::Rejected(rejection))
                    if rejection.class == RejectionClass::Overloaded =>
                {
                    return Ok(Confirmation::Unconfirmed { index: chunk_start });
                }
                Err(error) => return Err(error),
            }
        }

        Ok(Confirmation::AllExpired)
    }

    /// Advances the saved time to `at`, which must be in the past.
    pub(crate) async fn save_expiry(&self, at: Timestamp) -> Result<(), StoreError> {
        self.saved_time.advance(at).await
    }

    /// Waits for the writers of `keys`, and returns the index of the first key whose revision
    /// differs.
    async fn find_changed(&self, keys: &[(Key, Revision)]) -> Result<Option<usize>, StoreError> {
        let names: Vec<_> = keys.iter().map(|(key, _)| key.as_str()).collect();
        let rows = if self.pool.features().is_distributed() {
            // This can deadlock with the expiry sweeper, which also locks rows in several Citus
            // shards. The caller treats that like a lock timeout.
            self.confirm_by_shard(&names).await.map_err(QueryError::into_store_error)?
        } else {
            retried!(self.pool, pooled => pooled.without_commit(pooled.query(&pooled.statements.confirm, &[&names])))?
        };

        let mut revisions = HashMap::with_capacity(rows.len());
        for row in &rows {
            let key: &str = rows::column(row, 0)?;
            let revision: i64 = rows::column(row, 1)?;
            revisions.insert(key, revision);
        }

        // A missing row is not a change, because the expiry sweeper may have deleted it.
        Ok(keys.iter().position(|(key, revision)| {
            revisions.get(key.as_str()).is_some_and(|current| *current != bigint(revision.0))
        }))
    }

    /// Locks and reads the rows with one statement per shard. The statements share a transaction
    /// that is rolled back, so that there is no commit that would have to be flushed to disk.
    async fn confirm_by_shard(&self, names: &[&str]) -> Result<Vec<Row>, QueryError> {
        let mut pooled = self.pool.get().await?;
        pooled.mark_in_transaction();

        let result = with_response_timeout(lock_by_shard(&pooled, names)).await;
        let rows = pooled.check_result(result)?;

        roll_back(pooled).await;
        Ok(rows)
    }
}

/// Begins a transaction and pipelines `confirm.sql` for each shard after it.
async fn lock_by_shard(
    pooled: &PooledConnection,
    names: &[&str],
) -> Result<Vec<Row>, tokio_postgres::Error> {
    let shards = by_shard(&pooled.client, &pooled.statements.schema, names).await?;

    let begin = pooled.begin_transaction(TransactionKind::Write);
    let statement = &pooled.statements.confirm;
    let queries = shards.iter().map(|names| async move { pooled.query(statement, &[names]).await });
    let ((), rows) = tokio::try_join!(biased; begin, try_join_all(queries))?;

    Ok(rows.into_iter().flatten().collect())
}
