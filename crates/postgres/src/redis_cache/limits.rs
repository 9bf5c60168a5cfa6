//! Limits of the Redis cache.

/// How long a cached entry is kept at most.
pub(crate) const CACHE_ENTRY_SECONDS: u64 = 300;
/// Bytes of a value that is cached, at most: a larger one would hold up the connection that all requests share.
pub(crate) const CACHE_VALUE_BYTES_MAX: usize = 1 << 20;
/// How long an answer of Redis is waited for; then the cache is off until it answers again.
pub(crate) const CACHE_REPLY_MS_MAX: u64 = 250;
/// The first wait before Redis is tried again; it doubles.
pub(crate) const CACHE_RETRY_MS_MIN: u64 = 50;
/// The longest such wait.
pub(crate) const CACHE_RETRY_MS_MAX: u64 = 1_000;
/// How often Redis is asked how it is.
pub(crate) const CACHE_PING_MS: u64 = 1_000;
/// Fills and evictions that may wait for their turn.
pub(crate) const CACHE_TASKS_MAX: usize = 4_096;
/// Bytes of values that may wait to be filled in.
pub(crate) const CACHE_TASK_BYTES_MAX: usize = 16 << 20;
/// Fills, evictions and removals of marks that are sent together.
pub(crate) const CACHE_TASK_BATCH_MAX: usize = 128;
/// Keys that one script marks.
pub(crate) const CACHE_MARK_KEYS_MAX: usize = 500;
/// How long what was read of the fence counts.
pub(crate) const CACHE_LEASE_MS: u64 = 1_000;
/// What is waited beyond a lease.
pub(crate) const CACHE_LEASE_MARGIN_MS: u64 = 100;
/// What is added to the backing store's time when a cached expiry is compared with it.
pub(crate) const CACHE_CLOCK_MARGIN_MS: u64 = 50;
/// How long a mark stands that nobody removes: longer than any transaction can last.
pub(crate) const CACHE_MARK_SECONDS: u64 = 600;
/// How long a fill may take, from its miss on.
pub(crate) const CACHE_TOKEN_MS: u64 = 3_000;
/// How often the fence is looked at.
pub(crate) const CACHE_FENCE_POLL_MS: u64 = 300;
/// How old a node's last beat may be when it writes without asking the backing store first.
pub(crate) const CACHE_LAPSE_MS: u64 = 10_000;
/// Keys of writes whose outcome is not known, which a node remembers; past this number it remembers how long it must not agree.
pub(crate) const CACHE_UNRESOLVED_KEYS_MAX: usize = 200_000;
/// Writes whose outcome is not known, which a node remembers.
pub(crate) const CACHE_UNRESOLVED_WRITES_MAX: usize = 10_000;
/// One hit in this many is compared with the backing store.
pub(crate) const CACHE_COMPARE_ONE_IN: u64 = 1_000;
/// Above this part of Redis's memory limit, in percent, nothing is filled in, so that marks still find room.
pub(crate) const CACHE_MEMORY_PERCENT_MAX: u64 = 90;
/// How long a turn at the fence may take.
pub(crate) const CACHE_FENCE_OPERATION_MS_MAX: u64 = 5_000;
/// How long the fence may be closed, with Redis there, before the log tells.
pub(crate) const CACHE_STUCK_MS: u64 = 10_000;
/// How long the fence stays closed at least, once it was not open for long; it doubles.
pub(crate) const CACHE_REOPEN_BACKOFF_MS_MIN: u64 = 500;
/// The longest such time, and the time after which it counts as having been open for long.
pub(crate) const CACHE_REOPEN_BACKOFF_MS_MAX: u64 = 30_000;
