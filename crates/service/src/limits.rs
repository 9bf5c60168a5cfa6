//! Limits and timeouts of the service tier.
//!
//! The comments use the terms of [`scheduler`](crate::scheduler) and
//! [`kvstore_structures`], and also these:
//!
//! - A *queue worker* is a client that takes jobs from a queue.
//! - `INLINE` means that work runs on an async worker instead of a blocking thread.
//! - Below the free-space *floor*, the store rejects new data. The service still admits some small
//!   writes, so that queue workers can drain their queues (`admission/low_space/mod.rs`).

use std::time::Duration;

use kvstore_structures::limits::{
    GuessAllowance, INLINE_HEAD_BYTES_DEFAULT, INLINE_HEAD_BYTES_MAX,
};

/// The default maximum number of clients that wait for changes at the same time.
pub(crate) const WATCHERS_MAX_DEFAULT: usize = 1_000;
/// The default maximum number of concurrent key-value requests. Further requests are rejected
/// immediately, before their bodies are read.
pub(crate) const REQUESTS_MAX_DEFAULT: usize = 4_096;
/// The maximum number of tokens per store.
pub(crate) const TOKENS_MAX: usize = 10_000;
/// The approximate number of value bytes that are read at a time to create previews.
pub(crate) const PREVIEWS_READ_BYTES_MAX: u64 = 512 << 10;

/// The maximum number of exports that a node sends at once. Each keeps old data from being removed,
/// and has its own database connection on PostgreSQL.
pub(crate) const EXPORTS_MAX: usize = 4;
/// The number of entries on the first page of an export. Their size determines the next page's number.
pub(crate) const EXPORT_FIRST_PAGE_ENTRIES: usize = 500;
/// The target size of a page of an export.
pub(crate) const EXPORT_PAGE_BYTES: usize = 1 << 20;
/// An export sends the large collections that it has listed once their keys fill this fraction of the
/// memory budget.
pub(crate) const EXPORT_KEYS_BUDGET_DIVISOR: u64 = 32;
/// The memory that such a key needs besides its bytes.
pub(crate) const EXPORT_KEY_OVERHEAD_BYTES: usize = 64;
/// The pause of an export before it repeats a read for which the node had no memory or no thread.
pub(crate) const EXPORT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The timeout for creating a backup's checkpoint.
pub(crate) const CHECKPOINT_WAIT_MS_MAX: u64 = 300_000;
/// The rate at which scheduled backups are written and then read for verification.
pub(crate) const SCHEDULED_BACKUP_BYTES_PER_SECOND: u64 = 64 << 20;
/// The initial delay before retrying a failed scheduled backup. The delay doubles after each
/// failure.
pub(crate) const BACKUP_RETRY_SECONDS_MIN: u64 = 10;
/// The maximum delay before retrying a failed scheduled backup.
pub(crate) const BACKUP_RETRY_SECONDS_MAX: u64 = 900;
/// The interval for checking whether a scheduled backup is due. Polling is needed because timers do
/// not advance while the machine is suspended.
pub(crate) const SCHEDULE_POLL_SECONDS: u64 = 60;
/// How long a client may take to read one chunk of a backup before another backup can take its
/// permit.
pub(crate) const BACKUP_STALL_MS: u64 = 10_000;

