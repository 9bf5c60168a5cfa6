//! An in-memory backing store that adds a fence to the reference implementation. Several caches can
//! share it to simulate nodes on one database.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use kvstore_conformance::START;
use kvstore_embedded::open_memory;
use kvstore_storage::{
    BackingStore, BusyKeys, CacheWriteGuard, ChangeFeed, Clock, ClusterNode, FIRST_EPOCH, Fence,
    FenceAgreement, FenceNode, FenceOperation, KeyTurn, LastWrites, Maintenance, ManualClock,
    NO_LAST_WRITES, NodeId, NodePresence, ReservedRead, Shards, SkippedTime, SnapshotKind,
    SpaceClass, Store, StoreCapabilities, StoreError, StoreSnapshot, StoreStatus,
};
use kvstore_types::{
    Consistency, Entry, Key, Outcome, Page, Projection, RangeQuery, RestoreBatch, RestoreOutcome,
    Revision, Timestamp, WriteBatch,
};
use parking_lot::Mutex;
use tokio::sync::watch;

pub(crate) struct MemoryBackingStore {
    pub(crate) clock: Arc<ManualClock>,
    store: Arc<dyn Store>,
    fence: Mutex<FenceRecord>,
    /// The number of single-key reads, including header-only reads.
    pub(crate) reads: AtomicUsize,
    /// While this is true, incoming writes block before they are applied.
    pub(crate) block_writes: watch::Sender<bool>,
    /// While this is true, reads block after reading their result and before returning it.
    pub(crate) block_reads: watch::Sender<bool>,
    /// While this is true, heartbeats to the standby block before they are applied.
    pub(crate) block_rejoining: watch::Sender<bool>,
}

const PRIMARY: u64 = 1;
const STANDBY: u64 = 2;

struct FenceRecord {
    server: u64,
    fails_over_at_next_read: bool,
    epoch: u64,
    open: bool,
    instance: String,
    nodes: BTreeMap<NodeId, (u64, Option<FenceAgreement>)>,
}

impl MemoryBackingStore {
    pub(crate) fn new() -> Arc<Self> {
        let clock = Arc::new(ManualClock::at(START));
        let store = open_memory(clock.clone(), None).expect("a thread for the committer");
        let fence = FenceRecord {
            server: PRIMARY,
            fails_over_at_next_read: false,
            epoch: FIRST_EPOCH,
            open: false,
            instance: String::new(),
            nodes: BTreeMap::new(),
        };
        Arc::new(Self {
            clock,
            store,
            fence: Mutex::new(fence),
            reads: AtomicUsize::new(0),
            block_writes: watch::Sender::new(false),
            block_reads: watch::Sender::new(false),
            block_rejoining: watch::Sender::new(false),
        })
    }

    pub(crate) fn reads(&self) -> usize {
        self.reads.load(Ordering::SeqCst)
    }

    pub(crate) fn epoch_and_is_open(&self) -> (u64, bool) {
        let fence = self.fence.lock();
        (fence.epoch, fence.open)
    }

    /// Makes the next read of the fence reach a standby that lacks the rows of all nodes.
    pub(crate) fn fail_over(&self) {
        self.fence.lock().fails_over_at_next_read = true;
    }

    pub(crate) fn nodes(&self) -> usize {
        self.fence.lock().nodes.len()
    }
}

async fn wait_for_gate(gate: &watch::Sender<bool>) {
    gate.subscribe().wait_for(|is_blocked| !is_blocked).await.expect("the gate should still exist");
}

impl FenceRecord {
    fn heartbeat(&mut self, node: NodeId, agreed: Option<FenceAgreement>) {
        let row = self.nodes.entry(node).or_default();
        *row = (row.0 + 1, agreed);
    }

