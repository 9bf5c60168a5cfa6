//! The session on the coordinator that holds the locks of a lease (`mod.rs`).

use std::{sync::Arc, time::Duration};

use tokio::{task::AbortHandle, time::timeout};
use tokio_postgres::{Client, Error, types::Type};

use super::{
    hash::check_hash,
    map::{ShardMap, load_map},
};
use crate::{
    boot_instant::BootInstant,
    database::{
        config::PostgresConfig,
        connect::target::EstablishedConnection,
        errors::connect::{ConnectError, SchemaError},
        lease::Lease,
        limits::{DATABASE_IDLE_IN_TRANSACTION_MS_MAX, LEASE_LOCK_MS_MAX, LEASE_VALID_MS},
        schema::routing_marker::check_citus_version,
    },
};

/// These locks make commands wait that rewrite a whole table. `LOCK TABLE` would also reach the
/// workers, and fail while one of them is down.
const LOCK_TABLES: &str = "SELECT lock_relation_if_exists(name, 'ROW EXCLUSIVE') \
    FROM unnest(ARRAY['kv', 'kv_requests']) AS name";

/// A connection to the coordinator outside the pool. Dropping it ends its lease.
pub(super) struct LeaseSession {
    client: Client,
    connection: AbortHandle,
}

impl LeaseSession {
    pub(super) async fn open(config: &PostgresConfig) -> Result<Self, SchemaError> {
        let connect = async {
            config.connect().await.map_err(|error| match error {
                ConnectError::Schema(error) => error,
                error => SchemaError::Transient(error.to_string()),
            })
        };
        let EstablishedConnection { client, driver, .. } = in_time(connect).await?;
        let session = Self { client, connection: tokio::spawn(driver).abort_handle() };

        in_time(check_citus_version(&session.client)).await?;
        in_time(check_hash(&session.client, "worker_hash")).await?;
        Ok(session)
    }

    pub(super) async fn load_map(&self) -> Result<ShardMap, SchemaError> {
        in_time(load_map(&self.client)).await
    }

    /// Returns `None` if Citus is changing a placement, or has done so since `map` was loaded.
    pub(super) async fn acquire(&self, map: &ShardMap) -> Result<Option<Arc<Lease>>, SchemaError> {
        let sent_at = BootInstant::now();
        let is_locked = match in_time(self.lock(map)).await {
            Err(SchemaError::Locked(_)) => false,
            result => result?,
        };
        if !is_locked || self.load_map().await? != *map {
            self.roll_back().await?;
            return Ok(None);
        }

        let lease = Lease::new(self.connection.clone());
        lease.extend(sent_at);
        Ok(Some(Arc::new(lease)))
    }

    /// Extends the lease, and returns whether another session is waiting for its locks.
    pub(super) async fn renew(&self, lease: &Lease) -> Result<bool, SchemaError> {
        let (sent_at, sql) = (BootInstant::now(), include_str!("../sql/blocks_others.sql"));
        let row = in_time(self.client.query_typed_one(sql, &[])).await?;
        lease.extend(sent_at);
        Ok(row.try_get(0)?)
    }

    pub(super) async fn release(&self, lease: &Lease) -> Result<(), SchemaError> {
        lease.end();
        self.roll_back().await
    }

    async fn lock(&self, map: &ShardMap) -> Result<bool, Error> {
        // Each later statement needs a new snapshot. Only PostgreSQL 17 has `transaction_timeout`.
        let begin = format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED;
            SET LOCAL lock_timeout = {LEASE_LOCK_MS_MAX};
            SET LOCAL idle_in_transaction_session_timeout = {DATABASE_IDLE_IN_TRANSACTION_MS_MAX};
            SELECT set_config('transaction_timeout', '0', true)
            WHERE current_setting('transaction_timeout', true) IS NOT NULL;
            {LOCK_TABLES}"
        );
        self.client.batch_execute(&begin).await?;

        let shards = Vec::from_iter(map.placements.iter().map(|it| it.tables.entries));
        let sql = "SELECT kv_lease($1)";
        self.client.query_typed_one(sql, &[(&shards, Type::INT8_ARRAY)]).await?.try_get(0)
    }

    async fn roll_back(&self) -> Result<(), SchemaError> {
        in_time(self.client.batch_execute("ROLLBACK")).await
    }
}

impl Drop for LeaseSession {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

/// A slower coordinator could not keep a lease valid anyway.
async fn in_time<T>(
    work: impl Future<Output = Result<T, impl Into<SchemaError>>>,
) -> Result<T, SchemaError> {
    let result = timeout(Duration::from_millis(LEASE_VALID_MS), work).await;
    let no_response = |_| SchemaError::Transient("the database did not respond in time".into());
    result.map_err(no_response)?.map_err(Into::into)
}
