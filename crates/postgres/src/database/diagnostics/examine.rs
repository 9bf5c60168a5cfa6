//! Read-only database diagnostics for `kvstore doctor`.

use std::time::{Duration, Instant};

use kvstore_storage::OpenError;
use tokio::time::timeout;
use tokio_postgres::{Client, Error};

use super::{
    citus_workers::{CitusWorker, examine_workers},
    other_roles::OtherRoles,
};
use crate::database::{
    config::PostgresConfig,
    connect::target::EstablishedConnection,
    errors::{
        classify::describe_error,
        connect::{ConnectError, SchemaError, open_error},
    },
    schema::{
        current_version, distribute::is_distributed, has_functions, supported_version,
        web_access::WebAccess,
    },
    statements::{qualifier::SchemaQualifier, row_security::RowAccess},
};

pub(super) const EXAMINE: &str =
    concat!(include_str!("../sql/needed_privileges.sql"), include_str!("../sql/examine.sql"));

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseFacts {
    /// The server version, for display.
    pub server_version: String,
    /// The server version as a number. For example, 150018 is version 15.18.
    pub server_version_number: i64,
    pub role: String,
    /// The round-trip time of a query.
    pub round_trip: Duration,
    /// The server's clock, in microseconds since the Unix epoch.
    pub now_micros: i64,
    /// An upper bound on the time since `now_micros` was read.
    pub age: Duration,
    /// The server's connection limit.
    pub connections_max: i64,
    /// The number of those connections that are reserved for superusers.
    pub connections_reserved: i64,
    pub connections_used: i64,
    /// The role's connection limit, if it has one.
    pub role_connections_max: Option<i64>,
    pub role_connections_used: i64,
    /// The encoding of the database, such as `UTF8`.
    pub server_encoding: String,
    pub is_read_only: bool,
    /// The `synchronous_commit` setting.
    pub synchronous_commit: String,
    /// The `fsync` setting, which controls whether the server syncs to disk at all.
    pub fsync: String,
    /// The `full_page_writes` setting, which allows recovery from torn pages.
    pub full_page_writes: String,
    /// Whether the role is allowed to create tables.
    pub may_create: bool,
    /// The table privileges that the role lacks, such as `INSERT on kv`.
    pub missing_privileges: Vec<String>,
    /// The causes that hide rows from the role, such as `row-level security on kv`.
    pub hidden_by: Vec<String>,
    /// The access that roles for anonymous or web users have to the tables.
    pub web_access: Option<WebAccess>,
    pub other_roles: OtherRoles,
    /// The schema version of the database (0 if it has no tables), or the reason why it could not
    /// be determined.
    pub schema: Result<i32, String>,
    pub schema_supported: i32,
    /// Whether the functions of the change feed exist.
    pub has_functions: bool,
    /// The number of transactions since the oldest snapshot that holds back vacuum.
    pub snapshot_transactions: i64,
    /// The age in seconds of the oldest such transaction that the role may see.
    pub snapshot_seconds: i64,
    /// The workers of a distributed table, or the reason why they could not be examined.
    pub workers: Result<Vec<CitusWorker>, String>,
}

impl DatabaseFacts {
    /// Returns the SQL that grants the missing privileges to the role.
    #[must_use]
    pub fn grant_statements(&self) -> String {
        grant_statements(&self.role, &self.missing_privileges)
    }
}

/// Returns one GRANT for each table or sequence. `missing` lists privileges such as `INSERT on kv`.
/// Privileges on the same object must be adjacent in that list.
pub(super) fn grant_statements(role: &str, missing: &[String]) -> String {
    let role = role.replace('"', "\"\"");
    let missing: Vec<_> = missing.iter().filter_map(|text| text.split_once(" on ")).collect();

    let mut statements = Vec::new();
    for object_grants in missing.chunk_by(|(_, left), (_, right)| left == right) {
        let [(_, object), ..] = object_grants else { continue };
        let privileges: Vec<_> = object_grants.iter().map(|(privilege, _)| *privilege).collect();
        statements.push(format!("GRANT {} ON {object} TO \"{role}\";", privileges.join(", ")));
    }

    statements.join(" ")
}

/// Connects to the database and collects the diagnostics.
///
/// # Errors
/// Fails if the server is unreachable, rejects the connection, or is not PostgreSQL.
pub(crate) async fn examine(config: &PostgresConfig) -> Result<DatabaseFacts, OpenError> {
    let limit = config.target.connect_timeout_total();
    let query = timeout(limit, async {
        let EstablishedConnection { client, driver, .. } = config.connect().await?;
        let driver_task = tokio::spawn(driver);
        let facts = collect_facts(&client).await;
        driver_task.abort();
        Ok::<_, ConnectError>(facts?)
    });

    let result = query.await.map_err(|_| {
        OpenError::Database(format!("the database did not respond within {} s", limit.as_secs()))
    })?;
    result.map_err(open_error)
}

async fn collect_facts(client: &Client) -> Result<DatabaseFacts, Error> {
    // Warm up the connection, because the first query is slower and would distort the measured
    // clock difference.
    client.query_typed("SELECT 1", &[]).await?;

    let start = Instant::now();
    let row = client.query_typed_one(EXAMINE, &[]).await?;
    let received = Instant::now();

    let schema = current_version(client).await.map_err(|error: SchemaError| error.to_string());
    let snapshot = client.query_typed_one(include_str!("../sql/oldest_snapshot.sql"), &[]).await?;

    let has_tables = schema.as_ref().is_ok_and(|version| *version > 0);
    let workers = if has_tables { find_workers(client).await } else { Ok(Vec::new()) };
    let workers = workers.map_err(|error| describe_error(&error));

    Ok(DatabaseFacts {
        server_version: row.try_get("server_version")?,
        server_version_number: row.try_get("server_number")?,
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
        synchronous_commit: row.try_get("synchronous_commit")?,
        fsync: row.try_get("fsync")?,
        full_page_writes: row.try_get("full_page_writes")?,
        may_create: row.try_get("may_create")?,
        missing_privileges: row.try_get("missing")?,
        hidden_by: match RowAccess::check(client, &SchemaQualifier::default()).await? {
            RowAccess::Hidden(causes) => causes,
            RowAccess::Unrestricted | RowAccess::AllowedByPolicies => Vec::new(),
        },
        web_access: WebAccess::find(client, &SchemaQualifier::default()).await?,
        other_roles: OtherRoles::find(client).await?,
        schema,
        schema_supported: supported_version(),
        has_functions: has_functions(client).await.unwrap_or(false),
        snapshot_transactions: snapshot.try_get(0)?,
        snapshot_seconds: snapshot.try_get(1)?,
        workers,
    })
}

async fn find_workers(client: &Client) -> Result<Vec<CitusWorker>, Error> {
    if !is_distributed(client, &SchemaQualifier::default()).await? {
        return Ok(Vec::new());
    }
    examine_workers(client).await
}
