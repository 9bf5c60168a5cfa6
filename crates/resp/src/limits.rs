//! Limits and timeouts of the Redis protocol frontend.
//!
//! An *async worker* is a runtime thread that many connections share. Slow work moves to a
//! *blocking thread*. In the name of a constant, `INLINE` means "on an async worker".
//!
//! [`connection`](crate::connection) and [`execution`](crate::execution) explain runs, receipts and
//! the release of clients.

use std::time::Duration;

/// The number of databases that `SELECT` accepts.
pub(crate) const DATABASES: u8 = kvstore_types::limits::REDIS_DATABASES;
/// The maximum number of arguments in a command, including its name. It allows a `DEL` of about as
/// many keys as `KEYS` can return.
pub(crate) const ARGUMENTS_MAX: usize = 250_001;
/// The memory used by one parsed argument.
pub(crate) const ARGUMENT_BYTES: usize =
    size_of::<bytes::Bytes>() + size_of::<std::ops::Range<usize>>();
/// The maximum number of arguments in a command from an unauthenticated client.
pub(crate) const ANONYMOUS_ARGUMENTS_MAX: usize = 10;
/// The maximum size of a command from an unauthenticated client.
pub(crate) const ANONYMOUS_COMMAND_BYTES_MAX: usize = 16 << 10;
/// The maximum size of a command that is sent as one line of text instead of an array.
pub(crate) const LINE_BYTES_MAX: usize = 64 << 10;
/// The number of input bytes that a connection processes in one iteration of its command loop. The
/// iteration ends with the command that takes the total over this limit.
pub(crate) const ITERATION_BYTES_MAX: usize = 64 << 10;
/// The maximum number of commands that a connection processes in one iteration.
pub(crate) const ITERATION_COMMANDS_MAX: usize = 1_000;
/// The maximum number of keys in a run of several commands.
pub(crate) const RUN_KEYS_MAX: usize = 1_000;
/// The size of one read from the socket.
pub(crate) const RECEIVE_BYTES: usize = 16 << 10;
/// The size of the input buffers that connections borrow from their async worker.
pub(crate) const SPARE_INPUT_BYTES: usize = 512;
/// The number of spare input buffers that each async worker keeps.
pub(crate) const SPARE_INPUTS_MAX: usize = 128;
/// Buffered replies are sent once they reach this size. A larger value is sent without being
/// copied.
pub(crate) const SEND_BYTES: usize = 64 << 10;
/// The time within which a partially received command must be complete.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a client may stop reading its replies before it is disconnected.
pub(crate) const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// The send timeout for a client whose unsent replies do not fit in the memory budget.
pub(crate) const SEND_TIMEOUT_WITHOUT_MEMORY: Duration = Duration::from_secs(1);
/// How long a listing continues after its client has stopped sending. The client may have only
/// half-closed the connection.
pub(crate) const DISCONNECT_GRACE: Duration = Duration::from_secs(2);
/// How often a slow command, such as a listing, checks whether its client is still connected.
pub(crate) const DISCONNECT_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The number of consecutive commands whose members are looked up in a remote store at once.
pub(crate) const PREFETCHED_COMMANDS_MAX: usize = 256;
/// The number of deadline checks that pass on an async worker before the clock is read.
pub(crate) const INLINE_CHECKS_SKIPPED: u8 = 16;
/// How long a pipeline's reads of paged collections run on an async worker in one step. After each
/// step, the pages that were read are checked for concurrent changes.
pub(crate) const INLINE_SLICE_TIME: Duration = Duration::from_micros(200);
/// How long the reads of a pipeline may occupy a thread before they yield it to other clients.
pub(crate) const READ_SLICE_TIME: Duration = Duration::from_millis(50);

