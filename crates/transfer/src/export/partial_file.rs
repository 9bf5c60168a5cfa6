//! `PartialFile`: the file of an export that is not whole yet. It lies beside the one asked for,
//! under that name with `.part`, and gets the name once all of it is on disk; the state of it lies
//! there too.

use std::{
    fs::{self, File, OpenOptions, Permissions},
    io::{Seek, SeekFrom},
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use anyhow::{Context, anyhow, bail, ensure};
use parking_lot::Mutex;
use rustix::fs::OFlags;

use super::state::{ExportCheckpoint, ExportPlan, ExportState};
use crate::resume_file::{ResumeFile, with_suffix};

/// What to do with what is there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StartMode {
    /// Leave it: it is somebody's.
    New,
    /// Put the export in its place.
    Replace,
    /// Go on with the part.
    Resume,
}

/// A part, which is this process's alone as long as it lives.
pub(super) struct PartialFile {
    /// What it becomes.
    file: PathBuf,
    path: PathBuf,
    state_file: ResumeFile,
    /// As it was kept last.
    state: Mutex<ExportState>,
    handle: File,
}

impl PartialFile {
    /// Makes a part, or goes on with the one that is there. Gives the file to write to, and how far it is.
    pub(super) fn start(
        file: &Path,
        start: StartMode,
        plan: ExportPlan,
    ) -> anyhow::Result<(Self, File, ExportCheckpoint)> {
        // A link stays: what it leads to is what gets replaced.
        let file = fs::canonicalize(file).unwrap_or_else(|_| file.to_owned());
        let (path, state_file) =
            (with_suffix(&file, ".part"), ResumeFile::next_to(&file, ".export-state"));
        ensure!(!file.is_dir(), "{} is a directory; name a file in it", file.display());
        let target_exists = fs::symlink_metadata(&file).is_ok();
        // Other programs name files so too.
        let is_unrelated_file = fs::symlink_metadata(&path).is_ok_and(|found| found.len() > 0)
            && !state_file.path().exists();
        ensure!(
            !is_unrelated_file || start == StartMode::Resume,
            "{} is no part of an export; move it away, or name another file than {}",
            path.display(),
            file.display()
        );
        let state = match start {
            StartMode::New => {
                ensure!(
                    !path.exists(),
                    "an export to {} broke off, and {} holds what came; go on with it with --resume, begin again with --force, or name another",
                    file.display(),
                    path.display()
                );
                ensure!(
                    !target_exists,
                    "{} is there already; replace it with --force, or name another",
                    file.display()
                );
                ExportState::new(plan, false)
            }
            StartMode::Replace => ExportState::new(plan, true),
            StartMode::Resume => Self::load_state(&file, &path, &state_file, plan, target_exists)?,
        };
        let handle = open(&path)?;
        let write_error = || format!("can't write {}", path.display());
        if state.replaces
            && let Ok(old) = fs::metadata(&file)
        {
            // Whoever may not read the old file may not read the new one either. Going on with it takes the right to write.
            handle
                .set_permissions(Permissions::from_mode(old.permissions().mode() | 0o200))
                .with_context(write_error)?;
        }
        let (checkpoint, length) =
            (state.reached.clone(), handle.metadata().with_context(write_error)?.len());
        ensure!(
            length >= checkpoint.file_bytes,
            "{} has {length} bytes, fewer than {} that were written; begin again with --force in place of --resume",
            path.display(),
            checkpoint.file_bytes
        );
        let mut writer = handle.try_clone().with_context(write_error)?;
        writer
            .set_len(checkpoint.file_bytes)
            .and_then(|()| writer.seek(SeekFrom::Start(checkpoint.file_bytes)))
            .with_context(write_error)?;
        let partial_file = Self { file, path, state_file, state: Mutex::new(state), handle };
        if let Err(error) = partial_file.save_checkpoint(&checkpoint) {
            if checkpoint == ExportCheckpoint::default() {
                partial_file.remove();
            }
            return Err(error);
        }
        Ok((partial_file, writer, checkpoint))
    }

