//! Limits of operations that take more than one call of the store.

/// Clients that may follow the changes at one time, where nothing else was decided.
pub(crate) const WATCHERS_MAX_DEFAULT: usize = 1_000;
/// Requests for entries served at one time; more are refused at once, before their bodies are read.
pub(crate) const REQUESTS_MAX_DEFAULT: usize = 4_096;
/// Tokens of one store.
pub(crate) const TOKENS_MAX: usize = 10_000;
/// A page of folders ends after this long, with at least one line if the range has any.
pub(crate) const DELIMITED_LISTING_MS_MAX: u64 = 100;
/// Bytes of values that are read at one time for their previews, about.
pub(crate) const PREVIEWS_READ_BYTES_MAX: u64 = 512 << 10;

/// How long making the copy for a backup may take.
pub(crate) const CHECKPOINT_WAIT_MS_MAX: u64 = 300_000;
/// How fast scheduled backups are written, and read for their check.
pub(crate) const SCHEDULED_BACKUP_BYTES_PER_SECOND: u64 = 64 << 20;
/// How soon a scheduled backup that failed is tried again. Each wait is twice as long as the one before.
pub(crate) const BACKUP_RETRY_SECONDS_MIN: u64 = 10;
/// The longest such wait.
pub(crate) const BACKUP_RETRY_SECONDS_MAX: u64 = 900;
/// How often it is looked whether a scheduled backup is due: a timer stands still while the machine sleeps.
pub(crate) const SCHEDULE_POLL_SECONDS: u64 = 60;
/// How long a client may take to read one piece of a backup before it can lose its turn to another one.
pub(crate) const BACKUP_STALL_MS: u64 = 10_000;

/// How long a transaction waits for its keys and a thread, repeats included.
pub(crate) const TRANSACTION_WAIT_MS_MAX: u64 = 10_000;
/// Declared keys of transactions that are committed together, unless the first alone has more.
pub(crate) const GROUP_KEYS_MAX: usize = 2_000;
/// Reads that a group of transactions has under way at one time.
pub(crate) const TRANSACTION_READS_MAX: usize = 64;
/// Threads for transactions that may block. Heavy writes and listings each have a separate pool of this size.
pub(crate) const TRANSACTION_THREADS: usize = 32;
/// Threads for heavy reads on a machine with few cores.
pub(crate) const HEAVY_READ_THREADS_MIN: usize = 4;
/// How long the transactions that may block can run within a group of several.
pub(crate) const GROUP_TIME_MS_MAX: u64 = 100;
/// Bytes of values that commands may parse on an async worker.
pub(crate) const INLINE_READ_BYTES_MAX: usize = 64 << 10;
/// Bytes that a group may have to go through, at worst, and still run on an async worker.
pub(crate) const INLINE_WORK_BYTES_MAX: usize = 4 << 20;
