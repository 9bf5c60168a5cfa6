//! Opens a [`DurableEngine`]. This locks the data directory, opens the database in it, and starts
//! the background threads.
//!
//! If the disk is full, startup releases the [`reserve`] and tries once more.

pub(crate) mod missing_mark;
pub(crate) mod recover;
mod standalone;

use std::{path::Path, sync::Arc};

use arc_swap::ArcSwap;
use kvstore_storage::{Clock, OpenError};
use parking_lot::Mutex;

use self::standalone::start_standalone;
use super::{
    DurableEngine,
    database::{DatabaseGeneration, EngineContext},
    memory_sharing::MemorySharing,
    write_back::thread::WriteBackThread,
};
use crate::{
    config::EmbeddedConfig,
    data_dir::{
        data_directory::DataDirectory,
        format::DirectoryOwner,
        open_errors::{startup_error, unusable},
    },
    disk::{cache_plan::CachePlan, free_space::FreeSpaceMonitor, reserve, usage::used_bytes_at},
    log::{
        CommitLog,
        archive_retention::{self, ArchiveRetention},
        wal::RecordId,
    },
    tables::{StorageEngine, stored_meta::stored_tip},
};

/// The information needed to open the Raft log in a cluster node's data directory.
pub struct OpenLogParams<'a> {
    pub root: &'a Path,
    pub identity: &'a str,
    /// The last record that has been applied to the state.
    pub applied: RecordId,
    /// Whether the cluster is being bootstrapped from the existing state, so that no log exists
    /// yet.
    pub is_bootstrap: bool,
}

pub(crate) type OpenLogFn<'a> =
    dyn FnMut(OpenLogParams<'_>) -> Result<Arc<dyn CommitLog>, OpenError> + 'a;

/// Builds a `DatabaseGeneration` from a newly opened storage engine.
type BuildDatabase<'a, T> =
    dyn FnMut(T, &EngineContext) -> Result<DatabaseGeneration<T>, OpenError> + 'a;

impl<T: StorageEngine> DurableEngine<T> {
    /// Opens or creates the data directory. A corrupt log tail is truncated and reported in the
    /// server log. Any other corruption is an error.
    pub fn open(config: &EmbeddedConfig) -> Result<Self, OpenError> {
        Self::open_as(config, DirectoryOwner::Standalone, &mut start_standalone)
    }

    /// Like [`Self::open`], for a single node that serves requests. Its
    /// [first write](super::first_write) jumps to the time of `clock`.
    pub(crate) fn open_single_node(
        config: &EmbeddedConfig,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, OpenError> {
        let engine = Self::open(config)?;

        let database = engine.database.load_full();
        database.first_write.note_start(database.applied.position().revision, clock);
        Ok(engine)
    }

    /// Opens or creates the data directory of a cluster node. The `log` callback opens the Raft
    /// log.
    pub fn open_cluster_node(
        config: &EmbeddedConfig,
        log: &mut OpenLogFn<'_>,
    ) -> Result<Self, OpenError> {
        Self::open_as(config, DirectoryOwner::Cluster, &mut |storage, context| {
            start_cluster_node(storage, context, log)
        })
    }

    fn open_as(
        config: &EmbeddedConfig,
        owner: DirectoryOwner,
        build: &mut BuildDatabase<'_, T>,
    ) -> Result<Self, OpenError> {
        let data_dir = &config.data_dir;
        let context = open_context(config, owner)?;
        let database = open_database_using_reserve(&context, build)?;

        if context.archive.is_none() {
            archive_retention::remove_progress_file(data_dir);
        }
        reserve::ensure(data_dir, reserve::STARTUP_BYTES);
        let used_bytes = used_bytes_at(data_dir);
        let capacity_bytes = used_bytes.saturating_add(context.space.measure());
        let is_replica = owner == DirectoryOwner::Cluster;
        let cache_plan = CachePlan::new(config, context.space.floor_bytes(), is_replica);

        let database = Arc::new(ArcSwap::from_pointee(database));
        let write_back = WriteBackThread::start(&database, &context.signal)
            .map_err(|error| unusable(data_dir, &error))?;
        let memory_sharing =
            MemorySharing::start(&database, config).map_err(|error| unusable(data_dir, &error))?;

        Ok(Self {
            _write_back: write_back,
            _memory_sharing: memory_sharing,
            database,
            write_lock: Mutex::new(()),
            context,
            used_bytes: used_bytes.into(),
            capacity_bytes: capacity_bytes.into(),
            cache_plan,
        })
    }
}

fn open_context(
    config: &EmbeddedConfig,
    owner: DirectoryOwner,
) -> Result<EngineContext, OpenError> {
    let directory = DataDirectory::open(&config.data_dir, owner)?;
    let archive = ArchiveRetention::open(config).map(Arc::new);
    let space = FreeSpaceMonitor::new(config.data_dir.clone(), config.min_free_space_bytes);

    Ok(EngineContext {
        directory,
        config: config.clone(),
        full_disk: Arc::default(),
        space: Arc::new(space),
        signal: Arc::default(),
        archive,
    })
}

/// Opens the database. If the disk is full, releases the reserved space and tries once more.
fn open_database_using_reserve<T: StorageEngine>(
    context: &EngineContext,
    build: &mut BuildDatabase<'_, T>,
) -> Result<DatabaseGeneration<T>, OpenError> {
    let data_dir = &context.config.data_dir;
    reserve::release_if_full(data_dir).map_err(|error| unusable(data_dir, &error))?;

    let reason = match open_database(context, build) {
        Err(OpenError::DiskFull(reason)) => reason,
        opened => return opened,
    };

    let was_released = reserve::release(data_dir).map_err(|error| unusable(data_dir, &error))?;
    if !was_released {
        return Err(OpenError::DiskFull(reason));
    }

    tracing::warn!(
        reason,
        "the disk is full, so startup is using the reserved space. Free some disk space"
    );
    open_database(context, build)
}

fn open_database<T: StorageEngine>(
    context: &EngineContext,
    build: &mut BuildDatabase<'_, T>,
) -> Result<DatabaseGeneration<T>, OpenError> {
    let EngineContext { directory, config, .. } = context;
    let storage = T::open(&directory.current(), directory, config, None)?;
    build(storage, context)
}

fn start_cluster_node<T: StorageEngine>(
    storage: T,
    context: &EngineContext,
    open_log: &mut OpenLogFn<'_>,
) -> Result<DatabaseGeneration<T>, OpenError> {
    let directory = &context.directory;
    let tip = stored_tip(&storage).map_err(startup_error)?;

    // `tip.record` is the last log record that the storage engine contains. If the cluster was
    // created from this data at that record, the record has no Raft term of its own, so
    // `to_raft_id` assigns a fixed one.
    let log = open_log(OpenLogParams {
        root: directory.root(),
        identity: directory.identity(),
        is_bootstrap: directory.is_bootstrap_record(tip.record),
        applied: directory.to_raft_id(tip.record),
    })?;

    directory.mark_opened().map_err(|error| unusable(&context.config.data_dir, &error))?;
    Ok(DatabaseGeneration::new(storage, directory.current(), tip, log, context))
}
