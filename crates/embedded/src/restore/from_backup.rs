//! Creates a data directory from the files of another store. Until the restore finishes, a marker
//! file prevents servers from opening the directory. The result is an independent store with a new
//! identity that records its source.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use kvstore_storage::{
    BackupDir, BackupError, Cleanup, OpenError, Position, create_private_dir, creating_directories,
    permissions::{AccessPurpose, chown_to_dir_owner},
    remove_busy_dir, remove_world_access,
};

use super::unwritten::{is_unwritten, not_empty_error};
use crate::{
    data_dir::{
        TokenPolicy,
        current::{CurrentFile, FIRST_DATABASE},
        data_directory::{self, DataDirectory, RESTORING},
        format::DirectoryOwner,
        gitignore,
        identity::{self, NewIdentity},
        lineage::{Lineage, restored_line},
        lock,
        open_errors::unusable,
    },
    disk::{
        reserve,
        small_files::{remove_if_exists, write_atomically},
    },
    engine::durable::read_only,
    log::{
        archive_retention,
        wal::mark::{self, AppliedPosition, HighWaterMark},
    },
    rocksdb::RocksStorage,
    tables::StorageEngine,
};

/// The result of a restore.
#[derive(Debug)]
#[non_exhaustive]
pub struct RestoredStore {
    /// The identity of the new store, which differs from that of the original store.
    pub identity: String,
    /// The position of the restored data.
    pub position: Position,
    /// The document that held the original store's API tokens, whether or not the restore kept
    /// them.
    pub access_document: Option<Bytes>,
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

/// Returns whether a directory contains a store that is in use or has ever been written to, which
/// a restore must not replace. Blocks.
#[must_use]
pub fn contains_store(data_dir: &Path) -> bool {
    if !data_dir.join("IDENTITY").exists() {
        return false;
    }

    let may_be_in_use = lock::check_unlocked(data_dir).is_err();
    may_be_in_use || !is_unwritten::<RocksStorage>(data_dir)
}

/// A data directory that is being restored. Dropping it before `finish` deletes the restored files.
pub(crate) struct RestoreDestination {
    root: PathBuf,
    identity: NewIdentity,
    cleanup: Cleanup,
    _lock: lock::DirectoryLock,
}

impl RestoreDestination {
    /// Prepares a directory for a restore. The directory must be new or empty, or contain only a
    /// store that was never written to or the remains of an interrupted restore.
    pub(crate) fn begin<T: StorageEngine>(root: &Path) -> Result<Self, OpenError> {
        data_directory::check_permissions(root, AccessPurpose::Serve)?;
        if contains_data(root)? {
            // Check the lock first, because "the directory is in use" is a more useful error than
            // "the directory contains data".
            lock::check_unlocked(root)?;
            if !is_unwritten::<T>(root) {
                return Err(not_empty_error::<T>(root));
            }
        }

        let identity = identity::new_identity(DirectoryOwner::Standalone)
            .map_err(|error| unusable(root, error))?;
        creating_directories(|| Self::claim::<T>(root, identity))
    }

    /// Creates, locks and marks the directory, and arranges for the removal of an unfinished
    /// restore.
    fn claim<T: StorageEngine>(root: &Path, identity: NewIdentity) -> Result<Self, OpenError> {
        let created_root = !root.exists();
        create_private_dir(root).map_err(|error| unusable(root, error))?;
        let lock = lock::lock(root)?;

        // Check again, because a server may have written data before the lock was acquired.
        if contains_data(root)? && !is_unwritten::<T>(root) {
            return Err(not_empty_error::<T>(root));
        }
        remove_world_access(root);

        let owned_root = root.to_owned();
        let cleanup = Cleanup::new(move || remove_restored_files(&owned_root, created_root));
        let target = Self { root: root.to_owned(), identity, cleanup, _lock: lock };
        target.mark_and_clear().map_err(|error| unusable(root, error))?;
        Ok(target)
    }

