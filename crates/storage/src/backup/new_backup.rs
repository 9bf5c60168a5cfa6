//! Defines `NewBackup`, a backup that `BackupCollection::begin` has started under a temporary name.

use std::{
    io::{self, Read},
    path::{Path, PathBuf},
};

use kvstore_types::backup::{BackupFile, Manifest};
use rustix::fs::statvfs;

use super::{
    directory::BackupError,
    removal::remove,
    writer::{publish_backup, write_entries},
};

/// A backup that is being written. It is deleted on drop unless it has been finished.
#[derive(Debug)]
pub struct NewBackup {
    pub(super) partial: PathBuf,
    pub(super) target: PathBuf,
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
