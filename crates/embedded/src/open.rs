//! Functions that open a store. This is the only module in the crate that selects concrete
//! backends.
//!
//! A *position* is a store's revision and timestamp after a write. The file `IDENTITY` in a data
//! directory names the store and records its *lineage*, which describes the earlier stores that
//! its data was restored from.

use std::{path::Path, sync::Arc, time::Duration};

use kvstore_storage::{
    BackupDir, BackupError, Budget, Clock, OpenError, Position, RestorePoint, Store,
};
use kvstore_types::{Revision, Timestamp};

use crate::{
    config::EmbeddedConfig,
    data_dir::{
        TokenPolicy,
        format::DirectoryOwner,
        identity::check_identity,
        lineage::{Lineage, restored_at},
    },
    engine::{
        Engine,
        durable::{DurableEngine, read_only},
        reference_model::MemoryEngine,
    },
    log::{archive_retention, wal::RecordId},
    restore::{
        from_archive::ArchiveRestore,
        from_backup::{self, RestoreDestination, RestoredStore},
    },
    rocksdb::{RocksEngine, RocksStorage},
    store::EmbeddedStore,
    tables::StorageEngine,
};
pub use crate::{
    data_dir::{data_directory::identify, format::DATA_FORMAT},
    disk::file_system::trims_synchronously,
    rocksdb::{CheckLog, check_database, check_embedded},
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
    let engine = DurableEngine::<T>::open(config)?;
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

/// Opens or creates the engine in a data directory without a committer, for the engine conformance
/// suite.
///
/// # Errors
/// See [`OpenError`]. A directory that is rejected keeps its data.
pub fn open_engine(config: &EmbeddedConfig) -> Result<Arc<dyn Engine>, OpenError> {
    Ok(Arc::new(RocksEngine::open(config)?))
}

/// Returns the position of the database in a directory, such as a checkpoint. The database is
/// opened read-only. Blocks.
///
/// # Errors
/// See [`OpenError`].
pub fn read_position(database: &Path) -> Result<Position, OpenError> {
    Ok(read_only::applied_position::<RocksStorage>(database)?.position)
}

/// Creates a data directory from a backup. Calls `progress` with the size of each copied chunk.
/// Blocks.
///
/// # Errors
/// Fails if the backup is corrupt, or if the directory contains data, is in use or cannot be
/// written. Any restored files are then deleted.
pub fn restore_embedded(
    backup: &BackupDir,
    data_dir: &Path,
    tokens: TokenPolicy,
    progress: &mut dyn FnMut(u64),
) -> Result<RestoredStore, BackupError> {
    let target = RestoreDestination::begin::<RocksStorage>(data_dir)?;
    let end = read_only::applied_position::<RocksStorage>(&backup.data_dir())
        .map_err(corrupt_backup_error)?;
    let position = end.position;

    let expected = backup.manifest().revision();
    if position.revision < expected {
        return Err(BackupError::Corrupt(format!(
            "it ends at revision {}, but its manifest specifies revision {expected}",
            position.revision
        )));
    }

    backup.copy_to(&target.database(), progress)?;
    let access_document = read_only::access_document::<RocksStorage>(&target.database())?;

    let lineage = Lineage { tokens, ..Lineage::default() };
    let identity = target
        .finish(&backup.manifest().identity, end, &lineage)
        .map_err(|source| BackupError::Write { path: data_dir.to_owned(), source })?;
    Ok(RestoredStore { identity, position, access_document })
}

/// Starts restoring a data directory from an archive. Blocks.
///
/// # Errors
/// Fails if the directory contains data, is in use or cannot be written.
pub fn begin_restore(
    data_dir: &Path,
) -> Result<ArchiveRestore<impl StorageEngine + use<>>, OpenError> {
    ArchiveRestore::<RocksStorage>::new(data_dir)
}

/// Returns whether a directory contains a store that is in use or has ever been written to. Blocks.
#[must_use]
pub fn contains_store(data_dir: &Path) -> bool {
    from_backup::contains_store::<RocksStorage>(data_dir)
}

/// Returns the names that identify a standalone store and its ancestors in an archive. An ancestor
/// is an earlier store whose data this store took over, for example through a restore. The list is
/// empty if the directory contains no store. The lineage calls the ancestors `origins`. Blocks.
#[must_use]
pub fn archive_names(data_dir: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(data_dir.join("IDENTITY")).unwrap_or_default();
    let own_name = check_identity(data_dir, &text, None).ok();
    own_name.into_iter().chain(Lineage::parse(&text).origins).collect()
}

/// Returns the last log record of a stopped standalone node, and the store's revision once that
/// record is applied. Returns `None` for a cluster node and for a directory that is in use or
/// unreadable. Blocks.
#[must_use]
pub fn last_record(data_dir: &Path) -> Option<(RecordId, Revision)> {
    let text = std::fs::read_to_string(data_dir.join("IDENTITY")).ok()?;
    check_identity(data_dir, &text, Some(DirectoryOwner::Standalone)).ok()?;
    read_only::last_record::<RocksStorage>(data_dir)
}

/// Returns the record and revision to which a store was restored from an archive. If the restore
/// stopped before the end of the archive, the result also names the last record that it left out.
/// Blocks.
#[must_use]
pub fn restore_point(data_dir: &Path) -> Option<RestorePoint> {
    let text = std::fs::read_to_string(data_dir.join("IDENTITY")).ok()?;
    let lineage = Lineage::parse(&text);

    // `continued` is the last record that was restored from the archive. A store that was not
    // restored from an archive has none. `abandoned` is the last record that the restore left out.
    let mut point = RestorePoint::default();
    point.record = lineage.continued?;
    point.position.revision = restored_at(&text)?;
    point.abandoned = lineage.abandoned;
    Some(point)
}

/// Returns the archive location of the store in a data directory. Blocks.
#[must_use]
pub fn archive_location(data_dir: &Path) -> Option<String> {
    archive_retention::read(data_dir).map(|progress| progress.location)
}

/// Returns the timestamp of the last write to a data directory that is not in use, or `None` if it
/// cannot be determined. Does not modify the directory. Blocks.
#[must_use]
pub fn last_write(data_dir: &Path) -> Option<Timestamp> {
    read_only::last_write::<RocksStorage>(data_dir)
}

/// Opens an in-memory engine.
#[must_use]
pub fn open_memory_engine() -> Arc<dyn Engine> {
    Arc::new(MemoryEngine::default())
}

/// Reports a corrupt database inside a backup as a corrupt backup.
fn corrupt_backup_error(error: OpenError) -> BackupError {
    match error {
        OpenError::Corrupt(reason) | OpenError::Other(reason) => BackupError::Corrupt(reason),
        error => error.into(),
    }
}
