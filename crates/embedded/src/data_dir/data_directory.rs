//! Opens a data directory and tracks its owner, format, lock and current database. The directory
//! has this layout:
//!
//! ```text
//! LOCK          locked by the process that uses the directory
//! IDENTITY      the data format, a random ID and, after a restore, the source store
//! CURRENT       names the current database once it has been opened (`current.rs`)
//! db-000001/    the storage engine's files, with the write-ahead log in `wal/`
//! MARK          the high-water mark of acknowledged writes (`log/wal/mark.rs`)
//! ACCEPT_LOSS   allows one startup to proceed although acknowledged writes are missing
//! ARCHIVE       the archive location and the last archived record
//! damaged/      tails cut from a corrupt log, and the Raft log from before `cluster recover`
//! raft/         the Raft log of a cluster node
//! LOG_ENDS      the last known log position of each member, used to detect a diverged node
//!               (`crates/cluster/src/membership/divergence/mod.rs`)
//! EXCLUDED      records why this node is excluded from its cluster after a divergence
//! RESERVE       disk space reserved for startup; RESERVED_INODES/ reserves inodes
//! checkpoints/  checkpoints that are being read; leftovers are deleted at startup
//! RESTORING     marks a restore that is in progress or was interrupted
//! .gitignore    hides the directory from Git
//! ```
//!
//! A cluster node replaces its database with a snapshot in two steps. `adopt_snapshot` gives the
//! snapshot a new `db-*` name, and `switch_to` makes it current. Each step lists the database that
//! is not in use as removable in `CURRENT`, so the next startup cleans up after a crash.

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
    format::{DirectoryOwner, is_format_1, raise_format},
    gitignore,
    identity::{
        bootstrap_identity, check_identity, foreign_files, missing_identity_error, new_identity,
    },
    lineage::{Lineage, bootstrap_record, restored_at},
    lock::{DirectoryLock, check_unlocked, lock},
    open_errors::unusable,
};
use crate::{
    disk::{
        reserve,
        small_files::{remove_if_exists, write_atomically},
    },
    log::wal::{RecordId, mark},
};

/// The marker file of an unfinished restore.
pub(crate) const RESTORING: &str = "RESTORING";

/// The Raft term of the bootstrap record, which is the last record that a standalone store wrote
/// before a cluster was created from its data.
const BOOTSTRAP_TERM: u64 = 1;

/// A data directory that this process has locked.
pub struct DataDirectory {
    root: PathBuf,
    /// Whether a standalone node or a cluster orders the writes to this directory.
    owner: DirectoryOwner,
    identity: String,
    /// The last revision of the backup that the directory was restored from.
    restored_at: Option<Revision>,
    /// See [`bootstrap_record`].
    bootstrap_record: Option<RecordId>,
    /// The earlier stores that this data descends from, whose archive this store may continue.
    /// Its `origins` are the names under which those stores were archived.
    lineage: Lineage,
    current: Mutex<CurrentFile>,
    is_new: bool,
    had_format_1: bool,
    /// `None` during a restore, which holds the lock itself.
    lock: Option<DirectoryLock>,
}

impl DataDirectory {
    pub(crate) fn open(root: &Path, owner: DirectoryOwner) -> Result<Self, OpenError> {
        check_permissions(root, AccessPurpose::Serve)?;
        // Check before creating anything, so that an unrelated directory is left untouched.
        reject_foreign_directory(root)?;

        create_private_dir(root).map_err(|error| unusable(root, error))?;
        let lock = lock(root)?;
        // Check again, because a restore may have started before the lock was acquired.
        reject_foreign_directory(root)?;

        let was_used = root.join("IDENTITY").exists();
        if !was_used {
            create_identity_file(root, owner).map_err(|error| unusable(root, error))?;
            gitignore::create(root);
        }

        // A restore that was interrupted after writing its last file leaves this marker behind.
        // Remove it, or a later restore would assume that it may overwrite the directory.
        remove_if_exists(&root.join(RESTORING)).map_err(|error| unusable(root, error))?;

        let text =
            fs::read_to_string(root.join("IDENTITY")).map_err(|error| unusable(root, error))?;
        let identity = check_identity(root, &text, Some(owner))?;

        let current_file = current::read(root)?;
        let is_new = current_file.is_none();
        let current = current_file.unwrap_or_else(CurrentFile::first);
        if was_used && is_new && owner == DirectoryOwner::Standalone {
            check_database_not_lost(root, &root.join(&current.database))?;
        }

        remove_world_access(root);
        Ok(Self {
            root: root.to_owned(),
            owner,
            identity,
            restored_at: restored_at(&text),
            bootstrap_record: bootstrap_record(&text),
            lineage: Lineage::parse(&text),
            current: Mutex::new(current),
            is_new,
            had_format_1: is_format_1(&text),
            lock: Some(lock),
        })
    }

