//! The store for PostgreSQL and compatible databases. Nodes keep no state, so any number of them
//! can share one database. Labels such as C13 refer to the clauses of the storage contract
//! (`crates/storage/src/contract.rs`).
//!
//! The store also works if Citus shards the table, although it then has no change feed (`feed/`).
//! Citus imposes two restrictions on the SQL. A SELECT must not lock rows in several shards, and
//! the expressions in an upsert may depend only on column values, parameters and
//! `statement_timestamp()`.
//!
//! # Tombstones
//!
//! A delete leaves a row without a value, which is kept for longer than any transaction can last
//! (`TOMBSTONE_SECONDS`). The tombstone preserves the revision, so a key's revisions keep
//! increasing when it is deleted and recreated (C13). It also gives a missing key a revision, so a
//! write that depends on the key being missing can be validated like any other write (C2).
//!
//! # Writes
//!
//! Each write is a *batch* of items that are applied atomically. Concurrent batches are combined
//! into a *group* and committed together (`write_scheduler/mod.rs`, `write_group.rs`). A group
//! uses optimistic concurrency control:
//!
//! 1. The group reads its rows without locking them. The result is the group's snapshot
//!    (`group_snapshot.rs`).
//! 2. `kvstore_types::evaluate` evaluates the batches in order, and each sees the changes of the
//!    previous ones. The final state of each row is collected in a plan (`plan/mod.rs`).
//! 3. One sorted upsert writes the rows whose revisions have not changed since they were read
//!    (`commit.rs`).
//!
//! If fewer rows are written than were sent, another writer committed first and the group is
//! evaluated again. If a batch is the only one in its group and still conflicts several times, it
//! locks its rows before it reads them.
//!
//! # Late writes
//!
//! A write must not take effect long after it was abandoned. A client that receives an unknown
//! outcome reads the key and then trusts the result. With a Redis cache, the other nodes eventually
//! assume that a stalled node can no longer write (`CACHE_NODE_REMOVAL_MS`). Three limits prevent
//! late writes:
//!
//! - A batch is retried for at most `DATABASE_WRITE_MS_MAX`, including time during which the
//!   machine was suspended, and only while its caller is waiting.
//! - The database ignores a write statement that arrives more than `DATABASE_ARRIVAL_MS_MAX` after
//!   its snapshot was read.
//! - A transaction that stalls after BEGIN is rolled back by the session's idle timeout
//!   (`DATABASE_IDLE_IN_TRANSACTION_MS_MAX`).
//!
//! One case is unbounded. A COMMIT that waits for a synchronous standby has already been written,
//! and becomes visible when the standby returns. Its caller receives an unknown outcome before
//! then.
//!
//! # Server incarnations
//!
//! An incarnation is one run of the database server, from startup to shutdown. It is identified by
//! its start time, which any role may query. Unlike the system identifier, the start time differs
//! on a promoted standby and on a copy of the database files.
//!
//! # Time
//!
//! All nodes use the database's clock. The store clock, which decides expiry, is the later of that
//! clock and the *saved time*, a timestamp that is stored in the database (`time.rs`). Before a
//! node reports an entry as expired, it raises the saved time to that entry's expiry time. Setting
//! the database's clock back therefore cannot revive an entry that a client has seen as expired.
//!
//! Each write gives a row a later timestamp than it had before, even if the database's clock was
//! set back. A row's timestamp can therefore be ahead of the store clock. That does not make other
//! rows expire early, because row timestamps never advance the store clock.
//!
//! A writer reads the time before it locks a row. The row could therefore expire in between, and a
//! reader could see it as expired just before the writer commits a change that treats it as live.
//! Two rules keep expiry exact (C17):
//!
//! - After a writer has locked its rows and before it commits, it reads the time again. It starts
//!   over if a row that it treated as live has expired.
//! - A reader that finds a recently expired row advances the saved time to the row's expiry time
//!   and takes a share lock on the row, which waits for any such writer. It treats the key as
//!   missing only if the revision is still the same.
//!
//! Neither rule is needed if the saved time has reached a row's expiry time and the row has been
//! expired for longer than any transaction can last. While the database is read-only, the rules
//! cannot be followed, and expiry depends only on the clock.
//!
//! # Unknown outcomes
//!
//! If a write fails before COMMIT is sent, it was not applied. The exception is a failed BEGIN,
//! because the statements that were pipelined after it may then have succeeded in autocommit mode.
//! Once COMMIT has been sent, a lost reply, a late reply or a warning (from a synchronous standby
//! that did not confirm) means that the outcome is unknown, and nothing is retried.
//!
//! # Sharding
//!
//! If the table is sharded across machines (`distribute.rs`), a write is still one transaction, but
//! multi-key reads do not share a snapshot. The read of one key may see a batch that the read of
//! another key does not see yet, although each entry is complete. A write that is applied has the
//! same guarantees as without sharding, because the revisions that it depends on are checked when
//! it is written. A write that changes nothing is not checked in this way, so its result is only as
//! consistent as a multi-key read. `StoreCapabilities` reports this weaker guarantee.
//!
//! # Connection pool
//!
//! The pool uses `deadpool` directly instead of its PostgreSQL wrapper, because each connection has
//! its own prepared statements and a task that counts the server's warnings.

mod background;
mod config;
pub(crate) mod connect;
pub(crate) mod diagnostics;
pub(crate) mod errors;
pub(crate) mod expiry;
mod feed;
mod fence;
mod field_ttls;
mod limits;
mod pool;
pub(crate) mod reads;
mod revisions;
mod rows;
mod schema;
mod statements;
mod store;
mod store_clock;
pub(crate) mod writes;

pub use self::{
    config::{DatabaseParts, MigrationPolicy, PostgresConfig},
    diagnostics::{
        citus_workers::{CitusWorker, WorkerFacts},
        examine::DatabaseFacts,
    },
    pool::pooling_mode::{PoolingError, PoolingMode},
    schema::{REQUIRED_SCHEMA, distribute::DistributeOutcome},
    statements::row_security::HIDDEN_ROWS_ADVICE,
};
pub(crate) use self::{
    diagnostics::examine::examine,
    schema::{SchemaGoal, distribute::distribute, feed_switch::switch_feed, migrate},
    store::PostgresStore,
    store_clock::TimeSource,
};
