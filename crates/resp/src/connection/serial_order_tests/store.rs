//! A store in memory whose calls a test can pause. Several nodes can share its data.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use futures_util::future::Either;
use kvstore_storage::{
    Budget, BusyKeys, ChangeFeed, ClusterNode, KeyTurn, LastWrites, Maintenance, NO_LAST_WRITES,
    NodePresence, ReservedRead, Shards, SkippedTime, SnapshotKind, SpaceClass, StartedRead, Store,
    StoreCapabilities, StoreError, StoreSnapshot, StoreStatus,
};
use kvstore_types::{
    ChangeEvent, Consistency, Entry, FeedCursor, FeedPage, FeedQuery, Key, Outcome, Page,
    Projection, RangeQuery, RestoreBatch, RestoreOutcome, Revision, Timestamp, Value, ValueParts,
    WriteBatch, evaluate, next_stamp,
};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

/// A page has at most this many entries, so that a listing needs several reads.
const PAGE_ENTRIES: usize = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Distance {
    Local,
    Remote,
}

#[derive(Clone)]
pub(super) struct Data {
    entries: BTreeMap<Key, Entry>,
    /// Each event is one record of the change feed.
    pub(super) changes: Vec<ChangeEvent>,
    revision: u64,
    pub(super) now: Timestamp,
}

impl Data {
    pub(super) const fn empty(now: Timestamp) -> Self {
        Self { entries: BTreeMap::new(), changes: Vec::new(), revision: 0, now }
    }

    fn get(&self, key: &Key) -> Option<Entry> {
        self.entries.get(key).filter(|entry| entry.header.is_live(self.now)).cloned()
    }

    fn get_many(&self, keys: &[Key]) -> ReservedRead<Vec<Option<Entry>>> {
        unreserved(keys.iter().map(|key| self.get(key)).collect())
    }

    fn page(&self, query: &RangeQuery) -> ReservedRead<Page> {
        assert!(!query.reverse);
        let keys = self.entries.keys().filter(|key| query.range.contains(key));
        let remaining = keys.filter(|key| query.after.as_ref().is_none_or(|after| *key > after));
        let mut found = remaining.filter_map(|key| self.get(key));

        let entries: Vec<Entry> = found.by_ref().take(query.limit.min(PAGE_ENTRIES)).collect();
        let next = found.next().and(entries.last()).map(|last| last.key.clone());
        unreserved(Page { entries, next, applied: Revision(self.revision) })
    }

    fn apply(&mut self, batch: &WriteBatch) -> Outcome {
        let stored = |key: &Key| self.entries.get(key);
        let headers: Vec<_> =
            batch.items().iter().map(|item| stored(&item.key).map(|entry| entry.header)).collect();
        let value = |key: &Key| {
            let entry = stored(key).cloned().unwrap();
            Value::new(entry.value.unwrap(), entry.media_type)
        };

        let revision = Revision(self.revision + 1);
        let stamp = next_stamp(self.now, self.now);
        let evaluation = evaluate(batch, &headers, value, None, revision, stamp).unwrap();
        self.revision = revision.0;
        self.now = stamp;

        for change in evaluation.changes {
            let key = change.item.key.clone();
            let Some((header, value)) = change.after else {
                self.entries.remove(&key);
                self.changes.push(ChangeEvent::Deleted { key, revision });
                continue;
            };
            let ValueParts { bytes, media_type } = value.into_parts();
            let entry = Entry { key: key.clone(), header, media_type, value: Some(bytes) };
            self.entries.insert(key, entry.clone());
            self.changes.push(ChangeEvent::Put(entry));
        }
        evaluation.outcome
    }

    fn feed_end(&self) -> FeedCursor {
        FeedCursor { record: self.changes.len() as u64, ..FeedCursor::default() }
    }
}

fn unreserved<T>(value: T) -> ReservedRead<T> {
    ReservedRead { value, reservation: Budget::new(0).empty_reservation() }
}

/// Decides before which calls of a store the test gets a turn.
#[derive(Default)]
pub(super) struct Pauses {
    /// For each turn, the number of calls that pass after the previous one.
    gaps: Mutex<VecDeque<usize>>,
    turns: Mutex<Option<mpsc::UnboundedSender<oneshot::Sender<()>>>>,
}

impl Pauses {
    /// Returns the channel of the turns. A call continues when its turn is dropped.
    pub(super) fn schedule(&self, gaps: &[usize]) -> mpsc::UnboundedReceiver<oneshot::Sender<()>> {
        let (sender, turns) = mpsc::unbounded_channel();
        *self.gaps.lock() = gaps.iter().copied().collect();
        *self.turns.lock() = Some(sender);
        turns
    }

    fn is_due(&self) -> bool {
        self.gaps.lock().front() == Some(&0)
    }

    fn count_call(&self) {
        if let Some(gap) = self.gaps.lock().front_mut() {
            *gap = gap.saturating_sub(1);
        }
    }

