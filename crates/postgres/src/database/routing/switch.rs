//! Switches a distributed store between the two kinds of routing, in one transaction.
//!
//! The entries stay as they are. Routing to workers needs two functions, and idempotency records with
//! routes (`writes/records.rs`). A node that keeps running by mistake cannot do harm, because its
//! statements for those records, or its calls of the guard, fail after the switch.
//!
//! A store that already routes to workers may need the same steps again. A restored dump has no
//! distributed tables, new shards lack their copies of the old records, and version 0.2.0 did not create
//! the function for the lease.

use std::time::{Duration, Instant};

use kvstore_storage::{OpenError, PART_PREFIX};
use kvstore_types::limits::IDEMPOTENCY_KEPT_SECONDS;
use tokio_postgres::{Client, Error, types::Type};

use super::{
    hash::check_hash,
    map::{Doubt, LEGACY_ROUTE_MARK, Placement, load_map},
};
use crate::database::{
    config::{PostgresConfig, Routing},
    connect::target::EstablishedConnection,
    errors::connect::{SchemaError, open_error},
    limits::{DATABASE_MIGRATION_WAIT_MS_MAX, HEARTBEAT_WATCH_MS},
    schema::{
        distribute::has_citus,
        routing_marker::{MARKER_NAME, check_citus, store_routing, stored_routing},
        table_lock::begin_with_schema_lock,
        web_access::close_in_transaction,
    },
    statements::qualifier::SchemaQualifier,
};

/// Citus can create a function and a distributed table in one transaction only over one connection
/// to each worker.
const ONE_CONNECTION_PER_WORKER: &str = "SET LOCAL citus.multi_shard_modify_mode = 'sequential'";

const ARE_RECORDS_COLOCATED: &str = "SELECT count(*) = 2 AND count(DISTINCT colocationid) = 1 \
    FROM pg_dist_partition WHERE logicalrelid IN ('kv'::regclass, 'kv_requests'::regclass)";

const DISTRIBUTE_RECORDS: &str = "SELECT create_distributed_table('kv_requests', 'route', \
    colocate_with => 'kv'); SELECT truncate_local_data_after_distributing_table('kv_requests')";

const COPY_OLD_RECORDS: &str = "INSERT INTO kv_requests (key, record, stamp, prior, route)
    SELECT key, record, stamp, prior, route FROM old_requests, unnest($1::text[]) AS route
    ON CONFLICT DO NOTHING";

/// Keeps the newest record for each idempotency key.
const REMOVE_ROUTES: &str = "DELETE FROM kv_requests WHERE (key, route) IN (
        SELECT key, route FROM (
            SELECT key, route, row_number() OVER (PARTITION BY key ORDER BY stamp DESC) AS rank
            FROM kv_requests
        ) AS ranked WHERE rank > 1);
    ALTER TABLE kv_requests DROP COLUMN route;
    ALTER TABLE kv_requests ADD PRIMARY KEY (key);
    DROP FUNCTION IF EXISTS kv_enter;
    DROP FUNCTION IF EXISTS kv_lease";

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
    let is_change = stored_routing(client).await? != routing;
    if routing == Routing::Workers {
        check_citus(client).await?;
        check_hash(client, "worker_hash").await?;
    } else if !is_change {
        return Ok(false);
    }
    if is_change && has_running_nodes(client).await? {
        let reason = "a node is still running; stop all nodes before you change the routing";
        return Err(SchemaError::Failed(reason.into()));
    }

    let deadline = Instant::now() + Duration::from_millis(DATABASE_MIGRATION_WAIT_MS_MAX);
    begin_with_schema_lock(client, deadline).await?;
    let lock_timeout = format!("SET LOCAL lock_timeout = {DATABASE_MIGRATION_WAIT_MS_MAX}");
    client.batch_execute(&format!("{lock_timeout}; {ONE_CONNECTION_PER_WORKER}")).await?;

    // Another command may have switched the store in the meantime.
    let is_change = stored_routing(client).await? != routing;
    if is_change {
        change_columns(client, routing).await?;
    }
    if routing == Routing::Workers {
        distribute_records(client).await?;
        if load_map(client).await?.doubt == Some(Doubt::NoLeaseFunction) {
            create_function(client, "kv_lease", include_str!("../sql/create_lease.sql")).await?;
        }
        copy_old_records(client).await?;
    }

    close_in_transaction(client, &SchemaQualifier::default()).await?;
    client.batch_execute("COMMIT").await?;
    Ok(is_change)
}

