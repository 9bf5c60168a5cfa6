//! Opens, migrates and inspects the PostgreSQL database that the settings specify.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use kvstore_postgres::{
    CacheConfig, DatabaseFacts, DistributeOutcome, PostgresConfig, WebAccess, WorkerRoute,
    close_postgres_tables, distribute_postgres, examine_postgres, examine_postgres_routing,
    migrate_postgres, open_cached, open_postgres, switch_postgres_feed, switch_postgres_routing,
};
use kvstore_storage::{Budget, OpenError, Store};

use crate::{error::FatalError, exit::Exit, settings::ServerSettings};

/// Opens the PostgreSQL store, with the Redis cache in front of it if one is configured.
pub(crate) async fn open(
    settings: &ServerSettings,
    budget: &Budget,
) -> anyhow::Result<Arc<dyn Store>> {
    let mut config = config(settings)?;
    config.budget = budget.clone();
    config.keep_changes(
        settings.changes_kept_mb << 20,
        Duration::from_secs(settings.changes_kept_hours * 3_600),
    );
    let store = open_postgres(config).await.map_err(|error| open_error(settings, &error))?;

    // A node without Redis needs the cache wrapper too. Such a node cannot invalidate cached
    // entries, so its wrapper disables the cache on all nodes.
    let cache = CacheConfig {
        budget: budget.clone(),
        ..settings.cache.config().unwrap_or_else(CacheConfig::none)
    };
    Ok(open_cached(store, &cache).map_err(FatalError::from)?)
}

/// Creates or upgrades the schema. Returns the number of migrations that ran.
pub(crate) fn migrate(settings: &ServerSettings) -> anyhow::Result<usize> {
    run_blocking(settings, migrate_postgres(config(settings)?))
}

/// Like [`migrate`], but also shards the entries table.
pub(crate) fn distribute(settings: &ServerSettings) -> anyhow::Result<(usize, DistributeOutcome)> {
    run_blocking(settings, distribute_postgres(config(settings)?))
}

/// Closes the tables to web roles, and returns the access that remains.
pub(crate) fn close_tables(settings: &ServerSettings) -> anyhow::Result<Option<WebAccess>> {
    run_blocking(settings, close_postgres_tables(config(settings)?))
}

/// Turns the change feed of a migrated database on or off.
pub(crate) fn switch_feed(settings: &ServerSettings, is_on: bool) -> anyhow::Result<()> {
    run_blocking(settings, switch_postgres_feed(config(settings)?, is_on))
}

/// Changes a migrated store to the routing of the settings. Returns `false` if it already had it.
pub(crate) fn switch_routing(settings: &ServerSettings) -> anyhow::Result<bool> {
    run_blocking(settings, switch_postgres_routing(config(settings)?))
}

fn run_blocking<T>(
    settings: &ServerSettings,
    operation: impl Future<Output = Result<T, OpenError>>,
) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("failed to start the async runtime")?;
    Ok(runtime.block_on(operation).map_err(|error| open_error(settings, &error))?)
}

/// Returns the address of the database and the facts that `kvstore doctor` checks.
pub(crate) async fn examine(settings: &ServerSettings) -> anyhow::Result<(String, DatabaseFacts)> {
    let config = config(settings)?;
    let facts = examine_postgres(&config).await.map_err(|error| open_error(settings, &error))?;
    Ok((config.display_address(), facts))
}

/// Returns the workers to which a node would send requests, or the reason why it would not start.
pub(crate) async fn examine_routing(settings: &ServerSettings) -> anyhow::Result<Vec<WorkerRoute>> {
    Ok(examine_postgres_routing(&config(settings)?).await?)
}

/// Builds the connection configuration from the settings.
pub(crate) fn config(settings: &ServerSettings) -> anyhow::Result<PostgresConfig> {
    let mut config = settings.database.config().map_err(|error| open_error(settings, &error))?;
    config.time_limits = settings.time_limits();
    Ok(config)
}

/// Converts a database error to a fatal error that names the relevant settings.
fn open_error(settings: &ServerSettings, error: &OpenError) -> FatalError {
    let setting_names = settings.database.setting_names();

    // The reason may end with an SQL statement, whose semicolon would be doubled below.
    let text = error.to_string();
    let reason = text.trim_end_matches(';');
    FatalError::new(Exit::Error, format!("{reason}; the database is configured by {setting_names}"))
}
