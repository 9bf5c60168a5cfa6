//! The shards and workers of a node's map, with their pools, queues and sweepers.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use arc_swap::{ArcSwap, ArcSwapOption};
use kvstore_storage::{RejectionReason, StoreError};
use kvstore_types::Key;
use tokio::{sync::watch, time::timeout};

use super::{
    hash::hash_text,
    map::{Placement, ShardMap, WorkerAddress},
    revision_blocks::RevisionBlocks,
    routed_writes::RoutedWrites,
};
use crate::database::{
    background::BackgroundTask,
    config::PostgresConfig,
    expiry::{gauges::SweepGauges, sweeper::Sweeper},
    lease::Lease,
    limits::{WORKER_CHECK_MS_MAX, WORKER_CONNECT_MS_MAX},
    pool::{ConnectionPool, retried},
    store_clock::PostgresStoreClock,
    table::{Table, TableContext},
};

/// What `MapKeeper` knows about the shards, and `Router` uses.
pub(super) struct Routes {
    pub(super) context: Arc<TableContext>,
    pub(super) shards: ArcSwap<Shards>,
    pub(super) blocks: RevisionBlocks,
    gauges: Arc<SweepGauges>,
    /// Whether the coordinator has been unreachable since the node last had a lease. No change of the
    /// shards was in progress then, so a read needs only the guard.
    pub(super) is_coordinator_lost: watch::Sender<bool>,
}

/// The shards in the order of their hashes. This is empty until the first map has been loaded.
#[derive(Default)]
pub(super) struct Shards(Vec<Arc<Shard>>);

pub(super) struct Shard {
    pub(super) placement: Placement,
    pub(super) legacy_route: Option<String>,
    /// Only a shard of the current map ever gets a lease.
    lease: Arc<ArcSwapOption<Lease>>,
    pub(super) worker: Arc<Worker>,
    pub(super) table: Table,
    sweeper: Option<BackgroundTask>,
}

pub(super) struct Worker {
    pub(super) address: WorkerAddress,
    pool: ConnectionPool,
    /// One connection for `check`, which must not wait behind requests.
    check_pool: ConnectionPool,
    is_hung: AtomicBool,
}

impl Routes {
    pub(super) fn new(context: &Arc<TableContext>) -> Self {
        Self {
            context: Arc::clone(context),
            shards: ArcSwap::default(),
            blocks: RevisionBlocks::new(context),
            gauges: Arc::default(),
            is_coordinator_lost: watch::Sender::new(false),
        }
    }

    /// The shards must have no lease.
    pub(super) fn set_map(self: &Arc<Self>, map: &ShardMap) -> Result<(), String> {
        let old = self.shards.load_full();
        if !old.iter().map(|shard| &shard.placement).eq(&map.placements) {
            self.shards.store(Arc::new(old.updated(&map.placements, self)?));
            tracing::info!(shards = map.placements.len(), "loaded a new map of the shards");
        }
        Ok(())
    }

    /// Returns whether the shards had a lease.
    pub(super) fn set_lease(&self, lease: Option<&Arc<Lease>>) -> bool {
        let mut had_lease = false;
        for shard in self.shards.load().iter() {
            had_lease |= shard.lease.swap(lease.cloned()).is_some();
        }
        had_lease
    }
}

