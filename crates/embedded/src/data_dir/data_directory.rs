//! The data directory: whose it is, which format it has, who holds it, and which database in it is
//! the current one.
//!
//! ```text
//! LOCK          held by the process that uses the directory
//! IDENTITY      the format and a random id; of a restored store also what it was restored from
//! CURRENT       the name of the current database, from the moment that it was opened for the first time (`current.rs`)
//! db-000001/    the tables, which keep the state; in `wal/` the write-ahead log
//! MARK          how far acknowledged writes go (`log/wal/mark.rs`); ACCEPT_LOSS beside it lets one start go on without the missing ones
//! ARCHIVE       the place of the continuous archive, and the last record that it has (`log/archive_retention.rs`)
//! damaged/      tails that were cut off a damaged log; of a cluster's node also the log from before `cluster recover`
//! raft/         the log of a cluster's node; beside it LOG_ENDS and EXCLUDED (`crates/cluster/src/membership/divergence.rs`)
//! RESERVE       room on the disk for a start; RESERVED_INODES/ beside it, room for new files
//! checkpoints/  copies that are being read; what is there at a start is left over
//! RESTORING     a restore is under way, or was cut short: this is no data directory yet
//! ```

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use kvstore_storage::{
    OpenError, create_private_dir,
    permissions::{self, AccessPurpose},
    remove_world_access,
};
use kvstore_types::Revision;
use parking_lot::Mutex;

use super::{
    current::{self, CurrentFile},
    identity::{
        DirectoryOwner, Lineage, bootstrap_identity, bootstrap_record, check_identity,
        missing_identity_error, new_identity, restored_at,
    },
    lock::{DirectoryLock, check_unlocked, lock},
};
use crate::{
    disk::small_files::{remove_if_exists, write_atomically},
    log::wal::{RecordId, mark},
};

/// Marks a directory that a restore has not finished.
pub(crate) const RESTORING: &str = "RESTORING";

/// Raft term of records written before the store joined a cluster.
const BOOTSTRAP_TERM: u64 = 1;

/// A data directory that this process holds.
pub struct DataDirectory {
    root: PathBuf,
    owner: DirectoryOwner,
    identity: String,
    /// The last revision of the backup that it was made from.
    restored_at: Option<Revision>,
    /// See [`bootstrap_record`].
    bootstrap_record: Option<RecordId>,
    lineage: Lineage,
    current: Mutex<CurrentFile>,
    is_new: bool,
    /// `None` during a restore, which holds the lock itself.
    lock: Option<DirectoryLock>,
}

impl DataDirectory {
    pub(crate) fn open(root: &Path, owner: DirectoryOwner) -> Result<Self, OpenError> {
        let unusable = |error: io::Error| OpenError::Unusable {
            path: root.to_owned(),
            reason: error.to_string(),
        };
        check_permissions(root, AccessPurpose::Serve)?;
        // Asked before anything is made: a foreign directory is left as it was.
        reject_foreign_directory(root)?;
        create_private_dir(root).map_err(unusable)?;
        let lock = lock(root)?;
        // And again: a restore may have begun between the two.
        reject_foreign_directory(root)?;
        let identity = root.join("IDENTITY");
        let was_used = identity.exists();
        if !was_used {
            let (text, _) = new_identity(owner).map_err(unusable)?;
            write_atomically(&identity, &text).map_err(unusable)?;
        }
        // Left by a restore that was cut short after its last file. Another restore would take it for leave to begin anew.
        remove_if_exists(&root.join(RESTORING)).map_err(unusable)?;
        let text = fs::read_to_string(&identity).map_err(unusable)?;
        let (identity, restored_at) =
            (check_identity(root, &text, Some(owner))?, restored_at(&text));
        let current_file = current::read(root)?;
        let is_new = current_file.is_none();
        let current = current_file.unwrap_or_else(CurrentFile::first);
        if is_new && was_used && !root.join(&current.database).exists() {
            tracing::warn!(
                path = %root.display(),
                "this data directory was used before, and there is no database in it: the store begins empty. If it held data, stop and restore a backup"
            );
        }
        remove_world_access(root);
        Ok(Self {
            root: root.to_owned(),
            owner,
            identity,
            restored_at,
            bootstrap_record: bootstrap_record(&text),
            lineage: Lineage::parse(&text),
            current: Mutex::new(current),
            is_new,
            lock: Some(lock),
        })
    }

