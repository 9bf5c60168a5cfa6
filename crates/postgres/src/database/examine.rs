//! Diagnostics of a database, for `kvstore doctor`. Nothing is changed.

use std::time::{Duration, Instant};

use kvstore_storage::OpenError;
use tokio::time::timeout;
use tokio_postgres::{Client, Error};

use super::{
    config::PostgresConfig,
    error::{ConnectError, SchemaError},
    schema::{current_version, supported_version},
    target::EstablishedConnection,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseFacts {
    /// The server's version, for people.
    pub server_version: String,
    /// The same as a number: 150018 is 15.18.
    pub server_number: i64,
    pub role: String,
    /// How long a question took.
    pub round_trip: Duration,
    /// The server's clock in microseconds since 1970.
    pub now_micros: i64,
    /// How long ago that was read, at most.
    pub age: Duration,
    /// Connections that the server takes.
    pub connections_max: i64,
    /// Of these, those that are kept for superusers.
    pub connections_reserved: i64,
    pub connections_used: i64,
    /// Connections that the server takes from the role, where it has a limit of its own.
    pub role_connections_max: Option<i64>,
    pub role_connections_used: i64,
    /// The encoding of the database, such as `UTF8`.
    pub server_encoding: String,
    pub is_read_only: bool,
    /// How far the sequence of revisions is behind the entries.
    pub revisions_behind: u64,
    /// The settings of these names.
    pub synchronous_commit: String,
    /// Whether the server waits for the disk at all.
    pub fsync: String,
    /// Whether a torn page can be mended.
    pub full_page_writes: String,
    /// Whether the role may make tables.
    pub may_create: bool,
    /// Rights on the tables that the role lacks, such as `INSERT on kv`.
    pub missing_privileges: Vec<String>,
    /// The schema that the database has, 0 for none, or why it can't be told.
    pub schema: Result<i32, String>,
    pub schema_supported: i32,
}

/// Connects and asks.
///
/// # Errors
/// It can't be reached, refuses, or is no PostgreSQL.
pub(crate) async fn examine(config: &PostgresConfig) -> Result<DatabaseFacts, OpenError> {
    let limit = config.target.connect_max();
    let query = timeout(limit, async {
        let EstablishedConnection { client, driver, .. } = config.target.connect().await?;
        let driver_task = tokio::spawn(driver);
        let facts = collect_facts(&client).await;
        driver_task.abort();
        Ok::<_, ConnectError>(facts?)
    });
    let result = query.await.map_err(|_| {
        OpenError::Database(format!("it does not answer within {} s", limit.as_secs()))
    })?;
    result.map_err(|error| OpenError::Database(error.to_string()))
}

async fn collect_facts(client: &Client) -> Result<DatabaseFacts, Error> {
    // The first question on a connection takes longer, and the difference between the clocks is to be known well.
    client.query_typed("SELECT 1", &[]).await?;
    let start = Instant::now();
    let row = client.query_typed_one(include_str!("sql/examine.sql"), &[]).await?;
    let received = Instant::now();
    let schema = current_version(client).await.map_err(|error: SchemaError| error.to_string());
    // Without tables or rights it can't be told, which other facts say.
    let behind = client.query_typed_one(include_str!("sql/examine_revisions.sql"), &[]).await;
    let behind = behind
        .ok()
        .and_then(|row| row.try_get::<_, Option<i64>>(0).ok().flatten())
        .unwrap_or_default();
    Ok(DatabaseFacts {
        server_version: row.try_get("server_version")?,
        server_number: row.try_get("server_number")?,
        role: row.try_get("role")?,
        round_trip: received - start,
        now_micros: row.try_get("now")?,
        age: start.elapsed(),
        connections_max: row.try_get("connections_max")?,
        connections_reserved: row.try_get("connections_reserved")?,
        connections_used: row.try_get("connections_used")?,
        role_connections_max: row.try_get("role_connections_max")?,
        role_connections_used: row.try_get("role_connections_used")?,
        server_encoding: row.try_get("server_encoding")?,
        is_read_only: row.try_get("is_read_only")?,
        revisions_behind: behind.unsigned_abs(),
        synchronous_commit: row.try_get("synchronous_commit")?,
        fsync: row.try_get("fsync")?,
        full_page_writes: row.try_get("full_page_writes")?,
        may_create: row.try_get("may_create")?,
        missing_privileges: row.try_get("missing")?,
        schema,
        schema_supported: supported_version(),
    })
}
