//! Defines `Router`, which passes each request for named keys to its shard or to the coordinator.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use arc_swap::ArcSwap;
use async_trait::async_trait;
use futures_util::future::join_all;
use kvstore_storage::{
    EngineError, OpenError, RejectionReason, ReservedRead, ResponseReservation, StoreError,
    StoreKeyLock, StoreState, job_health, limits::STORE_LOCK_KEYS_MAX,
};
use kvstore_types::{Entry, Key, Outcome, Projection, Revision, WriteBatch};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use super::{
    hash::check_hash,
    map::load_map,
    revision_blocks::RevisionBlocks,
    shards::{Shard, Shards},
};
use crate::database::{
    background::{BackgroundTask, PeriodicJob},
    errors::{
        connect::{SchemaError, open_error},
        query::is_contention,
    },
    expiry::gauges::SweepGauges,
    limits::{DATABASE_RESPONSE_MS_MAX, SHARD_MAP_PAUSE_MS, SHARD_MAP_RELOAD_MS},
    reads::several_keys::ReadSource,
    rows::CLOCK_MICROS,
    table::{Table, TableContext},
    writes::records::WriteRouting,
};

const RELOAD_INTERVAL: Duration = Duration::from_millis(SHARD_MAP_RELOAD_MS);

type Entries = Vec<Option<Entry>>;
/// A shard, and the indexes of its keys in a request.
type ShardPart = (Arc<Shard>, Vec<usize>);

pub(crate) struct Router {
    context: Arc<TableContext>,
    coordinator: Arc<Table>,
    shards: Arc<ArcSwap<Shards>>,
    writes: Arc<RoutedWrites>,
    gauges: Arc<SweepGauges>,
    is_hash_checked: OnceLock<()>,
    /// Asks for a new map.
    misrouted: Notify,
}

/// The requests.
impl Router {
    pub(crate) async fn read(
        &self,
        key: &Key,
        projection: Projection,
    ) -> Result<Option<Entry>, StoreError> {
        let shard = Arc::clone(self.shards.load().find(key)?);
        match on_shard(&shard, shard.table.key_reader.read(key, projection)).await {
            Err(error) if self.must_repeat_read(&error) => {
                self.coordinator.key_reader.read(key, projection).await
            }
            result => result,
        }
    }

    /// Reads each shard's keys from that shard. Only the first `value_count` keys need large values.
    pub(crate) async fn read_many(
        &self,
        keys: &[Key],
        value_count: usize,
    ) -> Result<ReservedRead<Entries>, StoreError> {
        let parts = self.split_by_shard(keys)?;
        let reads = parts.iter().map(|(shard, indexes)| {
            let own_keys = indexes.iter().filter_map(|index| keys.get(*index)).cloned().collect();
            self.read_from(shard, own_keys, indexes.partition_point(|index| *index < value_count))
        });

        let mut entries = vec![None; keys.len()];
        for ((_, indexes), read) in parts.iter().zip(join_all(reads).await) {
            for (index, entry) in indexes.iter().zip(read?.value) {
                if let Some(place) = entries.get_mut(*index) {
                    *place = entry;
                }
            }
        }

        // One reservation replaces those of the shards, and applies the size limit to the whole read.
        let mut reservation = ResponseReservation::new(&self.context.config.budget);
        for entry in entries.iter().flatten() {
            let value_len = entry.value.as_ref().map_or(0, |value| value.len() as u64);
            reservation.reserve(&entry.key, value_len).map_err(EngineError::from)?;
        }
        Ok(reservation.attach(entries))
    }

    pub(crate) async fn write(&self, batch: Arc<WriteBatch>) -> Result<Outcome, StoreError> {
        if self.coordinator.queue.is_stopping() {
            return Err(RejectionReason::ShuttingDown.into());
        }

        if let Some(shard) = self.only_shard_of(&batch)? {
            match on_shard(&shard, shard.table.queue.submit(Arc::clone(&batch), None)).await {
                Err(error) if self.notice_misrouting(&error) => {}
                result => return result,
            }
        }
        self.coordinator.queue.submit(batch, None).await
    }

