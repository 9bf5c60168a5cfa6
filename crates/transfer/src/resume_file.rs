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

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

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

    /// Returns the last saved state, or `None` if the file does not exist. The state must have this
    /// `format`. `start_over` names the options with which the user can do without the file.
    pub(crate) fn load<T: DeserializeOwned>(
        &self,
        format: u32,
        start_over: &str,
    ) -> anyhow::Result<Option<T>> {
        #[derive(Deserialize)]
        struct Versioned {
            format: u32,
        }

        let path = self.0.display();
        let json = match fs::read(&self.0) {
            Ok(json) => json,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).with_context(|| format!("cannot read {path}")),
        };

        // The other fields depend on the format, so it is checked first.
        let invalid = || format!("{path} is not a valid state file; start over {start_over}");
        let saved: Versioned = serde_json::from_slice(&json).with_context(invalid)?;
        ensure!(
            saved.format == format,
            "{path} was written by another version of kvstore, so this version cannot resume from \
             it; finish with that version, or start over {start_over}"
        );
        serde_json::from_slice(&json).map(Some).with_context(invalid)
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
