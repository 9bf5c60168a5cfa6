//! Limits of the store over PostgreSQL.

/// How long a request waits for a connection of the pool.
pub(crate) const DATABASE_POOL_WAIT_MS_MAX: u64 = 5_000;
/// How long connecting to the database may take, waiting for another node's migration included; each host but the first adds its time.
pub(crate) const DATABASE_CONNECT_MS_MAX: u64 = 10_000;
/// How long one of several hosts may take to let a connection in, where the address has no `connect_timeout`.
pub(crate) const DATABASE_HOST_MS_MAX: u64 = 5_000;
/// How long no more connections are asked for after the database refused one for their number.
pub(crate) const DATABASE_FULL_PAUSE_MS: u64 = 1_000;
/// How long a connection to a read-only database is kept after a refused write: another host may take writes by now.
pub(crate) const DATABASE_READ_ONLY_RECHECK_MS: u64 = 5_000;
/// How long a connection to the database is kept.
pub(crate) const DATABASE_CONNECTION_SECONDS_MAX: u64 = 600;
/// How long a connection is kept that is not used.
pub(crate) const DATABASE_UNUSED_SECONDS_MAX: u64 = 60;
/// How long the database works on one statement.
pub(crate) const DATABASE_STATEMENT_MS_MAX: u64 = 30_000;
/// How long a statement waits for a row that another transaction holds.
pub(crate) const DATABASE_LOCK_MS_MAX: u64 = 1_000;
/// How long the database keeps a transaction whose client says nothing.
pub(crate) const DATABASE_IDLE_MS_MAX: u64 = 5_000;
/// How long `kvstore migrate` waits for others that change the tables, or use them so that they can't be changed.
pub(crate) const DATABASE_MIGRATION_WAIT_MS_MAX: u64 = 60_000;
/// The same for a connection that is being made, so that it can tell why it was not.
pub(crate) const DATABASE_START_WAIT_MS_MAX: u64 = 5_000;
/// How often a node looks whether another one is done with the tables.
pub(crate) const DATABASE_MIGRATION_POLL_MS: u64 = 100;
/// How long a change waits for its table. Sessions that come meanwhile wait behind it, and give up after `DATABASE_LOCK_MS_MAX`.
pub(crate) const DATABASE_MIGRATION_LOCK_MS_MAX: u64 = 500;
/// How long it lets all others get on before it tries again.
pub(crate) const DATABASE_MIGRATION_PAUSE_MS: u64 = 1_500;
/// How long a node waits for the database before it closes the connection. Before a commit that is certain: nothing was applied.
pub(crate) const DATABASE_RESPONSE_MS_MAX: u64 = 15_000;
/// Groups of writes that are under way at one time; they share no key.
pub(crate) const DATABASE_GROUPS_MAX: usize = 4;
/// Of these, groups of small batches alone. With fewer of them more writes share a commit.
pub(crate) const DATABASE_LIGHT_GROUPS_MAX: usize = 2;
/// Items of a batch that is small.
pub(crate) const DATABASE_LIGHT_ITEMS_MAX: usize = 100;
/// Queued batches that are looked through for a group, past those that must wait for a key.
pub(crate) const DATABASE_QUEUE_SCAN_MAX: usize = 4_096;
/// Rows that one statement writes.
pub(crate) const DATABASE_STATEMENT_ROWS_MAX: usize = 1_000;
/// Reads of single keys that are answered by one statement.
pub(crate) const DATABASE_READ_GROUP_MAX: usize = 64;
/// Such statements that are under way at one time.
pub(crate) const DATABASE_READ_GROUPS_MAX: usize = 8;
/// Values up to this many bytes are read together with others; a larger one is read alone.
pub(crate) const DATABASE_SMALL_VALUE_BYTES: u64 = 64 << 10;
/// Times that a group, or a read, is tried where others change what it rests on.
pub(crate) const DATABASE_ATTEMPTS_MAX: u32 = 3;
/// The same for a batch that is written alone.
pub(crate) const DATABASE_SINGLE_BATCH_ATTEMPTS_MAX: u32 = 20;
/// How long a write is tried, its wait in the queue included. After that it is not written any more, whoever waits for it.
pub(crate) const DATABASE_WRITE_MS_MAX: u64 = 20_000;
/// How long after the snapshot that it rests on a write may reach the database, by the database's clock. A node that stood still in
/// between does not write what others no longer count with. As long as an answer is waited for: a large group takes its time.
pub(crate) const DATABASE_ARRIVAL_MS_MAX: u64 = DATABASE_RESPONSE_MS_MAX;
/// How long a stopping node waits for writes that are under way once nobody waits for their answers.
pub(crate) const DATABASE_CLOSE_MS_MAX: u64 = 5_000;
/// How long a deleted key's row stays: longer than any transaction can last that read the key before.
pub(crate) const TOMBSTONE_SECONDS: u64 = 600;
/// Entries that have just expired, and are confirmed to be untouched by one statement.
pub(crate) const CONFIRMATIONS_MAX: usize = 1_000;
