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

const PARTIAL: &str = "partial";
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

impl BackupCollection {
    #[must_use]
    pub fn new(dir: &Path, identity: &str) -> Self {
        Self { dir: dir.to_owned(), identity: identity.to_owned() }
    }

    /// Returns the complete backups, newest first. They are ordered by revision instead of by time,
    /// because the clock can be set back.
    pub fn complete_backups(&self) -> Result<Vec<DatedBackup>, BackupError> {
        let found = self.list("")?.into_iter().filter_map(|(path, started_at)| {
            let backup = BackupDir::open(&path)
                .ok()
                .filter(|backup| backup.manifest().identity == self.identity)?;
            Some(DatedBackup { path, started_at, revision: backup.manifest().revision() })
        });
        let mut complete_backups: Vec<_> = found.collect();
        complete_backups.sort_by_key(|backup| Reverse((backup.revision, backup.started_at)));
        Ok(complete_backups)
    }

    /// Names the scheduled backups of other stores, if there are any. They are never removed,
    /// because another server may share the directory.
    #[must_use]
    pub fn describe_other_stores(&self) -> Option<String> {
        let is_other = |name: &str| {
            let store = name.rsplit('-').next().unwrap_or_default();
            !store.starts_with(self.identity_prefix())
                && Self::new(&self.dir, store).parse(name.trim_end_matches(".partial")).is_some()
        };
        let names = fs::read_dir(&self.dir).ok()?.flatten().map(|file| file.file_name());
        let names =
            quote_names(names.filter(|name| name.to_str().is_some_and(is_other)).collect())?;
        Some(format!(
            "{} contains backups of another store, or from before a restore: {names}. \
             --backup-keep does not apply to them, so delete them when you no longer need them",
            self.dir.display()
        ))
    }

    /// Removes the leftovers of backups that were interrupted, for example by a crash.
    pub fn remove_leftovers(&self) {
        // If the directory is unreadable, the next backup reports the error.
        for (leftover, _) in self.list(PARTIAL).unwrap_or_default() {
            // `remove_old` reports a leftover that stays.
            let _ = remove(&leftover);
        }
    }

    /// Starts a new backup in a directory with a temporary name.
    ///
    /// # Errors
    /// Fails if the backup directory is missing, is not writable, or is inside a data directory or
    /// another backup.
    pub fn begin(&self, now: Timestamp) -> Result<NewBackup, BackupError> {
        self.check_location()?;
        self.remove_leftovers();
        let mut started_at = now;
        let mut target = self.dir.join(self.name(started_at));
        while target.exists() {
            started_at = started_at.plus_seconds(1);
            target = self.dir.join(self.name(started_at));
        }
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
    /// Fails if an old backup or a leftover stays. The others are still removed.
    pub fn remove_old(&self, keep: usize, newest: &Path) -> Result<usize, BackupError> {
        let complete_backups = self.complete_backups()?;
        let others =
            complete_backups.iter().map(|backup| &*backup.path).filter(|path| *path != newest);
        let kept: Vec<_> = others.take(keep.saturating_sub(1)).chain([newest]).collect();
        let cutoff = complete_backups
            .iter()
            .filter(|backup| !kept.contains(&&*backup.path))
            .map(|backup| backup.started_at)
            .max();
        // List the directory again to include incomplete backups. They do not count toward `keep`,
        // but are removed if they started at or before the cutoff.
        let old = self
            .list("")?
            .into_iter()
            .filter(|(path, started_at)| Some(*started_at) <= cutoff && !kept.contains(&&**path));
        let results: Vec<_> =
            old.chain(self.list(PARTIAL)?).map(|(path, _)| remove(&path)).collect();
        results.into_iter().try_fold(0, |count, result| result.map(|()| count + 1))
    }

    fn unusable(&self, reason: &str) -> BackupError {
        BackupError::UnusableDirectory { path: self.dir.clone(), reason: reason.to_owned() }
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
    fn list(&self, extension: &str) -> Result<Vec<(PathBuf, Timestamp)>, BackupError> {
        let failed = |error: io::Error| self.unusable(&format!("it can't be read: {error}"));
        let mut found = Vec::new();
        for file in fs::read_dir(&self.dir).map_err(failed)? {
            let file = file.map_err(failed)?;
            let path = file.path();
            let started_at = path.file_stem().and_then(|name| self.parse(name.to_str()?));
            let is_ours = path.extension().unwrap_or_default() == extension
                && file.file_type().is_ok_and(|kind| kind.is_dir());
            found.extend(started_at.filter(|_| is_ours).map(|started_at| (path, started_at)));
        }
        Ok(found)
    }

    fn name(&self, started_at: Timestamp) -> String {
        let time = jiff::Timestamp::from_second(started_at.whole_seconds()).unwrap_or_default();
        format!(
            "kvstore-{}-{}",
            Offset::UTC.to_datetime(time).strftime(TIME_FORMAT),
            self.identity_prefix()
        )
    }

    fn parse(&self, name: &str) -> Option<Timestamp> {
        let time = name
            .strip_prefix("kvstore-")?
            .strip_suffix(self.identity_prefix())?
            .strip_suffix('-')?;
        let time = Offset::UTC.to_timestamp(DateTime::strptime(TIME_FORMAT, time).ok()?).ok()?;
        Some(Timestamp::from_micros(time.as_microsecond()))
    }

    fn identity_prefix(&self) -> &str {
        self.identity.get(..STORE_DIGITS).unwrap_or(&self.identity)
    }
}

/// Removes a backup. It is renamed first, so that a partially removed backup cannot be mistaken for
/// a complete one.
fn remove(path: &Path) -> Result<(), BackupError> {
    let partial = path.with_extension(PARTIAL);
    let removed = if partial == path { Ok(()) } else { fs::rename(path, &partial) }
        .and_then(|()| fs::remove_dir_all(&partial));
    if let Err(error) = &removed {
        tracing::warn!(path = %path.display(), %error, "failed to remove an old or incomplete \
            backup; delete it manually");
    }
    removed.map_err(|source| BackupError::Remove { path: path.to_owned(), source })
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
        let mib = |bytes: u64| bytes.div_ceil(1 << 20);
        let (free, remaining, min_free) = (mib(free), mib(remaining), mib(min_free_bytes));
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

#[cfg(test)]
mod tests;