/// A transaction that conflicts with other writes is retried until its deadline.
pub(crate) const RETRIES_MAX: u32 = u32::MAX;
/// The maximum number of retries for commands that have a fallback. The fallback for a run of
/// commands is to split it. The fallback for an increment or a TTL change is to let the store apply
/// it directly.
pub(crate) const RETRIES_BEFORE_FALLBACK: u32 = 1;
/// `TIME` returns increasing values even if the store clock stands still. This is how far those
/// values may run ahead of the clock.
pub(crate) const TIME_LEAD_MICROS_MAX: i64 = 5_000_000;
/// The time limit for `KEYS` or `DBSIZE` outside a transaction.
pub(crate) const LISTING_TIME_MAX: Duration = Duration::from_secs(60);
/// A flush takes several steps if other writes have overtaken its transaction this often. Each
/// conflict locks more of its keys, so a few attempts usually suffice.
pub(crate) const FLUSH_RETRIES_MAX: u32 = 4;
/// A flush gives up if it cannot delete its next batch of keys for this long.
pub(crate) const FLUSH_RETRY_TIME_MAX: Duration = Duration::from_secs(30);
/// The maximum total size of the replies of one transaction, as they are sent.
pub(crate) const REPLIES_BYTES_MAX: usize = 64 << 20;

/// For each write in a forwarded transaction, the leader logs up to this much of the replies to
/// reads.
pub(crate) const LOGGED_READ_BYTES_PER_WRITE: usize = 4 << 10;
/// The limit on all replies to reads that the leader logs for one forwarded transaction.
pub(crate) const LOGGED_READ_BYTES_MAX: usize = 256 << 10;
/// A pipeline that is forwarded after a conflict on its follower ends once its replies to reads
/// exceed this size. The rest of a receipt is left for the replies to writes.
pub(crate) const CONTENDED_READ_BYTES_MAX: usize = kvstore_types::Receipt::BYTES_MAX / 4 * 3;

/// The number of keys that `RANDOMKEY` reads in each step.
pub(crate) const RANDOM_KEY_SAMPLE_KEYS: usize = 256;
/// The number of keys that one `SCAN` examines, unless `COUNT` asks for more.
pub(crate) const SCAN_KEYS_MIN: usize = 1_000;
/// The maximum number of pages that one `SCAN` reads from the store.
pub(crate) const SCAN_PAGES_MAX: usize = 20;
/// The maximum number of unused `SCAN` cursors that a node keeps.
pub(crate) const OPEN_CURSORS_MAX: usize = 32_768;
/// The maximum total size of the keys at which the unused cursors continue.
pub(crate) const OPEN_CURSORS_BYTES_MAX: usize = 4 << 20;
/// The maximum number of unused cursors that belong to one connection.
pub(crate) const CONNECTION_CURSORS_MAX: usize = 16;
/// The number of cursors that a node keeps although they are probably no longer needed, such as
/// used ones. They are kept apart, so that they cannot evict the unused cursors.
pub(crate) const SPARE_CURSORS_MAX: usize = 4_096;
/// The maximum total size of the key names that `KEYS` returns.
pub(crate) const KEYS_BYTES_MAX: usize = 16 << 20;
/// A pattern longer than this can take a long time to match against a large hash.
pub(crate) const SHORT_PATTERN_BYTES_MAX: usize = 64;
/// A page of `SCAN` ends once it has read long names of this total size.
pub(crate) const SCAN_NAME_BYTES_MAX: usize = 4 << 20;
/// The maximum size of a pattern.
pub(crate) const PATTERN_BYTES_MAX: usize = 16 << 10;
/// A pattern's subscribers are disconnected if it takes longer than this to match a channel name.
pub(crate) const DELIVERY_MATCH_TIME_MAX: Duration = Duration::from_secs(1);
/// The maximum size of a client name.
pub(crate) const CLIENT_NAME_BYTES_MAX: usize = 1 << 10;

/// The largest offset that `BITFIELD` accepts. It is the last bit of Redis's largest string.
pub(crate) const BIT_OFFSET_MAX: usize = u32::MAX as usize;
/// A `BITFIELD` that extends a string by more than this runs on a blocking thread.
pub(crate) const INLINE_PADDING_BYTES_MAX: usize = 64 << 10;

