//! Functions that open a store or an engine, on a data directory or in memory.

use std::{sync::Arc, time::Duration};

use kvstore_storage::{Budget, Clock, OpenError, Store};

use crate::{
    config::EmbeddedConfig,
    engine::{Engine, durable::DurableEngine, reference_model::MemoryEngine},
    rocksdb::{RocksEngine, RocksStorage},
    store::EmbeddedStore,
    tables::StorageEngine,
};

/// Opens or creates the embedded store in a data directory. Blocks while the log is checked and
/// replayed.
///
/// # Errors
/// See [`OpenError`]. A directory that is rejected keeps its data.
pub fn open_embedded(
    config: &EmbeddedConfig,
    clock: Arc<dyn Clock>,
) -> Result<Arc<dyn Store>, OpenError> {
    open_embedded_on::<RocksStorage>(config, clock)
}

/// Like [`open_embedded`], but with any storage engine.
pub fn open_embedded_on<T: StorageEngine>(
    config: &EmbeddedConfig,
    clock: Arc<dyn Clock>,
) -> Result<Arc<dyn Store>, OpenError> {
    let engine = DurableEngine::<T>::open_single_node(config, Arc::clone(&clock))?;
    let store = EmbeddedStore::start(engine, clock, config.reclaim_interval)
        .map_err(|error| OpenError::Other(error.to_string()))?;
    Ok(store)
}

/// Opens an in-memory store that uses the reference engine. It persists nothing and is meant for
/// tests and experiments.
///
/// # Errors
/// Fails if a thread cannot be spawned.
pub fn open_memory(
    clock: Arc<dyn Clock>,
    reclaim_every: Option<Duration>,
) -> std::io::Result<Arc<dyn Store>> {
    let store = EmbeddedStore::start(MemoryEngine::default(), clock, reclaim_every)?;
    Ok(store)
}

/// Like [`open_memory`], but charges reads against `budget`.
///
/// # Errors
/// Fails if a thread cannot be spawned.
pub fn open_memory_with_budget(
    budget: Budget,
    clock: Arc<dyn Clock>,
) -> std::io::Result<Arc<dyn Store>> {
    let store = EmbeddedStore::start(MemoryEngine::with_budget(budget), clock, None)?;
    Ok(store)
}

/// Like [`open_memory`], but also returns a function that makes the next write jump to the time, as
/// it does after the restart of a single node.
///
/// # Errors
/// Fails if a thread cannot be spawned.
pub fn open_memory_with_restarts(
    clock: Arc<dyn Clock>,
) -> std::io::Result<(Arc<dyn Store>, impl Fn())> {
    let store = EmbeddedStore::start(MemoryEngine::default(), clock, None)?;
    let engine = store.engine();
    let store: Arc<dyn Store> = store;
    Ok((store, move || engine.restart()))
}

/// Opens or creates the engine in a data directory without a committer, for the engine conformance
/// suite.
///
/// # Errors
/// See [`OpenError`]. A directory that is rejected keeps its data.
pub fn open_engine(config: &EmbeddedConfig) -> Result<Arc<dyn Engine>, OpenError> {
    Ok(Arc::new(RocksEngine::open(config)?))
}

/// Opens an in-memory engine.
#[must_use]
pub fn open_memory_engine() -> Arc<dyn Engine> {
    Arc::new(MemoryEngine::default())
}
