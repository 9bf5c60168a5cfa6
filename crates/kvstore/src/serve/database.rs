//! Opens, migrates and inspects the PostgreSQL database that the settings specify.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use kvstore_postgres::{
    CacheConfig, DatabaseFacts, DatabaseParts, DistributeOutcome, MigrationPolicy, PostgresConfig,
    distribute_postgres, enable_postgres_field_ttls, examine_postgres, migrate_postgres,
    open_cached, open_postgres, switch_postgres_feed,
};
use kvstore_storage::{Budget, OpenError, Store};

use crate::{
    error::FatalError,
    exit::Exit,
    settings::{self, ServerSettings},
};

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
        ..settings.cache().unwrap_or_else(CacheConfig::none)
    };
    Ok(open_cached(store, &cache).map_err(FatalError::from)?)
}

/// Creates or upgrades the schema. Returns the number of migrations that ran.
pub(crate) fn migrate(settings: &ServerSettings) -> anyhow::Result<usize> {
    run_blocking(settings, migrate_postgres(config(settings)?))
}

/// Like [`migrate`], but also enables field TTLs in an existing store.
pub(crate) fn enable_field_ttls(settings: &ServerSettings) -> anyhow::Result<usize> {
    run_blocking(settings, enable_postgres_field_ttls(config(settings)?))
}

/// Like [`migrate`], but also shards the entries table.
pub(crate) fn distribute(settings: &ServerSettings) -> anyhow::Result<(usize, DistributeOutcome)> {
    run_blocking(settings, distribute_postgres(config(settings)?))
}

/// Turns the change feed of a migrated database on or off.
pub(crate) fn switch_feed(settings: &ServerSettings, is_on: bool) -> anyhow::Result<()> {
    run_blocking(settings, switch_postgres_feed(config(settings)?, is_on))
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

/// Builds the connection configuration from the settings.
pub(crate) fn config(settings: &ServerSettings) -> anyhow::Result<PostgresConfig> {
    let parsed = match &settings.database_url {
        Some(url) => PostgresConfig::from_url(url),
        None => PostgresConfig::from_parts(&database_parts(settings)),
    };
    let mut config = parsed.map_err(|error| open_error(settings, &error))?;

    config.connections = settings.database_connections;
    config.pooling = settings.pooling();
    config.time_limits = settings.time_limits();
    config.migrate = match settings.migrate {
        settings::MigrateSetting::Run => MigrationPolicy::Run,
        settings::MigrateSetting::Check => MigrationPolicy::Check,
    };
    Ok(config)
}

/// Collects the `POSTGRES_*` settings, with a default for each one that is required but not set.
fn database_parts(settings: &ServerSettings) -> DatabaseParts {
    let user = settings.postgres_user.clone().unwrap_or_else(|| "postgres".into());
    DatabaseParts {
        host: settings.postgres_host.clone().unwrap_or_else(|| "127.0.0.1".into()),
        port: settings.postgres_port.unwrap_or(5432),
        database: settings.postgres_db.clone().unwrap_or_else(|| user.clone()),
        password: settings.postgres_password.clone(),
        sslmode: settings.postgres_sslmode.clone(),
        sslrootcert: settings.postgres_sslrootcert.clone(),
        user,
    }
}

/// Converts a database error to a fatal error that names the relevant settings.
fn open_error(settings: &ServerSettings, error: &OpenError) -> FatalError {
    let setting_names = match settings.database_url {
        Some(_) => "KVSTORE_DATABASE_URL (--database-url)",
        None => {
            "POSTGRES_HOST and the related variables, including POSTGRES_SSLMODE and \
             POSTGRES_SSLROOTCERT"
        }
    };

    // The reason may end with an SQL statement, whose semicolon would be doubled below.
    let text = error.to_string();
    let reason = text.trim_end_matches(';');
    FatalError::new(Exit::Error, format!("{reason}; the database is configured by {setting_names}"))
}
