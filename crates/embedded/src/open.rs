//! Opening a store: the one place of this crate that names concrete backends.

use std::{path::Path, sync::Arc, time::Duration};

use kvstore_storage::{
    BackupDir, BackupError, Budget, Clock, OpenError, Position, RestorePoint, Store,
};
use kvstore_types::{Revision, Timestamp};

use crate::{
    config::EmbeddedConfig,
    data_dir::{
        self, Restored, Tokens,
        identity::{Lineage, Owner, check_identity, restored_at},
    },
    durable::{DurableEngine, read_only},
    engine::Engine,
    from_archive::ArchiveRestore,
    log::{archive_hold, wal::RecordId},
    memory::MemoryEngine,
    rocksdb::{RocksEngine, RocksTables},
    store::Embedded,
    tables::Tables,
};
pub use crate::{
    data_dir::{data_directory::identify, identity::DATA_FORMAT},
    disk::file_system::trims_at_once,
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
    open_embedded_on::<RocksTables>(config, clock)
}

/// The same on the tables of any storage engine.
pub fn open_embedded_on<T: Tables>(
    config: &EmbeddedConfig,
    clock: Arc<dyn Clock>,
) -> Result<Arc<dyn Store>, OpenError> {
    let engine = DurableEngine::<T>::open(config)?;
    let store = Embedded::start(engine, clock, config.reclaim_every)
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
    let store = Embedded::start(MemoryEngine::default(), clock, reclaim_every)?;
    Ok(store)
}

/// The same with a memory budget, out of which it takes what it reads.
///
/// # Errors
/// The system gives no thread.
pub fn open_memory_within(
    budget: Budget,
    clock: Arc<dyn Clock>,
) -> std::io::Result<Arc<dyn Store>> {
    let store = Embedded::start(MemoryEngine::within(budget), clock, None)?;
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
    Ok(read_only::reached::<RocksTables>(database)?.position)
}

/// Makes a data directory from a backup. `progress` is told the bytes of each piece. Blocks.
///
/// # Errors
/// The backup is damaged, the directory holds data or is in use, or it can't be written. What was made is removed then.
pub fn restore_embedded(
    backup: &BackupDir,
    data_dir: &Path,
    tokens: Tokens,
    progress: &mut dyn FnMut(u64),
) -> Result<Restored, BackupError> {
    let target = data_dir::RestoreTarget::begin::<RocksTables>(data_dir)?;
    let reached = read_only::reached::<RocksTables>(&backup.files()).map_err(damaged_backup)?;
    let position = reached.position;
    if position.revision < backup.manifest().revision() {
        let (found, promised) = (position.revision, backup.manifest().revision());
        return Err(BackupError::Damaged(format!(
            "it ends at revision {found}, and was written with {promised}"
        )));
    }
    backup.copy_to(&target.database(), progress)?;
    let access_document = read_only::access_document::<RocksTables>(&target.database())?;
    let identity = target
        .finish(&backup.manifest().identity, reached, &Lineage { tokens, ..Lineage::default() })
        .map_err(|source| BackupError::Write { path: data_dir.to_owned(), source })?;
    Ok(Restored { identity, position, access_document })
}

/// Begins to make a data directory from an archive. Blocks.
///
/// # Errors
/// The directory holds data, is in use, or can't be written.
pub fn begin_restore(data_dir: &Path) -> Result<ArchiveRestore<impl Tables + use<>>, OpenError> {
    ArchiveRestore::<RocksTables>::new(data_dir)
}

/// Whether a directory holds a store that is in use, or was ever written to. Blocks.
#[must_use]
pub fn holds_store(data_dir: &Path) -> bool {
    data_dir::holds_store::<RocksTables>(data_dir)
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
        Some(Owner::Node),
    )
    .ok()?;
    read_only::last_record::<RocksTables>(data_dir)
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
pub fn archive_place(data_dir: &Path) -> Option<String> {
    archive_hold::read(data_dir).map(|note| note.place)
}

/// When the store in a data directory that no process uses was last written, by the clock of then; `None` where that can't be told. Nothing
/// is changed. Blocks.
#[must_use]
pub fn last_write(data_dir: &Path) -> Option<Timestamp> {
    read_only::last_write::<RocksTables>(data_dir)
}

/// A damaged database in a backup is a damaged backup.
fn damaged_backup(error: OpenError) -> BackupError {
    match error {
        OpenError::Damaged(reason) | OpenError::Other(reason) => BackupError::Damaged(reason),
        error => error.into(),
    }
}

/// An engine in memory alone.
#[must_use]
pub fn open_memory_engine() -> Arc<dyn Engine> {
    Arc::new(MemoryEngine::default())
}