    /// A directory that a restore is filling, so that the restore can open the storage engine before the directory has an identity file.
    pub(super) fn restoring(root: &Path, identity: &str) -> Self {
        Self {
            root: root.to_owned(),
            owner: DirectoryOwner::Standalone,
            identity: identity.to_owned(),
            restored_at: None,
            bootstrap_record: None,
            lineage: Lineage::default(),
            current: Mutex::new(CurrentFile::first()),
            is_new: false,
            lock: None,
        }
    }

    pub(crate) const fn is_restoring(&self) -> bool {
        self.lock.is_none()
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) const fn owner(&self) -> DirectoryOwner {
        self.owner
    }

    /// Whether no database was ever opened here. A first start that was cut short may have left files.
    pub const fn is_new(&self) -> bool {
        self.is_new
    }

    pub(crate) fn current(&self) -> PathBuf {
        self.root.join(&self.current.lock().database)
    }

    /// Notes that the current database was opened: from now on it must be there, and copies beside it are not needed any more.
    pub(crate) fn mark_opened(&self) -> io::Result<()> {
        if self.is_new {
            self.current.lock().write(&self.root)?;
        }
        self.remove_leftovers()
    }

    pub(crate) fn identity(&self) -> &str {
        &self.identity
    }

    /// Where the backup ended that these data were restored from, if they were.
    pub(crate) const fn restored_at(&self) -> Option<Revision> {
        self.restored_at
    }

    pub(crate) const fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// The last record that the data had before a cluster began with them.
    pub(crate) const fn bootstrap_record(&self) -> Option<RecordId> {
        self.bootstrap_record
    }

    /// Whether a cluster begins with these data up to this record.
    pub(crate) fn is_bootstrap_record(&self, record: RecordId) -> bool {
        self.bootstrap_record == Some(record)
    }

    /// A record as the cluster's log names it.
    pub(crate) fn to_raft_id(&self, record: RecordId) -> RecordId {
        if self.is_bootstrap_record(record) {
            RecordId { incarnation: BOOTSTRAP_TERM, ..record }
        } else {
            record
        }
    }

    /// Makes the data those of a node that begins a cluster, from the moment the rename is on disk.
    pub(crate) fn bootstrap_cluster(
        &self,
        id: &str,
        origin: &str,
        end: RecordId,
    ) -> io::Result<()> {
        let lineage = Lineage {
            origins: [&self.lineage.origins[..], &[origin.to_owned()]].concat(),
            ..self.lineage.clone()
        };
        write_atomically(
            &self.root.join("IDENTITY"),
            &(bootstrap_identity(id, end) + &lineage.lines()),
        )
    }

    /// Where copies are made that are not kept.
    pub(crate) fn checkpoints(&self) -> PathBuf {
        self.root.join("checkpoints")
    }

    /// Where cut tails are put.
    pub(crate) fn quarantine_dir(&self) -> PathBuf {
        self.root.join("damaged")
    }

    /// Moves a copy in that lies in this directory, under a name of its own. It is not current yet.
    pub(crate) fn adopt_snapshot(&self, snapshot: &Path) -> io::Result<PathBuf> {
        let name = current::next_name(&self.root)?;
        let next = self.root.join(&name);
        let mut current = self.current.lock();
        current.removable.push(name);
        // Before the move: what a crash leaves of the copy goes at the next start.
        current.write(&self.root)?;
        drop(current);
        fs::rename(snapshot, &next)?;
        File::open(&self.root)?.sync_all()?;
        Ok(next)
    }

    /// Makes a database the current one. It is that from the moment the rename is on disk. After an error either may be: then nothing
    /// may be written to the one before.
    pub(crate) fn switch_to(&self, database: &Path) -> io::Result<()> {
        let name = database
            .file_name()
            .and_then(|name| name.to_str())
            .ok_or(io::ErrorKind::InvalidInput)?;
        let mut current = self.current.lock();
        let mut removable = current.removable.clone();
        removable.push(current.database.clone());
        removable.retain(|other| other != name && self.root.join(other).exists());
        let next = CurrentFile { database: name.to_owned(), removable };
        next.write(&self.root)?;
        *current = next;
        Ok(())
    }