    /// The state that an export left which broke off; a new one where there was none.
    fn load_state(
        file: &Path,
        path: &Path,
        state_file: &ResumeFile,
        plan: ExportPlan,
        target_exists: bool,
    ) -> anyhow::Result<ExportState> {
        let state = ExportState::load(state_file)?.filter(|_| path.exists());
        let Some(state) = state else {
            ensure!(
                !path.exists(),
                "there is no {} that says what {} is of; move it away, and begin again without --resume",
                state_file.path().display(),
                path.display()
            );
            ensure!(
                !target_exists,
                "no export to {} broke off, and it is there; replace it with --force in place of --resume, or name another",
                file.display()
            );
            return Ok(ExportState::new(plan, false));
        };
        state.check(&plan)?;
        if target_exists && !state.replaces {
            bail!(
                "{} came after the export to it had broken off; move it away, or begin again with --force in place of --resume",
                file.display()
            );
        }
        Ok(state)
    }

    /// Where it lies.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Brings what was reached to the disk, and then the note of it.
    pub(super) fn save_checkpoint(&self, checkpoint: &ExportCheckpoint) -> anyhow::Result<()> {
        self.handle.sync_data().with_context(|| format!("can't write {}", self.path.display()))?;
        let mut state = self.state.lock();
        let mut new = state.clone();
        new.reached = checkpoint.clone();
        self.state_file.replace(&new).with_context(|| {
            format!(
                "can't write {}; make room, or export to another place",
                self.state_file.path().display()
            )
        })?;
        *state = new;
        Ok(())
    }

    /// Cuts off what is not whole, so that it can be gone on with. Gives how far it is.
    pub(super) fn suspend(&self, checkpoint: &ExportCheckpoint) -> ExportCheckpoint {
        // On a full disk this makes the room that the note takes. Where nothing goes any more, what was noted last still holds.
        let _ = self.handle.set_len(checkpoint.file_bytes);
        let _ = self.save_checkpoint(checkpoint);
        self.state.lock().reached.clone()
    }

    /// Nothing is in it that would be worth going on with.
    pub(super) fn remove(&self) {
        let _ = fs::remove_file(&self.path);
        self.state_file.remove();
    }

    /// Gives it its name. It is on disk already.
    pub(super) fn publish(&self) -> anyhow::Result<()> {
        let replaces = self.state.lock().replaces;
        if !replaces && fs::symlink_metadata(&self.file).is_ok() {
            bail!(
                "{} came while it was exported; the whole export is in {}",
                self.file.display(),
                self.path.display()
            );
        }
        if let Ok(old) = fs::metadata(&self.file) {
            self.handle
                .set_permissions(old.permissions())
                .with_context(|| format!("can't write {}", self.path.display()))?;
        }
        let parent = self
            .file
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty())
            .unwrap_or(Path::new("."));
        fs::rename(&self.path, &self.file).map_err(|error| {
            anyhow!(
                "the export is whole, and can't get its name ({error}); it is in {}",
                self.path.display()
            )
        })?;
        self.state_file.remove();
        File::open(parent)
            .and_then(|parent| parent.sync_all())
            .with_context(|| format!("can't bring the name {} to the disk", self.file.display()))
    }
}

/// Opens a part, and sees to it that nobody else writes to it.
fn open(path: &Path) -> anyhow::Result<File> {
    let write_error = || format!("can't write {}", path.display());
    // A link would lead to what is not an export's.
    let flags = OFlags::NOFOLLOW.bits().cast_signed();
    let handle = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .custom_flags(flags)
        .open(path)
        .with_context(write_error)?;
    match handle.try_lock() {
        Err(fs::TryLockError::WouldBlock) => {
            bail!("another export writes to {}; wait for it, or name another file", path.display())
        }
        // Some file systems have no locks. They are no reason not to export.
        Ok(()) | Err(fs::TryLockError::Error(_)) => {}
    }
    // An export that ended between the two has given the file its name.
    let (opened, found) = (
        handle.metadata().with_context(write_error)?,
        fs::symlink_metadata(path).with_context(write_error)?,
    );
    ensure!(
        (opened.dev(), opened.ino()) == (found.dev(), found.ino()),
        "another export has just ended; begin again"
    );
    Ok(handle)
}