    fn apply(&mut self, node: NodeId, operation: &FenceOperation) {
        match operation {
            FenceOperation::Read => {
                if std::mem::take(&mut self.fails_over_at_next_read) {
                    self.server = STANDBY;
                    self.nodes.clear();
                }
            }
            FenceOperation::Heartbeat { agreed } => self.heartbeat(node, agreed.clone()),
            FenceOperation::Close => {
                self.epoch += 1;
                self.open = false;
                self.heartbeat(node, None);
            }
            FenceOperation::Open(agreement) => {
                let all = self.nodes.values().all(|(_, agreed)| agreed.as_ref() == Some(agreement));
                if !self.open && self.epoch == agreement.epoch && all {
                    self.epoch += 1;
                    self.open = true;
                    self.instance.clone_from(&agreement.instance);
                }
            }
            FenceOperation::Remove { node, heartbeats } => {
                if self.nodes.get(node).is_some_and(|(seen, _)| seen == heartbeats) {
                    self.nodes.remove(node);
                }
            }
            FenceOperation::Leave => {
                self.nodes.remove(&node);
            }
        }
    }
}

#[async_trait]
impl BackingStore for MemoryBackingStore {
    async fn fence(&self, node: NodeId, operation: &FenceOperation) -> Result<Fence, StoreError> {
        let is_standby = self.fence.lock().server == STANDBY;
        if is_standby && matches!(operation, FenceOperation::Heartbeat { .. }) {
            wait_for_gate(&self.block_rejoining).await;
        }
        let mut fence = self.fence.lock();
        fence.apply(node, operation);
        let row = |(node, (heartbeats, agreed)): (&NodeId, &(u64, Option<FenceAgreement>))| {
            FenceNode { node: *node, heartbeats: *heartbeats, agreed: agreed.clone() }
        };
        Ok(Fence {
            store: 7,
            server: fence.server,
            epoch: fence.epoch,
            open: fence.open,
            instance: fence.instance.clone(),
            now: self.clock.now(),
            nodes: fence.nodes.iter().map(row).collect(),
        })
    }

    /// Canceling the caller also cancels the write, so the guard never learns its outcome.
    async fn write_guarded(
        &self,
        batch: Arc<WriteBatch>,
        guard: Box<dyn CacheWriteGuard>,
    ) -> Result<Outcome, StoreError> {
        guard.begin();
        let written = self.write(batch).await;
        guard.conclude(&written);
        written
    }

    async fn restore_guarded(
        &self,
        batch: Arc<RestoreBatch>,
        guard: Box<dyn CacheWriteGuard>,
    ) -> Result<RestoreOutcome, StoreError> {
        guard.begin();
        let restored = self.restore(batch).await;
        guard.conclude(&restored);
        restored
    }
}

#[async_trait]
impl Store for MemoryBackingStore {
    async fn read(
        &self,
        key: &Key,
        projection: Projection,
        consistency: Consistency,
    ) -> Result<Option<Entry>, StoreError> {
        self.reads.fetch_add(1, Ordering::SeqCst);
        let result = self.store.read(key, projection, consistency).await;
        wait_for_gate(&self.block_reads).await;
        result
    }

    async fn read_values_and_headers(
        &self,
        keys: &[Key],
        _: usize,
        consistency: Consistency,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.store.read_many(keys, consistency).await
    }

    async fn read_range(
        &self,
        scan: &RangeQuery,
        consistency: Consistency,
    ) -> Result<ReservedRead<Page>, StoreError> {
        self.store.read_range(scan, consistency).await
    }

    async fn write_as(&self, batch: Arc<WriteBatch>, _: SpaceClass) -> Result<Outcome, StoreError> {
        wait_for_gate(&self.block_writes).await;
        self.store.write(batch).await
    }

    async fn restore(&self, batch: Arc<RestoreBatch>) -> Result<RestoreOutcome, StoreError> {
        self.store.restore(batch).await
    }

    fn applied_revision(&self) -> Revision {
        self.store.applied_revision()
    }

    fn capabilities(&self) -> StoreCapabilities {
        self.store.capabilities()
    }

    fn status(&self) -> StoreStatus {
        self.store.status()
    }

    async fn probe(&self) -> Result<Duration, StoreError> {
        self.store.probe().await
    }

    async fn shutdown(&self) -> Result<(), StoreError> {
        self.store.shutdown().await
    }

    async fn failed(&self) -> String {
        self.store.failed().await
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

    fn cluster(&self) -> Option<&dyn ClusterNode> {
        None
    }

    fn node_presence(&self) -> Option<&dyn NodePresence> {
        None
    }

    fn maintenance(&self) -> Option<&dyn Maintenance> {
        None
    }
}