/// The maximum product of the two lengths in `LCS`, each plus 1. This is the default in Redis too.
pub(crate) const LCS_PREFIX_PAIRS_MAX: usize = 1 << 27;
/// An `LCS` that processes more bytes runs on a blocking thread, and reserves its table's memory.
pub(crate) const INLINE_LCS_BYTES_MAX: usize = 8 << 10;

/// A geo search splits a cell on the border of its area if the cell has more members than this.
pub(crate) const GEO_BORDER_MEMBERS_MAX: u64 = 64;
/// A geo search moves to a blocking thread once it has examined this many members. From then on, it
/// checks its deadline at this interval.
pub(crate) const INLINE_GEO_MEMBERS_MAX: usize = 2_048;

/// The reply for a range of up to this many small elements is built before its memory is reserved.
pub(crate) const ENCODED_ELEMENTS_MAX: u64 = 256;
/// The number of elements that one scan of a paged collection examines, unless `COUNT` asks for
/// more.
pub(crate) const SCAN_ELEMENTS_MIN: usize = 100;
/// A `SORT` moves to a blocking thread if its elements times its `GET` patterns exceed this number.
pub(crate) const INLINE_SORT_VALUES_MAX: u64 = 1_000;
/// The number of keys that a pattern of `SORT` reads at once. If all of them are paged hashes, their
/// pages still fit into a transaction's cache.
pub(crate) const SORT_LOOKUP_KEYS: usize = 256;
/// A `SORT` reads the weights of fewer elements at once if those elements reach this size.
pub(crate) const SORT_BATCH_BYTES: usize = 256 << 10;
/// The number of entries that `XADD` and `XTRIM` remove at most with `~` and without `LIMIT`.
pub(crate) const APPROXIMATE_TRIM_LIMIT: u64 = 10_000;
/// The number of elements in each batch of a removal that is too large for one transaction.
pub(crate) const REMOVAL_BATCH_ELEMENTS: u64 = 10_000;
/// A consumer that reads new stream entries without `COUNT` gets at most this much at a time.
pub(crate) const BACKLOG_REPLY_BYTES_MAX: usize = 8 << 20;
/// The reply size for a read or pop whose client has said how many elements it wants. The limit
/// stays clear of `REPLIES_BYTES_MAX`.
pub(crate) const COUNTED_REPLY_BYTES_MAX: usize = 48 << 20;
/// The number of elements in such a reply. It stays clear of the limits of a transaction.
pub(crate) const COUNTED_REPLY_ELEMENTS_MAX: usize = 100_000;
/// The number of new entries that `XREADGROUP` reads before it records their delivery.
pub(crate) const DELIVERY_STEP_ENTRIES: usize = 1_024;
/// How long a blocked client waits after a failed attempt. Without a change feed, this is also how
/// often the oldest client of each key tries again.
pub(crate) const BLOCKED_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The number of woken clients that make an attempt at the same time. If thousands did, they would
/// use up the limit of requests in flight, and other clients would be rejected.
pub(crate) const WOKEN_ATTEMPTS_MAX: usize = 256;
/// How long a node keeps watching the change feed after the last client has stopped waiting.
pub(crate) const WATCH_LINGER: Duration = Duration::from_secs(2);

