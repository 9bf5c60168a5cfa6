//! A store for tests, which lets the test inspect each write and decide its outcome.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use kvstore_storage::{
    BusyKeys, ChangeFeed, ClusterNode, ForwardTopic, ForwardedMerge, ForwardedRequest, KeyTurn,
    LastWrites, Maintenance, MembershipChange, NO_LAST_WRITES, NodePresence, ReservedRead, Shards,
    SkippedTime, SnapshotKind, SpaceClass, Store, StoreCapabilities, StoreError, StoreSnapshot,
    StoreStatus, SystemClock, WriteGate,
};
use kvstore_types::{
    CommitHold, Consistency, Entry, Key, Outcome, Page, Projection, RangeQuery, RestoreBatch,
    RestoreOutcome, Revision, Timestamp, WriteBatch,
};
use tokio::sync::{mpsc, oneshot};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StoreKind {
    Local,
    Replicated,
    Remote,
}

pub(super) struct SteppedStore {
    pub(super) inner: Arc<dyn Store>,
    pub(super) reads: Mutex<Vec<(Key, Consistency)>>,
    kind: StoreKind,
    writes: mpsc::UnboundedSender<SteppedWrite>,
}

/// A write that is waiting for its outcome.
pub(super) struct SteppedWrite {
    pub(super) batch: Arc<WriteBatch>,
    /// Whether it came with the hold of an earlier write.
    pub(super) had_hold: bool,
    pub(super) outcome: oneshot::Sender<Result<Outcome, StoreError>>,
}

impl SteppedStore {
    pub(super) fn new(kind: StoreKind) -> (Arc<Self>, mpsc::UnboundedReceiver<SteppedWrite>) {
        let inner = kvstore_embedded::open_memory(Arc::new(SystemClock::default()), None).unwrap();
        let (writes, received) = mpsc::unbounded_channel();
        (Arc::new(Self { inner, reads: Mutex::default(), kind, writes }), received)
    }

    /// Applies a write without returning the outcome yet. The copy of the batch has no successor.
    pub(super) async fn apply(&self, write: &SteppedWrite) -> Result<Outcome, StoreError> {
        self.inner.write(Arc::new(WriteBatch::clone(&write.batch))).await
    }
}

#[async_trait::async_trait]
impl Store for SteppedStore {
    async fn read(
        &self,
        key: &Key,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<Entry>, StoreError> {
        self.reads.lock().unwrap().push((key.clone(), consistency));
        self.inner.read(key, projection, consistency).await
    }

    async fn read_values_and_headers(
        &self,
        keys: &[Key],
        _: usize,
        consistency: Consistency,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.reads.lock().unwrap().extend(keys.iter().map(|key| (key.clone(), consistency)));
        self.inner.read_many(keys, consistency).await
    }

    async fn read_range(
        &self,
        scan: &RangeQuery,
        consistency: Consistency,
    ) -> Result<ReservedRead<Page>, StoreError> {
        self.inner.read_range(scan, consistency).await
    }

    async fn write_as(&self, batch: Arc<WriteBatch>, _: SpaceClass) -> Result<Outcome, StoreError> {
        let (outcome, decided) = oneshot::channel();
        let had_hold = batch.take_hold().is_some();
        batch.set_hold(&CommitHold::new(()));
        drop(self.writes.send(SteppedWrite { batch, had_hold, outcome }));
        decided.await.expect("the test should decide the outcome")
    }

    async fn restore(&self, batch: Arc<RestoreBatch>) -> Result<RestoreOutcome, StoreError> {
        self.inner.restore(batch).await
    }

    fn applied_revision(&self) -> Revision {
        self.inner.applied_revision()
    }

    fn capabilities(&self) -> StoreCapabilities {
        let is_local = self.kind != StoreKind::Remote;
        StoreCapabilities {
            local_data: is_local,
            store_wide_order: is_local,
            ..StoreCapabilities::ALL
        }
    }

    fn cluster(&self) -> Option<&dyn ClusterNode> {
        (self.kind == StoreKind::Replicated).then_some(&Leader)
    }

    fn status(&self) -> StoreStatus {
        self.inner.status()
    }

    async fn probe(&self) -> Result<Duration, StoreError> {
        self.inner.probe().await
    }

    async fn shutdown(&self) -> Result<(), StoreError> {
        self.inner.shutdown().await
    }

    async fn failed(&self) -> String {
        self.inner.failed().await
    }

    fn time(&self) -> Option<Timestamp> {
        None
    }

    async fn snapshot(
        &self,
        _: SnapshotKind,
    ) -> Result<Option<Arc<dyn StoreSnapshot>>, StoreError> {
        Ok(None)
    }

    async fn take_turn(&self, _: BusyKeys<'_>) -> Option<Box<dyn KeyTurn>> {
        None
    }

    async fn read_retained(
        &self,
        keys: &[Key],
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.read_values_and_headers(keys, 0, Consistency::Linearizable).await
    }

    async fn read_retained_range(
        &self,
        scan: &RangeQuery,
    ) -> Result<ReservedRead<Page>, StoreError> {
        self.read_range(scan, Consistency::Linearizable).await
    }

    async fn read_last_writes(&self, _: &[Key]) -> Result<LastWrites, StoreError> {
        Err(NO_LAST_WRITES)
    }

    fn skipped_time(&self) -> Option<SkippedTime> {
        None
    }

    async fn latest_revision(&self) -> Result<Revision, StoreError> {
        Ok(self.applied_revision())
    }

    async fn reject_waiting_writes(&self) {}

    fn change_feed(&self) -> Option<&dyn ChangeFeed> {
        None
    }

    fn shards(&self) -> Option<&dyn Shards> {
        None
    }

    fn node_presence(&self) -> Option<&dyn NodePresence> {
        None
    }

    fn maintenance(&self) -> Option<&dyn Maintenance> {
        None
    }
}

/// The only member of a cluster.
struct Leader;

#[async_trait::async_trait]
impl ClusterNode for Leader {
    async fn change_members(&self, _: MembershipChange) -> Result<(), StoreError> {
        Err(StoreError::NotSupported("the members are fixed"))
    }

    fn is_follower(&self) -> bool {
        false
    }

    fn is_out_of_service(&self) -> bool {
        false
    }

    async fn resign(&self) {}

    async fn forward(
        &self,
        _: ForwardTopic,
        _: Bytes,
        _: &(dyn Fn() -> bool + Sync),
    ) -> Result<Option<Bytes>, StoreError> {
        Ok(None)
    }

    async fn broadcast(&self, _: Bytes) -> Vec<Bytes> {
        Vec::new()
    }

    fn forwarded_requests(&self, _: ForwardTopic) -> mpsc::Receiver<ForwardedRequest> {
        mpsc::channel(1).1
    }

    fn forwarded_merges(&self) -> mpsc::Receiver<ForwardedMerge> {
        mpsc::channel(1).1
    }

    fn set_write_gate(&self, _: Arc<dyn WriteGate>) {}

    fn may_collect_garbage(&self) -> bool {
        true
    }
}
