//! Limits of the embedded store and the cluster.

/// Records of one page whose blocks are kept in the cache: a longer page is part of a walk through the data, mostly. It is not read by an async
/// worker either, which has other requests to answer.
pub(crate) const SCAN_CACHED_RECORDS_MAX: usize = 1_000;
/// Memory for a look at a database that nobody serves from, in MiB.
pub const CHECK_MEMORY_MB: u64 = 256;
/// Log that a start has to replay, about, since write buffers of this size are flushed: it is done in well under a second.
pub(crate) const LOG_BYTES_MAX: u64 = 64 << 20;
/// How long a group may be under way before the node says that it takes no writes.
pub(crate) const WRITE_STALL_SECONDS: u64 = 30;
/// How long a stopping node waits for a group that is under way, once nobody waits for its outcome.
pub const CLOSE_MS_MAX: u64 = 5_000;
/// Slots of the table in which the committer finds whether a key changed since its header was loaded, 8 bytes each. Batches that wait
/// with tens of thousands of keys leave most slots free.
pub(crate) const RECENT_CHANGE_SLOTS: usize = 1 << 19;
/// Expired entries that the committer deletes in one turn, at least: a write that comes meanwhile waits for a few milliseconds.
pub(crate) const RECLAIM_PASS_ITEMS_MIN: usize = 1_000;
/// For each item that was written since the last turn it deletes so many, so that expired entries go faster than they can come.
pub(crate) const RECLAIM_ITEMS_PER_WRITTEN: usize = 2;
/// Revisions that a store leaves out when it is first opened after a restore: more than the original gives in half a year of
/// 50,000 batches a second.
pub const RESTORED_REVISIONS_SKIPPED: u64 = 1_000_000_000_000;
/// A restore from an archive also skips a random number of revisions below this limit.
pub(crate) const RESTORED_REVISIONS_RANDOM_MAX: u64 = 100_000_000_000;
/// The number of flushes after which a checkpoint or a restore fails if the last write is still not durable in the storage engine.
pub(crate) const FLUSHES_MAX: u32 = 10;
/// Revisions that a store leaves out when the end of its log could not be read: more than a segment of the log has room for.
pub(crate) const TRUNCATED_REVISIONS_SKIPPED: u64 = 1_000_000;
/// Entries that one look-up in memory, on an async worker, may take; more are read by a thread of their own.
pub(crate) const INLINE_READ_ENTRIES_MAX: usize = 128;
/// Threads that read single keys from disk.
pub(crate) const READ_THREADS: usize = 16;
/// Threads that read pages, or many keys, from disk; each may hold a page in memory.
pub(crate) const SCAN_THREADS: usize = 8;
/// Threads that read changes from the log. After a restart all listeners are behind at once, and lists must not wait for them.
pub(crate) const CHANGES_THREADS: usize = 2;
/// How long a listener that is behind has such a thread, before the next one's turn.
pub(crate) const CHANGES_SLICE_MS_MAX: u64 = 20;
/// Records that a turn reads however long it takes, so that a busy machine does not hand out pages of one change.
pub(crate) const CHANGES_SLICE_RECORDS_MIN: u64 = 64;
/// How long one request looks through changes that are not for it. Its answer is empty then, and moves its cursor on.
pub(crate) const CHANGES_SEARCH_MS_MAX: u64 = 3_000;
/// How long a clock that is far past the last write must hold after a start until expired entries are removed by it.
pub(crate) const CLOCK_PROBATION_SECONDS: u64 = 60 * 60;
