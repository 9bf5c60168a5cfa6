//! Defines `BackingStore`, the store behind the cache. It extends [`Store`] with two features that
//! the cache needs: it persists the *fence*, and it reports when each write is finished, which
//! means that the write was applied or never will be.
//!
//! The fence controls whether cached entries may be used. It is a single record in the backing
//! store, with one row for each node that writes. The cache decides how the fence changes. The
//! backing store only persists it and runs each operation as one transaction, so it needs no
//! knowledge of Redis.
//!
//! An invalidation marker is set on a key in Redis before the key is written, and it prevents the
//! cached entry from being used while the write is in flight.
//!
//! The fence is either open or closed, and each change starts a new *epoch*:
//!
//! 1. A node that cannot set a marker closes the fence (`Close`), which suspends caching.
//! 2. Each node records its agreement (`Heartbeat`) once all of its in-flight writes have markers
//!    in a Redis instance. The row of a node that has stopped is deleted (`Remove` or `Leave`).
//! 3. When every row has the same agreement, a node opens the fence (`Open`), and caching resumes.

use std::sync::Arc;

use async_trait::async_trait;
use kvstore_types::{Outcome, RestoreBatch, RestoreOutcome, Timestamp, WriteBatch};

use crate::{error::StoreError, store::Store};

/// The epoch of a fence that has never been opened.
pub const FIRST_EPOCH: u64 = 1;

#[async_trait]
pub trait BackingStore: Store {
    /// Runs one fence operation in a transaction and returns the resulting fence. Every operation
    /// sees the changes of all operations that committed before it started.
    ///
    /// # Errors
    /// See [`StoreError`]. After `Unknown`, the operation may have taken effect.
    async fn fence(&self, node: NodeId, operation: &FenceOperation) -> Result<Fence, StoreError>;

    /// Like [`Store::write`], but reports the progress of the write to `guard`, even if the caller
    /// has stopped waiting.
    async fn write_guarded(
        &self,
        batch: Arc<WriteBatch>,
        guard: Box<dyn CacheWriteGuard>,
    ) -> Result<Outcome, StoreError>;

    /// Like [`Store::restore`], but reports the progress of the restore to `guard`.
    async fn restore_guarded(
        &self,
        batch: Arc<RestoreBatch>,
        guard: Box<dyn CacheWriteGuard>,
    ) -> Result<RestoreOutcome, StoreError>;
}

/// Keeps the cache consistent while a write may take effect, which is from `begin` to `end`. If the
/// guard is dropped between those calls, the outcome of the write is unknown. The invalidation
/// markers then stay in place for as long as the write could still take effect.
pub trait CacheWriteGuard: Send + Sync {
    /// Returns whether the write may still be started. `server` identifies the current incarnation
    /// of the database server, as in [`Fence::server`].
    fn is_valid_for(&self, server: u64) -> bool;

    /// Signals that the write may take effect from now on.
    fn begin(&self);

    /// Signals that the write was applied or never will be.
    fn end(&self);
}

impl dyn CacheWriteGuard {
    /// Ends the guard if the outcome of the write is known.
    pub fn conclude<T>(self: Box<Self>, outcome: &Result<T, StoreError>) {
        let is_known = match outcome {
            Ok(_) => true,
            Err(error) => error.is_not_applied(),
        };
        if is_known {
            self.end();
        }
    }
}

/// Identifies a running node by a random number that it chooses at startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

/// An operation that a node performs on the fence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FenceOperation {
    Read,
    /// Inserts the node's row or increments its heartbeat counter, and records the node's
    /// agreement.
    Heartbeat {
        /// The node's agreement to reopen the fence, if it is ready to do so.
        agreed: Option<FenceAgreement>,
    },
    /// Advances the epoch, closes the fence, and writes the node's row without an agreement.
    Close,
    /// Advances the epoch and opens the fence with the agreed Redis instance. This has no effect
    /// unless the fence is closed, is still in the agreed epoch, and has this same agreement in
    /// every row.
    Open(FenceAgreement),
    /// Removes the row of a node whose heartbeats have stopped, unless its heartbeat counter has
    /// changed since.
    Remove {
        node: NodeId,
        /// The heartbeat counter that was last seen in the node's row.
        heartbeats: u64,
    },
    /// Removes the node's own row after it has finished its writes.
    Leave,
}

/// A node's confirmation that all of its in-flight writes have invalidation markers in the given
/// Redis instance, so that the next epoch may be opened with that instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceAgreement {
    /// The epoch in which the fence is closed.
    pub epoch: u64,
    /// Identifies the Redis instance. The identifier changes when Redis restarts or loses its data.
    pub instance: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fence {
    /// Identifies the stored data during the current incarnation of the database server (see
    /// [`Self::server`]). Any other data, even a copy of this data, has a different identifier.
    /// Cached entries with a different identifier are ignored.
    pub store: u64,
    /// The incarnation of the database server, which is one run from startup to shutdown. A
    /// failover can roll the fence back, so fence operations performed on another incarnation are
    /// void.
    pub server: u64,
    /// Increases by one each time the fence is closed or opened. The fence starts closed in epoch 1.
    pub epoch: u64,
    /// Whether cached entries may be used.
    pub open: bool,
    /// The Redis instance that stores the invalidation markers while the fence is open.
    pub instance: String,
    /// The store clock, read during this operation.
    pub now: Timestamp,
    pub nodes: Vec<FenceNode>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceNode {
    pub node: NodeId,
    /// The number of operations that have written this node's row.
    pub heartbeats: u64,
    pub agreed: Option<FenceAgreement>,
}