    /// Marks the directory as being restored and removes the previous store, if there is one.
    fn mark_and_clear(&self) -> io::Result<()> {
        write_atomically(&self.root.join(RESTORING), "a restore is under way, or was cut short\n")?;

        // Delete the previous store's identity file before its data, because startup ignores the
        // `RESTORING` marker if an identity file exists.
        remove_if_exists(&self.root.join("IDENTITY"))?;
        reserve::release(&self.root)?;
        archive_retention::remove_progress_file(&self.root);
        self.reset_database_dir()
    }

    /// Creates the database directory, or empties it if it exists.
    pub(crate) fn reset_database_dir(&self) -> io::Result<()> {
        let database = self.database();
        if database.exists() {
            fs::remove_dir_all(&database)?;
        }
        create_private_dir(&database)
    }

    pub(crate) fn directory(&self) -> DataDirectory {
        DataDirectory::restoring(&self.root, &self.identity.id)
    }

    pub(crate) fn database(&self) -> PathBuf {
        self.root.join(FIRST_DATABASE)
    }

    /// Turns the target into a valid data directory and returns its identity. `from` is the
    /// identity of the original store. All files must already be durable and contain every write up
    /// to `end`. If the superuser restores into another user's directory, that user becomes the
    /// owner of the files.
    pub(crate) fn finish(
        self,
        from: &str,
        end: AppliedPosition,
        lineage: &Lineage,
    ) -> io::Result<String> {
        File::open(self.database())?.sync_all()?;

        let id = self.identity.id.clone();
        let source = restored_line(from, end.position.revision);
        let text = format!("{}{source}{}", self.identity.text, lineage.lines());

        // If the closure succeeds, `publish` cancels the removal of the restored files.
        self.cleanup.publish(|| {
            CurrentFile::first().write(&self.root)?;
            HighWaterMark::create(&self.root, &id, &self.database(), end)?;
            write_atomically(&self.root.join("IDENTITY"), &text)?;
            gitignore::create(&self.root);
            chown_to_dir_owner(&self.root)?;
            fs::remove_file(self.root.join(RESTORING))?;
            File::open(&self.root)?.sync_all()
        })?;
        Ok(id)
    }
}

/// Returns whether the directory contains anything other than the remains of an interrupted
/// restore.
fn contains_data(root: &Path) -> Result<bool, OpenError> {
    if root.join("IDENTITY").exists() {
        return Ok(true);
    }
    if root.join(RESTORING).exists() {
        return Ok(false);
    }

    let foreign_files = identity::foreign_files(root).map_err(|error| unusable(root, error))?;
    Ok(foreign_files.is_some())
}

/// Removes an unfinished restore, and its directory if the restore created that. This is best
/// effort, because the marker file stays if anything remains and the restore can then be retried.
fn remove_restored_files(root: &Path, created_root: bool) {
    // A directory with an identity but no database would be mistaken for a new store.
    let _ = fs::remove_file(root.join("IDENTITY"));
    let database_removed = remove_busy_dir(&root.join(FIRST_DATABASE)).is_ok();
    let _ = fs::remove_file(root.join("CURRENT"));
    let _ = fs::remove_file(root.join(mark::FILE));
    gitignore::remove(root);

    if !database_removed {
        return;
    }

    // The marker may still be being written.
    let _ = fs::remove_file(root.join(RESTORING).with_extension("new"));
    let marker_removed = remove_if_exists(&root.join(RESTORING)).is_ok();
    if !marker_removed {
        return;
    }

    let lock_removed = fs::remove_file(root.join("LOCK")).is_ok();
    if lock_removed && created_root {
        let _ = fs::remove_dir(root);
    }
}

/// Reports a corrupt database inside a backup as a corrupt backup.
fn corrupt_backup_error(error: OpenError) -> BackupError {
    match error {
        OpenError::Corrupt(reason) | OpenError::Other(reason) => BackupError::Corrupt(reason),
        error => error.into(),
    }
}
