//! Limits and timeouts of the service tier.

/// The default maximum number of clients that wait for changes at the same time.
pub(crate) const WATCHERS_MAX_DEFAULT: usize = 1_000;
/// The default maximum number of concurrent key-value requests. Further requests are rejected
/// immediately, before their bodies are read.
pub(crate) const REQUESTS_MAX_DEFAULT: usize = 4_096;
/// The maximum number of tokens per store.
pub(crate) const TOKENS_MAX: usize = 10_000;
/// The time limit for building one page of a listing with a delimiter. The page still contains at
/// least one item unless the range is empty.
pub(crate) const DELIMITED_LISTING_MS_MAX: u64 = 100;
/// The approximate number of value bytes that are read at a time to create previews.
pub(crate) const PREVIEWS_READ_BYTES_MAX: u64 = 512 << 10;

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

/// How long a transaction waits for its key locks and a thread, including retries.
pub(crate) const TRANSACTION_WAIT_MS_MAX: u64 = 10_000;
/// The maximum number of declared keys in a group of transactions that commit together. A single
/// transaction may exceed it.
pub(crate) const GROUP_KEYS_MAX: usize = 2_000;
/// The maximum size, in steps or keys, of a group of transactions that share no keys. Such a group
/// is small enough to run on an async worker if its values are small.
pub(crate) const COMBINED_STEPS_MAX: usize = 128;
/// The maximum number of concurrent reads for a group of transactions.
pub(crate) const TRANSACTION_READS_MAX: usize = 64;
/// The number of threads for transactions that may block. Listings and heavy writes (see
/// `TransactionView::is_heavy`) each have a separate pool of this size.
pub(crate) const TRANSACTION_THREADS: usize = 32;
/// The minimum number of threads for heavy reads, which applies on machines with few cores.
pub(crate) const HEAVY_READ_THREADS_MIN: usize = 4;
/// The time limit for a group of several transactions. Once it has passed, the group postpones
/// those of its remaining transactions that may block.
pub(crate) const GROUP_TIME_MS_MAX: u64 = 100;
/// The time limit for a transaction that may block while it runs on an async worker. Its group
/// starts no more such transactions once it has run for twice this long.
pub(crate) const INLINE_TIME_MS_MAX: u64 = 1;
/// The maximum number of value bytes that commands may parse on an async worker thread.
pub(crate) const INLINE_READ_BYTES_MAX: usize = 64 << 10;
/// A group of transactions runs on an async worker thread only if it processes at most this many
/// bytes in the worst case.
pub(crate) const INLINE_WORK_BYTES_MAX: usize = 4 << 20;
