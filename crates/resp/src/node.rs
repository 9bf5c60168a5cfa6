//! `Node`: what the connections of a listener share.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicU64},
    time::Instant,
};

use bytes::Bytes;
use kvstore_service::{Budget, Service, TransactionManager};
use kvstore_types::Key;
use parking_lot::Mutex;

use crate::{
    channels::Channels,
    client::Client,
    keyspace::Keyspace,
    limits::{CURSORS_MAX, SCRIPTS_BYTES_MAX, SCRIPTS_MAX},
    lru_cache::LruCache,
};

/// A compiled script.
#[derive(Debug, Clone)]
pub(crate) struct Script {
    pub(crate) bytecode: Bytes,
    /// Its first line has the flag `no-writes`.
    pub(crate) is_read_only: bool,
}

/// The counters of `INFO stats`, since the node started.
#[derive(Default)]
pub(crate) struct Stats {
    /// This is also the id of the newest connection.
    pub(crate) connections: AtomicU64,
    pub(crate) rejected_connections: AtomicU64,
    pub(crate) commands: AtomicU64,
    pub(crate) errors: AtomicU64,
}

pub(crate) struct Node {
    pub(crate) service: Service,
    pub(crate) transactions: TransactionManager,
    pub(crate) channels: Arc<Channels>,
    /// For what clients without a token send: it must not take the memory of those that have one.
    pub(crate) anonymous_budget: Budget,
    /// The part of the memory budget for replies and parsed hashes. The rest remains for writes even if clients do not read.
    pub(crate) reply_budget: Budget,
    pub(crate) stats: Stats,
    pub(crate) keyspace: Keyspace,
    pub(crate) port: u16,
    pub(crate) started_at: Instant,
    /// Each connection's settings, by its id.
    pub(crate) clients: Mutex<BTreeMap<u64, Arc<Client>>>,
    /// The last key of each SCAN under way: clients take a cursor as a number, which can't hold a key.
    pub(crate) cursors: Mutex<LruCache<u64, Key>>,
    /// By the SHA-1 of their texts.
    pub(crate) scripts: Mutex<LruCache<String, Script>>,
}

impl Node {
    pub(crate) fn new(service: Service, port: u16) -> Self {
        let reply_budget = service.budget().sub_budget(service.budget().limit() / 4 * 3);
        Self {
            transactions: TransactionManager::new(service.clone()),
            channels: Arc::new(Channels::new(reply_budget.clone())),
            reply_budget,
            stats: Stats::default(),
            keyspace: Keyspace::default(),
            anonymous_budget: Budget::new(service.budget().limit() / 8),
            service,
            port,
            started_at: Instant::now(),
            clients: Mutex::default(),
            cursors: Mutex::new(LruCache::new(CURSORS_MAX, usize::MAX)),
            scripts: Mutex::new(LruCache::new(SCRIPTS_MAX, SCRIPTS_BYTES_MAX)),
        }
    }
}
