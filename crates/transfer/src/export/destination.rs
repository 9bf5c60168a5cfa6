//! Opens the output of an export, which is standard output, a device, a pipe or a partial file.

use std::{
    fs::{self, OpenOptions},
    io,
    path::Path,
};

use anyhow::{Context, ensure};
use kvstore_types::Key;

use super::{
    initial_state::StartMode,
    options::ExportOptions,
    partial_file::{PartialFile, StartedFile},
    state::ExportCheckpoint,
    target::ExportTarget,
};

/// The output of an export and its progress so far.
pub struct ExportDestination {
    pub(super) target: ExportTarget,
    pub(super) partial_file: Option<PartialFile>,
    pub(super) checkpoint: ExportCheckpoint,
}

impl ExportOptions {
    /// Opens the output and, when resuming, loads the checkpoint of the interrupted export.
    ///
    /// # Errors
    /// Fails if the file cannot be created, or if an earlier export exists and the options allow
    /// neither replacing nor resuming it.
    pub fn open_destination(&self, server: &str) -> anyhow::Result<ExportDestination> {
        if self.dry_run {
            return Ok(ExportDestination::direct(ExportTarget::Discard));
        }

        let file = match &self.file {
            Some(file) if !self.to_stdout() => file,
            _ => {
                ensure!(!self.resume, "--resume requires an output file");
                return Ok(ExportDestination::direct(ExportTarget::Stdout(io::stdout())));
            }
        };

        if is_device_or_pipe(file) {
            // A device or pipe already exists and is written directly, without a partial file.
            ensure!(
                !self.resume,
                "cannot resume because {} is not a regular file; omit --resume",
                file.display()
            );
            let device = OpenOptions::new()
                .write(true)
                .open(file)
                .with_context(|| format!("cannot write {}", file.display()))?;
            return Ok(ExportDestination::direct(ExportTarget::File(device)));
        }

        let StartedFile { partial_file, writer, checkpoint } =
            PartialFile::start(file, self.start_mode(), self.plan(server))?;
        Ok(ExportDestination {
            target: ExportTarget::File(writer),
            partial_file: Some(partial_file),
            checkpoint,
        })
    }

    const fn start_mode(&self) -> StartMode {
        if self.resume {
            StartMode::Resume
        } else if self.force {
            StartMode::Replace
        } else {
            StartMode::New
        }
    }
}

impl ExportDestination {
    /// Returns the last key that an interrupted export wrote, if this export resumes one.
    ///
    /// # Errors
    /// Fails if the saved key is invalid.
    pub fn resume_key(&self) -> anyhow::Result<Option<Key>> {
        self.checkpoint.resume_key()
    }

    /// Returns a destination without a partial file, which cannot be resumed.
    fn direct(target: ExportTarget) -> Self {
        Self { target, partial_file: None, checkpoint: ExportCheckpoint::default() }
    }
}

fn is_device_or_pipe(file: &Path) -> bool {
    fs::metadata(file).is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
}
