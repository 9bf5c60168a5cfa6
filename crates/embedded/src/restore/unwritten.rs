//! Detects a store that has never been written to, such as one created by a package that starts its
//! service on installation. A restore may replace such a store because no data can be lost.

use std::{fs, io, path::Path};

use kvstore_storage::{OpenError, describe_entries};
use kvstore_types::Revision;

use crate::{
    data_dir::{
        current::{self, FIRST_DATABASE},
        data_directory::RESTORING,
        format::DirectoryOwner,
        gitignore,
        identity::{check_identity, foreign_files},
    },
    disk::reserve,
    engine::durable::read_only::ReadOnlyDatabase,
    limits::CHECK_MEMORY_MB,
    log::{
        archive_retention,
        wal::mark::{self, StoredHighWaterMark},
    },
    tables::StorageEngine,
};

/// The files that startup creates. Any other file might hold data that exists nowhere else.
const STARTUP_FILES: [&str; 10] = [
    "LOCK",
    "IDENTITY",
    current::FILE,
    mark::FILE,
    gitignore::FILE,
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
    matches!(unknown_files(root), Ok(None)) && check_unwritten::<T>(root).unwrap_or(false)
}

/// Returns the error for a directory that a restore must not replace.
pub(super) fn not_empty_error<T: StorageEngine>(root: &Path) -> OpenError {
    let obstructing_files = if !root.join("IDENTITY").exists() {
        // The directory holds no store, so every file is in the way.
        foreign_files(root)
    } else if check_unwritten::<T>(root) == Some(true) {
        // The store could be replaced, so only the files next to it are in the way.
        unknown_files(root)
    } else {
        // The store itself is in the way, and its files are not listed.
        Ok(None)
    };

    let found = obstructing_files
        .ok()
        .flatten()
        .unwrap_or_else(|| "data from an existing store".to_owned());
    OpenError::NotEmpty { path: root.to_owned(), found }
}

/// Names the files that startup does not create, or returns `None` if there are none.
fn unknown_files(root: &Path) -> io::Result<Option<String>> {
    // Checkpoints only duplicate the database and are deleted at startup. `lost+found` belongs to
    // the volume, and a restore does not touch it.
    describe_entries(root, &[STARTUP_FILES.as_slice(), &["checkpoints", "lost+found"]].concat())
}

/// Returns whether the store was never written to, or `None` if any part of it is unreadable.
fn check_unwritten<T: StorageEngine>(root: &Path) -> Option<bool> {
    let identity = fs::read_to_string(root.join("IDENTITY")).ok()?;
    let store = check_identity(root, &identity, Some(DirectoryOwner::Standalone)).ok()?;
    let current = current::read(root).ok().flatten()?;
    let database = root.join(current.database);

    let high_water_mark = StoredHighWaterMark::read(root, &store, &database).ok()?;
    let opened = ReadOnlyDatabase::<T>::open(&database, &store, CHECK_MEMORY_MB).ok()?;
    let reached = opened.applied_position().ok()?;

    // Every write advances the revision, and the revision never decreases. If no data is missing,
    // revision 0 therefore proves that nothing was ever written.
    let is_intact =
        opened.log.corruption().is_none() && high_water_mark.describe_missing(reached).is_none();
    Some(is_intact && reached.position.revision == Revision(0))
}
