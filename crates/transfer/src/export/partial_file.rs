//! The output file of an export in progress. It is stored next to the target file with the suffix
//! `.part`, and is renamed to the target once it is complete and synced. The state file is stored
//! in the same directory.

use std::{
    fs::{self, File, OpenOptions, Permissions},
    io::{self, Seek, SeekFrom},
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow, bail, ensure};
use parking_lot::Mutex;
use rustix::fs::OFlags;

use super::{
    initial_state::{StartMode, initial_state},
    state::{ExportCheckpoint, ExportPlan, ExportState},
};
use crate::resume_file::{ResumeFile, with_suffix};

/// The permission bit that lets a file's owner write to it.
const OWNER_WRITE: u32 = 0o200;

/// A partial export file, which this process keeps locked until the value is dropped.
pub(super) struct PartialFile {
    /// The path that the file receives once the export is complete.
    target_path: PathBuf,
    path: PathBuf,
    state_file: ResumeFile,
    /// The most recently saved state.
    state: Mutex<ExportState>,
    handle: File,
}

/// A partial file that is ready to be written.
pub(super) struct StartedFile {
    pub(super) partial_file: PartialFile,
    /// A handle that is positioned at the end of the data that `checkpoint` covers.
    pub(super) writer: File,
    pub(super) checkpoint: ExportCheckpoint,
}

