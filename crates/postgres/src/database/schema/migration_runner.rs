//! The list of schema migrations, and the adapter through which the `refinery` library runs them for
//! `mod.rs`.

use refinery_core::{
    AsyncMigrate, Migration, Runner,
    error::Kind,
    traits::r#async::{AsyncQuery, AsyncTransaction},
};
use tokio_postgres::{Client, Error};

use super::routing_marker::MARKER_NAME;
use crate::database::errors::connect::{SchemaError, schema_error};

/// All migrations. A released migration must never be changed, so add a new one instead. Version 7
/// is taken (`routing_marker.rs`).
const MIGRATIONS: &[(&str, &str)] = &[
    ("V1__entries", include_str!("../migrations/V1__entries.sql")),
    ("V2__fence", include_str!("../migrations/V2__fence.sql")),
    ("V3__media_types", include_str!("../migrations/V3__media_types.sql")),
    ("V4__change_feed", CHANGE_FEED),
    ("V5__publications", PUBLICATIONS),
    ("V6__field_ttls", include_str!("../migrations/V6__field_ttls.sql")),
];
pub(super) const CHANGE_FEED: &str = include_str!("../migrations/V4__change_feed.sql");
pub(super) const PUBLICATIONS: &str = include_str!("../migrations/V5__publications.sql");

/// Returns the version of the last migration.
pub(super) fn newest_version() -> Result<i32, SchemaError> {
    Ok(runner()?.get_migrations().iter().map(Migration::version).max().unwrap_or_default())
}

/// Runs the missing migrations, and returns their number.
pub(super) async fn run_missing(client: &Client) -> Result<usize, SchemaError> {
    let run = runner()?.run_async(&mut InTransaction(client)).await;
    let report = run.map_err(|error| match error.kind() {
        Kind::Connection(_, cause) => match cause.downcast_ref::<Error>() {
            Some(cause) => schema_error(cause),
            None => SchemaError::Failed(error.to_string()),
        },
        _ => SchemaError::Failed(error.to_string()),
    })?;

    Ok(report.applied_migrations().len())
}

fn runner() -> Result<Runner, SchemaError> {
    let migrations = MIGRATIONS
        .iter()
        .map(|(name, sql)| Migration::unapplied(name, sql))
        .collect::<Result<Vec<_>, _>>();
    Ok(Runner::new(&migrations.map_err(|error| SchemaError::Failed(error.to_string()))?))
}

/// Lets refinery run inside the caller's transaction. By default, it would
/// start a transaction for each migration.
struct InTransaction<'a>(&'a Client);

impl AsyncTransaction for InTransaction<'_> {
    type Error = Error;

    async fn execute<'a, T: Iterator<Item = &'a str> + Send + 'a>(
        &'a mut self,
        statements: T,
    ) -> Result<usize, Error> {
        let mut count = 0;
        for statement in statements {
            self.0.batch_execute(statement).await?;
            count += 1;
        }
        Ok(count)
    }
}

impl AsyncQuery<Vec<Migration>> for InTransaction<'_> {
    /// Returns the migrations that the database has applied. `history` is refinery's query for
    /// them.
    async fn query(&mut self, history: &str) -> Result<Vec<Migration>, Error> {
        let rows = self.0.query_typed(history, &[]).await?;
        let own_migrations: Vec<_> = MIGRATIONS
            .iter()
            .filter_map(|(name, sql)| Migration::unapplied(name, sql).ok())
            .collect();

        let mut applied = Vec::with_capacity(rows.len());
        for row in rows {
            // The columns are `version`, `name`, `applied_on` and `checksum`.
            let version: i32 = row.try_get(0)?;
            let name: &str = row.try_get(1)?;
            let checksum: &str = row.try_get(3)?;
            if name == MARKER_NAME {
                continue;
            }

            let matching_migration = own_migrations.iter().find(|migration| {
                migration.version() == version && migration.checksum().to_string() == checksum
            });
            // If the database has a migration that this build does not know, pass it to refinery
            // with its version but without statements, so that refinery rejects it as divergent.
            let migration = match matching_migration {
                Some(migration) => Some(migration.clone()),
                None => Migration::unapplied(&format!("V{version}__{name}"), "").ok(),
            };
            if let Some(migration) = migration {
                applied.push(migration);
            }
        }

        Ok(applied)
    }
}

impl AsyncMigrate for InTransaction<'_> {}
