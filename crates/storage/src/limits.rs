//! Limits that all backends share.

/// Time that one page may spend on examining records.
pub const SCAN_TIME_MS_MAX: u64 = 100;
/// Bytes of idempotency records that are kept; the oldest go first.
pub const IDEMPOTENCY_BYTES_MAX: u64 = 1 << 30;

/// A commit group ends at this many bytes of keys and values, or at one batch that is larger.
pub const GROUP_BYTES_MAX: usize = 4 << 20;
/// Batches in one commit group.
pub const GROUP_BATCHES_MAX: usize = 4_096;
/// Batches that may wait for the committer.
pub const QUEUE_BATCHES_MAX: usize = 16_384;
/// How long a batch may wait for the committer before it is withdrawn (answered "not applied").
pub const QUEUE_WAIT_MS_MAX: u64 = 5_000;
/// How long a batch that the committer took may take before its outcome is reported as unknown.
pub const COMMIT_WAIT_MS_MAX: u64 = 30_000;
/// Expired entries that one reclaiming batch deletes in a database, and idempotency records that any deletes.
pub const RECLAIM_ITEMS_MAX: usize = 1_000;
/// Reads that may wait for such a thread.
pub const READ_QUEUE_MAX: usize = 4_096;
/// How long a read may take, its wait for a thread included.
pub const READ_WAIT_MS_MAX: u64 = 30_000;
/// How often expired entries are looked for.
pub const RECLAIM_INTERVAL_MS: u64 = 1_000;
