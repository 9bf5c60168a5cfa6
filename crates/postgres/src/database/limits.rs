//! Limits of the PostgreSQL store.
//!
//! `writes/mod.rs` describes batches, groups and their snapshots, and `feed/mod.rs` the change log.
//! `mod.rs` describes tombstones and Citus workers.

/// The timeout for connecting to the database, including any wait for another node's migration.
/// Each additional host extends it by that host's timeout.
pub(crate) const DATABASE_CONNECT_MS_MAX: u64 = 10_000;
/// The timeout for connecting to one of several hosts, unless the connection string sets
/// `connect_timeout`.
pub(crate) const DATABASE_HOST_MS_MAX: u64 = 5_000;
/// If a node has open connections but fails to open another, it stays at that lower number of
/// connections for at least this long.
pub(crate) const DATABASE_CONNECTION_LIMIT_PAUSE_MS: u64 = 1_000;
/// How long a connection to a read-only database is kept after a rejected write. It is then
/// reopened, because another host may accept writes by then.
pub(crate) const DATABASE_READ_ONLY_RECHECK_MS: u64 = 5_000;
/// The maximum lifetime of a database connection.
pub(crate) const DATABASE_CONNECTION_SECONDS_MAX: u64 = 600;
/// How long an idle connection is kept open.
pub(crate) const DATABASE_UNUSED_SECONDS_MAX: u64 = 60;
/// The statement timeout.
pub(crate) const DATABASE_STATEMENT_MS_MAX: u64 = 30_000;
/// How long a statement waits for a row lock.
pub(crate) const DATABASE_LOCK_MS_MAX: u64 = 1_000;
/// How long a read is retried after lock timeouts. A sweep or a large commit can hold its locks for
/// several seconds if the database is busy.
pub(crate) const DATABASE_LOCK_RETRY_MS_MAX: u64 = 10_000;
/// How long a node may hold a key lock. The database then ends the lock's session. It is also the
/// longest that a node waits for such a lock, and that a write waits for its release.
pub(crate) const KEY_LOCK_MS_MAX: u64 = 2_000;
/// A node that is working releases its key lock this much earlier, which keeps the connection open.
pub(crate) const KEY_LOCK_MARGIN_MS: u64 = 200;
/// How often a node checks the key locks for which its writes are waiting.
pub(crate) const KEY_LOCK_POLL_MS: u64 = 2;
/// How long the database allows a session to be idle in a transaction.
pub(crate) const DATABASE_IDLE_IN_TRANSACTION_MS_MAX: u64 = 5_000;
/// The same limit for a lasting snapshot, which is idle while its client receives one page. A stalled
/// client is disconnected much earlier, so this only ends the snapshot of a node that hangs.
pub(crate) const LASTING_SNAPSHOT_IDLE_MS_MAX: u64 = 600_000;
/// How long `kvstore migrate` waits for other sessions that are migrating or locking the tables.
pub(crate) const DATABASE_MIGRATION_WAIT_MS_MAX: u64 = 60_000;
/// How long a new connection waits for other sessions that are migrating or locking the tables.
/// This is shorter than the connection timeout, so that the real cause can be reported.
pub(crate) const DATABASE_START_WAIT_MS_MAX: u64 = 5_000;
/// How often a node checks whether another node has finished its migration.
pub(crate) const DATABASE_MIGRATION_POLL_MS: u64 = 100;
/// How long a schema change waits for its table lock. Other sessions queue behind it during this
/// time, and they time out after `DATABASE_LOCK_MS_MAX`.
pub(crate) const DATABASE_MIGRATION_LOCK_MS_MAX: u64 = 500;
/// How long a schema change pauses before it tries again, so that other sessions can make progress.
pub(crate) const DATABASE_MIGRATION_PAUSE_MS: u64 = 1_500;
/// How long a node waits for a response before it closes the connection. If no commit was sent, the
/// write was certainly not applied.
pub(crate) const DATABASE_RESPONSE_MS_MAX: u64 = 15_000;
/// The maximum number of commit groups in flight. Writes are classed by size as small, medium or
/// large. This limit applies to medium writes, and separately to large ones.
pub(crate) const DATABASE_GROUPS_MAX: usize = 4;
/// The same limit for small writes. It is lower, so that more of them share a commit.
pub(crate) const DATABASE_SMALL_BATCH_GROUPS_MAX: usize = 2;
/// The maximum number of queued batches examined when forming a group, including those that are
/// skipped because a key is in use.
pub(crate) const DATABASE_QUEUE_SCAN_MAX: usize = 4_096;
/// A large write can pass waiting large writes that have at most this many keys in total. Their keys
/// are compared again whenever a group is formed, which delays all other writes.
pub(crate) const DATABASE_SKIPPED_KEYS_MAX: usize = 30_000;
/// The maximum number of rows written by one statement.
pub(crate) const DATABASE_STATEMENT_ROWS_MAX: usize = 1_000;
/// The maximum number of single-key reads combined into one statement.
pub(crate) const DATABASE_READ_GROUP_KEYS_MAX: usize = 64;
/// The maximum number of combined read statements in flight.
pub(crate) const DATABASE_READ_GROUPS_MAX: usize = 8;
/// Values up to this size are read in combined statements. Larger values are read individually.
pub(crate) const DATABASE_SMALL_VALUE_BYTES: u64 = 64 << 10;
/// The maximum number of attempts for a group, a read or a restore that conflicts with other
/// writers.
pub(crate) const DATABASE_ATTEMPTS_MAX: u32 = 3;
/// The maximum number of attempts for a batch that is written in its own group.
pub(crate) const DATABASE_SINGLE_BATCH_ATTEMPTS_MAX: u32 = 20;
/// How long a write is retried, including its time in the queue. After that it is abandoned, even
/// if its caller is still waiting.
pub(crate) const DATABASE_WRITE_MS_MAX: u64 = 20_000;
/// The maximum time between reading a write's snapshot and the write's arrival at the database,
/// measured on the database's clock. This prevents a node that has stalled from applying a write
/// that others no longer expect. It equals the response timeout, because a large group can take
/// that long.
pub(crate) const DATABASE_ARRIVAL_MS_MAX: u64 = DATABASE_RESPONSE_MS_MAX;
/// How long a node that is shutting down waits for in-flight writes whose callers have stopped
/// waiting.
pub(crate) const DATABASE_CLOSE_MS_MAX: u64 = 5_000;
/// How long the row of a deleted key or a swept entry is kept. Listings must skip these rows, so the
/// time is short. A row must not be removed between the time when a write reads its key and the time
/// when that write locks it. That interval is at most the sum of `DATABASE_RESPONSE_MS_MAX`,
/// `DATABASE_ARRIVAL_MS_MAX` and `DATABASE_STATEMENT_MS_MAX`, and this constant is twice that sum.
pub(crate) const TOMBSTONE_SECONDS: u64 = 120;
/// The maximum number of connections that a lagging sweeper uses. This is twice as many as a bulk
/// load uses, because the sweeper changes each expired row twice. It first turns the row into a
/// tombstone and later deletes it.
pub(crate) const RECLAIM_CONNECTIONS_MAX: usize = 2 * DATABASE_GROUPS_MAX;
/// How often the store clock is saved. It moves back by up to this time with the database's clock.
pub(crate) const CLOCK_SAVE_MS: u64 = 1_000;
/// How often it is saved while it is ahead of the database's clock.
pub(crate) const CLOCK_SAVE_WHILE_AHEAD_MS: u64 = 100;
/// A write whose time is further ahead of the saved time has that time saved at once.
pub(crate) const CLOCK_UNSAVED_MICROS_MAX: i64 = 1_250_000;
/// How many sweep intervals pass between two samples of the database's statistics.
pub(crate) const STATISTICS_INTERVAL_SWEEPS: u32 = 10;
/// How many sweep intervals pass between two checks of the Citus workers.
pub(crate) const WORKER_CHECK_INTERVAL_SWEEPS: u32 = 2;
/// How long such a check waits for a worker to accept its connection.
pub(crate) const WORKER_CONNECT_MS_MAX: u64 = 2_000;
/// The timeout for the whole check.
pub(crate) const WORKER_CHECK_MS_MAX: u64 = 5_000;
/// How often a node that routes to workers reloads its map of the shards.
pub(crate) const SHARD_MAP_RELOAD_MS: u64 = 1_000;
/// How often it renews its lease, and checks whether another session waits for the lease's locks.
pub(crate) const LEASE_RENEW_MS: u64 = 250;
/// How long a renewal lasts. The coordinator keeps the session of a stalled node for longer, which is
/// `DATABASE_IDLE_IN_TRANSACTION_MS_MAX`.
pub(crate) const LEASE_VALID_MS: u64 = 3_000;
/// How long the node waits for each lock of a lease. This is well below PostgreSQL's default
/// `deadlock_timeout`, so that the node gives up before a command of Citus is aborted.
pub(crate) const LEASE_LOCK_MS_MAX: u64 = 100;
/// How long it waits for its direct writes before it ends a lease. By then, a worker has aborted a
/// transaction whose commit is late.
pub(crate) const LEASE_DRAIN_MS_MAX: u64 =
    DATABASE_IDLE_IN_TRANSACTION_MS_MAX + DATABASE_LOCK_MS_MAX;
