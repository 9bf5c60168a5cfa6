//! Making a data directory from files of another store. Until it is finished it is marked, and no server takes it; after that it is
//! a store of its own, with an identity that says what it was made from.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use kvstore_storage::{
    OpenError, Position, create_private_dir,
    permissions::{AccessPurpose, chown_to_dir_owner},
    remove_world_access,
};

use super::{
    current::{CurrentFile, FIRST_DATABASE},
    data_directory::{self, DataDirectory, RESTORING},
    identity::{self, Lineage},
    lock,
    unwritten::is_unwritten,
};
use crate::{
    disk::{
        reserve,
        small_files::{remove_if_exists, write_atomically},
    },
    log::{
        archive_retention,
        wal::mark::{self, AppliedPosition, HighWaterMark},
    },
    storage_engine::StorageEngine,
};

/// The result of a restore.
#[derive(Debug)]
#[non_exhaustive]
pub struct RestoredStore {
    /// The identity of the new store, which differs from that of the original store.
    pub identity: String,
    /// The position of the restored data.
    pub position: Position,
    /// The document that held the original store's API tokens, whether or not the restore kept them.
    pub access_document: Option<Bytes>,
}

/// A data directory in the making. Unless it is finished, what was put there goes with it.
pub(crate) struct RestoreTarget {
    root: PathBuf,
    /// The text of the new identity, and its id.
    identity: (String, String),
    /// It was made for this, so it goes too.
    created_root: bool,
    finished: bool,
    _lock: lock::DirectoryLock,
}

impl RestoreTarget {
    /// Takes a directory that is new or empty, or holds a store without a write, or what a restore that was cut short left there.
    pub(crate) fn begin<T: StorageEngine>(root: &Path) -> Result<Self, OpenError> {
        let unusable = |error: io::Error| OpenError::Unusable {
            path: root.to_owned(),
            reason: error.to_string(),
        };
        data_directory::check_permissions(root, AccessPurpose::Serve)?;
        if contains_data(root).map_err(unusable)? {
            // A process that has it open would have to be stopped first: that is the better advice.
            lock::check_unlocked(root)?;
            if !is_unwritten::<T>(root) {
                return Err(OpenError::NotEmpty(root.to_owned()));
            }
        }
        let identity =
            identity::new_identity(identity::DirectoryOwner::Standalone).map_err(unusable)?;
        let created_root = !root.exists();
        create_private_dir(root).map_err(unusable)?;
        let lock = lock::lock(root)?;
        // Asked again: a server may have filled it between the two.
        if contains_data(root).map_err(unusable)? && !is_unwritten::<T>(root) {
            return Err(OpenError::NotEmpty(root.to_owned()));
        }
        remove_world_access(root);
        let target =
            Self { root: root.to_owned(), identity, created_root, finished: false, _lock: lock };
        write_atomically(&root.join(RESTORING), "a restore is under way, or was cut short\n")
            .map_err(unusable)?;
        // A store that is replaced is one until its identity is gone.
        remove_if_exists(&root.join("IDENTITY")).map_err(unusable)?;
        reserve::release(root).map_err(unusable)?;
        archive_retention::remove_progress_file(root);
        target.empty_database().map_err(unusable)?;
        Ok(target)
    }

    /// Makes the folder of the database, or empties it.
    pub(crate) fn empty_database(&self) -> io::Result<()> {
        let database = self.database();
        if database.exists() {
            fs::remove_dir_all(&database)?;
        }
        create_private_dir(&database)
    }

    pub(crate) fn directory(&self) -> DataDirectory {
        DataDirectory::restoring(&self.root, &self.identity.1)
    }

    pub(crate) fn database(&self) -> PathBuf {
        self.root.join(FIRST_DATABASE)
    }

    /// Makes it a data directory, once all files are there and on disk, that must hold all up to an end. Gives its identity. Where root
    /// restores into a directory of another user, the files are that user's.
    pub(crate) fn finish(
        mut self,
        from: &str,
        end: AppliedPosition,
        lineage: &Lineage,
    ) -> io::Result<String> {
        let (text, id) = self.identity.clone();
        File::open(self.database())?.sync_all()?;
        CurrentFile::first().write(&self.root)?;
        HighWaterMark::create(&self.root, &id, &self.database(), end)?;
        let text = text + &identity::restored_line(from, end.position.revision) + &lineage.lines();
        write_atomically(&self.root.join("IDENTITY"), &text)?;
        chown_to_dir_owner(&self.root)?;
        fs::remove_file(self.root.join(RESTORING))?;
        File::open(&self.root)?.sync_all()?;
        self.finished = true;
        Ok(id)
    }
}

/// Whether a directory holds a store that a restore must not replace.
pub(crate) fn contains_store<T: StorageEngine>(root: &Path) -> bool {
    root.join("IDENTITY").exists()
        && (lock::check_unlocked(root).is_err() || !is_unwritten::<T>(root))
}

/// Whether there is anything but what a restore left that was cut short.
fn contains_data(root: &Path) -> io::Result<bool> {
    Ok(root.join("IDENTITY").exists()
        || (!root.join(RESTORING).exists() && data_directory::contains_foreign_files(root)?))
}

impl Drop for RestoreTarget {
    fn drop(&mut self) {
        if self.finished {
            return;
        }
        // Best effort: what stays is marked, and the same restore can be run again.
        // The identity first: a directory that has one and no database would be taken for a new one.
        let _ = fs::remove_file(self.root.join("IDENTITY"));
        let database_removed =
            fs::remove_dir_all(self.database()).is_ok() || !self.database().exists();
        let _ = fs::remove_file(self.root.join("CURRENT"));
        let _ = fs::remove_file(self.root.join(mark::FILE));
        if database_removed
            && fs::remove_file(self.root.join(RESTORING)).is_ok()
            && fs::remove_file(self.root.join("LOCK")).is_ok()
            && self.created_root
        {
            let _ = fs::remove_dir(&self.root);
        }
    }
}
