//! Opens the PostgreSQL store and the cache in front of it. This is the only module of the crate
//! that refers to the concrete backends.
//!
//! The futures are boxed because an `async fn`, and everything that it awaits, would be compiled
//! again by each crate that awaits it.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use kvstore_storage::{BackingStore, Clock, OpenError, Store};

use crate::{
    database::{
        self, DatabaseFacts, DistributeOutcome, PostgresConfig, PostgresStore, TimeSource,
        WebAccess, WorkerRoute,
    },
    redis_cache::{self, CacheConfig, CachedStore, RedisFacts},
};

/// Connects to a database and migrates its schema if necessary. If the database is unavailable, the
/// store still opens and reports itself as unreachable until the database is back.
///
/// # Errors
/// Returns [`OpenError::Database`] for permanent failures, such as a wrong password or the schema
/// of a newer version.
pub fn open_postgres(
    config: PostgresConfig,
) -> BoxFuture<'static, Result<Arc<dyn BackingStore>, OpenError>> {
    Box::pin(PostgresStore::open(config, TimeSource::Database))
}

/// Like [`open_postgres`], but uses `clock` instead of the database's clock, for tests that control
/// time.
pub fn open_postgres_with_clock(
    config: PostgresConfig,
    clock: Arc<dyn Clock>,
) -> BoxFuture<'static, Result<Arc<dyn BackingStore>, OpenError>> {
    Box::pin(PostgresStore::open(config, TimeSource::Injected(clock)))
}

/// Wraps a store in a Redis cache, which is used as soon as Redis is available. This function must
/// be called inside a Tokio runtime.
///
/// If any node has a cache, nodes without Redis must use this wrapper too. Such a node cannot
/// invalidate cached entries, so its wrapper disables the cache on all nodes while it runs.
///
/// # Errors
/// Returns [`OpenError::Cache`] if the URL is invalid.
pub fn open_cached(
    backing_store: Arc<dyn BackingStore>,
    config: &CacheConfig,
) -> Result<Arc<dyn Store>, OpenError> {
    Ok(Arc::new(CachedStore::start(backing_store, config)?))
}

/// Creates or migrates the schema of a database, and returns the number of migrations that ran.
///
/// # Errors
/// Returns [`OpenError::Database`] if the database is unreachable or rejects the migration.
pub fn migrate_postgres(config: PostgresConfig) -> BoxFuture<'static, Result<usize, OpenError>> {
    Box::pin(database::migrate(config))
}

/// Revokes the privileges of `PUBLIC`, `anon` and `authenticated` on the existing tables. Returns
/// the access that remains.
///
/// # Errors
/// Returns [`OpenError::Database`] if the database is unreachable.
pub fn close_postgres_tables(
    config: PostgresConfig,
) -> BoxFuture<'static, Result<Option<WebAccess>, OpenError>> {
    Box::pin(database::close_tables(config))
}

/// Migrates the schema and shards the entries table by key across the workers of a Citus cluster.
/// Returns the number of migrations that ran and whether the table was already sharded.
///
/// # Errors
/// Fails in the same cases as [`migrate_postgres`], and if Citus is not installed or rejects the
/// request.
pub fn distribute_postgres(
    config: PostgresConfig,
) -> BoxFuture<'static, Result<(usize, DistributeOutcome), OpenError>> {
    Box::pin(database::distribute(config))
}

/// Changes the tables of a distributed store for the routing that `config` has. Returns `false` if
/// they already had that form.
///
/// # Errors
/// Fails in the same cases as [`migrate_postgres`], if a node is running, or if Citus cannot be used
/// for routing to workers.
pub fn switch_postgres_routing(
    config: PostgresConfig,
) -> BoxFuture<'static, Result<bool, OpenError>> {
    Box::pin(database::switch_routing(config))
}

/// Checks that a store has the routing of `config`, and that this machine can use every worker to
/// which that routing sends requests.
///
/// # Errors
/// Returns [`OpenError::Database`] with the reason for which a node would refuse to start.
pub fn examine_postgres_routing(
    config: &PostgresConfig,
) -> BoxFuture<'_, Result<Vec<WorkerRoute>, OpenError>> {
    Box::pin(database::examine_routing(config))
}

/// Turns the change feed of a migrated database on or off. A change invalidates all cursors.
///
/// # Errors
/// Fails in the same cases as [`migrate_postgres`], and if the feed is turned on for a table that
/// Citus has sharded.
pub fn switch_postgres_feed(
    config: PostgresConfig,
    is_on: bool,
) -> BoxFuture<'static, Result<(), OpenError>> {
    Box::pin(database::switch_feed(config, is_on))
}

/// Collects diagnostics from a database without changing anything.
///
/// # Errors
/// Returns [`OpenError::Database`] if the database is unreachable or rejects the connection.
pub fn examine_postgres(
    config: &PostgresConfig,
) -> BoxFuture<'_, Result<DatabaseFacts, OpenError>> {
    Box::pin(database::examine(config))
}

/// Collects diagnostics from a Redis server without changing anything.
///
/// # Errors
/// Returns [`OpenError::Cache`] if the URL is invalid, or if Redis is unreachable or rejects the
/// connection.
pub fn examine_redis(config: &CacheConfig) -> BoxFuture<'_, Result<RedisFacts, OpenError>> {
    Box::pin(redis_cache::examine(config))
}
