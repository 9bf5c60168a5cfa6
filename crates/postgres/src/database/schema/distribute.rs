//! Shards the entries table across the workers of a Citus cluster, and detects whether it is
//! sharded.
//!
//! Only `kv` is distributed, by key. The other tables and the sequence stay on the coordinator, to
//! which all nodes connect, because every write needs the same few rows from them. Citus commits an
//! `INSERT ... VALUES` into one shard before the coordinator commits, so a crash in between could
//! leave a write without its idempotency record. Such a write therefore also runs `upsert.sql` with
//! no rows, because an `INSERT ... SELECT` makes Citus commit in two phases.

use std::time::{Duration, Instant};

use kvstore_storage::OpenError;
use tokio_postgres::{Client, Error, types::Type};

use super::{
    DISABLE_CHANGE_FEED, ensure,
    table_lock::{SET_VACUUM_LOCK_TIMEOUT, begin_with_schema_lock},
    web_access::close_in_transaction,
};
use crate::database::{
    config::{MigrationPolicy, PostgresConfig},
    connect::target::EstablishedConnection,
    errors::{classify::describe_error, connect::open_error},
    limits::DATABASE_MIGRATION_WAIT_MS_MAX,
    statements::qualifier::SchemaQualifier,
};

const HAS_EXTENSION: &str = "SELECT EXISTS (SELECT 1 FROM pg_extension WHERE extname = 'citus')";
const IS_DISTRIBUTED: &str = "SELECT EXISTS (SELECT 1 FROM pg_dist_partition WHERE logicalrelid = \
    'kv'::regclass AND partmethod = 'h')";
/// Groups keys into one sorted array per shard.
const BY_SHARD: &str = "SELECT array_agg(key ORDER BY key COLLATE \"C\") FROM unnest($1::text[]) \
    AS key GROUP BY get_shard_id_for_distribution_column('kv', key)";
/// Copies existing rows to the workers and then removes them from the coordinator.
const DISTRIBUTE: &str = "SELECT create_distributed_table('kv', 'key'); SELECT \
    truncate_local_data_after_distributing_table('kv')";

/// The result of a request to shard the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DistributeOutcome {
    /// The table was sharded by this request.
    Sharded,
    /// The table was already sharded.
    AlreadySharded,
}

/// Returns whether the table is sharded across machines, in which case reads do not share a
/// snapshot.
pub(crate) async fn is_distributed(
    client: &Client,
    schema: &SchemaQualifier,
) -> Result<bool, Error> {
    if !has_citus(client).await? {
        return Ok(false);
    }
    client.query_typed_one(&schema.qualify(IS_DISTRIBUTED), &[]).await?.try_get(0)
}

/// Groups keys by shard, because one statement can only lock rows in a single shard.
pub(crate) async fn by_shard(
    client: &Client,
    schema: &SchemaQualifier,
    keys: &[&str],
) -> Result<Vec<Vec<String>>, Error> {
    let rows = client.query_typed(&schema.qualify(BY_SHARD), &[(&keys, Type::TEXT_ARRAY)]).await?;
    rows.iter().map(|row| row.try_get(0)).collect()
}

/// Connects, migrates the schema if necessary, and shards the entries table by key. Returns the
/// number of migrations that were run and the outcome.
pub(crate) async fn distribute(
    config: PostgresConfig,
) -> Result<(usize, DistributeOutcome), OpenError> {
    let EstablishedConnection { client, driver, .. } =
        config.connect().await.map_err(open_error)?;

    let driver_task = tokio::spawn(driver);
    let outcome = try_distribute(&client).await;
    driver_task.abort();
    outcome
}

async fn try_distribute(client: &Client) -> Result<(usize, DistributeOutcome), OpenError> {
    if !has_citus(client).await.map_err(cannot_distribute)? {
        return Err(OpenError::Database(
            "cannot distribute the table: the citus extension is not installed in the database"
                .into(),
        ));
    }

    let wait = Duration::from_millis(DATABASE_MIGRATION_WAIT_MS_MAX);
    let migrations_run = ensure(client, MigrationPolicy::Run, wait).await.map_err(open_error)?;

    // After a failure, closing the connection rolls back the transaction and releases the lock.
    begin_with_schema_lock(client, Instant::now() + wait).await.map_err(open_error)?;
    let outcome = shard_table(client).await.map_err(cannot_distribute)?;
    client.batch_execute("COMMIT").await.map_err(cannot_distribute)?;

    Ok((migrations_run, outcome))
}

pub(crate) async fn has_citus(client: &Client) -> Result<bool, Error> {
    client.query_typed_one(HAS_EXTENSION, &[]).await?.try_get(0)
}

async fn shard_table(client: &Client) -> Result<DistributeOutcome, Error> {
    if is_distributed(client, &SchemaQualifier::default()).await? {
        return Ok(DistributeOutcome::AlreadySharded);
    }

    // A sharded table has no change feed, so drop its triggers first.
    let sql = format!("{SET_VACUUM_LOCK_TIMEOUT}; {DISABLE_CHANGE_FEED}; {DISTRIBUTE}");
    client.batch_execute(&sql).await?;
    close_in_transaction(client, &SchemaQualifier::default()).await?;
    Ok(DistributeOutcome::Sharded)
}

fn cannot_distribute(error: Error) -> OpenError {
    OpenError::Database(format!("cannot distribute the table: {}", describe_error(&error)))
}
