//! Defines `BackupCollection`, a directory of timestamped backups of one store. It lists complete
//! backups, cleans up interrupted ones, and removes old ones. It does not schedule backups.
//!
//! ```text
//! kvstore-20261222T044546Z-0a35aadf           a complete backup
//! kvstore-20261222T044546Z-0a35aadf.partial   a backup being written or removed, or a leftover
//! ```
//!
//! A name consists of the start time in UTC and the first digits of the store's identity. Entries
//! with other names are never removed, so renaming a backup preserves it.

use std::{
    cmp::Reverse,
    fs::{self, DirBuilder},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use kvstore_types::{Revision, Timestamp, backup::MANIFEST};

use super::{
    directory::{BackupDir, BackupError},
    location::{EnclosingDir, find_enclosing_dir},
    names::{self, PARTIAL, PUBLISHED},
    new_backup::NewBackup,
    removal::remove,
};
use crate::files::dir_entries::quote_names;

#[derive(Debug, Clone)]
pub struct BackupCollection {
    dir: PathBuf,
    identity: String,
}

/// A complete backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatedBackup {
    pub path: PathBuf,
    /// When the backup was started, with a precision of one second.
    pub started_at: Timestamp,
    /// The backup contains every write up to this revision.
    pub revision: Revision,
}

/// A directory whose name is that of one of this store's backups. Its contents are unchecked.
struct ListedDir {
    path: PathBuf,
    started_at: Timestamp,
}

impl BackupCollection {
    #[must_use]
    pub fn new(dir: &Path, identity: &str) -> Self {
        Self { dir: dir.to_owned(), identity: identity.to_owned() }
    }

    /// Returns the complete backups, newest first. They are ordered by revision instead of by time,
    /// because the clock can be set back.
    pub fn complete_backups(&self) -> Result<Vec<DatedBackup>, BackupError> {
        let mut complete_backups = Vec::new();
        for ListedDir { path, started_at } in self.list(PUBLISHED)? {
            // A backup that cannot be opened is not complete. `remove_old` prunes it by its age.
            let Ok(backup) = BackupDir::open(&path) else { continue };
            let manifest = backup.manifest();
            if manifest.identity == self.identity {
                complete_backups.push(DatedBackup {
                    path,
                    started_at,
                    revision: manifest.revision(),
                });
            }
        }

        complete_backups.sort_by_key(|backup| Reverse((backup.revision, backup.started_at)));
        Ok(complete_backups)
    }

    /// Names the scheduled backups of other stores, if there are any. They are never removed,
    /// because another server may share the directory.
    #[must_use]
    pub fn describe_other_stores(&self) -> Option<String> {
        // If the directory is unreadable, the next backup reports the error.
        let names = fs::read_dir(&self.dir).ok()?.flatten().map(|file| file.file_name());
        let others = names.filter(|name| {
            name.to_str().is_some_and(|name| names::is_of_other_store(&self.identity, name))
        });
        let names = quote_names(others.collect())?;

        Some(format!(
            "{} contains backups of another store, or from before a restore: {names}. \
             --backup-keep does not apply to them, so delete them when you no longer need them",
            self.dir.display()
        ))
    }

    /// Removes the leftovers of backups that were interrupted, for example by a crash.
    pub fn remove_leftovers(&self) {
        // If the directory is unreadable, the next backup reports the error.
        for leftover in self.list(PARTIAL).unwrap_or_default() {
            // If a leftover cannot be removed, `remove_old` tries again and returns the error.
            let _ = remove(&leftover.path);
        }
    }

    /// Starts a new backup in a directory with a temporary name.
    ///
    /// # Errors
    /// Fails if the backup directory is missing, is not writable, or is inside a data directory or
    /// another backup. Also fails if `now` is outside the range of calendar dates.
    pub fn begin(&self, now: Timestamp) -> Result<NewBackup, BackupError> {
        self.check_location()?;
        self.remove_leftovers();

        let target = self.unused_path(now)?;

        let partial = target.with_extension(PARTIAL);
        // The backup contains all of the store's data, so only the owner may read it.
        DirBuilder::new()
            .mode(0o700)
            .create(&partial)
            .map_err(|error| self.unusable(&format!("it is not writable: {error}")))?;
        Ok(NewBackup { partial, target })
    }

