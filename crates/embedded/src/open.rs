//! Opening a store: the one place of this crate that names concrete backends.

use std::{path::Path, sync::Arc, time::Duration};

use kvstore_storage::{
    BackupDir, BackupError, Budget, Clock, OpenError, Position, RestorePoint, Store,
};
use kvstore_types::{Revision, Timestamp};

use crate::{
    config::EmbeddedConfig,
    data_dir::{
        self, RestoredStore, TokenPolicy,
        identity::{DirectoryOwner, Lineage, check_identity, restored_at},
    },
    durable::{DurableEngine, read_only},
    engine::Engine,
    from_archive::ArchiveRestore,
    log::{archive_retention, wal::RecordId},
    memory::MemoryEngine,
    rocksdb::{RocksEngine, RocksStorage},
    storage_engine::StorageEngine,
    store::EmbeddedStore,
};
pub use crate::{
    data_dir::{data_directory::identify, identity::DATA_FORMAT},
    disk::file_system::trims_synchronously,
    rocksdb::{CheckLog, check_database, check_embedded},
};

/// Opens, or makes, the embedded store in a data directory. Blocks while the log is checked and replayed.
///
/// # Errors
/// See [`OpenError`]; nothing is changed on disk then.
pub fn open_embedded(
    config: &EmbeddedConfig,
    clock: Arc<dyn Clock>,
) -> Result<Arc<dyn Store>, OpenError> {
    open_embedded_on::<RocksStorage>(config, clock)
}

/// The same on the tables of any storage engine.
pub fn open_embedded_on<T: StorageEngine>(
    config: &EmbeddedConfig,
    clock: Arc<dyn Clock>,
) -> Result<Arc<dyn Store>, OpenError> {
    let engine = DurableEngine::<T>::open(config)?;
    let store = EmbeddedStore::start(engine, clock, config.reclaim_interval)
        .map_err(|error| OpenError::Other(error.to_string()))?;
    Ok(store)
}

/// A store in memory alone: the executable specification. For tests and trials; it forgets everything.
///
/// # Errors
/// The system gives no thread.
pub fn open_memory(
    clock: Arc<dyn Clock>,
    reclaim_every: Option<Duration>,
) -> std::io::Result<Arc<dyn Store>> {
    let store = EmbeddedStore::start(MemoryEngine::default(), clock, reclaim_every)?;
    Ok(store)
}

/// The same with a memory budget, out of which it takes what it reads.
///
/// # Errors
/// The system gives no thread.
pub fn open_memory_with_budget(
    budget: Budget,
    clock: Arc<dyn Clock>,
) -> std::io::Result<Arc<dyn Store>> {
    let store = EmbeddedStore::start(MemoryEngine::with_budget(budget), clock, None)?;
    Ok(store)
}

/// Opens, or makes, the engine in a data directory, without a committer: for the suite of engines.
///
/// # Errors
/// See [`OpenError`]; nothing is changed on disk then.
pub fn open_engine(config: &EmbeddedConfig) -> Result<Arc<dyn Engine>, OpenError> {
    Ok(Arc::new(RocksEngine::open(config)?))
}

/// The position of a database that lies in this directory, such as a checkpoint's. It is opened to find out, for reading alone:
/// nothing in the directory changes. Blocks.
///
/// # Errors
/// See [`OpenError`].
pub fn read_position(database: &Path) -> Result<Position, OpenError> {
    Ok(read_only::applied_position::<RocksStorage>(database)?.position)
}

/// Makes a data directory from a backup. `progress` is told the bytes of each piece. Blocks.
///
/// # Errors
/// The backup is damaged, the directory holds data or is in use, or it can't be written. What was made is removed then.
pub fn restore_embedded(
    backup: &BackupDir,
    data_dir: &Path,
    tokens: TokenPolicy,
    progress: &mut dyn FnMut(u64),
) -> Result<RestoredStore, BackupError> {
    let target = data_dir::RestoreTarget::begin::<RocksStorage>(data_dir)?;
    let end = read_only::applied_position::<RocksStorage>(&backup.data_dir())
        .map_err(corrupt_backup_error)?;
    let position = end.position;
    if position.revision < backup.manifest().revision() {
        let (found, expected) = (position.revision, backup.manifest().revision());
        return Err(BackupError::Corrupt(format!(
            "it ends at revision {found}, and was written with {expected}"
        )));
    }
    backup.copy_to(&target.database(), progress)?;
    let access_document = read_only::access_document::<RocksStorage>(&target.database())?;
    let identity = target
        .finish(&backup.manifest().identity, end, &Lineage { tokens, ..Lineage::default() })
        .map_err(|source| BackupError::Write { path: data_dir.to_owned(), source })?;
    Ok(RestoredStore { identity, position, access_document })
}

/// Begins to make a data directory from an archive. Blocks.
///
/// # Errors
/// The directory holds data, is in use, or can't be written.
pub fn begin_restore(
    data_dir: &Path,
) -> Result<ArchiveRestore<impl StorageEngine + use<>>, OpenError> {
    ArchiveRestore::<RocksStorage>::new(data_dir)
}

/// Whether a directory holds a store that is in use, or was ever written to. Blocks.
#[must_use]
pub fn contains_store(data_dir: &Path) -> bool {
    data_dir::contains_store::<RocksStorage>(data_dir)
}

/// The names that the store of a single node, and those that it was made from, have in an archive. None without a store. Blocks.
#[must_use]
pub fn archive_names(data_dir: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(data_dir.join("IDENTITY")).unwrap_or_default();
    check_identity(data_dir, &text, None).into_iter().chain(Lineage::parse(&text).origins).collect()
}

/// The last record of a stopped single node, and the revision after that record. Returns `None` for a cluster node, for a directory that
/// is in use, and for one that cannot be read. Blocks.
#[must_use]
pub fn last_record(data_dir: &Path) -> Option<(RecordId, Revision)> {
    check_identity(
        data_dir,
        &std::fs::read_to_string(data_dir.join("IDENTITY")).ok()?,
        Some(DirectoryOwner::Standalone),
    )
    .ok()?;
    read_only::last_record::<RocksStorage>(data_dir)
}

/// The record and revision to which a store was restored from an archive, and the history that the restore left behind. Blocks.
#[must_use]
pub fn restore_point(data_dir: &Path) -> Option<RestorePoint> {
    let text = std::fs::read_to_string(data_dir.join("IDENTITY")).ok()?;
    let (lineage, mut point) = (Lineage::parse(&text), RestorePoint::default());
    (point.record, point.position.revision, point.abandoned) =
        (lineage.continued?, restored_at(&text)?, lineage.abandoned);
    Some(point)
}

/// The place in which the store of a data directory is archived. Blocks.
#[must_use]
pub fn archive_location(data_dir: &Path) -> Option<String> {
    archive_retention::read(data_dir).map(|progress| progress.location)
}

/// When the store in a data directory that no process uses was last written, by the clock of then; `None` where that can't be told. Nothing
/// is changed. Blocks.
#[must_use]
pub fn last_write(data_dir: &Path) -> Option<Timestamp> {
    read_only::last_write::<RocksStorage>(data_dir)
}

/// A damaged database in a backup is a damaged backup.
fn corrupt_backup_error(error: OpenError) -> BackupError {
    match error {
        OpenError::Corrupt(reason) | OpenError::Other(reason) => BackupError::Corrupt(reason),
        error => error.into(),
    }
}

/// An engine in memory alone.
#[must_use]
pub fn open_memory_engine() -> Arc<dyn Engine> {
    Arc::new(MemoryEngine::default())
}