    pub(crate) fn discard(&self, dir: &Path) {
        if let Err(error) = fs::remove_dir_all(dir) {
            tracing::warn!(path = %dir.display(), %error, "a copy that is not needed could not be removed; remove it by hand");
        }
    }

    /// Removes what crashes left: copies that were being read, and databases that were replaced or never became current. Any other
    /// database may be the only copy of what it holds.
    fn remove_leftovers(&self) -> io::Result<()> {
        if self.checkpoints().exists() {
            self.discard(&self.checkpoints());
        }
        let current = self.current.lock();
        for name in current::databases(&self.root)? {
            let path = self.root.join(&name);
            if current.removable.contains(&name) {
                self.discard(&path);
            } else if name != current.database {
                tracing::warn!(path = %path.display(), current = current.database,
                    "a database that is not the current one is left as it is: it may be the only copy of what it holds");
            }
        }
        Ok(())
    }
}

/// Refuses a data directory that this process may not use as a whole. What it can't look into seems to be missing.
pub(crate) fn check_permissions(root: &Path, purpose: AccessPurpose) -> Result<(), OpenError> {
    let databases = current::databases(root).unwrap_or_default();
    let files = ["LOCK", "IDENTITY", current::FILE, mark::FILE].map(str::to_owned);
    permissions::check(root, files.into_iter().chain(databases), purpose)
}

/// Refuses a directory that holds something else than a store's data.
fn reject_foreign_directory(root: &Path) -> Result<(), OpenError> {
    let unusable = |reason: String| OpenError::Unusable { path: root.to_owned(), reason };
    if root.join("IDENTITY").exists() {
        return Ok(());
    }
    if root.join(RESTORING).exists() {
        return Err(unusable("a restore into it was not finished; run it again".to_owned()));
    }
    match contains_foreign_files(root) {
        Ok(false) => Ok(()),
        Ok(true) => Err(missing_identity_error(root)),
        Err(error) => Err(unusable(error.to_string())),
    }
}

/// A data directory that no process uses, looked at without a change to anything.
pub(crate) struct DirectoryView {
    pub(crate) identity: String,
    /// The current database; `None` where none was ever opened.
    pub(crate) database: Option<PathBuf>,
    /// Keeps other processes out of the directory.
    pub(crate) _lock: Option<DirectoryLock>,
}

/// The identity of the store in a data directory that no process uses. Nothing is changed.
pub fn identify(root: &Path) -> Result<String, OpenError> {
    inspect(root).map(|view| view.identity)
}

pub(crate) fn inspect(root: &Path) -> Result<DirectoryView, OpenError> {
    let unusable =
        |error: io::Error| OpenError::Unusable { path: root.to_owned(), reason: error.to_string() };
    check_permissions(root, AccessPurpose::Read)?;
    let identity = match fs::read_to_string(root.join("IDENTITY")) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound && root.is_dir() => {
            return Err(missing_identity_error(root));
        }
        Err(error) => return Err(unusable(error)),
    };
    let lock = check_unlocked(root)?;
    let identity = check_identity(root, &identity, None)?;
    let database = current::read(root)?.map(|current| root.join(current.database));
    Ok(DirectoryView { identity, database, _lock: lock })
}

/// Whether the directory exists and holds anything but what an interrupted first start leaves.
pub(crate) fn contains_foreign_files(root: &Path) -> io::Result<bool> {
    match fs::read_dir(root) {
        Ok(files) => {
            let names: Vec<_> =
                files.map(|file| file.map(|file| file.file_name())).collect::<Result<_, _>>()?;
            // A new file system has lost+found.
            Ok(names.iter().any(|name| {
                !["LOCK", "IDENTITY.new", "RESTORING.new", "lost+found"]
                    .iter()
                    .any(|ours| name == ours)
            }))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}
