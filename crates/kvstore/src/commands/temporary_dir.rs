//! A directory that is removed when its command ends, even if a signal ends it.

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use kvstore_storage::{Cleanup, creating_directories, remove_busy_dir};

use crate::{error::FatalError, exit::Exit, resources::keep_files_private, terminal::streams};

pub(super) struct TemporaryDir {
    path: PathBuf,
    cleanup: Cleanup,
}

impl TemporaryDir {
    /// Creates a private directory for a copy of a store.
    pub(super) fn create(prefix: &str, parent: Option<&Path>) -> Result<Self, FatalError> {
        keep_files_private();
        let mut builder = tempfile::Builder::new();
        builder.prefix(prefix);

        let created = Self::create_with(|| {
            let dir = match parent {
                Some(parent) => builder.tempdir_in(parent)?,
                None => builder.tempdir()?,
            };
            // `Cleanup` replaces the removal by `tempfile`, which would not run after a signal.
            Ok(dir.keep())
        });

        created.map_err(|error| {
            let message = format!("cannot create a directory: {error}; set --temp-dir");
            FatalError::new(Exit::DataDir, message)
        })
    }

    /// Takes over the directory that `create` creates. A signal cannot fall between those two steps.
    pub(super) fn create_with(create: impl FnOnce() -> io::Result<PathBuf>) -> io::Result<Self> {
        creating_directories(|| {
            let path = create()?;
            let removed = path.clone();
            Ok(Self { path, cleanup: Cleanup::new(move || remove(&removed)) })
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Keeps the contents if `rename` succeeds.
    pub(super) fn publish(self, rename: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
        self.cleanup.publish(|| rename(&self.path))
    }
}

fn remove(dir: &Path) {
    if let Err(error) = remove_busy_dir(dir) {
        let dir = dir.display();
        let _ = writeln!(
            streams::stderr(),
            "warning: failed to remove {dir}: {error}; remove it manually"
        );
    }
}
