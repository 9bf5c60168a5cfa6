//! Limits that the database and the cache must agree on.

/// How long a node's beats must stand still before another node removes it. By then none of its writes can take effect any more: one is
/// covered within `CACHE_LAPSE_MS` of a beat, may begin within twice that from then on, must arrive within `DATABASE_ARRIVAL_MS_MAX`,
/// runs for `DATABASE_STATEMENT_MS_MAX` at most, and waits for its COMMIT for `DATABASE_IDLE_MS_MAX`.
pub(crate) const CACHE_REMOVAL_MS: u64 = 100_000;
