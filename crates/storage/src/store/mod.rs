//! Defines `Store`, the interface that the service layer calls and that every deployment
//! implements.
//!
//! The submodules define what a store reports about itself, and the interfaces that only some stores
//! have, such as a change feed, shards or the operations of a cluster node.

pub(crate) mod archive;
pub(crate) mod backing_store;
pub(crate) mod cache_room;
pub(crate) mod change_feed;
pub(crate) mod cluster;
pub(crate) mod compaction;
pub(crate) mod confirmed_time;
pub(crate) mod key_turn;
pub(crate) mod last_writes;
pub(crate) mod maintenance;
pub(crate) mod node_presence;
pub(crate) mod shards;
pub(crate) mod snapshot;
pub(crate) mod status;

use std::{future::Ready, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::future::{BoxFuture, Either};
use kvstore_types::{
    Consistency, Entry, Key, Outcome, Page, Projection, RangeQuery, RestoreBatch, RestoreOutcome,
    Revision, Timestamp, ValueParts, WriteBatch,
};

use crate::{
    BusyKeys, ChangeFeed, ClusterNode, KeyTurn, LastWrites, Maintenance, NodePresence, Shards,
    SkippedTime, SnapshotKind, SpaceClass, StoreCapabilities, StoreSnapshot, StoreStatus,
    error::StoreError, memory::budget::ReservedRead,
};

/// A callback that receives the value of a key, or `None` if the key is missing, and returns
/// whether to continue with the next key.
pub type ValueVisitor<'a> = dyn FnMut(Option<&ValueParts>) -> bool + Send + 'a;

/// A read of one key that has either finished at once or continues in a boxed future.
pub type StartedRead<'a> = Either<Ready<ReadResult>, BoxFuture<'a, ReadResult>>;
type ReadResult = Result<Option<Entry>, StoreError>;

/// A key-value store that satisfies the [`contract`](crate::contract).
///
/// Data returned by a read counts against the memory budget from before it is read until the last
/// reference to it is dropped.
///
/// A method has a default only if it is built from required methods and is correct for every store.
/// A wrapper that forgets a method therefore does not compile, or is only slower.
#[async_trait]
pub trait Store: Send + Sync + 'static {
    /// Reads one key. A value larger than 4 KiB carries its own memory reservation, unless it is
    /// the access document, which stores the tokens.
    async fn read(
        &self,
        key: &Key,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<Entry>, StoreError>;

    /// Like [`Store::read`], but begins immediately. A store with local data allocates no future if
    /// the entry is in memory.
    fn start_read<'a>(
        &'a self,
        key: &'a Key,
        projection: Projection,
        consistency: Consistency,
    ) -> StartedRead<'a> {
        Either::Right(self.read(key, projection, consistency))
    }

    /// Reads several keys from one snapshot and returns the results in the order of `keys`. Only the
    /// first `value_count` keys need their values. For the other keys, a store may omit a value that
    /// is larger than 4 KiB (contract clause C37).
    async fn read_values_and_headers(
        &self,
        keys: &[Key],
        value_count: usize,
        consistency: Consistency,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError>;

    /// Like [`Store::read_values_and_headers`], with the values of all keys.
    fn read_many<'a>(
        &'a self,
        keys: &'a [Key],
        consistency: Consistency,
    ) -> BoxFuture<'a, Result<ReservedRead<Vec<Option<Entry>>>, StoreError>> {
        self.read_values_and_headers(keys, keys.len(), consistency)
    }

    /// Reads keys in order and passes each value to `visit` until it returns `false`. Each read
    /// sees a state at least as recent as the previous read. The store may stop early, but visits
    /// at least one key. A store with an entry cache passes values without copying them.
    ///
    /// # Errors
    /// See [`StoreError`]. The error refers to the first key that was not visited.
    async fn read_each(
        &self,
        keys: &[&str],
        consistency: Consistency,
        visit: &mut ValueVisitor<'_>,
    ) -> Result<(), StoreError> {
        // Stop before the first invalid key. If the very first key is invalid, it is visited as
        // missing.
        let keys: Vec<Key> = keys.iter().map_while(|key| Key::new(key).ok()).collect();
        let Some(first) = keys.first() else {
            visit(None);
            return Ok(());
        };

        if keys.len() > 1
            && let Ok(entries) = self.read_many(&keys, consistency).await
        {
            visit_all(entries, visit);
            return Ok(());
        }

        // If reading several keys failed, it is unknown which key caused the error. Reading only the
        // first key makes progress, or returns an error that belongs to that key.
        let entry = self.read(first, Projection::Full, consistency).await?;
        visit(entry.and_then(Entry::into_value).as_ref());
        Ok(())
    }

    /// Returns the store clock, which determines expiry, or an estimate if another machine
    /// maintains it. Returns `None` if the clock has not been read yet. This time may be wrong, so
    /// only a [`ConfirmedTime`](crate::ConfirmedTime) decides what is deleted.
    fn time(&self) -> Option<Timestamp>;

    /// Reads one page of a range.
    async fn read_range(
        &self,
        scan: &RangeQuery,
        consistency: Consistency,
    ) -> Result<ReservedRead<Page>, StoreError>;

    /// Takes a snapshot that is at least as recent as every read that has finished on this node.
    /// Returns `None` if the store cannot provide one.
    async fn snapshot(
        &self,
        kind: SnapshotKind,
    ) -> Result<Option<Arc<dyn StoreSnapshot>>, StoreError>;

    /// Applies a batch and returns once its outcome is durable. Dropping the future withdraws the
    /// batch if it is still queued, but does not cancel a commit that has started. The batch may use
    /// the disk space that `class` allows, which a store without a local disk ignores.
    ///
    /// # Errors
    /// [`StoreError::is_not_applied`] reports whether the batch certainly had no effect.
    async fn write_as(
        &self,
        batch: Arc<WriteBatch>,
        class: SpaceClass,
    ) -> Result<Outcome, StoreError>;

    /// Like [`Store::write_as`], with the class that follows from the batch's items.
    fn write(&self, batch: Arc<WriteBatch>) -> BoxFuture<'_, Result<Outcome, StoreError>> {
        let class = SpaceClass::of(&batch);
        self.write_as(batch, class)
    }

    /// Waits for this node's turn on keys that other nodes keep changing. Returns `None` if this node
    /// needs no turn or cannot get one in time. The caller then continues without it.
    async fn take_turn(&self, keys: BusyKeys<'_>) -> Option<Box<dyn KeyTurn>>;

    /// Restores entries with all their metadata and returns once they are durable.
    ///
    /// # Errors
    /// See [`Store::write`].
    async fn restore(&self, batch: Arc<RestoreBatch>) -> Result<RestoreOutcome, StoreError>;

    /// Reads keys for a job that visits many of them once. This is like a linearizable
    /// [`Store::read_values_and_headers`] that needs no values, with two differences. It bypasses
    /// the entry cache and its counters. It also returns an expired entry that could become visible
    /// again because the clock may be wrong.
    async fn read_retained(
        &self,
        keys: &[Key],
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError>;

    /// Like a linearizable [`Store::read_range`], but also returns the expired entries that could
    /// become visible again because the clock may be wrong.
    async fn read_retained_range(
        &self,
        scan: &RangeQuery,
    ) -> Result<ReservedRead<Page>, StoreError>;

    /// Returns when keys were last written, even if they are missing now (contract clause C39).
    ///
    /// # Errors
    /// Returns [`NO_LAST_WRITES`](crate::NO_LAST_WRITES) if the store keeps no trace of deleted keys.
    async fn read_last_writes(&self, keys: &[Key]) -> Result<LastWrites, StoreError>;

    /// Returns the time that the store clock has jumped over, for as long as the clock could still
    /// move back and make expired entries visible again. A store reports this before its clock
    /// jumps, and until after it has moved back. This is cheap.
    fn skipped_time(&self) -> Option<SkippedTime>;

    /// Returns the revision up to which a stale read on this node reflects all changes.
    fn applied_revision(&self) -> Revision;

    /// Returns a revision that is at least that of every write that this node could already read.
    /// Writes that begin after this call has returned get higher revisions (contract clause C36).
    async fn latest_revision(&self) -> Result<Revision, StoreError>;

    /// Returns the optional guarantees that this store provides. A store that wraps another must
    /// take the inner store's capabilities into account.
    fn capabilities(&self) -> StoreCapabilities;

    /// Returns the status of the store. This is cheap and never waits for a write.
    fn status(&self) -> StoreStatus;

    /// Performs a small read through the whole storage layer and returns its latency.
    async fn probe(&self) -> Result<Duration, StoreError>;

    /// Rejects new writes, and those whose commit has not started. A server calls this shortly before
    /// it closes its connections, so that their clients learn that nothing was applied.
    async fn reject_waiting_writes(&self);

    /// Rejects new writes, finishes the accepted ones, and closes the store. It is safe to call
    /// this more than once.
    ///
    /// # Errors
    /// Returns [`StoreError::Unknown`] if an accepted write does not finish. Any other error means
    /// that the final flush failed, but all acknowledged writes are still safe in the log.
    async fn shutdown(&self) -> Result<(), StoreError>;

    /// Resolves when the store can no longer operate, for example because a write or sync failed.
    /// The process must then exit, because the state left by the failed write is unknown.
    async fn failed(&self) -> String;

    /// Returns the change feed, if the store has one or may get one later. This is cheap.
    fn change_feed(&self) -> Option<&dyn ChangeFeed>;

    /// Returns the shards, if the store sends each request to those that hold its keys. This is cheap.
    fn shards(&self) -> Option<&dyn Shards>;

    /// Returns the cluster operations, if this node is part of a cluster. This is cheap.
    fn cluster(&self) -> Option<&dyn ClusterNode>;

    /// Returns the record of the other nodes, if nodes that cannot reach each other may share this
    /// store. This is cheap.
    fn node_presence(&self) -> Option<&dyn NodePresence>;

    /// Returns the operations on the store's files, unless an external database keeps the data.
    fn maintenance(&self) -> Option<&dyn Maintenance>;
}

/// Passes each value to `visit` until it returns `false`. The memory stays reserved meanwhile.
fn visit_all(entries: ReservedRead<Vec<Option<Entry>>>, visit: &mut ValueVisitor<'_>) {
    for entry in entries.value {
        let wants_more = visit(entry.and_then(Entry::into_value).as_ref());
        if !wants_more {
            break;
        }
    }
}

/// Those with the name of a [`ClusterNode`] method call it, and treat any other store as a leader.
impl dyn Store {
    pub fn is_follower(&self) -> bool {
        self.cluster().is_some_and(ClusterNode::is_follower)
    }

    /// Waits until this node has every write that any node has acknowledged.
    ///
    /// # Errors
    /// Fails if a cluster node cannot reach its leader.
    pub async fn pass_read_barrier(&self) -> Result<(), StoreError> {
        if self.cluster().is_some() {
            // A linearizable read of any key makes the node apply the leader's log.
            let any_key = Key::of_access_document();
            self.read(&any_key, Projection::Header, Consistency::Linearizable).await?;
        }
        Ok(())
    }

    /// Returns the cheapest consistency with which a read is as recent as an earlier read on this node
    /// that had `consistency`. The earlier read has brought any local data up to date.
    pub fn consistency_after(&self, consistency: Consistency) -> Consistency {
        if self.capabilities().local_data { Consistency::Stale } else { consistency }
    }

    pub fn may_collect_garbage(&self) -> bool {
        self.cluster().is_none_or(ClusterNode::may_collect_garbage)
    }
}