/// How often the queue for key locks is checked for transactions that have waited too long.
pub(crate) const OVERDUE_CHECK_MS: u64 = 100;
/// How long a write outside a transaction waits for key locks before it ignores them.
pub(crate) const PLAIN_WRITE_WAIT_MS_MAX: u64 = 5_000;
/// The maximum number of declared keys in a transaction group. A single transaction may exceed it.
pub(crate) const GROUP_KEYS_MAX: usize = 2_000;
/// The maximum total cost of a transaction group that combines unrelated transactions. The cost of
/// a transaction is its estimated work (`TransactionSpec::steps`) or its number of keys, whichever
/// is greater. Such a transaction group is small enough to run on an async worker if its values are
/// small.
pub(crate) const COMBINED_STEPS_MAX: usize = 128;
/// The maximum number of concurrent reads for a request without a snapshot. With this limit, the
/// 100 connections of one client cannot fill a store's read queue, and `join_all` does not
/// allocate for each read.
pub(crate) const INDEPENDENT_READS_MAX: usize = 30;
/// The number of threads for transactions that may block. Listings and heavy writes (see
/// `TransactionView::is_heavy`) each have a separate pool of this size.
pub(crate) const TRANSACTION_THREADS: usize = 32;
/// The minimum number of threads for heavy reads, which applies on machines with few cores.
pub(crate) const HEAVY_READ_THREADS_MIN: usize = 4;
/// A transaction on an async worker may run for `TimeLimits::inline` multiplied by
/// `1 + steps / INLINE_TIME_STEPS`, where `steps` is its estimated work. `INLINE_WORK_BYTES_MAX`
/// keeps that factor at five or less.
pub(crate) const INLINE_TIME_STEPS: usize = 64;
/// A transaction group on busy keys waits for its clients' next commands, so that they can share one
/// commit, but only if its own commit took at least this long. Timers cannot end a shorter wait in
/// time.
pub(crate) const SLOW_COMMIT_MS_MIN: u64 = 1;
/// If those commands do not arrive in time, all transaction groups stop waiting for about this many
/// commits.
pub(crate) const RETURN_PAUSE_COMMITS: u32 = 32;
/// The maximum delay before a transaction that keeps conflicting is retried.
pub(crate) const RETRY_DELAY_MS_MAX: u32 = 32;

/// What a transaction may do in each of its runs on guesses. After that many runs, it stops guessing.
/// The numbers start low, because a script that waits for an existing key uses up its allowance.
pub(crate) const GUESS_ALLOWANCES: [GuessAllowance; 3] = [
    GuessAllowance { keys: 64, time: 10 },
    GuessAllowance { keys: 1_024, time: 50 },
    GuessAllowance { keys: 16_384, time: 250 },
];

/// A transaction also stops guessing if a discarded run has taken this fraction of
/// `TimeLimits::transaction`, because it holds its locks during all of its runs.
pub(crate) const SLOW_GUESSED_RUN_DIVISOR: u32 = 5;

/// The head of a hash with field TTLs is larger than this.
pub(crate) const EXPIRING_HEAD_BYTES_MIN: usize = 64;
/// A short read is attempted this many times before it takes a snapshot, which costs much more.
pub(crate) const INLINE_READ_ATTEMPTS_MAX: usize = 3;
/// A page of elements ends once its JSON has this size.
pub(crate) const ELEMENTS_PAGE_BYTES_MAX: usize = 1 << 20;
/// A page of a listing ends once assembling its paged hashes has taken this long.
pub(crate) const DOCUMENT_PAGE_MS_MAX: u64 = 1_000;
/// The maximum number of attempts that a multi-key read makes to get all of its paged hashes from
/// the same snapshot.
pub(crate) const DOCUMENT_ATTEMPTS_MAX: usize = 3;
/// While it finds no garbage, the garbage collector rests this many times as long as it works.
pub(crate) const COLLECTOR_REST_FACTOR: u32 = 20;
/// On PostgreSQL, every write commits or fails within this time after it has got its revision.
pub(crate) const COMMIT_DELAY_SECONDS_MAX: u64 = 120;
/// The maximum number of parts that the garbage collector deletes in one batch.
pub(crate) const COLLECTED_PARTS_MAX: usize = 1_000;
/// The maximum number of trees that the garbage collector works on at the same time.
pub(crate) const COLLECTED_TREES_MAX: usize = 4;