impl PartialFile {
    /// Creates a partial file or reopens an existing one.
    pub(super) fn start(
        file: &Path,
        mode: StartMode,
        plan: ExportPlan,
    ) -> anyhow::Result<StartedFile> {
        // Resolve symbolic links, so that the link's target is replaced instead of the link.
        let target_path = fs::canonicalize(file).unwrap_or_else(|_| file.to_owned());
        let path = with_suffix(&target_path, ".part");
        let state_file = ResumeFile::next_to(&target_path, ".export-state");
        let state = initial_state(&target_path, &path, &state_file, mode, plan)?;

        let handle = open_locked(&path)?;
        if state.replaces {
            inherit_permissions(&handle, &target_path).with_context(|| cannot_write(&path))?;
        }

        let checkpoint = state.reached.clone();
        let writer = truncate_to_checkpoint(&handle, &path, &checkpoint)?;

        let partial_file = Self { target_path, path, state_file, state: Mutex::new(state), handle };
        if let Err(error) = partial_file.save_checkpoint(&checkpoint) {
            // Keep the files only if they contain the progress of an earlier run.
            let has_progress = checkpoint != ExportCheckpoint::default();
            if !has_progress {
                partial_file.remove();
            }
            return Err(error);
        }

        Ok(StartedFile { partial_file, writer, checkpoint })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the path of the file with the keys of the large collections.
    pub(super) fn deferred_keys_path(&self) -> PathBuf {
        with_suffix(self.state_file.path(), ".keys")
    }

    /// Discards everything that has been written. All handles of the file share its position.
    pub(super) fn clear(&self) -> anyhow::Result<()> {
        truncate_to_checkpoint(&self.handle, &self.path, &ExportCheckpoint::default()).map(drop)
    }

    /// Syncs the partial file, and then saves the checkpoint.
    pub(super) fn save_checkpoint(&self, checkpoint: &ExportCheckpoint) -> anyhow::Result<()> {
        self.handle.sync_data().with_context(|| cannot_write(&self.path))?;

        let mut state = self.state.lock();
        let new = state.advanced_to(checkpoint.clone());
        self.state_file.replace(&new).with_context(|| {
            format!(
                "cannot write {}; free up disk space, or export to another location",
                self.state_file.path().display()
            )
        })?;
        *state = new;
        Ok(())
    }

    /// Truncates any incomplete data so that the export can be resumed. Returns the last checkpoint
    /// that was saved successfully.
    pub(super) fn suspend(&self, checkpoint: &ExportCheckpoint) -> ExportCheckpoint {
        // On a full disk, truncating frees the space that the state file needs. If saving still
        // fails, the previous checkpoint remains valid.
        let _ = self.handle.set_len(checkpoint.file_bytes);
        let _ = self.save_checkpoint(checkpoint);
        self.state.lock().reached.clone()
    }

    /// Deletes the partial file and its state file.
    pub(super) fn remove(&self) {
        let _ = fs::remove_file(&self.path);
        self.remove_state();
    }

    fn remove_state(&self) {
        self.state_file.remove();
        let _ = fs::remove_file(self.deferred_keys_path());
    }

    /// Renames the partial file to the target path. Its content must already be synced.
    pub(super) fn publish(&self) -> anyhow::Result<()> {
        let replaces = self.state.lock().replaces;
        if !replaces && fs::symlink_metadata(&self.target_path).is_ok() {
            bail!(
                "{} was created during the export; the complete export is in {}",
                self.target_path.display(),
                self.path.display()
            );
        }

        if let Ok(old) = fs::metadata(&self.target_path) {
            self.handle
                .set_permissions(old.permissions())
                .with_context(|| cannot_write(&self.path))?;
        }

        fs::rename(&self.path, &self.target_path).map_err(|error| {
            anyhow!(
                "the export is complete but cannot be renamed ({error}); it is in {}",
                self.path.display()
            )
        })?;
        self.remove_state();

        File::open(parent_directory(&self.target_path))
            .and_then(|parent| parent.sync_all())
            .with_context(|| {
                format!("cannot sync the directory that contains {}", self.target_path.display())
            })
    }
}

/// Opens a partial file and locks it against concurrent exports.
fn open_locked(path: &Path) -> anyhow::Result<File> {
    // Do not follow a symbolic link, because it could point to an unrelated file.
    let flags = OFlags::NOFOLLOW.bits().cast_signed();
    let handle = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .custom_flags(flags)
        .open(path)
        .with_context(|| cannot_write(path))?;

    match handle.try_lock() {
        Err(fs::TryLockError::WouldBlock) => bail!(
            "another export is writing to {}; wait for it to finish, or choose another file",
            path.display()
        ),
        // Continue without a lock on file systems that do not support locking.
        Ok(()) | Err(fs::TryLockError::Error(_)) => {}
    }

    // Another export may have finished and renamed the file between the open and the lock.
    let opened = handle.metadata().with_context(|| cannot_write(path))?;
    let found = fs::symlink_metadata(path).with_context(|| cannot_write(path))?;
    ensure!(
        (opened.dev(), opened.ino()) == (found.dev(), found.ino()),
        "another export to this file has just finished; run the command again"
    );
    Ok(handle)
}

/// Copies the old file's permissions so that the new file is not readable by more users than the
/// old one. Adds write permission for the owner, which resuming requires.
fn inherit_permissions(handle: &File, old_path: &Path) -> io::Result<()> {
    let Ok(old) = fs::metadata(old_path) else { return Ok(()) };
    handle.set_permissions(Permissions::from_mode(old.permissions().mode() | OWNER_WRITE))
}

/// Discards the data after `checkpoint`, and returns a handle that continues writing there.
fn truncate_to_checkpoint(
    handle: &File,
    path: &Path,
    checkpoint: &ExportCheckpoint,
) -> anyhow::Result<File> {
    let length = handle.metadata().with_context(|| cannot_write(path))?.len();
    ensure!(
        length >= checkpoint.file_bytes,
        "{} has only {length} bytes, but {} were written earlier; start over with --force instead \
         of --resume",
        path.display(),
        checkpoint.file_bytes
    );

    let mut writer = handle.try_clone().with_context(|| cannot_write(path))?;
    writer.set_len(checkpoint.file_bytes).with_context(|| cannot_write(path))?;
    writer.seek(SeekFrom::Start(checkpoint.file_bytes)).with_context(|| cannot_write(path))?;
    Ok(writer)
}

/// Returns the directory that contains a file. For a bare file name, `Path::parent` returns an
/// empty path, which cannot be opened.
fn parent_directory(file: &Path) -> &Path {
    match file.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

fn cannot_write(path: &Path) -> String {
    format!("cannot write {}", path.display())
}
