//! Reads and writes the idempotency records of a commit group.
//!
//! If a store routes requests to the workers of Citus, each record has a *route*, which is the
//! smallest key of its batch. The record is stored in that key's shard, so it commits together with
//! the entry. A record from before the store's switch names no key. The switch gives every shard a
//! copy of it, under a *legacy route* that belongs to that shard.

use std::{collections::HashMap, sync::Arc};

use async_trait::async_trait;
use futures_util::future::try_join_all;
use kvstore_storage::StoreError;
use kvstore_types::{IdempotencyRecord, Key, Revision, WriteBatch};
use tokio_postgres::{Error, Row, types::ToSql};

use super::parameters::RecordArrays;
use crate::database::{lease::Lease, pool::connection::DatabaseConnection, rows};

/// What the writes of a store need if it routes requests to workers.
#[async_trait]
pub(crate) trait WriteRouting: Send + Sync {
    /// Returns the legacy route of a key's shard, or the key if the old records have expired.
    fn legacy_route(&self, key: &Key) -> Result<String, StoreError>;

    /// Returns the lease under which a group may write to a shard, or `None` on the coordinator.
    fn lease(&self) -> Result<Option<Arc<Lease>>, StoreError>;

    /// Returns unused revisions above `floor` in ascending order, for a write to a shard.
    async fn take_revisions(
        &self,
        count: usize,
        floor: Revision,
    ) -> Result<Vec<Revision>, StoreError>;
}

pub(super) fn route_of(batch: &WriteBatch) -> Option<&Key> {
    batch.items().iter().map(|item| &item.key).min()
}

/// The records that a group must look up.
#[derive(Default)]
pub(super) struct RecordRequest<'a> {
    keys: Vec<&'a str>,
    /// The route and the legacy route of each idempotency key, or nothing without routing. If several
    /// batches have one key, the first decides.
    routes: HashMap<&'a str, (&'a Key, String)>,
}

impl<'a> RecordRequest<'a> {
    pub(super) fn new(
        batches: &[&'a WriteBatch],
        routing: Option<&dyn WriteRouting>,
    ) -> Result<Self, StoreError> {
        let mut request = Self::default();
        for batch in batches {
            let Some((key, _)) = batch.idempotency() else { continue };
            request.keys.push(key.as_str());

            if let Some(routing) = routing
                && let Some(route) = route_of(batch)
            {
                request.routes.entry(key.as_str()).or_insert((route, routing.legacy_route(route)?));
            }
        }
        Ok(request)
    }

    /// Sends its statements at the first poll.
    pub(super) async fn send(&self, connection: &DatabaseConnection) -> Result<Vec<Row>, Error> {
        let statement = &connection.statements.read_idempotency;
        if self.keys.is_empty() {
            return Ok(Vec::new());
        }
        if self.routes.is_empty() || !connection.is_distributed {
            return connection.query(statement, &[&self.keys]).await;
        }

        let reads = self.routes.iter().map(|(key, (route, legacy_route))| async move {
            connection.query(statement, &[key, &route.as_str(), legacy_route]).await
        });
        Ok(try_join_all(reads).await?.into_iter().flatten().collect())
    }

    /// Returns the record of each idempotency key that has one.
    pub(super) fn decode(
        &self,
        rows: &[Row],
    ) -> Result<HashMap<String, IdempotencyRecord>, StoreError> {
        let mut records = HashMap::with_capacity(rows.len());
        for row in rows {
            let key: &str = rows::column(row, 0)?;
            if let Some((route, legacy_route)) = self.routes.get(key) {
                // A record under the batch's own route is newer than a copy.
                let found: &str = rows::column(row, 2)?;
                let is_needed_copy = found == legacy_route && !records.contains_key(key);
                if found != route.as_str() && !is_needed_copy {
                    continue;
                }
            }

            let record = IdempotencyRecord::decode(rows::column(row, 1)?)
                .map_err(|error| StoreError::Corrupt(format!("an idempotency record: {error}")))?;
            records.insert(key.to_owned(), record);
        }
        Ok(records)
    }

    pub(super) fn routes(&self) -> HashMap<String, Key> {
        self.routes.iter().map(|(key, (route, _))| ((*key).to_owned(), (*route).clone())).collect()
    }
}

/// Writes records that are not empty, and returns the number that were written. It sends its
/// statements at the first poll.
pub(super) async fn write_records(
    connection: &DatabaseConnection,
    records: &RecordArrays<'_>,
) -> Result<u64, Error> {
    let statement = &connection.statements.upsert_idempotency;
    if records.routes.is_empty() || !connection.is_distributed {
        return connection.execute(statement, &records.parameters()).await;
    }

    // Citus counts the written rows correctly only for a statement with a single shard.
    let rows: Vec<[&(dyn ToSql + Sync); 5]> = records.parameters_by_row();
    let writes = rows.iter().map(|row| connection.execute(statement, row));
    Ok(try_join_all(writes).await?.into_iter().sum())
}