/// How often it checks whether those writes have finished.
pub(crate) const LEASE_DRAIN_POLL_MS: u64 = 20;
/// How many names the search for a shard's legacy route tries.
pub(crate) const LEGACY_ROUTE_TRIES_MAX: u32 = 50_000;
/// The maximum number of revisions that such a node allocates in advance.
pub(crate) const REVISION_BLOCK_MAX: usize = 1_024;
/// How long it may use them. A key whose tombstone has been removed could otherwise get a lower
/// revision than it once had.
pub(crate) const REVISION_BLOCK_MS_MAX: u64 = 1_000;
/// A switch of the routing watches the nodes' heartbeats for this long, which is more than their
/// interval.
pub(crate) const HEARTBEAT_WATCH_MS: u64 = 4_000;
/// The maximum number of recently expired entries that one statement confirms as unchanged. A
/// reader must do so before it reports them as missing, because a writer may still be updating one.
pub(crate) const CONFIRMATIONS_MAX: usize = 1_000;
/// How often a node with waiting watchers polls the change log.
pub(crate) const FEED_POLL_MS: u64 = 25;
/// How long polling continues after the last watcher has stopped waiting.
pub(crate) const FEED_LINGER_MS: u64 = 1_000;
/// The minimum time between the starts of two calls of `kv_advance()`, which assigns change feed
/// positions to new commits (`feed/mod.rs`). Calls are spaced out because each one may have to sync
/// the database's WAL.
pub(crate) const FEED_CALL_INTERVAL_MS_MIN: u64 = 5;
/// The maximum size of the recent changes that a node keeps in memory.
pub(crate) const FEED_RECENT_BYTES_MAX: u64 = 4 << 20;
/// If one poll finds more changes than this, the node does not keep them in memory.
pub(crate) const FEED_POLL_CHANGES_MAX: usize = 20_000;
/// The longest timeout for a call of `kv_advance()` that has a backlog of commits to process.
pub(crate) const FEED_ADVANCE_SECONDS_MAX: u64 = 3_600;
/// The maximum number of polls whose changes a node keeps in memory, each as one `Segment`.
pub(crate) const FEED_RECENT_SEGMENTS_MAX: usize = 256;
/// If readers watch more prefixes than this, a poll reads the values of all keys.
pub(crate) const FEED_VALUE_PREFIXES_MAX: usize = 64;
/// The maximum number of watchers that query the change log at the same time.
pub(crate) const FEED_QUERIES_MAX: usize = 2;
/// How long a watcher that is behind searches for matching changes before it gets an empty page.
pub(crate) const FEED_SEARCH_MS_MAX: u64 = 3_000;
/// The maximum number of commits that one statement reads from the change log or deletes from it.
pub(crate) const FEED_STATEMENT_COMMITS_MAX: u64 = 1_000;
/// The approximate maximum size of the changes that one statement deletes.
pub(crate) const FEED_TRIM_BYTES_MAX: u64 = 16 << 20;
/// How often a connection checks that the row-level security policies for its role still allow
/// every row.
pub(super) const DATABASE_POLICY_RECHECK_MS: u64 = 100;
