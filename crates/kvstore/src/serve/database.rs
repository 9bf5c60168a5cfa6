//! PostgreSQL as the settings name it: opened with its cache, migrated or examined.

use std::sync::Arc;

use anyhow::Context;
use kvstore_postgres::{
    CacheConfig, DatabaseFacts, DatabaseParts, DistributeOutcome, Migrate, PostgresConfig,
    distribute_postgres, examine_postgres, migrate_postgres, open_cached, open_postgres,
};
use kvstore_storage::{Budget, OpenError, Store};

use crate::{
    error::Fatal,
    exit::Exit,
    settings::{self, Settings},
};

/// Opens the store in the database, behind the Redis cache if there is one.
pub(crate) async fn open(settings: &Settings, budget: &Budget) -> anyhow::Result<Arc<dyn Store>> {
    let mut config = config(settings)?;
    config.budget = budget.clone();
    let store = open_postgres(config).await.map_err(|error| open_error(settings, &error))?;
    let cache = CacheConfig {
        budget: budget.clone(),
        ..settings.cache().unwrap_or_else(CacheConfig::none)
    };
    Ok(open_cached(store, &cache).map_err(Fatal::from)?)
}

/// Makes or changes the tables of the database that the settings name. Says how many migrations ran.
pub(crate) fn migrate(settings: &Settings) -> anyhow::Result<usize> {
    let config = config(settings)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("the runtime can't be started")?;
    Ok(runtime.block_on(migrate_postgres(config)).map_err(|error| open_error(settings, &error))?)
}

/// The same, and shards the table of entries.
pub(crate) fn distribute(settings: &Settings) -> anyhow::Result<(usize, DistributeOutcome)> {
    let config = config(settings)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("the runtime can't be started")?;
    Ok(runtime
        .block_on(distribute_postgres(config))
        .map_err(|error| open_error(settings, &error))?)
}

/// Where the database of the settings is, and how.
pub(crate) async fn examine(settings: &Settings) -> anyhow::Result<(String, DatabaseFacts)> {
    let config = config(settings)?;
    let facts = examine_postgres(&config).await.map_err(|error| open_error(settings, &error))?;
    Ok((config.display_address(), facts))
}

/// How the database is reached.
pub(crate) fn config(settings: &Settings) -> anyhow::Result<PostgresConfig> {
    let mut config = match &settings.database_url {
        Some(url) => PostgresConfig::from_url(url).map_err(|error| open_error(settings, &error))?,
        None => {
            let user = settings.postgres_user.clone().unwrap_or_else(|| "postgres".into());
            let parts = DatabaseParts {
                host: settings.postgres_host.clone().unwrap_or_else(|| "127.0.0.1".into()),
                port: settings.postgres_port.unwrap_or(5432),
                database: settings.postgres_db.clone().unwrap_or_else(|| user.clone()),
                password: settings.postgres_password.clone(),
                sslmode: settings.postgres_sslmode.clone(),
                sslrootcert: settings.postgres_sslrootcert.clone(),
                user,
            };
            PostgresConfig::from_parts(&parts).map_err(|error| open_error(settings, &error))?
        }
    };
    config.connections = settings.database_connections;
    config.pooling = settings.pooling();
    config.migrate = match settings.migrate {
        settings::Migrate::Run => Migrate::Run,
        settings::Migrate::Check => Migrate::Check,
    };
    Ok(config)
}

/// Names the setting that an error of the database speaks of.
fn open_error(settings: &Settings, error: &OpenError) -> Fatal {
    let setting_names = match settings.database_url {
        Some(_) => "KVSTORE_DATABASE_URL (--database-url)",
        None => "POSTGRES_HOST and the like, POSTGRES_SSLMODE and POSTGRES_SSLROOTCERT among them",
    };
    Fatal::new(Exit::Error, format!("{error}; the database is the one of {setting_names}"))
}