/// The maximum size of a script's source code.
pub(crate) const SCRIPT_BYTES_MAX: usize = 256 << 10;
/// The maximum number of scripts from `SCRIPT LOAD` that a node caches.
pub(crate) const LOADED_SCRIPTS_MAX: usize = 10_000;
/// The maximum number of scripts from `EVAL` that a node caches.
pub(crate) const EVALUATED_SCRIPTS_MAX: usize = 1_000;
/// The maximum total size of the cached scripts of each of those two kinds.
pub(crate) const SCRIPTS_BYTES_MAX: usize = 16 << 20;
/// The maximum total size of the bytecode that an interpreter keeps loaded. It counts toward the
/// heap of every script, so it is small.
pub(crate) const LOADED_SCRIPTS_BYTES_MAX: usize = 96 << 10;
/// The heap sizes with which a script is attempted, in order, until it fits. All but the first are
/// reserved from the memory budget.
pub(crate) const SCRIPT_HEAPS_BYTES: [usize; 3] = [2 << 20, 16 << 20, 64 << 20];
/// The number of times that a script runs directly on a blocking thread after it has failed to
/// finish on an async worker.
pub(crate) const SCRIPT_RUNS_ON_THREAD: u8 = 32;
/// The maximum size of a function library's source code.
pub(crate) const LIBRARY_BYTES_MAX: usize = 512 << 10;
/// The maximum size of the entry that stores all libraries. Each change writes all of it.
pub(crate) const LIBRARIES_BYTES_MAX: usize = 4 << 20;
/// The maximum size of the name of a library or a function.
pub(crate) const FUNCTION_NAME_BYTES_MAX: usize = 1 << 10;
/// The heap with which `FUNCTION LOAD` runs a library's top level.
pub(crate) const LIBRARY_HEAP_BYTES: usize = 8 << 20;
/// The maximum number of evaluated libraries that an interpreter keeps, for all tokens together.
pub(crate) const LIBRARY_INSTANCES_MAX: usize = 128;
/// The maximum size by which those evaluated libraries enlarge the interpreter's heap.
pub(crate) const LIBRARY_INSTANCES_BYTES_MAX: usize = 8 << 20;
/// An async worker may spend this long on evaluating a library, because it keeps the result.
pub(crate) const INLINE_EVALUATION_MAX: Duration = Duration::from_millis(5);
/// The maximum nesting depth of a table that a script returns, encodes or decodes. This is the
/// default of `cjson` in Redis.
pub(crate) const TABLE_DEPTH_MAX: usize = 1_000;
/// `cmsgpack.pack` encodes this many levels of tables. As in Redis, a deeper table becomes nil.
pub(crate) const PACK_DEPTH_MAX: usize = 16;

/// The maximum number of channels and patterns that one connection can subscribe to.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 10_000;
/// A subscriber is disconnected if its unread messages reach this size.
pub(crate) const MAILBOX_BYTES_MAX: u64 = 32 << 20;
/// How long a subscriber's command waits for earlier messages before the subscriber is
/// disconnected.
pub(crate) const DELIVERY_WAIT_MAX: Duration = Duration::from_secs(60);

/// The reply to a subscriber's command is *deferred* until earlier Pub/Sub messages have been
/// delivered. Once the deferred replies exceed this size, further commands wait too.
pub(crate) const DEFERRED_REPLIES_BYTES_MAX: usize = 256 << 10;

/// The maximum number of connections that can use `MONITOR` on one node.
pub(crate) const MONITORS_MAX: usize = 8;
/// A monitor is disconnected if its unread lines exceed this size.
pub(crate) const MONITOR_QUEUE_BYTES_MAX: u64 = 16 << 20;
/// `MONITOR` shows at most this many bytes of each argument.
pub(crate) const MONITOR_ARGUMENT_BYTES_MAX: usize = 4 << 10;
/// `MONITOR` omits the remaining arguments once a line has reached this size.
pub(crate) const MONITOR_LINE_BYTES_MAX: usize = 64 << 10;

/// The maximum number of different unsupported commands that a node logs.
pub(crate) const LOGGED_COMMANDS_MAX: usize = 100;
/// A longer word is not logged as the name of an unsupported command.
pub(crate) const COMMAND_NAME_BYTES_MAX: usize = 24;
/// A longer word is not logged as the name of an unsupported option or setting.
pub(crate) const OPTION_NAME_BYTES_MAX: usize = 48;
/// An error that fails an HTTP request is truncated to this size. A script can return a longer one.
pub(crate) const FAILURE_BYTES_MAX: usize = 16 << 10;