    /// Returns a handle to a directory that is being restored. The restore needs the handle to open
    /// the storage engine before the directory has an identity file.
    pub(crate) fn restoring(root: &Path, identity: &str) -> Self {
        Self {
            root: root.to_owned(),
            owner: DirectoryOwner::Standalone,
            identity: identity.to_owned(),
            restored_at: None,
            bootstrap_record: None,
            lineage: Lineage::default(),
            current: Mutex::new(CurrentFile::first()),
            is_new: false,
            had_format_1: false,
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

    /// Returns whether no database has ever been opened here. An interrupted first startup may
    /// still have left files.
    pub const fn is_new(&self) -> bool {
        self.is_new
    }

    /// Returns whether the directory had format 1 when it was opened.
    pub(crate) const fn had_format_1(&self) -> bool {
        self.had_format_1
    }

    pub(crate) fn current(&self) -> PathBuf {
        self.root.join(&self.current.lock().database)
    }

    /// Records that the current database has been opened, after which a missing database is an
    /// error at startup. Also raises the format number, and deletes leftover databases and
    /// checkpoints.
    pub(crate) fn mark_opened(&self) -> io::Result<()> {
        if self.is_new {
            self.current.lock().write(&self.root)?;
        }
        raise_format(&self.root, self.owner)?;
        self.remove_leftovers()
    }

    pub(crate) fn identity(&self) -> &str {
        &self.identity
    }

    /// Returns the last revision of the backup that the data was restored from, if any.
    pub(crate) const fn restored_at(&self) -> Option<Revision> {
        self.restored_at
    }

    pub(crate) const fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// Returns the last record that the data contained when a cluster was bootstrapped from it.
    pub(crate) const fn bootstrap_record(&self) -> Option<RecordId> {
        self.bootstrap_record
    }

    /// Returns whether a cluster was bootstrapped from this data at exactly `record`.
    pub(crate) fn is_bootstrap_record(&self, record: RecordId) -> bool {
        self.bootstrap_record == Some(record)
    }

    /// Returns the ID that `record` has in the Raft log. The [incarnation](crate::log::wal) of such
    /// an ID is a Raft term. The bootstrap record was written before the cluster existed, so it
    /// gets `BOOTSTRAP_TERM`.
    pub(crate) fn to_raft_id(&self, record: RecordId) -> RecordId {
        if self.is_bootstrap_record(record) {
            RecordId { incarnation: BOOTSTRAP_TERM, ..record }
        } else {
            record
        }
    }

    /// Prepares the directory to bootstrap a cluster from its data, with `id` as the ID in its new
    /// identity file. `origin` is the name under which the store has been archived so far, and
    /// `end` is the store's last record. The change takes effect when the new identity file is
    /// durable.
    pub(crate) fn bootstrap_cluster(
        &self,
        id: &str,
        origin: &str,
        end: RecordId,
    ) -> io::Result<()> {
        let mut lineage = self.lineage.clone();
        lineage.origins.push(origin.to_owned());

        let text = bootstrap_identity(id, end) + &lineage.lines();
        write_atomically(&self.root.join("IDENTITY"), &text)
    }

    /// Returns the directory for temporary checkpoints.
    pub(crate) fn checkpoints(&self) -> PathBuf {
        self.root.join("checkpoints")
    }

    /// Returns the directory in which corrupt log tails are quarantined.
    pub(crate) fn quarantine_dir(&self) -> PathBuf {
        self.root.join("damaged")
    }

    /// Renames a snapshot inside the data directory to a new database name. The database does not
    /// become current yet.
    pub(crate) fn adopt_snapshot(&self, snapshot: &Path) -> io::Result<PathBuf> {
        let name = current::next_name(&self.root)?;
        let next = self.root.join(&name);

        // Mark the database as removable before the rename, so that the next startup cleans up
        // after a crash.
        let mut current = self.current.lock();
        current.removable.push(name);
        current.write(&self.root)?;
        drop(current);

        fs::rename(snapshot, &next)?;
        File::open(&self.root)?.sync_all()?;
        Ok(next)
    }

    /// Makes `database` the current database. The switch takes effect when the new `CURRENT` file
    /// is durable. After an error, either database may be current, so the caller must not write to
    /// the previous one.
    pub(crate) fn switch_to(&self, database: &Path) -> io::Result<()> {
        let name = database
            .file_name()
            .and_then(|name| name.to_str())
            .ok_or(io::ErrorKind::InvalidInput)?;

        let mut current = self.current.lock();
        let mut removable = current.removable.clone();
        removable.push(current.database.clone());
        // The new database has been listed as removable since `adopt_snapshot`, and must not be
        // deleted now. Databases that are already gone no longer need to be listed.
        removable.retain(|other| other != name && self.root.join(other).exists());

        let next = CurrentFile { database: name.to_owned(), removable };
        next.write(&self.root)?;
        *current = next;
        Ok(())
    }

    pub(crate) fn discard(&self, dir: &Path) {
        if let Err(error) = fs::remove_dir_all(dir) {
            tracing::warn!(path = %dir.display(), %error, "could not delete an unused database or \
                checkpoint; delete it manually");
        }
    }

    /// Deletes what crashes left behind: checkpoints, replaced databases, and databases that never
    /// became current. Any other database is kept because it may hold the only copy of its data.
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
                    "keeping a database that is not the current one, because it may hold the only \
                     copy of its data; delete it only if you are sure that it is not needed");
            }
        }
        Ok(())
    }
}

