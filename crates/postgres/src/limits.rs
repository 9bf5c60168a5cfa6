//! Limits that the database and the cache must agree on.

/// How long a node's heartbeats must have stopped before another node removes it from the cache
/// fence (`redis_cache/mod.rs`). By
/// then, none of the stopped node's writes can take effect, because this duration exceeds the sum
/// of these limits:
///
/// - A write obtains its `CacheWriteGuard`, which permits it to start, at most
///   `CACHE_HEARTBEAT_AGE_MS_MAX` after the node's last heartbeat.
/// - The guard expires after twice `CACHE_HEARTBEAT_AGE_MS_MAX`, so the write must start by then.
/// - The write must reach the database within `DATABASE_ARRIVAL_MS_MAX`.
/// - Its statement runs for at most `DATABASE_STATEMENT_MS_MAX`.
/// - The database waits for its COMMIT for at most `DATABASE_IDLE_IN_TRANSACTION_MS_MAX`.
pub(crate) const CACHE_NODE_REMOVAL_MS: u64 = 100_000;