async fn change_columns(client: &Client, routing: Routing) -> Result<(), Error> {
    // Closing the fence makes the nodes forget the entries of an earlier Redis cache.
    client.batch_execute(include_str!("../sql/fence_close.sql")).await?;

    match routing {
        Routing::Workers => {
            let add_routes = format!(
                "DELETE FROM kv_requests WHERE {expired};
                ALTER TABLE kv_requests DROP CONSTRAINT kv_requests_pkey,
                    ADD route text COLLATE \"C\" DEFAULT '{PART_PREFIX}{LEGACY_ROUTE_MARK}0';
                ALTER TABLE kv_requests ALTER route DROP DEFAULT, ADD PRIMARY KEY (key, route)",
                expired = expired_condition()
            );
            client.batch_execute(&add_routes).await?;
        }
        Routing::Coordinator => {
            undistribute_records(client).await?;
            client.batch_execute(REMOVE_ROUTES).await?;
        }
    }
    store_routing(client, routing).await
}

/// Gives each shard of entries a shard of records, unless it has one.
async fn distribute_records(client: &Client) -> Result<(), Error> {
    if client.query_typed_one(ARE_RECORDS_COLOCATED, &[]).await?.try_get(0)? {
        return Ok(());
    }

    create_function(client, "kv_enter", include_str!("../sql/create_guard.sql")).await?;
    undistribute_records(client).await?;
    client.batch_execute(DISTRIBUTE_RECORDS).await
}

/// A restored dump has an ordinary table, possibly on a server without Citus.
async fn undistribute_records(client: &Client) -> Result<(), Error> {
    if !has_citus(client).await? {
        return Ok(());
    }
    let sql = "SELECT undistribute_table(logicalrelid) FROM pg_dist_partition \
        WHERE logicalrelid = 'kv_requests'::regclass";
    client.batch_execute(sql).await
}

/// Makes sure that every shard has the unexpired records from before the switch.
async fn copy_old_records(client: &Client) -> Result<(), SchemaError> {
    let collect = format!(
        "CREATE TEMPORARY TABLE old_requests ON COMMIT DROP AS
        SELECT DISTINCT ON (key) key, record, stamp, prior FROM kv_requests
        WHERE route ~ '^{PART_PREFIX}{LEGACY_ROUTE_MARK}[0-9]+$' AND NOT ({expired})",
        expired = expired_condition()
    );
    client.batch_execute(&collect).await?;

    let placements = load_map(client).await?.placements;
    let routes = Vec::from_iter(placements.iter().filter_map(Placement::own_legacy_route));
    client.execute_typed(COPY_OLD_RECORDS, &[(&routes, Type::TEXT_ARRAY)]).await?;

    // Nodes take the shards that are older than the marker's row to have copies.
    let touch = "UPDATE refinery_schema_history SET name = name WHERE name = $1";
    client.execute_typed(touch, &[(&MARKER_NAME, Type::TEXT)]).await?;
    Ok(())
}

fn expired_condition() -> String {
    format!("stamp <= (extract(epoch FROM now()) - {IDEMPOTENCY_KEPT_SECONDS}) * 1000000")
}

/// Creates a function in the schema of `kv` and for its owner, regardless of the current role.
async fn create_function(client: &Client, name: &str, definition: &str) -> Result<(), Error> {
    let sql = "SELECT set_config('search_path', relnamespace::regnamespace::text, true), \
        relowner::regrole::text FROM pg_class WHERE oid = 'kv'::regclass";
    let row = client.query_typed_one(sql, &[]).await?;
    let owner: &str = row.try_get(1)?;

    client.batch_execute(definition).await?;
    client.batch_execute(&format!("ALTER FUNCTION {name} OWNER TO {owner}")).await?;

    // Citus fails to quote the schema's name in this GRANT, which only changed defaults require.
    let is_public =
        format!("SELECT has_function_privilege('public', '{name}'::regproc, 'EXECUTE')");
    if !client.query_typed_one(&is_public, &[]).await?.try_get::<_, bool>(0)? {
        client.batch_execute(&format!("GRANT EXECUTE ON FUNCTION {name} TO PUBLIC")).await?;
    }
    Ok(())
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
