//! The state shared by all Redis connections and HTTP requests of a node.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Instant,
};

use kvstore_service::{Budget, Service};
use parking_lot::Mutex;

use crate::node::{
    channels::Channels,
    client::{ClientFilter, ClientSettings},
    client_activity::Interruption,
    flushes::Flushes,
    function_cache::FunctionCache,
    keyspace::Keyspace,
    memory_shares::MemoryShares,
    metrics::CommandMetrics,
    monitors::Monitors,
    outage::OutageMonitor,
    presence::Presence,
    scan_cursors::ScanCursors,
    script_cache::ScriptCache,
    tracking::tracker::Tracker,
    traffic_rates::TrafficRates,
    unique_time::UniqueTime,
    unsupported::UnsupportedCommands,
    wait_queues::WaitQueues,
    watch_counts::WatchCounts,
};

/// The settings that only concern the Redis protocol.
#[derive(Debug, Clone, Copy)]
pub struct RespSettings {
    /// Whether to reject the commands that would flush database 0. By default, only the Redis port
    /// rejects them, and only if the REST API may have written there.
    pub protects_db0: Option<bool>,
    /// The connection limit that `INFO` reports.
    pub connections_max: usize,
}

/// The counters reported by `INFO stats`. They count from the node's startup.
#[derive(Default)]
pub(crate) struct InfoStats {
    /// The total number of accepted connections.
    pub(crate) connections: AtomicU64,
    pub(crate) rejected_connections: AtomicU64,
    pub(crate) errors: AtomicU64,
    /// The keys that `GET` and `MGET` have found and not found, outside transactions.
    pub(crate) hits: AtomicU64,
    pub(crate) misses: AtomicU64,
}

impl InfoStats {
    pub(crate) fn count_lookups(&self, lookups: usize, misses: usize) {
        let hits = lookups - misses;
        if hits > 0 {
            self.hits.fetch_add(hits as u64, Ordering::Relaxed);
        }
        if misses > 0 {
            self.misses.fetch_add(misses as u64, Ordering::Relaxed);
        }
    }
}

pub(crate) struct RespNode {
    pub(crate) service: Service,
    pub(crate) settings: RespSettings,
    pub(crate) channels: Arc<Channels>,
    pub(crate) monitors: Monitors,
    /// Disconnects the clients while this cluster node cannot serve.
    pub(crate) outage: OutageMonitor,
    pub(crate) presence: Presence,
    /// Whether the clients must move to other nodes (`connection/closing/`).
    pub(crate) is_stopping: AtomicBool,
    /// The ID of the first connection. If there can be other nodes, it is random, so that their IDs
    /// differ.
    pub(crate) first_client_id: u64,
    /// A separate budget for input from unauthenticated clients, so that they cannot use up the
    /// memory of authenticated clients.
    pub(crate) anonymous_budget: Budget,
    /// The part of the memory budget for replies and parsed hashes. The rest stays available for
    /// writes even if clients do not read their replies.
    pub(crate) reply_budget: Budget,
    /// The memory for state that outlives its command, with a separate share for each kind.
    pub(crate) shares: MemoryShares,
    pub(crate) stats: InfoStats,
    pub(crate) metrics: CommandMetrics,
    /// The estimated key counts for `INFO`.
    pub(crate) keyspace: Keyspace,
    pub(crate) rates: TrafficRates,
    /// The flushes that are running or waiting.
    pub(crate) flushes: Flushes,
    /// Logs each unsupported command once.
    pub(crate) unsupported: UnsupportedCommands,
    /// The listener's address. Its port is 0 if the Redis port is off.
    pub(crate) address: SocketAddr,
    /// Changes at each startup, from which clients learn that their scripts are gone.
    pub(crate) run_id: String,
    pub(crate) started_at: Instant,
    /// The clock behind the `TIME` command.
    pub(crate) time: UniqueTime,
    /// The settings of each connection, keyed by connection ID.
    pub(crate) clients: Mutex<BTreeMap<u64, Arc<ClientSettings>>>,
    /// The last key of each `SCAN` in progress.
    pub(crate) cursors: Mutex<ScanCursors>,
    /// The clients that are blocked on keys.
    pub(crate) waiters: Arc<WaitQueues>,
    /// The counts of watched keys, for `INFO` and `CLIENT LIST`.
    pub(crate) watches: Arc<WatchCounts>,
    pub(crate) scripts: Mutex<ScriptCache>,
    /// The keys in the clients' own caches.
    pub(crate) tracker: Arc<Tracker>,
    pub(crate) functions: FunctionCache,
}

impl RespNode {
    pub(crate) fn new(
        service: Service,
        settings: RespSettings,
        address: SocketAddr,
        metrics: CommandMetrics,
    ) -> Self {
        let reply_budget = service.budget().sub_budget(service.budget().limit() / 4 * 3);
        let shares = MemoryShares::new(service.budget());
        let has_other_nodes = service.is_replicated() || service.node_presence().is_some();
        let first_client_id = if has_other_nodes { rand::random_range(1..1 << 48) } else { 1 };

        Self {
            channels: Arc::new(Channels::new(shares.messages.clone(), service.is_replicated())),
            tracker: Arc::new(Tracker::new(service.clone(), &shares)),
            outage: OutageMonitor::default(),
            presence: Presence::default(),
            is_stopping: AtomicBool::new(false),
            first_client_id,
            monitors: Monitors::default(),
            reply_budget,
            shares,
            stats: InfoStats::default(),
            metrics,
            keyspace: Keyspace::default(),
            rates: TrafficRates::default(),
            flushes: Flushes::default(),
            anonymous_budget: Budget::new(service.budget().limit() / 8),
            service,
            settings,
            unsupported: UnsupportedCommands::default(),
            address,
            run_id: format!("{:032x}{:08x}", rand::random::<u128>(), rand::random::<u32>()),
            started_at: Instant::now(),
            time: UniqueTime::default(),
            clients: Mutex::default(),
            cursors: Mutex::default(),
            waiters: Arc::default(),
            watches: Arc::default(),
            scripts: Mutex::default(),
            functions: FunctionCache::default(),
        }
    }

    /// Makes every connection check whether it must close.
    pub(crate) fn wake_clients(&self) {
        for client in self.clients.lock().values() {
            client.activity.wake();
        }
    }

    /// Returns this node's lines of `CLIENT LIST`.
    pub(crate) fn list_clients(&self, filter: &ClientFilter) -> String {
        self.find_clients(filter).iter().map(|client| client.info_line(self.address)).collect()
    }

    /// Returns the number of this node's connections that were affected.
    pub(crate) fn interrupt_clients(&self, filter: &ClientFilter, how: Interruption) -> usize {
        let mut affected = 0;
        for client in self.find_clients(filter) {
            if client.activity.interrupt(how) {
                affected += 1;
            }
        }
        affected
    }

    /// Returns the connections that match the filter and have not been killed.
    pub(crate) fn find_clients(&self, filter: &ClientFilter) -> Vec<Arc<ClientSettings>> {
        let subscribers = self.channels.subscriber_ids();
        let clients = self.clients.lock();
        let found = clients
            .values()
            .filter(|client| filter.matches(client, &subscribers) && !client.activity.is_killed());
        found.cloned().collect()
    }
}