/// Fails if this process lacks permission for any part of the data directory. Without this check,
/// inaccessible files would appear to be missing.
pub(crate) fn check_permissions(root: &Path, purpose: AccessPurpose) -> Result<(), OpenError> {
    // If the directory cannot be listed, the check below still covers the directory itself.
    let databases = current::databases(root).unwrap_or_default();
    let files = ["LOCK", "IDENTITY", current::FILE, mark::FILE].map(str::to_owned);
    permissions::check(root, files.into_iter().chain(databases), purpose)
}

/// Returns whether the directory has certainly held a store, because it has files that are only
/// created after a startup has succeeded, or because its data came from another store.
#[must_use]
pub fn has_served(root: &Path) -> bool {
    let identity = fs::read_to_string(root.join("IDENTITY")).unwrap_or_default();
    let has_origin = !Lineage::parse(&identity).origins.is_empty();
    has_origin || root.join(reserve::FILE).exists() || root.join(reserve::INODES).exists()
}

fn must_have_database(root: &Path) -> bool {
    has_served(root) || root.join(mark::FILE).exists()
}

/// Fails if a directory without `CURRENT` has lost its database, unless the operator accepts that.
fn check_database_not_lost(root: &Path, database: &Path) -> Result<(), OpenError> {
    if database.exists() || mark::accepts_loss(root) {
        return Ok(());
    }
    if must_have_database(root) {
        let detail = format!("the database {} is missing", database.display());
        return Err(mark::incomplete_directory_error(root, &detail));
    }

    tracing::warn!(
        path = %root.display(),
        "this data directory has an identity but no database, as an interrupted first startup \
         leaves it, so the store is starting empty. If it held data, stop the server and restore \
         a backup"
    );
    Ok(())
}

fn create_identity_file(root: &Path, owner: DirectoryOwner) -> io::Result<()> {
    let identity = new_identity(owner)?;
    write_atomically(&root.join("IDENTITY"), &identity.text)
}

/// Fails if the directory contains unrelated files or an unfinished restore.
fn reject_foreign_directory(root: &Path) -> Result<(), OpenError> {
    if root.join("IDENTITY").exists() {
        return Ok(());
    }
    if root.join(RESTORING).exists() {
        let reason = "a restore into this directory did not finish; run the restore again";
        return Err(unusable(root, reason));
    }

    match foreign_files(root) {
        Ok(None) => Ok(()),
        Ok(Some(_)) => Err(missing_identity_error(root)),
        Err(error) => Err(unusable(root, error)),
    }
}

/// A read-only view of a data directory that no process is using.
pub(crate) struct DirectoryView {
    pub(crate) identity: String,
    /// The current database, or `None` if none has ever been opened.
    pub(crate) database: Option<PathBuf>,
    pub(crate) is_cluster_node: bool,
    /// See [`bootstrap_record`].
    pub(crate) bootstrap_record: Option<RecordId>,
    /// Keeps other processes out of the directory.
    pub(crate) _lock: Option<DirectoryLock>,
}

/// Returns the identity of the store in a data directory that no process is using, without
/// modifying the directory.
pub fn identify(root: &Path) -> Result<String, OpenError> {
    inspect(root).map(|view| view.identity)
}

pub(crate) fn inspect(root: &Path) -> Result<DirectoryView, OpenError> {
    check_permissions(root, AccessPurpose::Read)?;

    let text = match fs::read_to_string(root.join("IDENTITY")) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound && root.is_dir() => {
            return Err(missing_identity_error(root));
        }
        Err(error) => return Err(unusable(root, error)),
    };

    let lock = check_unlocked(root)?;
    let identity = check_identity(root, &text, None)?;

    // A store that has lost only `CURRENT` is still served from its first database.
    let current =
        current::read(root)?.or_else(|| must_have_database(root).then(CurrentFile::first));
    let database = current.map(|current| root.join(current.database));
    Ok(DirectoryView {
        identity,
        database,
        is_cluster_node: check_identity(root, &text, Some(DirectoryOwner::Cluster)).is_ok(),
        bootstrap_record: bootstrap_record(&text),
        _lock: lock,
    })
}
