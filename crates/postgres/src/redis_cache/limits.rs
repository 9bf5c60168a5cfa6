//! Limits of the Redis cache. [The protocol](super) describes the mechanisms to which they refer.

/// The maximum TTL of a cached entry.
pub(crate) const CACHE_ENTRY_SECONDS: u64 = 300;
/// The maximum size of a cached value. A larger value would block the connection that all requests
/// share.
pub(crate) const CACHE_VALUE_BYTES_MAX: usize = 1 << 20;
/// How long to wait for a reply from Redis. After a timeout, the cache is off until Redis replies
/// again.
pub(crate) const CACHE_REPLY_MS_MAX: u64 = 250;
/// The initial delay before reconnecting to Redis. It doubles after each failure.
pub(crate) const CACHE_RETRY_MS_MIN: u64 = 50;
/// The maximum delay before reconnecting.
pub(crate) const CACHE_RETRY_MS_MAX: u64 = 1_000;
/// The interval between health checks of Redis.
pub(crate) const CACHE_PING_MS: u64 = 1_000;
/// The maximum number of queued fills and evictions.
pub(crate) const CACHE_TASKS_MAX: usize = 4_096;
/// The maximum total size of the values in queued fills.
pub(crate) const CACHE_TASK_BYTES_MAX: usize = 16 << 20;
/// The maximum number of background tasks that are sent in one pipeline.
pub(crate) const CACHE_TASK_BATCH_MAX: usize = 128;
/// The maximum number of keys that one script call marks.
pub(crate) const CACHE_MARK_KEYS_MAX: usize = 500;
/// How long a reading of the fence remains valid.
pub(crate) const CACHE_LEASE_MS: u64 = 1_000;
/// The extra time to wait for a lease to expire.
pub(crate) const CACHE_LEASE_MARGIN_MS: u64 = 100;
/// The margin added to the backing store's time when it is compared with the expiry of a cached
/// entry.
pub(crate) const CACHE_CLOCK_MARGIN_MS: u64 = 50;
/// The TTL of an invalidation marker. It is longer than any transaction can last.
pub(crate) const CACHE_MARK_SECONDS: u64 = 600;
/// The TTL of a fill token, which limits the time from a cache miss to its fill.
pub(crate) const CACHE_TOKEN_MS: u64 = 3_000;
/// The interval at which the fence is polled.
pub(crate) const CACHE_FENCE_POLL_MS: u64 = 300;
/// If a node's last heartbeat is older than this, it must check with the backing store before it
/// writes.
pub(crate) const CACHE_HEARTBEAT_AGE_MS_MAX: u64 = 10_000;
/// The maximum number of keys tracked for writes with an unknown outcome. Beyond this, the node
/// only tracks how long it must not agree to open the fence.
pub(crate) const CACHE_UNRESOLVED_KEYS_MAX: usize = 200_000;
/// The maximum number of tracked writes with an unknown outcome.
pub(crate) const CACHE_UNRESOLVED_WRITES_MAX: usize = 10_000;
/// One in this many cache hits is verified against the backing store.
pub(crate) const CACHE_AUDIT_ONE_IN: u64 = 1_000;
/// Fills stop above this percentage of the Redis memory limit, which leaves memory for markers.
pub(crate) const CACHE_MEMORY_PERCENT_MAX: u64 = 90;
/// The timeout of a fence operation.
pub(crate) const CACHE_FENCE_OPERATION_MS_MAX: u64 = 5_000;
/// How long the fence may stay closed while Redis is available before a warning is logged.
pub(crate) const CACHE_STUCK_MS: u64 = 10_000;
/// The initial backoff before reopening a fence that was only open briefly. It doubles each time.
pub(crate) const CACHE_REOPEN_BACKOFF_MS_MIN: u64 = 500;
/// The maximum backoff. The backoff is reset once the fence has been open for this long.
pub(crate) const CACHE_REOPEN_BACKOFF_MS_MAX: u64 = 30_000;
