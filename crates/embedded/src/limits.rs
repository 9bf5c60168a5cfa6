//! Limits of the embedded store.
//!
//! An *async worker* is a Tokio thread, which must not block. An `INLINE_` limit bounds the work
//! that runs directly on that thread, and is unrelated to values that are stored inline.
//!
//! The other terms are defined where they are implemented:
//!
//! | Terms | File |
//! |---|---|
//! | Committer, commit group | `commit/committer.rs` |
//! | Dirty data, write-back | `engine/durable/write_back/mod.rs` |
//! | Entry cache | `entry_cache/mod.rs` |
//! | Threshold | `disk/free_space.rs` |
//! | Blob file, garbage | `rocksdb/mod.rs` |
//! | Sweep, relocation | `rocksdb/reclaim/mod.rs` |
//! | Key filter | `rocksdb/key_filter/mod.rs` |

/// The maximum number of records that one page reads through the block cache. A longer page is
/// usually part of a full scan, so its remaining records bypass the cache. Such a page is never
/// read on an async worker, because it would delay other requests.
pub(crate) const SCAN_CACHED_RECORDS_MAX: usize = 1_000;
/// An async worker does not search more dirty changes than this for a scan. If the scanned range has
/// more of them, the scan writes them back instead of sorting them.
pub(crate) const SCAN_DIRTY_CHANGES_MAX: usize = 1_000;
/// A scan wakes the write-back thread if it had to search this many dirty changes.
pub(crate) const SCAN_WRITE_BACK_CHANGES_MIN: usize = 64;
/// The memory for inspecting a database that is not being served, in MiB.
pub const CHECK_MEMORY_MB: u64 = 256;
/// The amount of log that startup is expected to replay at most, which determines the size of the
/// disk space reserve. It also equals the size of RocksDB's largest write buffer. Replaying this
/// much log takes well under a second.
pub(crate) const LOG_BYTES_MAX: u64 = 64 << 20;
/// The size at which a write set is written back at once. The next set fills in the meantime.
pub(crate) const DIRTY_BYTES_MAX: u64 = 8 << 20;
/// A flush starts once this much of the log has been written back. The rest of [`LOG_BYTES_MAX`] is
/// for the set that crosses this limit, and for the writes that arrive during the flush.
pub(crate) const UNFLUSHED_LOG_BYTES_MAX: u64 = LOG_BYTES_MAX - 3 * DIRTY_BYTES_MAX;
/// A log record with this many keys is a bulk write, which rarely evicts cached entries.
pub(crate) const BULK_RECORD_KEYS_MIN: usize = 64;
/// The entry cache has one shard for this much of its planned memory. A shard allocates its memory
/// in cache segments of 256 KiB, so this is eight of them.
pub(crate) const CACHE_SHARD_BYTES_MIN: u64 = 2 << 20;
/// A shard has at most this size, because the addresses of its records have 32 bits.
pub(crate) const CACHE_SHARD_BYTES_MAX: u64 = 2 << 30;
/// The maximum number of shards. Each resize of the entry cache visits all of them.
pub(crate) const CACHE_SHARDS_MAX: u64 = 1_024;
/// An entry is not cached if recycling this many cache segments has not made room for it.
pub(crate) const CLEANED_SEGMENTS_MAX: usize = 4;
/// A larger value enters the entry cache only if it is read repeatedly.
pub(crate) const SMALL_VALUE_BYTES_MAX: usize = 64 << 10;
/// The number of large values whose first read is remembered.
pub(crate) const LARGE_VALUE_CANDIDATES_MAX: usize = 1_024;
/// A bulk write waits for admission to the commit queue at most this many times as long as a write
/// may stay in that queue.
pub(crate) const BULK_QUEUE_WAITS_MAX: u32 = 6;
/// The lookups of one request are divided among at most this many reader threads.
pub(crate) const DIVIDED_LOOKUP_THREADS_MAX: usize = 8;
/// Each of those threads looks up at least this many keys.
pub(crate) const DIVIDED_LOOKUP_KEYS_MIN: usize = 8;
/// When a key of a pipeline is not cached, this many of its keys are loaded together.
pub(crate) const READ_AHEAD_KEYS_MAX: usize = 64;
/// How long a commit group may run before the node reports that writes are stalled.
pub(crate) const WRITE_STALL_SECONDS: u64 = 30;
/// How long shutdown waits for a running commit group once no client is waiting for its outcome.
pub const CLOSE_MS_MAX: u64 = 5_000;
/// The number of 8-byte slots in the hash table that the committer uses to detect stale prefetched
/// headers. The table stays sparse even if queued batches contain tens of thousands of keys.
pub(crate) const RECENT_CHANGE_SLOTS: usize = 1 << 19;
/// The minimum batch size for deleting expired entries. A batch of this size delays a concurrent
/// write by a few milliseconds.
pub(crate) const RECLAIM_PASS_ITEMS_MIN: usize = 1_000;
/// How many expired entries the sweeper may delete per item written since its previous pass, so
/// that it keeps up with the write rate.
pub(crate) const RECLAIM_ITEMS_PER_WRITTEN: usize = 2;
/// The number of revisions that a new or restored store skips if it cannot derive its next revision
/// from the time. It also skips a random number of revisions below this one. This number is more
/// than the original store would use in half a year at 50,000 batches per second.
pub(crate) const RESTORED_REVISIONS_SKIPPED: u64 = 1_000_000_000_000;
/// The bound of the random number of revisions that a single node skips after startup, if it cannot
/// derive its next revision from the time. A million such starts use half of the revisions between
/// [`TIME_REVISION_MAX`] and 2^53.
pub(crate) const STARTUP_REVISIONS_SKIPPED_MAX: u64 = 1 << 32;
/// The highest revision that is derived from the time, which a correct clock reaches in 2112. It is
/// half of the range in which JSON numbers are exact.
pub(crate) const TIME_REVISION_MAX: u64 = 1 << 52;
/// The number of flushes after which a checkpoint or a restore fails if the last write is still not
/// durable in the storage engine.
pub(crate) const FLUSHES_MAX: u32 = 10;
/// The number of revisions that a store skips if the tail of its log was unreadable. It is meant to
/// exceed the number of revisions in a log segment.
pub(crate) const TRUNCATED_REVISIONS_SKIPPED: u64 = 1_000_000;
/// The maximum number of entries that one in-memory read may return on an async worker. Larger
/// reads run on a reader thread.
pub(crate) const INLINE_READ_ENTRIES_MAX: usize = 128;
/// The maximum size of a write batch whose keys an async worker looks up in the storage engine. A
/// larger batch probably needs the disk for some key, and a batched lookup is cheaper for it.
pub(crate) const INLINE_LOOKUP_KEYS_MAX: usize = 16;
/// The maximum number of keys in one batched lookup, which holds a block in memory for each key.
/// RocksDB would split a larger batch into groups of this size.
pub(crate) const LOOKUP_KEYS_MAX: usize = 32;
/// The number of threads that read single keys from disk. A second pool of this size prefetches the
/// headers for bulk writes.
pub(crate) const READ_THREADS: usize = 16;
/// The number of threads that read short pages or multiple keys from disk. A second pool of this
/// size reads long pages. Each thread may hold one page in memory.
pub(crate) const SCAN_THREADS: usize = 8;
/// The number of threads that read changes from the log. They form a separate pool because all
/// watchers must catch up at once after a restart, and that must not delay list requests.
pub(crate) const CHANGES_THREADS: usize = 2;
/// The time slice that a lagging watcher gets on one of the [`CHANGES_THREADS`].
pub(crate) const CHANGES_SLICE_MS_MAX: u64 = 20;
/// The minimum number of records read per time slice, so that a busy machine does not return pages
/// with a single change.
pub(crate) const CHANGES_SLICE_RECORDS_MIN: u64 = 64;
/// How long one request may scan changes that do not match its prefix. The request then returns an
/// empty page with an advanced cursor.
pub(crate) const CHANGES_SEARCH_MS_MAX: u64 = 3_000;
/// The probation period for a system clock that is far ahead of the store clock. Entries that
/// expired according to that clock are deleted only afterward.
pub(crate) const CLOCK_PROBATION_SECONDS: u64 = 60 * 60;
/// How long a forward jump of the system clock must last before the store clock follows it.
pub(crate) const CLOCK_STEADY_SECONDS: u64 = 30;
/// The free space that a compaction leaves for the log and for flushes.
pub(crate) const COMPACTION_MARGIN_BYTES: u64 = 32 << 20;
/// Less garbage than this is not reclaimed automatically.
pub(crate) const GARBAGE_BYTES_MIN: u64 = 2 << 20;
/// If space is low, this much garbage is reclaimed no matter how much live data must be copied.
pub(crate) const URGENT_GARBAGE_BYTES: u64 = 256 << 20;
/// A blob file counts as this much garbage if it is small, so that such files are eventually merged.
/// Each file needs an inode and a file descriptor.
pub(crate) const BLOB_FILE_OVERHEAD_BYTES: u64 = 128 << 10;
/// The size below which a blob file is small.
pub(crate) const SMALL_BLOB_FILE_BYTES: u64 = 4 << 20;
/// The amount of live blobs that one relocation copies if space is low but sufficient.
pub(crate) const RELOCATION_BYTES_MIN: u64 = 64 << 20;
/// The amount of live blobs that one relocation copies at most. Other compactions wait for it.
pub(crate) const RELOCATION_BYTES_MAX: u64 = 1 << 30;
/// The size of the largest usual row of an entry: an inline value, a long key and the metadata.
pub(crate) const ENTRY_ROW_BYTES_MAX: u64 = 5 << 10;
/// How much of the last level one step of a sweep asks for. RocksDB moves whole files, so the step
/// may cover more.
pub(crate) const SWEEP_STEP_BYTES_MAX: u64 = 128 << 20;
/// A sweep that frees little rests for this many times as long as it works, unless space is low.
pub(crate) const SWEEP_REST_FACTOR: u32 = 30;
/// The limit on that rest, because a step may have spent its time waiting for other compactions.
pub(crate) const SWEEP_REST_SECONDS_MAX: u64 = 120;
/// The write rate up to which a store counts as idle, and reclaims even small shares of garbage.
pub(crate) const IDLE_WRITE_BYTES_PER_SECOND_MAX: u64 = 256 << 10;
/// With less free space, the next log segment is not filled with zeros in advance.
pub(crate) const ZERO_FILL_FREE_BYTES_MIN: u64 = 384 << 20;
/// With less free space, log segments end early, because only a closed segment can be deleted.
pub(crate) const SHORT_SEGMENT_FREE_BYTES: u64 = 128 << 20;
/// A record that would extend a segment past this size starts a new segment. A larger record gets a
/// segment to itself.
pub(crate) const SEGMENT_BYTES: u64 = 64 << 20;
/// The size of the log besides the change feed: a partly retained segment, the active one and the next.
pub(crate) const LOG_OVERHEAD_BYTES: u64 = 3 * SEGMENT_BYTES;
/// Cache writes stop at least this far above the threshold, which covers the next log segment and the
/// writes that are in flight.
pub(crate) const CACHE_MARGIN_BYTES: u64 = 96 << 20;
/// The size of a log segment that ends early because free space is low.
pub(crate) const SHORT_SEGMENT_BYTES: u64 = 4 << 20;
/// Free space is measured for every commit once it is within this distance of the threshold. The
/// distance exceeds the write buffers plus the data that can arrive between two cached measurements.
pub(crate) const EXACT_SPACE_CHECK_BYTES: u64 = 2 << 30;
/// A larger write is accepted only if enough space remains after it has been logged and flushed.
pub(crate) const SMALL_WRITE_BYTES_MAX: u64 = 1 << 20;
/// The free space that must remain after a large write.
pub(crate) const REMAINING_FREE_BYTES_MIN: u64 = 32 << 20;
/// If space is low, the store flushes early to learn how much disk space the unflushed data really
/// needs. It does so only for more data than this.
pub(crate) const EARLY_FLUSH_BYTES_MIN: u64 = 8 << 20;
/// The `RESERVE` file grows beyond its initial size only while this much space stays free.
pub(crate) const RESERVE_GROWTH_FREE_BYTES_MIN: u64 = 96 << 20;
/// The number of corrupt values that are tracked and logged at a time.
pub(crate) const DAMAGED_VALUES_MAX: usize = 1_000;
/// A store with less data has no key filter, because it has few files to search.
pub(crate) const KEY_FILTER_TABLE_BYTES_MIN: u64 = 4 << 20;
/// The key filter is not built before this many lookups of missing keys.
pub(crate) const KEY_FILTER_MISSES_MIN: u64 = 250_000;
/// The initial size of the key filter, if the memory budget allows it.
pub(crate) const KEY_FILTER_BYTES_MIN: u64 = 24 << 20;
/// The maximum number of compaction threads.
pub(crate) const COMPACTION_THREADS_MAX: u64 = 4;