/// How often a cluster node checks whether it is out of service.
pub(crate) const OUTAGE_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A node releases its clients after this many consecutive checks have found it out of service. One
/// is not enough, because a process that was suspended needs a moment to reach the leader again.
pub(crate) const OUTAGE_CHECKS_MIN: u32 = 4;
/// The time that a new connection to a node that is out of service has for sending `READONLY`,
/// which lets the connection stay open for stale reads.
pub(crate) const OUTAGE_CONNECTION_TIME: Duration = Duration::from_secs(1);
/// A client that is silent for this long has finished its pipeline.
pub(crate) const PIPELINE_PAUSE: Duration = Duration::from_millis(100);
/// How long a node that releases its clients waits for the end of a pipeline. A connection that
/// many threads share may never be silent.
pub(crate) const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a node on PostgreSQL confirms that it has connections.
pub(crate) const PRESENCE_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time for which a new connection or a shutdown waits for such an announcement.
pub(crate) const PRESENCE_WAIT_MAX: Duration = Duration::from_secs(2);
/// How often a node confirms its subscriber counts to the other nodes.
pub(crate) const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_millis(400);
/// The subscribers of a node that has been silent for this long are no longer counted.
pub(crate) const ANNOUNCEMENT_LIFETIME: Duration = Duration::from_secs(3);

/// A consumer that finds nothing updates its idle time only this often, because that is a write.
pub(crate) const CONSUMER_SEEN_INTERVAL_MS: u64 = 1_000;
/// If such a consumer has no pending entries, it is recorded as seen for this long in advance. It
/// then rarely writes, but never looks idle while it polls.
pub(crate) const CONSUMER_LEASE_MS: u64 = 30_000;
/// A change of a stream wakes this many of the clients that wait in one consumer group.
pub(crate) const WOKEN_CONSUMERS_MAX: usize = 8;
/// `XAUTOCLAIM` examines this many pending entries for each one that it may claim.
pub(crate) const AUTOCLAIM_ATTEMPTS_FACTOR: u64 = 10;

// Client-side caching. `TimeLimits` has the limits on the age of an invalidation.

/// The default of `tracking-table-max-keys`, as in Redis. Memory usually limits the keys first.
pub(crate) const TRACKED_KEYS_MAX: usize = 1_000_000;
/// The number of keys that are invalidated under one lock of the tracking table.
pub(crate) const TRACKED_KEYS_PER_STEP: usize = 1_000;
/// Above this size, a connection's unsent invalidations become one of its whole cache.
pub(crate) const INVALIDATIONS_BYTES_MAX: u64 = 4 << 20;
/// The number and the total size of one connection's prefixes.
pub(crate) const TRACKING_PREFIXES_MAX: usize = 256;
pub(crate) const TRACKING_PREFIX_BYTES_MAX: usize = 16 << 10;
/// How often the deadlines of tracked keys are checked.
pub(crate) const TRACKED_DEADLINE_INTERVAL: Duration = Duration::from_millis(50);
/// The store clock counts as set back if it loses this much time. A node's estimate of another
/// machine's clock varies by less, and a correction that revives keys is much larger.
pub(crate) const CLOCK_REWIND_SECONDS_MIN: u64 = 60;
/// How often a node checks that its change feed is current and that invalidations are sent.
pub(crate) const FEED_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a command waits for the invalidations of other clients' earlier writes.
pub(crate) const FEED_CATCH_UP_WAIT: Duration = Duration::from_millis(20);
/// How long a connection in a blocking command waits for its client to read an invalidation.
pub(crate) const BLOCKED_INVALIDATION_WAIT: Duration = Duration::from_secs(1);
/// The size of the side effects that a run on guesses may postpone. A script with more of them runs
/// without guesses in the end.
pub(crate) const POSTPONED_EFFECTS_BYTES_MAX: usize = 1 << 20;
