//! The PostgreSQL backend, in which stateless nodes share one database (`database/`), and the
//! optional Redis cache in front of it (`redis_cache/`).
//!
//! Both implement [`kvstore_storage::Store`] and are independent of the embedded store, HTTP and
//! settings.

mod boot_instant;
mod database;
mod json_tag;
mod limits;
mod open;
mod redis_cache;

pub use database::{
    CitusWorker, DatabaseFacts, DatabaseParts, DistributeOutcome, HIDDEN_ROWS_ADVICE,
    MigrationPolicy, OtherRoles, PoolingError, PoolingMode, PostgresConfig, Routing, WebAccess,
    WorkerFacts, WorkerRoute,
};
pub use open::{
    close_postgres_tables, distribute_postgres, examine_postgres, examine_postgres_routing,
    examine_redis, migrate_postgres, open_cached, open_postgres, open_postgres_with_clock,
    switch_postgres_feed, switch_postgres_routing,
};
pub use redis_cache::{CacheConfig, CacheTimes, RedisFacts};
