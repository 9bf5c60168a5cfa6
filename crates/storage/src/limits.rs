//! Limits that all backends share.

use std::time::Duration;

/// The total size above which idempotency records are removed, oldest first.
pub const IDEMPOTENCY_BYTES_MAX: u64 = 1 << 30;
/// A younger idempotency record is kept regardless of that size, so that a retry is safe this long.
pub const IDEMPOTENCY_KEPT_SECONDS_MIN: u64 = 10 * 60;
/// The shortest time between two warnings that idempotency records exceed that size.
pub const EVICTION_WARNING_INTERVAL: Duration = Duration::from_secs(3_600);

/// A commit group is closed once its keys and values reach this size. A single batch may be larger.
pub const GROUP_BYTES_MAX: usize = 4 << 20;
/// A write of this [cost](crate::WriteSize::cost) is bulk work. It has about 100 items or 32 KiB.
pub(crate) const MEDIUM_WRITE_COST_MIN: usize = 32_000;
/// A write of this cost is large. It has about 1,200 short items or 512 KiB.
pub(crate) const LARGE_WRITE_COST_MIN: usize = 512 << 10;
/// The maximum number of batches in a commit group.
pub const GROUP_BATCHES_MAX: usize = 4_096;
/// The maximum number of batches queued for the committer.
pub const QUEUE_BATCHES_MAX: usize = 16_384;
/// How long the commit of a dequeued batch may take before its outcome is reported as unknown.
pub const COMMIT_WAIT_MS_MAX: u64 = 30_000;
/// The maximum number of idempotency records that one reclaim batch deletes. In PostgreSQL, the
/// same limit applies to the number of expired rows that one statement handles.
pub const RECLAIM_ITEMS_MAX: usize = 1_000;
/// The maximum number of reads queued for a blocking thread.
pub const READ_QUEUE_MAX: usize = 4_096;
/// The read timeout, which includes the time spent waiting for a thread.
pub const READ_WAIT_MS_MAX: u64 = 30_000;
/// The interval between scans for expired entries.
pub const RECLAIM_INTERVAL_MS: u64 = 1_000;
/// A background job is reported once it has failed this many times in a row.
pub const JOB_FAILURES_REPORTED_MIN: u64 = 3;
/// Its warning is repeated after this many further failures.
pub const JOB_FAILURES_PER_WARNING: u64 = 300;
/// Writes that keep a job queue's workers running (`SpaceClass::Reserve`) need this much free disk
/// space. Ordinary writes stop at the store's free-space threshold instead.
pub const RESERVE_FREE_BYTES_MIN: u64 = 64 << 20;
/// Writes whose rejection would lose a queue's job (`SpaceClass::Essential`) need this much free
/// disk space. With less, only deletes, pops and trims are accepted.
pub const ESSENTIAL_FREE_BYTES_MIN: u64 = 48 << 20;
/// Clocks that differ by at most this much are considered to agree.
pub const CLOCK_TOLERANCE_MICROS: i64 = 5_000_000;
/// A message names at most this many entries of a directory.
pub(crate) const NAMES_SHOWN_MAX: usize = 3;
/// How often a directory is emptied if new files keep appearing in it.
pub(crate) const REMOVAL_ATTEMPTS_MAX: usize = 100;
/// How long the cleanup after a signal waits for a step that creates directories.
pub(crate) const CREATION_WAIT_MAX: Duration = Duration::from_millis(500);
/// The maximum number of changed keys that a [`KeyTurn`](crate::KeyTurn) must include. PostgreSQL has
/// room for 64 locks per connection.
pub const TURN_KEYS_MAX: usize = 16;
/// The time after which a leader takes back the key locks that it has lent to a follower.
pub const LENDING_TIME: Duration = Duration::from_secs(2);

/// A node that has not confirmed one of its roles for this long is assumed to have lost it.
pub const PRESENCE_SECONDS: u32 = 10;