    /// Locks the keys on the coordinator and then on their shards, because other nodes may write them
    /// in either way.
    pub(crate) async fn lock_keys(&self, keys: &[Key]) -> Option<Box<dyn StoreKeyLock>> {
        let keys = keys.get(..STORE_LOCK_KEYS_MAX).unwrap_or(keys);
        let parts = self.split_by_shard(keys).ok()?;

        let mut locks = vec![self.coordinator.key_locks.acquire(keys).await?];
        for (shard, indexes) in parts {
            let own_keys = indexes.iter().filter_map(|index| keys.get(*index)).cloned();
            locks.extend(shard.table.key_locks.acquire(&Vec::from_iter(own_keys)).await);
        }
        Some(Box::new(KeyLockSet(locks)))
    }

    /// Without a map, all keys count as one shard.
    pub(crate) fn shard_of(&self, key: &Key) -> u64 {
        self.shards.load().find(key).map_or(0, |shard| shard.id())
    }

    async fn read_from(
        &self,
        shard: &Shard,
        keys: Vec<Key>,
        value_count: usize,
    ) -> Result<ReservedRead<Entries>, StoreError> {
        let read = shard.table.multi_key_reader.read(&keys, value_count, ReadSource::Pool);
        match on_shard(shard, read).await {
            Err(error) if self.must_repeat_read(&error) => {
                self.coordinator.multi_key_reader.read(&keys, value_count, ReadSource::Pool).await
            }
            result => result,
        }
    }

    /// Returns the shards of the keys in a fixed order, each with the indexes of its keys.
    fn split_by_shard(&self, keys: &[Key]) -> Result<Vec<ShardPart>, StoreError> {
        let shards = self.shards.load();
        let mut parts = BTreeMap::new();
        for (index, key) in keys.iter().enumerate() {
            let shard = shards.find(key)?;
            let (_, indexes) =
                parts.entry(shard.id()).or_insert_with(|| (Arc::clone(shard), Vec::new()));
            indexes.push(index);
        }
        Ok(parts.into_values().collect())
    }

    /// Returns `None` for a batch that spans shards. Fails if such a batch needs a hung worker, because
    /// it would hold up the coordinator's other batches.
    fn only_shard_of(&self, batch: &WriteBatch) -> Result<Option<Arc<Shard>>, StoreError> {
        let shards = self.shards.load();
        let mut first = None;
        let mut spans_shards = false;
        for item in batch.items() {
            let shard = shards.find(&item.key)?;
            shard.worker.check_not_hung().map_err(as_partial)?;
            spans_shards |= !Arc::ptr_eq(first.get_or_insert(shard), shard);
        }
        Ok(if spans_shards { None } else { first.cloned() })
    }

    /// A move that blocks writes also blocks the guard, although the coordinator can still read.
    fn must_repeat_read(&self, error: &StoreError) -> bool {
        self.notice_misrouting(error) || is_contention(error)
    }

    /// Returns whether a request had no effect because its shard has moved.
    fn notice_misrouting(&self, error: &StoreError) -> bool {
        let is_misrouted =
            matches!(error, StoreError::Rejected(rejection) if rejection.is_misrouted);
        if is_misrouted {
            self.misrouted.notify_one();
        }
        is_misrouted
    }
}

/// Starting, reloading the map, and stopping.
impl Router {
    pub(crate) fn start(context: &Arc<TableContext>) -> Arc<Self> {
        let shards = Arc::default();
        let writes = Arc::new(RoutedWrites {
            shards: Arc::downgrade(&shards),
            blocks: RevisionBlocks::new(context),
        });

        Arc::new(Self {
            context: Arc::clone(context),
            coordinator: Arc::new(Table::start(&context.main_pool, context, Some(writes.clone()))),
            shards,
            writes,
            gauges: Arc::default(),
            is_hash_checked: OnceLock::new(),
            misrouted: Notify::new(),
        })
    }

    /// Returns the table through which requests reach the coordinator.
    pub(crate) const fn coordinator(&self) -> &Arc<Table> {
        &self.coordinator
    }

    /// Fails only if the node could never route, because the coordinator may come back.
    pub(crate) async fn load_first_map(&self) -> Result<(), OpenError> {
        match self.reload_map().await {
            Err(error @ SchemaError::CannotRoute(_)) => Err(open_error(error)),
            _ => Ok(()),
        }
    }

    pub(crate) fn start_tasks(self: &Arc<Self>) -> Vec<BackgroundTask> {
        let check = RouteCheck(Arc::clone(&self.shards));
        vec![
            BackgroundTask::spawn(Arc::clone(self).keep_map_current()),
            BackgroundTask::repeat(&self.context.main_pool, RELOAD_INTERVAL, check),
        ]
    }

