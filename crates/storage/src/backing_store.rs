//! `BackingStore`: the store behind the cache, with what the cache asks of it beyond [`Store`]: the fence, and to be told when a write
//! can't take effect any more.
//!
//! The fence is one record in the backing store's own data, with a row for each node that writes. The cache decides what it says; a
//! backing store only keeps it, and makes each turn one transaction. It knows nothing of Redis.

use std::sync::Arc;

use async_trait::async_trait;
use kvstore_types::{Outcome, RestoreBatch, RestoreOutcome, Timestamp, WriteBatch};

use crate::{error::StoreError, store::Store};

/// The epoch of a fence that was never opened.
pub const FIRST_EPOCH: u64 = 1;

#[async_trait]
pub trait BackingStore: Store {
    /// Takes a turn at the fence, in one transaction, and gives the fence as it is after that. What is committed by one turn is
    /// seen by each that begins after it.
    ///
    /// # Errors
    /// See [`StoreError`]. After `Unknown` the turn may have been taken.
    async fn fence(&self, node: NodeId, operation: &FenceOperation) -> Result<Fence, StoreError>;

    /// [`Store::write`] under a cover, which is told what becomes of the write, also where the caller has gone away.
    async fn write_guarded(
        &self,
        batch: Arc<WriteBatch>,
        guard: Box<dyn CacheWriteGuard>,
    ) -> Result<Outcome, StoreError>;

    /// [`Store::restore`] in the same way.
    async fn restore_guarded(
        &self,
        batch: Arc<RestoreBatch>,
        guard: Box<dyn CacheWriteGuard>,
    ) -> Result<RestoreOutcome, StoreError>;
}

/// What keeps cached answers true while a write may take effect: from `begin` to `end`. Dropped in between, it stays as long as the
/// write could take effect at all.
pub trait CacheWriteGuard: Send + Sync {
    /// Whether the write may still be begun, on this run of the server.
    fn is_valid_for(&self, server: u64) -> bool;

    /// From now on the write may take effect.
    fn begin(&self);

    /// It was applied, or never will be.
    fn end(&self);
}

impl dyn CacheWriteGuard {
    /// Ends the cover where the outcome is certain.
    pub fn conclude<T>(self: Box<Self>, outcome: &Result<T, StoreError>) {
        if outcome.as_ref().err().is_none_or(StoreError::is_not_applied) {
            self.end();
        }
    }
}

/// A running node, told from all others by a random number that it draws at its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

/// What a node does at the fence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FenceOperation {
    Read,
    /// It enters its row, or counts up the beats in it, and says what it agrees to.
    Heartbeat {
        /// The closed epoch that it would have opened, and the Redis in which its marks stand.
        agreed: Option<FenceAgreement>,
    },
    /// The epoch grows by one, the fence is closed, and the node's row is entered without an agreement.
    Close,
    /// If the fence is closed, its epoch is still the one agreed to, and every row has this same agreement: the epoch grows by one
    /// and the fence is open, with the agreement's instance. Otherwise nothing changes.
    Open(FenceAgreement),
    /// Removes the row of a node whose beats stand still, if they still do.
    Remove {
        node: NodeId,
        /// The beats that its row was seen with.
        heartbeats: u64,
    },
    /// The node has finished its writes and leaves.
    Leave,
}

/// What a node agrees to: that all its writes under way have their marks in this instance, so that the epoch after this one may be
/// opened with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceAgreement {
    /// The closed epoch.
    pub epoch: u64,
    /// The Redis: its run, and what is lost when its data is.
    pub instance: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fence {
    /// Tells this data on this run of its server from all other data, copies of it included. Entries of another store count for nothing.
    pub store: u64,
    /// The run of the server. After a failover the record may be an older one: what a node did at the fence of another run is void.
    pub server: u64,
    /// Grows by one at each closing and each opening. The first is 1, and closed.
    pub epoch: u64,
    /// Whether cached entries count.
    pub open: bool,
    /// Where marks stand while it is open.
    pub instance: String,
    /// Store time, read in this turn.
    pub now: Timestamp,
    pub nodes: Vec<FenceNode>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FenceNode {
    pub node: NodeId,
    /// How often it has taken a turn that enters its row.
    pub heartbeats: u64,
    pub agreed: Option<FenceAgreement>,
}
