//! Reads single keys, and several keys from one snapshot.
//!
//! A row is live, missing or *just expired*. A writer that read the time earlier may still be
//! updating a just-expired row as a live entry. Before a reader reports such a key as missing, it
//! therefore *confirms* the expiry:
//!
//! 1. It saves the expiry time in the database (`save_expiry`). A writer that locks the row later
//!    sees that time and starts over, even if the database's clock is set back.
//! 2. It takes a share lock on the row, which waits for a writer that has already locked the row.
//! 3. It checks the row again. A single-key read uses the row that it finds. A read of several keys
//!    starts over if a revision has changed.
//!
//! `retried!(self, pooled => ...)` runs a statement on a pooled connection, and repeats it once
//! after a broken connection or a serialization failure. Each entry's row includes the database's
//! clock in the column `ENTRY_CLOCK`. `self.time.at` converts that value to the *store clock*,
//! which is the database's clock but is never earlier than the latest saved expiry time.
//!
//! A *sweep* is the background job that *reclaims* expired entries, which means removing them. The
//! table is *distributed* if Citus has split it into shards.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use futures_util::future::try_join_all;
use kvstore_storage::{
    EngineError, RejectionClass, RejectionReason, ReservedRead, ResponseReservation, StoreError,
    ValueReservation,
};
use kvstore_types::{
    Entry, Header, Key, Projection, Revision, Timestamp, limits::INLINE_VALUE_BYTES_MAX,
};
use tokio_postgres::Row;

use super::{
    connection::{SqlParameters, with_response_timeout},
    distribute::by_shard,
    error::QueryError,
    limits::{CONFIRMATIONS_MAX, DATABASE_ATTEMPTS_MAX, DATABASE_LOCK_MS_MAX},
    pool::{PooledConnection, retried, roll_back},
    pooling::TransactionKind,
    rows::{self, ENTRY_CLOCK, ENTRY_VALUE, StoredRow, bigint},
    shared::PostgresState,
    statements::{SqlQuery, Statements},
    visibility::{RowVisibility, visibility_of},
};

/// The rows of a read, without those of missing keys.
struct ClassifiedRows {
    live: HashMap<Key, Entry>,
    just_expired: JustExpired,
}

/// The keys that a read found recently expired, with the revisions that they had.
#[derive(Debug, Default)]
pub(super) struct JustExpired {
    keys: Vec<(Key, Revision)>,
    /// The latest expiry time among the keys.
    latest: Timestamp,
}

impl JustExpired {
    pub(super) fn add(&mut self, key: Key, header: &Header) {
        self.keys.push((key, header.revision));
        self.latest = self.latest.max(header.expires_at.unwrap_or_default());
    }

    /// Returns the key at `index`, in insertion order.
    pub(super) fn key(&self, index: usize) -> Option<&Key> {
        self.keys.get(index).map(|(key, _)| key)
    }
}