    pub(crate) async fn discard_revisions(&self) {
        self.writes.blocks.discard().await;
    }

    pub(crate) fn reject_waiting_writes(&self) {
        for shard in self.shards.load().iter() {
            shard.table.queue.reject_waiting();
        }
    }

    pub(crate) async fn stop(&self) {
        let shards = self.shards.load_full();
        tokio::join!(self.coordinator.queue.stop(), join_all(shards.iter().map(|it| it.stop())));
    }

    /// The old map stays in use while there is no new one, because the guard makes it safe.
    async fn keep_map_current(self: Arc<Self>) {
        let TableContext { main_pool, clock, .. } = &*self.context;
        loop {
            sleep(Duration::from_millis(SHARD_MAP_PAUSE_MS)).await;
            let _ = timeout(RELOAD_INTERVAL, self.misrouted.notified()).await;

            // No sweeper does this for the coordinator.
            main_pool.trim();
            if let Ok(row) = clock.query(main_pool).await {
                let _ = clock.read(&row, CLOCK_MICROS);
            }

            let result = self.reload_map().await;
            if result.is_ok() || main_pool.availability().state() == StoreState::Ready {
                job_health::record("find the shards of the table", &result);
            }
        }
    }

    async fn reload_map(&self) -> Result<(), SchemaError> {
        let pooled = self.context.main_pool.get().await;
        let mut pooled = pooled.map_err(|error| SchemaError::Transient(error.to_string()))?;
        let load = async {
            if self.is_hash_checked.get().is_none() {
                check_hash(&pooled.client, "worker_hash").await?;
                self.is_hash_checked.get_or_init(|| ());
            }
            load_map(&pooled.client).await
        };
        let Ok(placements) = timeout(Duration::from_millis(DATABASE_RESPONSE_MS_MAX), load).await
        else {
            pooled.record_timeout();
            return Err(SchemaError::Transient("the database did not respond in time".into()));
        };
        let placements = placements?;

        let old = self.shards.load_full();
        if !old.has_placements(&placements) {
            tracing::info!(shards = placements.len(), "loaded a new map of the shards");
            let routing: Arc<dyn WriteRouting> = self.writes.clone();
            let new = old.updated(placements, &self.context, &routing, &self.gauges);
            self.shards.store(Arc::new(new.map_err(SchemaError::CannotRoute)?));
        }
        Ok(())
    }
}

/// Runs a request on a shard, unless its worker hangs.
async fn on_shard<T>(
    shard: &Shard,
    request: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, StoreError> {
    shard.worker.check_not_hung().map_err(as_partial)?;
    request.await.map_err(as_partial)
}

/// Declares that requests for other shards may succeed.
fn as_partial(mut error: StoreError) -> StoreError {
    if let StoreError::Rejected(rejection) = &mut error {
        rejection.is_partial = true;
    }
    error
}

struct RoutedWrites {
    /// The shards refer to this value through their queues.
    shards: Weak<ArcSwap<Shards>>,
    blocks: RevisionBlocks,
}

#[async_trait]
impl WriteRouting for RoutedWrites {
    fn legacy_route(&self, key: &Key) -> Result<String, StoreError> {
        let shards = self.shards.upgrade().ok_or(RejectionReason::ShuttingDown)?;
        Ok(shards.load().find(key)?.legacy_route.clone())
    }

    async fn take_revisions(
        &self,
        count: usize,
        floor: Revision,
    ) -> Result<Vec<Revision>, StoreError> {
        self.blocks.take(count, floor).await
    }
}

struct KeyLockSet(Vec<Box<dyn StoreKeyLock>>);

impl StoreKeyLock for KeyLockSet {
    fn covers(&self, key: &Key) -> bool {
        self.0.iter().any(|lock| lock.covers(key))
    }
}

/// Makes health `degraded` while this node cannot reach a worker, and notices a worker that hangs.
struct RouteCheck(Arc<ArcSwap<Shards>>);

impl PeriodicJob for RouteCheck {
    const NAME: &str = "reach all Citus workers";

    async fn run_round(&mut self) -> Result<(), StoreError> {
        let workers = self.0.load().workers();
        let results = join_all(workers.iter().map(|worker| worker.check())).await;

        let problems: Vec<_> = results.into_iter().filter_map(Result::err).collect();
        if problems.is_empty() {
            return Ok(());
        }
        Err(RejectionReason::DatabaseUnavailable.caused_by(problems.join(", and ")))
    }
}