/// The time between two searches for hashes with expired fields.
pub(crate) const RECLAIM_INTERVAL_MS: u64 = 400;
/// A store counts as busy if it applies this many batches in one such interval.
pub(crate) const RECLAIM_BUSY_WRITES_MIN: u64 = 32;
/// A busy store in which no fields expire is searched once in this many intervals.
pub(crate) const RECLAIM_BUSY_INTERVALS_MAX: u32 = 10;
/// Each search repeats this much of the previous one, because a reminder is committed a little
/// later than it is written.
pub(crate) const RECLAIM_OVERLAP_MS: u64 = 2_000;
/// The number of reminders that are handled at once on a node whose clients set few deadlines.
pub(crate) const REMINDERS_PER_PAGE_MIN: usize = 1_024;
/// That number grows by this much for each deadline that was set during the previous page.
pub(crate) const REMINDERS_PER_DEADLINE: usize = 2;
/// With more reminders at once, their transactions would delay those of the clients too much.
pub(crate) const REMINDERS_PER_PAGE_MAX: usize = 8_192;
/// The number of reminders that one task handles. Their transactions fit into one transaction group.
pub(crate) const REMINDERS_PER_TASK: usize = COMBINED_STEPS_MAX;
/// The memory that is reserved for the transaction of a reminder. It covers an inline head of the
/// usual size, and a larger head has a separate reservation.
pub(crate) const RECLAIM_MEMORY_BYTES: u64 = INLINE_HEAD_BYTES_DEFAULT as u64;
/// The number of expired fields that the paged hashes of one page of reminders share.
pub(crate) const RECLAIMED_FIELDS_PER_PAGE_MAX: u64 = 128_000;
/// The maximum number of expired fields that one transaction removes from a hash that stays.
pub(crate) const RECLAIMED_FIELDS_MAX: u64 = 1_000;
/// Below the free-space floor, a write that removes a key or an element may add this much.
pub(crate) const WORKER_GROWTH_BYTES_MAX: i64 = 16 << 10;
/// Below the floor, the other writes of queue workers may together add this much more than removals
/// have freed.
pub(crate) const WORKER_RECORD_BYTES_MAX: i64 = 16 << 20;
/// Replaces `WORKER_RECORD_BYTES_MAX` for writes whose rejection would lose a queue's job.
pub(crate) const JOB_RECORD_BYTES_MAX: i64 = 48 << 20;
/// The largest batch that is accepted because it appears to come from a particular job library.
pub(crate) const LIBRARY_WRITE_BYTES_MAX: usize = 4 << 20;
/// The largest value of a lease that can be acquired or renewed below the floor.
pub(crate) const LEASE_BYTES_MAX: usize = 256;
/// The longest TTL of such a lease.
pub(crate) const LEASE_SECONDS_MAX: u64 = 3_600;
/// A backup is aborted once the store has rejected new data for this many seconds in a row.
pub(crate) const BACKUP_ON_FULL_DISK_SECONDS_MAX: u32 = 5;

/// The number of requests that the slow log keeps.
pub const SLOW_LOG_ENTRIES_MAX: usize = 128;
/// The slow log's threshold. It is higher than Redis's, because a write waits for the disk.
pub const SLOW_LOG_MS_DEFAULT: u32 = 100;
/// The number of largest keys, and of collections of each type, that a usage page ranks.
pub const USAGE_RANKED_KEYS_MAX: usize = 10;
/// The number of collections whose heads a usage scan holds at a time.
pub(crate) const USAGE_HEADS_PER_READ: usize = 200;
/// A usage page ends after this many consumer groups and sampled hashes, which need further reads.
pub(crate) const USAGE_GROUPS_MAX: u64 = 250;
/// The size of the sample from which the size of a larger hash is estimated.
pub(crate) const USAGE_SAMPLE_BYTES: u64 = 64 << 10;
/// A shorter queue is not ranked as active, so that rate limiters and the like cannot hide a
/// backlog.
pub(crate) const USAGE_ACTIVE_LENGTH_MIN: u64 = 100;
/// A batch that deletes this many keys gets an audit line.
pub(crate) const AUDITED_DELETES_MIN: usize = 100;
/// The number of long key names that the garbage collector checks at the same time.
pub(crate) const COLLECTED_NAMES_MAX: usize = 128;
/// A long name outlives its key by this time, or by two rounds of the garbage collector.
pub(crate) const NAME_GRACE_SECONDS_MIN: u64 = 3;
/// A page with original Redis names ends once those names have this size.
pub(crate) const PAGE_NAME_BYTES_MAX: usize = 512 << 10;
/// The TTL of a staged collection, which stays hidden while a client builds it with many appends.
/// Each append renews the TTL.
pub(crate) const STAGED_COLLECTION_SECONDS: u64 = 3_600;
/// The pages and records that an append of one raw element may write beyond `max_body_bytes`.
pub(crate) const APPEND_OVERHEAD_BYTES_MAX: usize = 2 * INLINE_HEAD_BYTES_MAX;

/// A retry count with which a read or a transaction is repeated until its deadline.
pub(crate) const UNLIMITED_RETRIES: u32 = u32::MAX;

