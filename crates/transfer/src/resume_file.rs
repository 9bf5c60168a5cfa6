//! `ResumeFile`: the state of a transfer, in a small file beside its data, so that it can be resumed.
//!
//! It is replaced as a whole, so that a reader finds the old state or the new. What the state says is for its verb to know.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use anyhow::Context;
use serde::Serialize;

/// Where the state lies.
#[derive(Debug, Clone)]
pub(crate) struct ResumeFile(PathBuf);

impl ResumeFile {
    pub(crate) const fn at(path: PathBuf) -> Self {
        Self(path)
    }

    /// Beside a file: its name with an ending.
    pub(crate) fn next_to(file: &Path, suffix: &str) -> Self {
        Self(with_suffix(file, suffix))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// What was kept last, if anything was.
    pub(crate) fn read(&self) -> anyhow::Result<Option<Vec<u8>>> {
        match fs::read(&self.0) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("can't read {}", self.0.display())),
        }
    }

    /// Puts a state in the place of the one before. Where that fails, the one before is still there.
    pub(crate) fn replace(&self, state: &impl Serialize) -> io::Result<()> {
        let new = with_suffix(&self.0, ".new");
        let saved = (|| {
            // It may tell keys, and where the server is.
            let mut file = OpenOptions::new()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(&new)?;
            file.write_all(&serde_json::to_vec(state)?)?;
            file.sync_all()?;
            fs::rename(&new, &self.0)
        })();
        if saved.is_err() {
            // On a full disk it would only take room.
            let _ = fs::remove_file(&new);
        }
        saved
    }

    /// The work is complete.
    pub(crate) fn remove(&self) {
        // Left behind, it speaks of work that is done: the verbs find that out when they go on.
        let _ = fs::remove_file(&self.0);
    }
}

/// A path whose name has this ending too.
pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}
