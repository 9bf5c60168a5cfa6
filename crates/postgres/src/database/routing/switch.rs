//! Switches a distributed store between the two kinds of routing, in one transaction.
//!
//! The entries stay as they are. Routing to workers needs the guard, and idempotency records with
//! routes (`writes/records.rs`). A node that keeps running by mistake cannot do harm, because its
//! statements for those records, or its calls of the guard, fail after the switch.

use std::time::{Duration, Instant};

use kvstore_storage::OpenError;
use kvstore_types::limits::IDEMPOTENCY_KEPT_SECONDS;
use tokio_postgres::{Client, Error, types::Type};

use super::{hash::check_hash, map::load_map};
use crate::database::{
    config::{PostgresConfig, Routing},
    connect::target::EstablishedConnection,
    errors::connect::{SchemaError, open_error},
    limits::{DATABASE_MIGRATION_WAIT_MS_MAX, HEARTBEAT_WATCH_MS},
    schema::{
        distribute::is_distributed,
        routing_marker::{check_citus_version, store_routing, stored_routing},
        table_lock::begin_with_schema_lock,
    },
    statements::qualifier::SchemaQualifier,
};

/// Citus can create a function and a distributed table in one transaction only over one connection
/// to each worker. Closing the fence makes the nodes forget the entries of an earlier Redis cache.
const PREPARE: &str = concat!(
    "SET LOCAL citus.multi_shard_modify_mode = 'sequential'; ",
    include_str!("../sql/fence_close.sql")
);

/// Keeps the old records aside, because their routes depend on the shards that do not exist yet.
const ADD_ROUTES: &str = "LOCK TABLE kv_requests;
    CREATE TEMPORARY TABLE old_requests ON COMMIT DROP AS SELECT * FROM kv_requests;
    TRUNCATE kv_requests;
    ALTER TABLE kv_requests DROP CONSTRAINT kv_requests_pkey;
    ALTER TABLE kv_requests ADD route text COLLATE \"C\", ADD PRIMARY KEY (key, route);
    SELECT create_distributed_table('kv_requests', 'route', colocate_with => 'kv')";

const COPY_UNEXPIRED: &str = "INSERT INTO kv_requests (key, record, stamp, prior, route)
    SELECT key, record, stamp, prior, route FROM old_requests, unnest($1::text[]) AS route
    WHERE stamp > (extract(epoch FROM now()) - $2::bigint) * 1000000";

/// Keeps the newest record for each idempotency key.
const REMOVE_ROUTES: &str = "SELECT undistribute_table('kv_requests');
    DELETE FROM kv_requests WHERE (key, route) IN (
        SELECT key, route FROM (
            SELECT key, route, row_number() OVER (PARTITION BY key ORDER BY stamp DESC) AS rank
            FROM kv_requests
        ) AS ranked WHERE rank > 1);
    ALTER TABLE kv_requests DROP COLUMN route;
    ALTER TABLE kv_requests ADD PRIMARY KEY (key);
    DROP FUNCTION kv_enter";

/// Returns `false` if the store already has the routing of `config`.
pub(crate) async fn switch_routing(config: PostgresConfig) -> Result<bool, OpenError> {
    let EstablishedConnection { client, driver, .. } =
        config.target.connect().await.map_err(open_error)?;
    let driver_task = tokio::spawn(driver);

    // After a failure, closing the connection rolls back the transaction.
    let switched = switch(&client, config.routing).await;
    driver_task.abort();
    switched.map_err(open_error)
}

async fn switch(client: &Client, routing: Routing) -> Result<bool, SchemaError> {
    if stored_routing(client).await? == routing {
        return Ok(false);
    }
    if routing == Routing::Workers {
        if !is_distributed(client, &SchemaQualifier::default()).await? {
            let reason = "the table is not distributed; add --distribute";
            return Err(SchemaError::CannotRoute(reason.into()));
        }
        check_citus_version(client).await?;
        check_hash(client, "worker_hash").await?;
    }
    if has_running_nodes(client).await? {
        let reason = "a node is still running; stop all nodes before you change the routing";
        return Err(SchemaError::Failed(reason.into()));
    }

    let deadline = Instant::now() + Duration::from_millis(DATABASE_MIGRATION_WAIT_MS_MAX);
    begin_with_schema_lock(client, deadline).await?;
    // Another command may have switched the store in the meantime.
    if stored_routing(client).await? == routing {
        return Ok(false);
    }

    let lock_timeout = format!("SET LOCAL lock_timeout = {DATABASE_MIGRATION_WAIT_MS_MAX}");
    client.batch_execute(&format!("{lock_timeout}; {PREPARE}")).await?;
    match routing {
        Routing::Workers => route_to_workers(client).await?,
        Routing::Coordinator => client.batch_execute(REMOVE_ROUTES).await?,
    }
    store_routing(client, routing).await?;

    client.batch_execute("COMMIT").await?;
    Ok(true)
}

async fn route_to_workers(client: &Client) -> Result<(), SchemaError> {
    create_guard(client).await?;
    client.batch_execute(ADD_ROUTES).await?;

    let routes: Vec<_> = load_map(client).await?.iter().map(|it| it.legacy_route()).collect();
    let kept_seconds = IDEMPOTENCY_KEPT_SECONDS.cast_signed();
    client
        .execute_typed(COPY_UNEXPIRED, &[(&routes, Type::TEXT_ARRAY), (&kept_seconds, Type::INT8)])
        .await?;
    Ok(())
}

/// Creates the guard in the schema of `kv` and for its owner, whoever runs the switch.
async fn create_guard(client: &Client) -> Result<(), Error> {
    let sql = "SELECT set_config('search_path', relnamespace::regnamespace::text, true), \
        relowner::regrole::text FROM pg_class WHERE oid = 'kv'::regclass";
    let row = client.query_typed_one(sql, &[]).await?;
    let owner: &str = row.try_get(1)?;

    client.batch_execute(include_str!("../sql/create_guard.sql")).await?;
    client.batch_execute(&format!("ALTER FUNCTION kv_enter OWNER TO {owner}")).await
}

/// A node that was killed leaves its row in the fence, but the row no longer changes.
async fn has_running_nodes(client: &Client) -> Result<bool, Error> {
    let Some(before) = heartbeats(client).await? else { return Ok(false) };
    tokio::time::sleep(Duration::from_millis(HEARTBEAT_WATCH_MS)).await;

    let after = heartbeats(client).await?.unwrap_or_default();
    Ok(after.iter().any(|heartbeat| !before.contains(heartbeat)))
}

/// Returns the number and the counter of each node, or `None` if there are no nodes.
async fn heartbeats(client: &Client) -> Result<Option<Vec<String>>, Error> {
    let sql = "SELECT array_agg(node || ' ' || beats) FROM kv_fence_nodes";
    client.query_typed_one(sql, &[]).await?.try_get(0)
}
