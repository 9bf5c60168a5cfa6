//! Writes entries.
//!
//! A *batch* is one write, whose items are applied atomically. Concurrent batches are combined into
//! a *commit group*, or group for short, and committed together. A batch takes these steps:
//!
//! 1. `WriteQueue` queues the batch, and waits for its result (`queue.rs`).
//! 2. `GroupDispatcher` runs one task for each group (`dispatcher.rs`). `WriteScheduler` decides
//!    which batches form a group, and when it starts (`scheduler/mod.rs`).
//! 3. `GroupWriter` makes attempts to write the group (`group.rs`).
//!
//! An attempt uses optimistic concurrency control:
//!
//! 1. `SnapshotReader` reads the group's rows without locking them. The result is the group's
//!    *snapshot* (`snapshot.rs`).
//! 2. `kvstore_types::evaluate` evaluates the batches in order, and each sees the changes of the
//!    previous ones. The final state of each row is collected in a *plan* (`plan/mod.rs`).
//! 3. `Committer` sends one sorted upsert, which writes the rows whose revisions have not changed
//!    since they were read (`commit.rs`).
//!
//! If fewer rows are written than were sent, another writer committed first and the group is
//! evaluated again. If a batch is the only one in its group and still conflicts several times, it
//! locks its rows before it reads them. A batch first waits if another node has locked one of its keys
//! for a transaction (`key_locks.rs`).
//!
//! A restore bypasses the queue, and locks the whole table instead (`restore.rs`).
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
//! # Unknown outcomes
//!
//! If a write fails before COMMIT is sent, it was not applied. The exception is a failed BEGIN,
//! because the statements that were pipelined after it may then have succeeded in autocommit mode.
//! Once COMMIT has been sent, a lost reply, a late reply or a warning (from a synchronous standby
//! that did not confirm) means that the outcome is unknown, and nothing is retried.

mod claim;
mod commit;
mod dispatcher;
pub(super) mod group;
mod holds;
pub(super) mod key_locks;
mod parameters;
mod patched_values;
mod plan;
mod planned_key;
pub(super) mod queue;
pub(super) mod records;
pub(super) mod restore;
mod scheduler;
mod snapshot;
mod upsert;