impl Shards {
    pub(super) fn find(&self, key: &Key) -> Result<&Arc<Shard>, StoreError> {
        let hash = hash_text(key.as_str());
        let index = self.0.partition_point(|shard| *shard.placement.hashes.end() < hash);
        self.0.get(index).ok_or_else(|| {
            RejectionReason::DatabaseUnavailable.caused_by("the node has no map of the shards yet")
        })
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<Shard>> {
        self.0.iter()
    }

    pub(super) fn workers(&self) -> Vec<Arc<Worker>> {
        let mut workers: Vec<_> = self.iter().map(|shard| Arc::clone(&shard.worker)).collect();
        workers.sort_by(|a, b| a.address.cmp(&b.address));
        workers.dedup_by(|a, b| a.address == b.address);
        workers
    }

    /// Returns the shards for a new map. They keep the queues and pools that are still right.
    fn updated(&self, placements: &[Placement], routes: &Arc<Routes>) -> Result<Self, String> {
        let context = &routes.context;
        let mut workers = self.workers();
        let mut shards = Vec::with_capacity(placements.len());
        for placement in placements {
            if let Some(unchanged) = self.iter().find(|shard| shard.placement == *placement) {
                shards.push(Arc::clone(unchanged));
                continue;
            }

            let known = workers.iter().find(|worker| worker.address == placement.worker).cloned();
            let worker = match known {
                Some(worker) => worker,
                None => {
                    let worker = Worker::new(&placement.worker, &context.config, &context.clock)?;
                    Arc::clone(workers.push_mut(Arc::new(worker)))
                }
            };
            shards.push(Arc::new(Shard::start(placement.clone(), worker, routes)));
        }
        Ok(Self(shards))
    }
}

impl Shard {
    fn start(placement: Placement, worker: Arc<Worker>, routes: &Arc<Routes>) -> Self {
        let Routes { context, gauges, .. } = &**routes;
        let TableContext { config, main_pool, clock, .. } = &**context;
        let pool = Arc::new(worker.pool.for_shard(placement.tables.clone()));
        let sweeper = config.reclaim_every.map(|every| {
            let sweeper = Sweeper::new(&pool, main_pool, clock, gauges, config.idempotency_bytes);
            BackgroundTask::repeat(&pool, every, sweeper)
        });

        let lease = Arc::default();
        let writes = RoutedWrites::for_shard(routes, &lease);
        Self {
            legacy_route: placement.legacy_route(),
            table: Table::start(&pool, context, Some(Arc::new(writes))),
            lease,
            placement,
            worker,
            sweeper,
        }
    }

    pub(super) fn has_lease(&self) -> bool {
        self.lease.load().as_ref().is_some_and(|lease| lease.is_valid())
    }

    /// Returns whether the worker has every record that is needed to recognize a retry.
    pub(super) fn has_all_records(&self) -> bool {
        self.legacy_route.as_ref().is_none_or(|route| self.placement.contains(route))
    }

    pub(super) fn id(&self) -> u64 {
        self.placement.tables.entries.unsigned_abs()
    }

    /// Stops the sweeper, and waits a limited time for the queued writes.
    pub(super) async fn stop(&self) {
        if let Some(sweeper) = &self.sweeper {
            sweeper.stop();
        }
        self.table.queue.stop().await;
    }
}

impl Worker {
    pub(super) fn new(
        address: &WorkerAddress,
        config: &PostgresConfig,
        clock: &Arc<PostgresStoreClock>,
    ) -> Result<Self, String> {
        let mut config = config.clone();
        config.target = config.target.for_server(&address.host, address.port)?;
        let pool = ConnectionPool::for_worker(config.clone(), Arc::clone(clock))?;

        config.connections = 1;
        let check_pool = ConnectionPool::for_worker(config, Arc::clone(clock))?;
        Ok(Self { address: address.clone(), pool, check_pool, is_hung: AtomicBool::new(false) })
    }

    /// Checks that this node can log in to the worker and gets its responses.
    pub(super) async fn check(&self) -> Result<(), String> {
        let query = async {
            retried!(self.check_pool, pooled => pooled.query_one(&pooled.statements.clock, &[]))
        };
        let started = Instant::now();
        let result = timeout(Duration::from_millis(WORKER_CHECK_MS_MAX), query).await;

        // A connection attempt has its own timeout, so a hang does not always reach this one.
        let has_failed = !matches!(result, Ok(Ok(_)));
        let was_slow = started.elapsed() >= Duration::from_millis(WORKER_CONNECT_MS_MAX);
        let was_hung = self.is_hung.load(Ordering::Acquire);
        self.is_hung.store(has_failed && (was_slow || was_hung), Ordering::Release);

        let cause = match result {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(StoreError::Rejected(rejection))) if rejection.cause.is_some() => {
                rejection.cause.unwrap_or_default().into()
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "it does not respond".to_owned(),
        };
        Err(format!("the worker {} cannot be reached from this node ({cause})", self.address))
    }

    /// Fails at once while the worker does not respond. Its requests would otherwise wait until they
    /// had taken all of the node's places for requests.
    pub(super) fn check_not_hung(&self) -> Result<(), StoreError> {
        if self.is_hung.load(Ordering::Acquire) {
            let cause = format!("the worker {} does not respond", self.address);
            return Err(RejectionReason::DatabaseUnavailable.caused_by(cause));
        }
        Ok(())
    }
}
