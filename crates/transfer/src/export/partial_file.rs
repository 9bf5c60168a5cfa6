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

use super::state::{ExportCheckpoint, ExportPlan, ExportState};
use crate::resume_file::{ResumeFile, with_suffix};

/// The permission bit that lets a file's owner write to it.
const OWNER_WRITE: u32 = 0o200;

/// How to handle existing files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StartMode {
    /// Fail if the target or a partial file exists.
    New,
    /// Replace the target file.
    Replace,
    /// Continue writing the existing partial file.
    Resume,
}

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

    fn remove_state(&self) {
        self.state_file.remove();
        let _ = fs::remove_file(self.deferred_keys_path());
    }

    /// Syncs the partial file and then saves the checkpoint.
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

/// Returns the directory that contains a file. For a bare file name, `Path::parent` returns an
/// empty path, which cannot be opened.
fn parent_directory(file: &Path) -> &Path {
    file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Checks that `mode` allows the files that exist, and returns the state to start from.
fn initial_state(
    target_path: &Path,
    partial_path: &Path,
    state_file: &ResumeFile,
    mode: StartMode,
    plan: ExportPlan,
) -> anyhow::Result<ExportState> {
    ensure!(!target_path.is_dir(), "{} is a directory; specify a file", target_path.display());
    let target_exists = fs::symlink_metadata(target_path).is_ok();

    // Other programs use the `.part` suffix too, so do not overwrite such a file unless it has a
    // state file. When resuming, `load_state` reports the missing state file instead.
    let has_partial_data = fs::symlink_metadata(partial_path).is_ok_and(|found| found.len() > 0);
    let is_unrelated_file = has_partial_data && !state_file.path().exists();
    ensure!(
        !is_unrelated_file || mode == StartMode::Resume,
        "{} was not created by an export; move it, or export to a file other than {}",
        partial_path.display(),
        target_path.display()
    );

    match mode {
        StartMode::New => {
            ensure!(
                !partial_path.exists(),
                "an earlier export to {} was interrupted, and its output is in {}; continue it \
                 with --resume, start over with --force, or choose another file",
                target_path.display(),
                partial_path.display()
            );
            ensure!(
                !target_exists,
                "{} already exists; replace it with --force, or choose another file",
                target_path.display()
            );
            Ok(ExportState::new(plan))
        }
        StartMode::Replace => Ok(ExportState::replacing(plan)),
        StartMode::Resume => load_state(target_path, partial_path, state_file, plan, target_exists),
    }
}

/// Loads the state of an interrupted export, or returns a new state if there is none.
fn load_state(
    target_path: &Path,
    partial_path: &Path,
    state_file: &ResumeFile,
    plan: ExportPlan,
    target_exists: bool,
) -> anyhow::Result<ExportState> {
    let saved_state = ExportState::load(state_file)?;
    if !partial_path.exists() {
        ensure!(
            !target_exists,
            "{} already exists, and there is no interrupted export to resume; replace it with \
             --force instead of --resume, or choose another file",
            target_path.display()
        );
        return Ok(ExportState::new(plan));
    }

    let Some(state) = saved_state else {
        bail!(
            "the state file {} is missing, so {} cannot be resumed; move that file and start over \
             without --resume",
            state_file.path().display(),
            partial_path.display()
        );
    };

    state.check(&plan)?;
    if target_exists && !state.replaces {
        bail!(
            "{} was created after the export was interrupted; move it, or start over with --force \
             instead of --resume",
            target_path.display()
        );
    }
    Ok(state)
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

fn cannot_write(path: &Path) -> String {
    format!("cannot write {}", path.display())
}
