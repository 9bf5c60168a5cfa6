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
    io::{self, Read},
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use jiff::{civil::DateTime, tz::Offset};
use kvstore_types::{
    Revision, Timestamp,
    backup::{BackupFile, MANIFEST, Manifest},
};
use rustix::fs::statvfs;

use super::{
    directory::{BackupDir, BackupError},
    location::{EnclosingDir, find_enclosing_dir},
    writer::{publish_backup, write_entries},
};
use crate::dir_entries::quote_names;

/// The extension of a backup that is being written or removed.
const PARTIAL: &str = "partial";
/// A backup that has been published under its final name has no extension.
const PUBLISHED: &str = "";
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
/// The number of digits of the store's identity in a backup name.
const STORE_DIGITS: usize = 8;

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
        let others =
            names.filter(|name| name.to_str().is_some_and(|name| self.is_of_other_store(name)));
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
        let complete_backups = self.complete_backups()?;
        let others =
            complete_backups.iter().map(|backup| &*backup.path).filter(|path| *path != newest);
        // `newest` counts toward `keep`.
        let others_to_keep = keep.saturating_sub(1);
        let kept: Vec<_> = others.take(others_to_keep).chain([newest]).collect();

        // The cutoff is the start time of the newest complete backup that is not kept.
        let surplus =
            complete_backups.iter().filter(|backup| !kept.contains(&backup.path.as_path()));
        let cutoff = surplus.map(|backup| backup.started_at).max();

        // List the directory again to include incomplete backups. They do not count toward `keep`,
        // but are removed if they started at or before the cutoff.
        let mut obsolete = self.list(PUBLISHED)?;
        obsolete.retain(|dir| {
            let is_old = cutoff.is_some_and(|cutoff| dir.started_at <= cutoff);
            is_old && !kept.contains(&dir.path.as_path())
        });
        obsolete.extend(self.list(PARTIAL)?);

        // Attempt every removal before reporting the first failure.
        let results: Vec<_> = obsolete.iter().map(|dir| remove(&dir.path)).collect();
        for result in results {
            result?;
        }
        Ok(obsolete.len())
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
            let Some(started_at) = stem.and_then(|stem| self.parse(stem)) else { continue };

            let has_extension = path.extension().unwrap_or_default() == extension;
            if has_extension && file.file_type().is_ok_and(|kind| kind.is_dir()) {
                found.push(ListedDir { path, started_at });
            }
        }
        Ok(found)
    }

    /// Returns whether `name` is the name of a backup, but not of one of this store.
    fn is_of_other_store(&self, name: &str) -> bool {
        let Some((_, name_identity)) = name.rsplit_once('-') else { return false };
        if name_identity.starts_with(self.identity_prefix()) {
            return false;
        }

        // Parse the name as the store that it refers to would.
        let other_collection = Self::new(&self.dir, name_identity);
        other_collection.parse(name.trim_end_matches(".partial")).is_some()
    }

    /// Returns the final path for a backup that starts `now`. If that path exists, the time in its
    /// name is advanced to the next free second.
    fn unused_path(&self, now: Timestamp) -> Result<PathBuf, BackupError> {
        let mut started_at = now;
        loop {
            let path = self.dir.join(self.name(started_at)?);
            if !path.exists() {
                return Ok(path);
            }
            started_at = started_at.plus_seconds(1);
        }
    }

    fn name(&self, started_at: Timestamp) -> Result<String, BackupError> {
        let time = jiff::Timestamp::from_second(started_at.whole_seconds()).map_err(|_| {
            self.unusable("the current time is not a valid date for a backup name; check the clock")
        })?;

        let time = Offset::UTC.to_datetime(time).strftime(TIME_FORMAT);
        Ok(format!("kvstore-{time}-{}", self.identity_prefix()))
    }

    /// Returns the start time in the name of one of this store's backups, or `None` for any other
    /// name.
    fn parse(&self, name: &str) -> Option<Timestamp> {
        let time = name
            .strip_prefix("kvstore-")?
            .strip_suffix(self.identity_prefix())?
            .strip_suffix('-')?;
        let time = Offset::UTC.to_timestamp(DateTime::strptime(TIME_FORMAT, time).ok()?).ok()?;
        Some(Timestamp::from_micros(time.as_microsecond()))
    }

    /// Returns the digits that identify the store in a name. A shorter identity is used whole.
    fn identity_prefix(&self) -> &str {
        self.identity.get(..STORE_DIGITS).unwrap_or(&self.identity)
    }
}

/// Removes a backup, and logs a failure.
fn remove(path: &Path) -> Result<(), BackupError> {
    if let Err(error) = rename_and_remove(path) {
        tracing::warn!(path = %path.display(), %error, "failed to remove an old or incomplete \
            backup; delete it manually");
        return Err(BackupError::Remove { path: path.to_owned(), source: error });
    }
    Ok(())
}

/// The backup is renamed first, so that a partially removed backup cannot be mistaken for a
/// complete one.
fn rename_and_remove(path: &Path) -> io::Result<()> {
    let partial = path.with_extension(PARTIAL);
    if partial != path {
        fs::rename(path, &partial)?;
    }
    fs::remove_dir_all(&partial)
}

/// A backup that is being written. It is deleted on drop unless it has been finished.
#[derive(Debug)]
pub struct NewBackup {
    partial: PathBuf,
    target: PathBuf,
}

impl NewBackup {
    /// Returns the temporary path that the backup has until it is finished.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.partial
    }

    /// Writes the manifest, the data files and the checksum file. `open` returns the contents of a
    /// data file. `on_chunk` is called with the size of each chunk and can abort the backup by
    /// returning an error. At least `min_free_bytes` are left free, because the store may use the
    /// same disk.
    pub fn write<R: Read>(
        &self,
        manifest: &Manifest,
        min_free_bytes: u64,
        open: impl Fn(&BackupFile) -> io::Result<R>,
        on_chunk: &mut dyn FnMut(u64) -> io::Result<()>,
    ) -> Result<(), BackupError> {
        let mut remaining = manifest.bytes();
        self.check_free_space(remaining, min_free_bytes)
            .map_err(|source| BackupError::Write { path: self.partial.clone(), source })?;

        write_entries(&self.partial, manifest, open, &mut |written| {
            remaining = remaining.saturating_sub(written);
            // Check again after each chunk, because other processes also write to the disk.
            self.check_free_space(remaining, min_free_bytes)?;
            on_chunk(written)
        })
    }

    fn check_free_space(&self, remaining: u64, min_free_bytes: u64) -> io::Result<()> {
        let disk = statvfs(&self.partial)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        if free >= remaining.saturating_add(min_free_bytes) {
            return Ok(());
        }

        let free = mib_rounded_up(free);
        let remaining = mib_rounded_up(remaining);
        let min_free = mib_rounded_up(min_free_bytes);
        let reason = format!(
            "its disk has {free} MiB free, but the backup needs another {remaining} MiB and \
             {min_free} MiB must stay free"
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, reason))
    }

    /// Renames the backup to its final name and returns its path.
    pub fn finish(self) -> Result<PathBuf, BackupError> {
        publish_backup(&self.partial, &self.target)
            .map_err(|source| BackupError::Write { path: self.target.clone(), source })?;
        Ok(self.target.clone())
    }
}

impl Drop for NewBackup {
    fn drop(&mut self) {
        if self.partial.exists() {
            let _ = remove(&self.partial);
        }
    }
}

const fn mib_rounded_up(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20)
}

#[cfg(test)]
mod tests;