/// The estimated work of a transaction that makes only a few small operations.
pub(crate) const SMALL_TRANSACTION_STEPS: usize = 1;

/// How often a node reads the change feed while clients watch missing keys. The feed then cannot be
/// purged under a long watch, and `EXEC` has little left to read.
pub(crate) const WATCH_FEED_INTERVAL: Duration = Duration::from_millis(100);
/// The number of changes in one such read.
pub(crate) const WATCH_FEED_EVENTS: usize = 1_000;

/// A cache write waits for space at most this many times as long as a write may stay in the commit queue.
pub(crate) const CACHE_QUEUE_WAITS_MAX: u32 = 6;
/// The batches that wait for space in the cache may have this fraction of the memory budget. A request
/// usually holds twice the size of its batch.
pub(crate) const CACHE_WAITERS_MEMORY_DIVISOR: u64 = 4;
/// How often a node on PostgreSQL tells the others that it shares their cache, and counts them.
pub(crate) const CACHE_PRESENCE_INTERVAL: Duration = Duration::from_secs(2);
/// The estimated size of the key and the metadata of a hidden entry.
pub(crate) const HIDDEN_ENTRY_BYTES: u64 = 128;
/// The cache may keep this much even if other data has taken its share, as long as the disk has space.
pub(crate) const CACHE_BYTES_MIN: u64 = 16 << 20;
/// Writes may exceed the cache's limit by at least this much before they wait.
pub(crate) const CACHE_SLACK_BYTES_MIN: u64 = 1 << 20;
/// Durable writes do not wait for less garbage of the cache than this.
pub(crate) const CACHE_GARBAGE_BYTES_MIN: u64 = 8 << 20;
/// The garbage of a change is gone after this many clean rounds of the store. The first two rounds may
/// precede the change's write-back.
pub(crate) const CACHE_CLEAN_ROUNDS_MIN: u64 = 3;
/// How long the available disk space must stay lower before the cache shrinks.
pub(crate) const CACHE_ROOM_SMOOTHING: Duration = Duration::from_secs(2);
/// The time that an admitted write usually needs to show in the store's measurements.
pub(crate) const CACHE_WRITE_VISIBLE_AFTER: Duration = Duration::from_millis(200);
/// How often the eviction job looks at the disk if no write wakes it.
pub(crate) const CACHE_IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The same interval while writes are waiting.
pub(crate) const CACHE_BUSY_INTERVAL: Duration = Duration::from_millis(25);
/// Writes wake the eviction job at most this often.
pub(crate) const CACHE_WAKE_INTERVAL_MIN: Duration = Duration::from_millis(2);
/// Unless the cache may be over its limit, the job rests this many times as long as its last pass took.
pub(crate) const CACHE_PASS_REST_FACTOR: u32 = 100;
/// The maximum number of keys that one batch evicts. It delays other writes by a few milliseconds.
pub(crate) const EVICTED_KEYS_MAX: usize = 2_500;
/// A longer head belongs to an inline collection.
pub(crate) const PAGED_HEAD_BYTES_MAX: u64 = 512;
/// The estimated size of an entry's metadata. It equals the overhead in the weight of a write.
pub(crate) const ENTRY_OVERHEAD_BYTES: u64 = 64;
/// The estimated size of the index entry of a member or a field.
pub(crate) const ELEMENT_INDEX_BYTES: u64 = 96;
/// The estimated size of the record that the store keeps for an idempotency key.
pub(crate) const IDEMPOTENCY_RECORD_BYTES: u64 = 256;

/// While database 0 has keys of an unknown origin, a write checks at most this often whether they are gone.
pub(crate) const UNMARKED_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often a node on PostgreSQL that knows no other one looks for them, because it must reply to their requests.
pub(crate) const NODE_INBOX_INTERVAL: Duration = Duration::from_millis(200);
/// How often a node that follows the feed for such requests checks whether the others have left.
pub(crate) const NODE_INBOX_WAIT: Duration = Duration::from_secs(2);
/// A node has at least this long to reply, even if it has missed its announcements.
pub(crate) const NODE_REPLY_WAIT: Duration = Duration::from_millis(400);
/// The pause before a node tries again to send or read such a message.
pub(crate) const NODE_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The number of requests or replies of other nodes that a node reads at a time.
pub(crate) const NODE_MESSAGES_MAX: usize = 64;
