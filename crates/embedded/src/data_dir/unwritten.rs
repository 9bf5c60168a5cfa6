//! Detects a store that has never been written to, such as one created by a package that starts its
//! service on installation. A restore may replace such a store because no data can be lost.

use std::{fs, path::Path};

use kvstore_types::Revision;

use super::{
    current::{self, FIRST_DATABASE},
    data_directory::RESTORING,
    identity::{DirectoryOwner, check_identity},
};
use crate::{
    disk::reserve,
    durable::read_only::ReadOnlyDatabase,
    limits::CHECK_MEMORY_MB,
    log::{
        archive_retention,
        wal::mark::{self, StoredHighWaterMark},
    },
    storage_engine::StorageEngine,
};

/// The files that startup creates. Any other file might hold data that exists nowhere else.
const STARTUP_FILES: [&str; 9] = [
    "LOCK",
    "IDENTITY",
    current::FILE,
    mark::FILE,
    archive_retention::FILE,
    reserve::FILE,
    reserve::INODES,
    FIRST_DATABASE,
    RESTORING,
];

/// Returns whether a data directory that no process is using contains a store that was never
/// written to. The storage engine, the log and the high-water mark must all agree, because any one
/// of them could have been lost.
pub(super) fn is_unwritten<T: StorageEngine>(root: &Path) -> bool {
    // A directory that cannot be read might contain data.
    check_unwritten::<T>(root).unwrap_or(false)
}

fn check_unwritten<T: StorageEngine>(root: &Path) -> Option<bool> {
    for file in fs::read_dir(root).ok()? {
        let name = file.ok()?.file_name();
        // Checkpoints only duplicate the database and are deleted at startup. `lost+found` belongs
        // to the volume, and a restore does not touch it.
        if name != "checkpoints"
            && name != "lost+found"
            && !STARTUP_FILES.iter().any(|known| name == *known)
        {
            return Some(false);
        }
    }
    let store = check_identity(
        root,
        &fs::read_to_string(root.join("IDENTITY")).ok()?,
        Some(DirectoryOwner::Standalone),
    )
    .ok()?;
    let database = root.join(current::read(root).ok()??.database);
    let high_water_mark = StoredHighWaterMark::read(root, &store, &database).ok()?;
    let opened = ReadOnlyDatabase::<T>::open(&database, &store, CHECK_MEMORY_MB).ok()?;
    let reached = opened.applied_position().ok()?;
    // Every write advances the revision, and the revision never decreases. If no data is missing,
    // revision 0 therefore proves that nothing was ever written.
    let is_intact =
        opened.log.corruption().is_none() && high_water_mark.describe_missing(reached).is_none();
    Some(is_intact && reached.position.revision == Revision(0))
}