impl PostgresState {
    pub(super) async fn read(
        &self,
        key: &Key,
        projection: Projection,
    ) -> Result<Option<Entry>, StoreError> {
        let name = key.as_str();
        let row = match projection {
            Projection::Full => {
                retried!(self, pooled => pooled.query_opt(&pooled.statements.read, &[&name]))
            }
            Projection::Header => {
                retried!(self, pooled => pooled.query_opt(&pooled.statements.read_header, &[&name]))
            }
        }?;
        let Some(row) = row else { return Ok(None) };

        let stored = rows::stored(&row)?;
        match visibility_of(&stored, self.time.at(rows::column(&row, ENTRY_CLOCK)?)) {
            RowVisibility::Live => {
                let needs_value_for_type =
                    projection == Projection::Header && rows::needs_value(&row, &stored.header)?;
                if !needs_value_for_type {
                    return Ok(Some(entry(key, &stored, &row, projection)?));
                }

                // The media type is only certain once the value has been checked (`json_tag.rs`).
                let _reservation =
                    ValueReservation::reserve(&self.budget, key, stored.header.value_len)?;
                let full_entry = Box::pin(self.read(key, Projection::Full)).await?;
                Ok(full_entry.map(|entry| Entry { value: None, ..entry }))
            }
            RowVisibility::Missing => Ok(None),
            RowVisibility::JustExpired => {
                match self.read_with_share_lock(key, &stored, projection).await {
                    // The database is read-only, so no new write can change the row. However, a
                    // write that was in flight when the database became read-only may still become
                    // visible later.
                    Err(error)
                        if error.rejection_reason() == Some(RejectionReason::DatabaseReadOnly) =>
                    {
                        Ok(None)
                    }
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
        self.save_expiry(expired.header.expires_at.unwrap_or_default()).await?;

        let row = self.retry_lock_timeouts(|| self.query_with_share_lock(key)).await?;
        let Some(row) = row else { return Ok(None) };

        let stored = rows::stored(&row)?;
        match visibility_of(&stored, self.time.at(rows::column(&row, ENTRY_CLOCK)?)) {
            RowVisibility::Live => Ok(Some(entry(key, &stored, &row, projection)?)),
            RowVisibility::Missing | RowVisibility::JustExpired => Ok(None),
        }
    }

    async fn query_with_share_lock(&self, key: &Key) -> Result<Option<Row>, StoreError> {
        let name = key.as_str();
        retried!(self, pooled => pooled.without_commit(
            pooled.query_opt(&pooled.statements.read_shared, &[&name]),
        ))
    }

    /// Reads several keys, in the transaction of `snapshot` if there is one.
    ///
    /// Values of up to `inline_max` bytes are read with their headers. Larger values are read by a
    /// second query after memory has been reserved for them, and only if the row still has the
    /// revision of its header. Otherwise, the read is retried with a higher `inline_max`, so that
    /// one query is enough and a busy key cannot make the read fail repeatedly.
    pub(super) async fn read_many(
        &self,
        keys: &[Key],
        mut snapshot: Option<&mut PooledConnection>,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        let names: Vec<_> = keys.iter().map(Key::as_str).collect();
        let mut inline_max = bigint(INLINE_VALUE_BYTES_MAX as u64);
        // The memory from the previous attempt covers the values that a retry reads inline.
        let mut previous_reservation = None;

        for _ in 0..DATABASE_ATTEMPTS_MAX {
            let rows =
                self.query_in(&mut snapshot, |all| &all.read_small, &[&names, &inline_max]).await?;
            let ClassifiedRows { mut live, just_expired } = self.classify_rows(rows)?;

            drop(previous_reservation.take());
            let mut reservation = ResponseReservation::new(&self.budget);
            for entry in keys.iter().filter_map(|key| live.get(key)) {
                // This affects only a retry, which reads the value in its first query even if the
                // value has doubled in size by then.
                inline_max = inline_max.max(bigint(entry.header.value_len * 2));
                reservation
                    .reserve(&entry.key, entry.header.value_len)
                    .map_err(EngineError::from)?;
            }

            let changed_key = self.confirm_expired(&just_expired).await?;
            if changed_key.is_none() {
                let has_all_values = self.read_large(&mut live, &mut snapshot).await?;
                if has_all_values {
                    let entries = keys.iter().map(|key| live.get(key).cloned()).collect();
                    return Ok(reservation.attach(entries));
                }
            }

            previous_reservation = Some(reservation);
        }

        Err(RejectionReason::Contention.into())
    }

    /// Runs a query in a snapshot's transaction, or on any connection if there is no snapshot.
    async fn query_in(
        &self,
        snapshot: &mut Option<&mut PooledConnection>,
        statement: impl Fn(&Statements) -> &SqlQuery,
        parameters: &SqlParameters<'_>,
    ) -> Result<Vec<Row>, StoreError> {
        let Some(pooled) = snapshot else {
            return retried!(self, pooled => pooled.query(statement(&pooled.statements), parameters));
        };

        let result =
            with_response_timeout(pooled.query(statement(&pooled.statements), parameters)).await;
        pooled.check_result(result).map_err(QueryError::into_store_error)
    }

    /// Reads the values that are still missing. Returns `false` if an entry has changed since its
    /// header was read.
    async fn read_large(
        &self,
        found: &mut HashMap<Key, Entry>,
        snapshot: &mut Option<&mut PooledConnection>,
    ) -> Result<bool, StoreError> {
        let missing = found.values().filter(|entry| entry.value.is_none());
        let names: Vec<_> = missing.clone().map(|entry| entry.key.as_str().to_owned()).collect();
        let revisions: Vec<_> = missing.map(|entry| bigint(entry.header.revision.0)).collect();
        if names.is_empty() {
            return Ok(true);
        }

        let rows = self
            .query_in(
                snapshot,
                |all| all.values_at_revisions(self.pool.is_distributed()),
                &[&names, &revisions],
            )
            .await?;

        for row in &rows {
            if let Some(entry) = found.get_mut(&rows::key(row)?) {
                rows::add_value(entry, row)?;
            }
        }
        Ok(rows.len() == names.len())
    }

    /// Waits for the writers of recently expired keys. Returns the index of the first key that has
    /// changed or may still change, if there is one. The caller must then repeat the read.
    pub(super) async fn confirm_expired(
        &self,
        just_expired: &JustExpired,
    ) -> Result<Option<usize>, StoreError> {
        if just_expired.keys.is_empty() {
            return Ok(None);
        }

        match self.confirm_in_chunks(just_expired).await {
            // The database is read-only, so no new write can change the rows (see `read`).
            Err(error) if error.rejection_reason() == Some(RejectionReason::DatabaseReadOnly) => {
                Ok(None)
            }
            confirmed => confirmed,
        }
    }

    async fn confirm_in_chunks(
        &self,
        just_expired: &JustExpired,
    ) -> Result<Option<usize>, StoreError> {
        self.save_expiry(just_expired.latest).await?;

        let started = Instant::now();
        let mut confirmed = 0;
        for keys in just_expired.keys.chunks(CONFIRMATIONS_MAX) {
            let is_first_chunk = confirmed == 0;
            if !is_first_chunk && started.elapsed() > Duration::from_millis(DATABASE_LOCK_MS_MAX) {
                // Each statement may wait for row locks, so limit the total wait to about one lock
                // timeout.
                return Ok(Some(confirmed));
            }

            // Only the first chunk is retried, because the caller can make no progress without it.
            let result = if is_first_chunk {
                self.retry_lock_timeouts(|| self.find_changed(keys)).await
            } else {
                self.find_changed(keys).await
            };

            match result {
                Ok(None) => confirmed += keys.len(),
                Ok(Some(index_in_chunk)) => return Ok(Some(confirmed + index_in_chunk)),
                // Another transaction holds a lock on a row in this chunk. Report the chunk's first
                // key as possibly changed instead of failing, so that a listing can end its page
                // before this chunk.
                Err(StoreError::Rejected(rejection))
                    if rejection.class == RejectionClass::Overloaded && !is_first_chunk =>
                {
                    return Ok(Some(confirmed));
                }
                Err(error) => return Err(error),
            }
        }

        Ok(None)
    }

    /// Waits for the writers of `keys`, and returns the index of the first key whose revision
    /// differs.
    async fn find_changed(&self, keys: &[(Key, Revision)]) -> Result<Option<usize>, StoreError> {
        let names: Vec<_> = keys.iter().map(|(key, _)| key.as_str()).collect();
        let rows = if self.pool.is_distributed() {
            // This can deadlock with a sweep, which also locks rows in several shards. The caller
            // treats that like a lock timeout.
            self.confirm_by_shard(&names).await.map_err(QueryError::into_store_error)?
        } else {
            retried!(self, pooled => pooled.without_commit(pooled.query(&pooled.statements.confirm, &[&names])))?
        };

        let mut revisions = HashMap::with_capacity(rows.len());
        for row in &rows {
            let key: &str = rows::column(row, 0)?;
            let revision: i64 = rows::column(row, 1)?;
            revisions.insert(key, revision);
        }

        // A reclaimed entry keeps its revision, and its row may be deleted later. Neither counts as
        // a change.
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

    /// Separates rows into live entries and recently expired keys.
    fn classify_rows(&self, rows: Vec<Row>) -> Result<ClassifiedRows, StoreError> {
        // Use one time for all rows, which is not earlier than the time at which any of them was
        // read. A database clock of 0 gives a lower bound to start from.
        let mut now = self.time.at(0);
        for row in &rows {
            now = now.max(self.time.at(rows::column(row, ENTRY_CLOCK)?));
        }

        let mut live = HashMap::with_capacity(rows.len());
        let mut just_expired = JustExpired::default();
        for row in rows {
            let key = rows::key(&row)?;
            let stored = rows::stored(&row)?;
            match visibility_of(&stored, now) {
                RowVisibility::Live => {
                    let value = rows::value_if_read(&row, ENTRY_VALUE, &stored.header)?;
                    live.insert(key.clone(), rows::entry(&row, key, stored.header, value)?);
                }
                RowVisibility::Missing => {}
                RowVisibility::JustExpired => just_expired.add(key, &stored.header),
            }
        }

        Ok(ClassifiedRows { live, just_expired })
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
