//! `BackupCollection`: dated backups of one store, beside each other in a directory: which are
//! whole, what a stop left behind, and which are old enough to go. It does not know when one is
//! due.
//!
//! ```text
//! kvstore-20261222T044546Z-0a35aadf           a backup: when it was begun (UTC), and the first digits of the store's identity
//! kvstore-20261222T044546Z-0a35aadf.partial   one that is being written or removed, or was when the server ended
//! ```
//!
//! Nothing with another name is ever removed, so a backup that is renamed stays.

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

const PARTIAL: &str = "partial";
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
/// Digits of the store's identity in a name.
const STORE_DIGITS: usize = 8;

#[derive(Debug, Clone)]
pub struct BackupCollection {
    dir: PathBuf,
    identity: String,
}

/// A whole backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatedBackup {
    pub path: PathBuf,
    /// When it was begun, to the second.
    pub started_at: Timestamp,
    /// Every write up to this revision is in it.
    pub revision: Revision,
}

impl BackupCollection {
    #[must_use]
    pub fn new(dir: &Path, identity: &str) -> Self {
        Self { dir: dir.to_owned(), identity: identity.to_owned() }
    }

    /// The backups that have all their files, the newest first: by what is in them, since a clock can be set back.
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

    /// Removes what is left of backups that were cut short, as by a kill.
    pub fn remove_leftovers(&self) {
        // An unreadable directory is an error of the next backup.
        for (leftover, _) in self.list(PARTIAL).unwrap_or_default() {
            remove(&leftover);
        }
    }

    /// Begins a backup in a directory that has no name yet.
    ///
    /// # Errors
    /// The directory is missing, can't be written, or is no place for backups.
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
        // It holds everything that the store does: nobody else may read it.
        DirBuilder::new()
            .mode(0o700)
            .create(&partial)
            .map_err(|error| self.unusable(&format!("it can't be written: {error}")))?;
        Ok(NewBackup { partial, target })
    }

    /// Removes the oldest backups, so that this many are left with the newest, which stays whatever a clock says. Says how many are gone.
    pub fn remove_old(&self, keep: usize, newest: &Path) -> Result<usize, BackupError> {
        let complete_backups = self.complete_backups()?;
        let others =
            complete_backups.iter().map(|backup| &*backup.path).filter(|path| *path != newest);
        let kept: Vec<_> = others.take(keep.saturating_sub(1)).chain([newest]).collect();
        let Some(cutoff) = complete_backups
            .iter()
            .filter(|backup| !kept.contains(&&*backup.path))
            .map(|backup| backup.started_at)
            .max()
        else {
            return Ok(0);
        };
        // One that has lost files since goes with those of its time.
        let old = self
            .list("")?
            .into_iter()
            .filter(|(path, started_at)| *started_at <= cutoff && !kept.contains(&&**path));
        Ok(old.filter(|(path, _)| remove(path)).count())
    }

    fn unusable(&self, reason: &str) -> BackupError {
        BackupError::UnusableDirectory { path: self.dir.clone(), reason: reason.to_owned() }
    }

    fn check_location(&self) -> Result<(), BackupError> {
        match fs::metadata(&self.dir) {
            Ok(found) if found.is_dir() => {}
            Ok(_) => return Err(self.unusable("it is not a directory")),
            // It is not made here: where a disk is not mounted, backups would fill the one below.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(self.unusable("it is not there; mount its disk, or make the directory"));
            }
            Err(error) => return Err(self.unusable(&error.to_string())),
        }
        match find_enclosing_dir(&self.dir.join(MANIFEST)) {
            None => Ok(()),
            Some(EnclosingDir::DataDir(enclosing_dir)) => Err(self.unusable(&format!(
                "it lies in the data directory {}; choose a directory elsewhere, best on another disk",
                enclosing_dir.display()
            ))),
            Some(EnclosingDir::Backup(enclosing_dir)) => {
                Err(self.unusable(&format!("it lies in the backup {}; choose a directory elsewhere", enclosing_dir.display())))
            }
        }
    }

    /// The directories with a name of this store's, and the time in it.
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

/// Removes a backup. Its name goes first: what is left of it can't be taken for a whole one.
fn remove(path: &Path) -> bool {
    let partial = path.with_extension(PARTIAL);
    let removed = if partial == path { Ok(()) } else { fs::rename(path, &partial) }
        .and_then(|()| fs::remove_dir_all(&partial));
    if let Err(error) = &removed {
        tracing::warn!(path = %path.display(), %error, "an old backup could not be removed, or one that was cut short");
    }
    removed.is_ok()
}

/// A backup that is being written. It goes with its handle, unless it is finished.
#[derive(Debug)]
pub struct NewBackup {
    partial: PathBuf,
    target: PathBuf,
}

impl NewBackup {
    /// Where it lies until it is finished.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.partial
    }

    /// Writes all that belongs to it. `open` gives the contents of a file. `step` is told the bytes
    /// of each piece, and ends the copy by an error. `min_free_bytes` stay free on the disk, which
    /// may be that of the store.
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
            // Others write to the disk meanwhile.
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
            "its disk has {free} MiB free, and the backup needs {remaining} MiB more; {min_free} MiB stay free"
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, reason))
    }

    /// Gives it its name, and the path of that.
    pub fn finish(self) -> Result<PathBuf, BackupError> {
        publish_backup(&self.partial, &self.target)
            .map_err(|source| BackupError::Write { path: self.target.clone(), source })?;
        Ok(self.target.clone())
    }
}

impl Drop for NewBackup {
    fn drop(&mut self) {
        if self.partial.exists() {
            remove(&self.partial);
        }
    }
}

#[cfg(test)]
mod tests;