    async fn give_turn(&self) {
        self.gaps.lock().pop_front();
        let (turn, ended) = oneshot::channel();
        drop(self.turns.lock().as_ref().unwrap().send(turn));
        let _ = ended.await;
    }

    async fn before_read(&self) {
        while self.is_due() {
            self.give_turn().await;
        }
        self.count_call();
    }

    /// Gives at most one turn. The conditions of a batch cannot tell whether another node has
    /// created and deleted a key while the batch was on its way.
    async fn before_write(&self) {
        if self.is_due() {
            self.give_turn().await;
        }
        self.count_call();
    }
}

pub(super) struct PausedStore {
    pub(super) data: Arc<Mutex<Data>>,
    pub(super) distance: Distance,
    pub(super) pauses: Arc<Pauses>,
}

impl PausedStore {
    fn get(&self, key: &Key, projection: Projection) -> Option<Entry> {
        let entry = self.data.lock().get(key)?;
        let value = if projection == Projection::Full { entry.value.clone() } else { None };
        Some(Entry { value, ..entry })
    }
}

#[async_trait]
impl Store for PausedStore {
    async fn read(
        &self,
        key: &Key,
        projection: Projection,
        _: Consistency,
    ) -> Result<Option<Entry>, StoreError> {
        self.pauses.before_read().await;
        Ok(self.get(key, projection))
    }

    fn start_read<'a>(
        &'a self,
        key: &'a Key,
        projection: Projection,
        consistency: Consistency,
    ) -> StartedRead<'a> {
        if self.distance == Distance::Remote || self.pauses.is_due() {
            return Either::Right(self.read(key, projection, consistency));
        }
        self.pauses.count_call();
        Either::Left(std::future::ready(Ok(self.get(key, projection))))
    }

    async fn read_values_and_headers(
        &self,
        keys: &[Key],
        _: usize,
        _: Consistency,
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.pauses.before_read().await;
        Ok(self.data.lock().get_many(keys))
    }

    async fn read_range(
        &self,
        query: &RangeQuery,
        _: Consistency,
    ) -> Result<ReservedRead<Page>, StoreError> {
        self.pauses.before_read().await;
        Ok(self.data.lock().page(query))
    }

    async fn snapshot(
        &self,
        _: SnapshotKind,
    ) -> Result<Option<Arc<dyn StoreSnapshot>>, StoreError> {
        self.pauses.before_read().await;
        let data = self.data.lock().clone();
        Ok(Some(Arc::new(PausedSnapshot { data, pauses: Arc::clone(&self.pauses) })))
    }

    async fn write_as(&self, batch: Arc<WriteBatch>, _: SpaceClass) -> Result<Outcome, StoreError> {
        self.pauses.before_write().await;
        Ok(self.data.lock().apply(&batch))
    }

    fn time(&self) -> Option<Timestamp> {
        Some(self.data.lock().now)
    }

    fn applied_revision(&self) -> Revision {
        Revision(self.data.lock().revision)
    }

    fn capabilities(&self) -> StoreCapabilities {
        let is_local = self.distance == Distance::Local;
        StoreCapabilities {
            local_data: is_local,
            store_wide_order: is_local,
            ..StoreCapabilities::ALL
        }
    }

    async fn restore(&self, _: Arc<RestoreBatch>) -> Result<RestoreOutcome, StoreError> {
        unreachable!("no command restores entries")
    }

    fn status(&self) -> StoreStatus {
        unreachable!("no command reports the status")
    }

    async fn probe(&self) -> Result<Duration, StoreError> {
        Ok(Duration::ZERO)
    }

    async fn shutdown(&self) -> Result<(), StoreError> {
        Ok(())
    }

    async fn failed(&self) -> String {
        std::future::pending().await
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
        Some(self)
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

#[async_trait]
impl ChangeFeed for PausedStore {
    fn check(&self) -> Result<(), StoreError> {
        Ok(())
    }

    async fn end(&self) -> Result<FeedCursor, StoreError> {
        Ok(self.data.lock().feed_end())
    }

    async fn changes(
        &self,
        query: FeedQuery,
        _: Duration,
    ) -> Result<ReservedRead<FeedPage>, StoreError> {
        let data = self.data.lock();
        let events = data.changes.iter().skip(query.after.record as usize).cloned().collect();
        Ok(unreserved(FeedPage { events, next: data.feed_end() }))
    }
}

struct PausedSnapshot {
    data: Data,
    pauses: Arc<Pauses>,
}

#[async_trait]
impl StoreSnapshot for PausedSnapshot {
    fn time(&self) -> Option<Timestamp> {
        None
    }

    async fn read_many(
        &self,
        keys: &[Key],
    ) -> Result<ReservedRead<Vec<Option<Entry>>>, StoreError> {
        self.pauses.before_read().await;
        Ok(self.data.get_many(keys))
    }

    async fn read_range(&self, query: &RangeQuery) -> Result<ReservedRead<Page>, StoreError> {
        self.pauses.before_read().await;
        Ok(self.data.page(query))
    }
}
