//! Reads facts about a data directory or a checkpoint, without starting a store or modifying a file.

use std::path::Path;

use kvstore_storage::{OpenError, Position, RestorePoint};
use kvstore_types::{Revision, Timestamp};

use crate::{
    data_dir::{
        data_directory,
        format::DirectoryOwner,
        identity::check_identity,
        lineage::{Lineage, restored_at},
    },
    engine::durable::read_only::{self, ReadOnlyDatabase},
    limits::CHECK_MEMORY_MB,
    log::{archive_retention, wal::RecordId},
    rocksdb::RocksStorage,
};

/// Returns the position of the database in a directory, such as a checkpoint. The database is
/// opened read-only. Blocks.
///
/// # Errors
/// See [`OpenError`].
pub fn read_position(database: &Path) -> Result<Position, OpenError> {
    Ok(read_only::applied_position::<RocksStorage>(database)?.position)
}

/// Returns the last log record of a stopped standalone node, and the store's revision once that
/// record is applied. Returns `None` for a cluster node and for a directory that is in use or
/// unreadable. Blocks.
#[must_use]
pub fn last_record(data_dir: &Path) -> Option<(RecordId, Revision)> {
    let text = std::fs::read_to_string(data_dir.join("IDENTITY")).ok()?;
    check_identity(data_dir, &text, Some(DirectoryOwner::Standalone)).ok()?;

    let database = open_current(data_dir)?;
    let (last, _) = database.log.last();
    let applied = database.applied_position().ok()?;
    Some((last, applied.position.revision))
}

/// Returns the timestamp of the last write to a data directory that is not in use, or `None` if it
/// cannot be determined. Does not modify the directory. Blocks.
#[must_use]
pub fn last_write(data_dir: &Path) -> Option<Timestamp> {
    let stamp = open_current(data_dir)?.applied_position().ok()?.position.stamp;
    (stamp != Timestamp::ZERO).then_some(stamp)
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

fn open_current(root: &Path) -> Option<ReadOnlyDatabase<RocksStorage>> {
    let view = data_directory::inspect(root).ok()?;
    ReadOnlyDatabase::open(&view.database?, &view.identity, CHECK_MEMORY_MB).ok()
}
