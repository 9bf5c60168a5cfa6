//! Stores the state of an import or export in a small file next to its data, so that the transfer
//! can be resumed.
//!
//! The file is replaced atomically, so a reader sees either the old state or the new one. Each
//! subcommand defines the content of its state.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use anyhow::Context;
use serde::Serialize;

/// The path of a state file.
#[derive(Debug, Clone)]
pub(crate) struct ResumeFile(PathBuf);

impl ResumeFile {
    pub(crate) const fn at(path: PathBuf) -> Self {
        Self(path)
    }

    /// Returns the state file whose name is that of `file` with `suffix` appended.
    pub(crate) fn next_to(file: &Path, suffix: &str) -> Self {
        Self(with_suffix(file, suffix))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the last saved state, or `None` if the file does not exist.
    pub(crate) fn read(&self) -> anyhow::Result<Option<Vec<u8>>> {
        match fs::read(&self.0) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", self.0.display())),
        }
    }

    /// Atomically replaces the state. If this fails, the previous state remains intact.
    pub(crate) fn replace(&self, state: &impl Serialize) -> io::Result<()> {
        let temporary_path = with_suffix(&self.0, ".new");
        let saved = self.write_and_rename(&temporary_path, state);
        if saved.is_err() {
            // Remove the temporary file, which would waste space on a full disk.
            let _ = fs::remove_file(&temporary_path);
        }
        saved
    }

    /// Deletes the state file after the transfer is complete.
    pub(crate) fn remove(&self) {
        // Ignore errors. If the file remains, a resumed command detects that the work is already
        // done.
        let _ = fs::remove_file(&self.0);
    }

    fn write_and_rename(&self, temporary_path: &Path, state: &impl Serialize) -> io::Result<()> {
        // Restrict access to the owner, because the state can contain keys and the server's URL.
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(temporary_path)?;

        file.write_all(&serde_json::to_vec(state)?)?;
        file.sync_all()?;
        fs::rename(temporary_path, &self.0)
    }
}

/// Appends a suffix to the file name of a path.
pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}