    /// Removes the oldest backups so that `keep` remain, and returns the number removed. `newest`
    /// is always kept, regardless of its timestamp.
    ///
    /// # Errors
    /// Fails if an old backup or a leftover cannot be removed. The others are still removed.
    pub fn remove_old(&self, keep: usize, newest: &Path) -> Result<usize, BackupError> {
        let mut obsolete = self.surplus_backups(keep, newest)?;
        obsolete.extend(self.list(PARTIAL)?);

        // Attempt every removal before reporting the first failure.
        let results: Vec<_> = obsolete.iter().map(|dir| remove(&dir.path)).collect();
        for result in results {
            result?;
        }
        Ok(obsolete.len())
    }

    /// Returns the backups to remove, which are the complete ones beyond the newest `keep`. A
    /// backup that cannot be opened does not count toward `keep`. It is removed if it is at least
    /// as old as a complete backup that is removed.
    fn surplus_backups(&self, keep: usize, newest: &Path) -> Result<Vec<ListedDir>, BackupError> {
        let mut others = self.complete_backups()?;
        others.retain(|backup| backup.path != newest);

        // `newest` counts toward `keep`.
        let kept_count = keep.saturating_sub(1).min(others.len());
        let (kept, surplus) = others.split_at(kept_count);

        let mut listed = self.list(PUBLISHED)?;
        let Some(cutoff) = surplus.iter().map(|backup| backup.started_at).max() else {
            return Ok(Vec::new());
        };
        listed.retain(|dir| {
            let is_kept = dir.path == newest || kept.iter().any(|backup| backup.path == dir.path);
            dir.started_at <= cutoff && !is_kept
        });
        Ok(listed)
    }

    fn unusable(&self, reason: &str) -> BackupError {
        BackupError::UnusableDirectory { path: self.dir.clone(), reason: reason.to_owned() }
    }

    fn unreadable(&self, error: &io::Error) -> BackupError {
        self.unusable(&format!("it can't be read: {error}"))
    }

    fn check_location(&self) -> Result<(), BackupError> {
        match fs::metadata(&self.dir) {
            Ok(found) if found.is_dir() => {}
            Ok(_) => return Err(self.unusable("it is not a directory")),
            // Do not create the directory. If its disk is not mounted, backups would fill the disk
            // that contains the mount point.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(
                    self.unusable("it does not exist; mount its disk or create the directory")
                );
            }
            Err(error) => return Err(self.unusable(&error.to_string())),
        }

        // Only the ancestors of a path are checked, so pass a path inside the directory.
        match find_enclosing_dir(&self.dir.join(MANIFEST)) {
            None => Ok(()),
            Some(EnclosingDir::DataDir(enclosing_dir)) => Err(self.unusable(&format!(
                "it is inside the data directory {}; choose a different directory, preferably on \
                 another disk",
                enclosing_dir.display()
            ))),
            Some(EnclosingDir::Backup(enclosing_dir)) => Err(self.unusable(&format!(
                "it is inside the backup {}; choose a different directory",
                enclosing_dir.display()
            ))),
        }
    }

    /// Lists this store's backup directories that have the given extension, each with the time from
    /// its name.
    fn list(&self, extension: &str) -> Result<Vec<ListedDir>, BackupError> {
        let mut found = Vec::new();
        for file in fs::read_dir(&self.dir).map_err(|error| self.unreadable(&error))? {
            let file = file.map_err(|error| self.unreadable(&error))?;
            let path = file.path();

            // The directory may also contain other files, and the backups of other stores.
            let stem = path.file_stem().and_then(|stem| stem.to_str());
            let Some(started_at) = stem.and_then(|stem| names::parse(&self.identity, stem)) else {
                continue;
            };

            let has_extension = path.extension().unwrap_or_default() == extension;
            if has_extension && file.file_type().is_ok_and(|kind| kind.is_dir()) {
                found.push(ListedDir { path, started_at });
            }
        }
        Ok(found)
    }

    /// Returns the final path for a backup that starts `now`. If that path exists, the time in its
    /// name is advanced to the next free second.
    fn unused_path(&self, now: Timestamp) -> Result<PathBuf, BackupError> {
        let mut started_at = now;
        loop {
            let name = names::format(&self.identity, started_at).ok_or_else(|| {
                self.unusable(
                    "the current time is not a valid date for a backup name; check the clock",
                )
            })?;
            let path = self.dir.join(name);
            if !path.exists() {
                return Ok(path);
            }
            started_at = started_at.plus_seconds(1);
        }
    }
}

#[cfg(test)]
mod tests;
