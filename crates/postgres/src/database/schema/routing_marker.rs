//! Records whether a store routes requests to the workers of Citus.
//!
//! The *marker* is a row in the history of migrations, with the schema version 7. Version 0.1.0
//! therefore refuses such a store as too new. Unlike a migration, the marker can be removed again.

use tokio_postgres::{Client, Error};

use super::distribute::is_distributed;
use crate::database::{
    config::Routing, errors::connect::SchemaError, statements::qualifier::SchemaQualifier,
};

pub(crate) const MARKER_NAME: &str = "worker_routing";
const MARKER_VERSION: i32 = 7;

/// The releases of Citus with which `make test-citus` has passed. The lease and the guard rely on
/// the locks that a shard move takes, which are not part of Citus's interface.
const TESTED_CITUS_VERSIONS: [&str; 1] = ["13.2.2"];

pub(crate) async fn stored_routing(client: &Client) -> Result<Routing, Error> {
    let sql =
        format!("SELECT EXISTS (SELECT FROM refinery_schema_history WHERE name = '{MARKER_NAME}')");
    let has_marker = client.query_typed_one(&sql, &[]).await?.try_get(0)?;
    Ok(if has_marker { Routing::Workers } else { Routing::Coordinator })
}

pub(crate) async fn store_routing(client: &Client, routing: Routing) -> Result<(), Error> {
    let sql = match routing {
        Routing::Workers => format!(
            "INSERT INTO refinery_schema_history VALUES ({MARKER_VERSION}, '{MARKER_NAME}', \
             to_char(now() AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"'), '0')"
        ),
        Routing::Coordinator => {
            format!("DELETE FROM refinery_schema_history WHERE name = '{MARKER_NAME}'")
        }
    };
    client.batch_execute(&sql).await
}

/// Fails unless a node with this routing may use the store.
pub(crate) async fn check_routing(client: &Client, routing: Routing) -> Result<(), SchemaError> {
    match (stored_routing(client).await?, routing) {
        (Routing::Workers, Routing::Coordinator) => Err(SchemaError::RoutesToWorkers),
        (Routing::Coordinator, Routing::Workers) => Err(SchemaError::RoutesToCoordinator),
        (Routing::Workers, Routing::Workers) => check_citus(client).await,
        (Routing::Coordinator, Routing::Coordinator) => Ok(()),
    }
}

/// Fails unless a tested version of Citus has distributed the entries.
pub(crate) async fn check_citus(client: &Client) -> Result<(), SchemaError> {
    if !is_distributed(client, &SchemaQualifier::default()).await? {
        let reason = "the table is not distributed; run `kvstore migrate --distribute`";
        return Err(SchemaError::CannotRoute(reason.into()));
    }
    check_citus_version(client).await
}

pub(crate) async fn check_citus_version(client: &Client) -> Result<(), SchemaError> {
    let sql = "SELECT coalesce(current_setting('citus.version', true), 'unknown')";
    let row = client.query_typed_one(sql, &[]).await?;
    let version: &str = row.try_get(0)?;
    if TESTED_CITUS_VERSIONS.contains(&version) {
        return Ok(());
    }

    Err(SchemaError::CannotRoute(format!(
        "the server has Citus {version}, but only {} has been tested, and routing relies on an \
         internal lock of Citus to lose no write while a shard moves",
        TESTED_CITUS_VERSIONS.join(", ")
    )))
}
