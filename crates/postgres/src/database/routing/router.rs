//! Defines `Router`, which passes each request for named keys to its shard or to the coordinator.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use kvstore_storage::{
    EngineError, KeyTurn, OpenError, RejectionReason, ReservedRead, ResponseReservation, Shards,
    StoreError, limits::TURN_KEYS_MAX,
};
use kvstore_types::{Entry, Key, Outcome, Projection, WriteBatch};
use tokio::{sync::watch, time::sleep};

use super::{
    map_keeper::{LoadResult, MapKeeper},
    routed_writes::RoutedWrites,
    shards::{Routes, Shard},
};
use crate::database::{
    background::{BackgroundTask, PeriodicJob},
    errors::{
        connect::{SchemaError, open_error},
        query::is_contention,
    },
    limits::{LEASE_RENEW_MS, SHARD_MAP_RELOAD_MS},
    reads::several_keys::ReadSource,
    table::{Table, TableContext},
};

type Entries = Vec<Option<Entry>>;
/// A shard, and the indexes of its keys in a request.
type ShardPart = (Arc<Shard>, Vec<usize>);

pub(crate) struct Router {
    coordinator: Arc<Table>,
    routes: Arc<Routes>,
    loaded: watch::Receiver<LoadResult>,
    /// This task outlasts the others at shutdown, because the last writes need its lease.
    map_keeper: BackgroundTask,
}

/// The requests.
impl Router {
    pub(crate) async fn read(
        &self,
        key: &Key,
        projection: Projection,
    ) -> Result<Option<Entry>, StoreError> {
        let shard = Arc::clone(self.routes.shards.load().find(key)?);
        self.read_from(&shard, |table| table.key_reader.read(key, projection)).await
    }

