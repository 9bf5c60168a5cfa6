//! Opening a store over PostgreSQL, and the cache before it: the one place of this crate that names concrete backends.
//!
//! Futures are boxed here: an `async fn` would be compiled again, with all that it awaits, by each crate that awaits it.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use kvstore_storage::{BackingStore, Clock, OpenError, Store};

use crate::{
    database::{self, DatabaseFacts, DistributeOutcome, PostgresConfig, PostgresStore, TimeSource},
    redis_cache::{self, CacheConfig, CachedStore, RedisFacts},
};

/// Connects to a database and makes its tables where they are missing. A database that is away does not stop it: the store tells that
/// it is unreachable, until it is not.
///
/// # Errors
/// [`OpenError::Database`]: what does not heal by itself, such as a wrong password or the tables of a newer version.
pub fn open_postgres(
    config: PostgresConfig,
) -> BoxFuture<'static, Result<Arc<dyn BackingStore>, OpenError>> {
    Box::pin(PostgresStore::open(config, TimeSource::Database))
}

/// [`open_postgres`] with a clock that stands in for the database's: for tests that own time.
pub fn open_postgres_at(
    config: PostgresConfig,
    clock: Arc<dyn Clock>,
) -> BoxFuture<'static, Result<Arc<dyn BackingStore>, OpenError>> {
    Box::pin(PostgresStore::open(config, TimeSource::Injected(clock)))
}

/// A cache over Redis before a store. Redis need not be there: it is used from when on it is. A node that has none needs this too, where
/// others may have one: they learn of its writes by it. Must be called inside a runtime.
///
/// # Errors
/// [`OpenError::Cache`]: the URL can't be used.
pub fn open_cached(
    backing_store: Arc<dyn BackingStore>,
    config: &CacheConfig,
) -> Result<Arc<dyn Store>, OpenError> {
    Ok(Arc::new(CachedStore::start(backing_store, config)?))
}

/// Makes or changes the tables of a database. Says how many migrations ran.
///
/// # Errors
/// [`OpenError::Database`]: it can't be reached, or refuses.
pub fn migrate_postgres(config: PostgresConfig) -> BoxFuture<'static, Result<usize, OpenError>> {
    Box::pin(database::migrate(config))
}

/// The same, and shards the table of entries by its key over the workers of a Citus. Says how many migrations ran, and whether the table
/// was sharded before.
///
/// # Errors
/// As for [`migrate_postgres`]; or the database has no Citus, or it refuses.
pub fn distribute_postgres(
    config: PostgresConfig,
) -> BoxFuture<'static, Result<(usize, DistributeOutcome), OpenError>> {
    Box::pin(database::distribute(config))
}

/// Asks a database how it is. Nothing is changed.
///
/// # Errors
/// [`OpenError::Database`]: it can't be reached, or refuses.
pub fn examine_postgres(
    config: &PostgresConfig,
) -> BoxFuture<'_, Result<DatabaseFacts, OpenError>> {
    Box::pin(database::examine(config))
}

/// Asks a Redis how it is. Nothing is changed.
///
/// # Errors
/// [`OpenError::Cache`]: the URL can't be used, or it can't be reached, or refuses.
pub fn examine_redis(config: &CacheConfig) -> BoxFuture<'_, Result<RedisFacts, OpenError>> {
    Box::pin(redis_cache::examine(config))
}
