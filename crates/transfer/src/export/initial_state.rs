//! Decides whether an export may start, given the files that already exist, and returns the state
//! from which it starts. `PartialFile::start` calls this before it opens the partial file.

use std::{fs, path::Path};

use anyhow::{bail, ensure};

use super::state::{ExportCheckpoint, ExportPlan, ExportState};
use crate::resume_file::ResumeFile;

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

/// Checks that `mode` allows the files that exist, and returns the state to start from.
pub(super) fn initial_state(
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
    if !plan.allows_changes {
        // The snapshot of the interrupted export has ended.
        return Ok(state.advanced_to(ExportCheckpoint::default()));
    }
    Ok(state)
}