    /// Reads each shard's keys from that shard. Only the first `value_count` keys need large values.
    pub(crate) async fn read_many(
        &self,
        keys: &[Key],
        value_count: usize,
    ) -> Result<ReservedRead<Entries>, StoreError> {
        let parts = self.split_by_shard(keys)?;
        let reads = parts.iter().map(|(shard, indexes)| async move {
            let keys = Vec::from_iter(indexes.iter().filter_map(|index| keys.get(*index)).cloned());
            let value_count = indexes.partition_point(|index| *index < value_count);
            self.read_from(shard, |table| {
                table.multi_key_reader.read(&keys, value_count, ReadSource::Pool)
            })
            .await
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
        let mut reservation = ResponseReservation::new(&self.routes.context.config.budget);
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

        if let Some(shard) = self.only_shard_of(&batch)?
            && shard.has_lease()
            && (batch.idempotency().is_none() || shard.has_all_records())
        {
            match shard.table.queue.submit(Arc::clone(&batch), None).await.map_err(as_partial) {
                Err(error) if is_misrouted(&error) => {}
                result => return result,
            }
        }
        self.coordinator.queue.submit(batch, None).await
    }

    /// Locks the keys on the coordinator and then on their shards, because other nodes may write them
    /// in either way.
    pub(crate) async fn lock_keys(&self, keys: &[Key]) -> Option<Box<dyn KeyTurn>> {
        let keys = keys.get(..TURN_KEYS_MAX).unwrap_or(keys);
        let parts = self.split_by_shard(keys).ok()?;

        let mut locks = vec![self.coordinator.key_locks.acquire(keys).await?];
        for (shard, indexes) in parts {
            let own_keys = indexes.iter().filter_map(|index| keys.get(*index)).cloned();
            locks.extend(shard.table.key_locks.acquire(&Vec::from_iter(own_keys)).await);
        }
        Some(Box::new(KeyLockSet(locks)))
    }

    async fn read_from<'a, T, Read: Future<Output = Result<T, StoreError>>>(
        &'a self,
        shard: &'a Shard,
        read: impl Fn(&'a Table) -> Read,
    ) -> Result<T, StoreError> {
        shard.worker.check_not_hung().map_err(as_partial)?;
        if !shard.has_lease()
            && let Some(result) =
                Box::pin(self.unless_coordinator_is_lost(read(&self.coordinator))).await
        {
            return result;
        }

        match read(&shard.table).await.map_err(as_partial) {
            // A move that blocks writes also blocks the guard, although the coordinator can still read.
            Err(error) if is_misrouted(&error) || is_contention(&error) => {
                read(&self.coordinator).await
            }
            result => result,
        }
    }

    /// Abandons a read if `MapKeeper` finds the coordinator lost. A slow response is no such proof,
    /// because the node's map may be stale while the coordinator is merely busy.
    async fn unless_coordinator_is_lost<T>(
        &self,
        read: impl Future<Output = Result<T, StoreError>>,
    ) -> Option<Result<T, StoreError>> {
        let read_or_wait = async {
            let result = read.await;
            if matches!(&result, Err(StoreError::Rejected(rejection))
                if rejection.reason == RejectionReason::DatabaseUnavailable && !rejection.is_partial)
            {
                // The read may have noticed the outage first.
                sleep(Duration::from_millis(2 * LEASE_RENEW_MS)).await;
            }
            result
        };

        let mut is_lost = self.routes.is_coordinator_lost.subscribe();
        tokio::select! {
            biased;
            _ = is_lost.wait_for(|is_lost| *is_lost) => None,
            result = read_or_wait => Some(result),
        }
    }

    /// Returns the shards of the keys in a fixed order, each with the indexes of its keys.
    fn split_by_shard(&self, keys: &[Key]) -> Result<Vec<ShardPart>, StoreError> {
        let shards = self.routes.shards.load();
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
        let shards = self.routes.shards.load();
        let mut first = None;
        let mut spans_shards = false;
        for item in batch.items() {
            let shard = shards.find(&item.key)?;
            shard.worker.check_not_hung().map_err(as_partial)?;
            spans_shards |= !Arc::ptr_eq(first.get_or_insert(shard), shard);
        }
        Ok(if spans_shards { None } else { first.cloned() })
    }
}

/// Starting and stopping.
impl Router {
    pub(crate) fn start(context: &Arc<TableContext>) -> Arc<Self> {
        let routes = Arc::new(Routes::new(context));
        let writes = Arc::new(RoutedWrites::for_coordinator(&routes));
        let (sender, loaded) = watch::channel(None);
        let keeper = MapKeeper { routes: Arc::clone(&routes), loaded: sender };

        Arc::new(Self {
            coordinator: Arc::new(Table::start(&context.main_pool, context, Some(writes))),
            routes,
            loaded,
            map_keeper: BackgroundTask::spawn(keeper.run()),
        })
    }

    /// Returns the table through which requests reach the coordinator.
    pub(crate) const fn coordinator(&self) -> &Arc<Table> {
        &self.coordinator
    }

    /// Fails only if the node could never route, because the coordinator may come back.
    pub(crate) async fn wait_for_first_map(&self) -> Result<(), OpenError> {
        match self.loaded.clone().wait_for(Option::is_some).await.as_deref() {
            Ok(Some(Err(error @ SchemaError::CannotRoute(_)))) => Err(open_error(error)),
            _ => Ok(()),
        }
    }

    pub(crate) fn start_route_check(&self) -> BackgroundTask {
        let every = Duration::from_millis(SHARD_MAP_RELOAD_MS);
        let check = RouteCheck(Arc::clone(&self.routes));
        BackgroundTask::repeat(&self.routes.context.main_pool, every, check)
    }

    pub(crate) async fn discard_revisions(&self) {
        self.routes.blocks.discard().await;
    }

    pub(crate) fn reject_waiting_writes(&self) {
        for shard in self.routes.shards.load().iter() {
            shard.table.queue.reject_waiting();
        }
    }

    pub(crate) async fn stop(&self) {
        let shards = self.routes.shards.load_full();
        tokio::join!(self.coordinator.queue.stop(), join_all(shards.iter().map(|it| it.stop())));
        self.map_keeper.stop();
    }
}

const fn is_misrouted(error: &StoreError) -> bool {
    matches!(error, StoreError::Rejected(rejection) if rejection.is_misrouted)
}

/// Declares that requests for other shards may succeed.
fn as_partial(mut error: StoreError) -> StoreError {
    if let StoreError::Rejected(rejection) = &mut error {
        rejection.is_partial = true;
    }
    error
}

impl Shards for Router {
    /// Without a map, all keys count as one shard.
    fn shard_of(&self, key: &Key) -> u64 {
        self.routes.shards.load().find(key).map_or(0, |shard| shard.id())
    }
}

struct KeyLockSet(Vec<Box<dyn KeyTurn>>);

impl KeyTurn for KeyLockSet {
    fn covers(&self, key: &Key) -> bool {
        self.0.iter().any(|lock| lock.covers(key))
    }
}

/// Makes health `degraded` while this node cannot reach a worker, and notices a worker that hangs.
struct RouteCheck(Arc<Routes>);

impl PeriodicJob for RouteCheck {
    const NAME: &str = "reach all Citus workers";

    async fn run_round(&mut self) -> Result<(), StoreError> {
        let workers = self.0.shards.load().workers();
        let results = join_all(workers.iter().map(|worker| worker.check())).await;

        let problems: Vec<_> = results.into_iter().filter_map(Result::err).collect();
        if problems.is_empty() {
            return Ok(());
        }
        Err(RejectionReason::DatabaseUnavailable.caused_by(problems.join(", and ")))
    }
}
