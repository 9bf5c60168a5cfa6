//! A store without a write since it was made, as a package leaves it that starts its service at once. A restore may replace it, since it
//! is not the only copy of anything.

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

/// What a start makes. Any other file may be the only copy of something.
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

/// Whether a data directory that no server uses holds such a store. Tables, log and mark must all say so: each may have been lost by itself.
pub(super) fn is_unwritten<T: StorageEngine>(root: &Path) -> bool {
    // What can't be read may hold anything.
    check_unwritten::<T>(root).unwrap_or(false)
}

fn check_unwritten<T: StorageEngine>(root: &Path) -> Option<bool> {
    for file in fs::read_dir(root).ok()? {
        let name = file.ok()?.file_name();
        // Checkpoints are copies of the tables, which a start removes. A volume has lost+found, which a restore leaves alone.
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
    // Every entry that is stored moves the revision, and nothing moves it back.
    let is_intact =
        opened.log.corruption().is_none() && high_water_mark.describe_missing(reached).is_none();
    Some(is_intact && reached.position.revision == Revision(0))
}
