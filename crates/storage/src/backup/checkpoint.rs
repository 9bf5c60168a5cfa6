//! Defines `Checkpoint`, a consistent and immutable snapshot of a storage engine in the form of a
//! list of files. A checkpoint needs little space and time, because the engine hard-links its
//! immutable files. It is deleted when it is dropped.
//!
//! This module is independent of the storage engine and of the contents of the files.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use kvstore_types::backup::BackupFile;

use crate::{error::StoreError, files::private_dir::create_private_dir, position::Position};

#[derive(Debug)]
pub struct Checkpoint {
    dir: RemoveDirOnDrop,
    identity: String,
    position: Position,
    files: Vec<BackupFile>,
}

impl Checkpoint {
    /// Creates a checkpoint under `parent`. `write` receives a path that does not exist yet, writes
    /// the checkpoint there, and returns a position up to which the checkpoint is complete.
    ///
    /// # Errors
    /// Returns any error from `write`, or [`StoreError::Checkpoint`].
    pub fn create(
        parent: &Path,
        identity: String,
        write: impl FnOnce(&Path) -> Result<Position, StoreError>,
    ) -> Result<Self, StoreError> {
        create_private_dir(parent).map_err(checkpoint_error)?;
        let name = getrandom::u64().map_err(checkpoint_error)?;
        let dir = RemoveDirOnDrop(parent.join(format!("{name:016x}")));

        let position = write(&dir.0)?;
        let files = list_files(&dir.0).map_err(checkpoint_error)?;
        Ok(Self { dir, identity, position, files })
    }

    /// Returns the identity of the source store.
    #[must_use]
    pub fn identity(&self) -> &str {
        &self.identity
    }

    /// Returns the position up to which the checkpoint contains every write. It may also contain
    /// later writes that were committed while it was being created.
    #[must_use]
    pub const fn position(&self) -> Position {
        self.position
    }

    /// Returns the files, sorted by name.
    #[must_use]
    pub fn files(&self) -> &[BackupFile] {
        &self.files
    }

    /// Returns the directory that contains the files.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.dir.0
    }

    /// Opens a file for reading.
    pub fn open(&self, file: &BackupFile) -> io::Result<impl io::Read + use<>> {
        File::open(self.dir.0.join(&file.name))
    }
}

fn checkpoint_error(error: impl std::fmt::Display) -> StoreError {
    StoreError::Checkpoint(error.to_string())
}

fn list_files(dir: &Path) -> io::Result<Vec<BackupFile>> {
    let mut files = Vec::new();
    for file in fs::read_dir(dir)? {
        let file = file?;
        let name = file.file_name().into_string().map_err(|name| {
            io::Error::other(format!("the file name {name:?} is not valid UTF-8"))
        })?;
        files.push(BackupFile { name, bytes: file.metadata()?.len() });
    }

    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}

/// Deletes a directory on drop, together with the `.tmp` sibling that the storage engine may leave
/// after a failure.
#[derive(Debug)]
struct RemoveDirOnDrop(PathBuf);

impl Drop for RemoveDirOnDrop {
    fn drop(&mut self) {
        for dir in [self.0.clone(), self.0.with_extension("tmp")] {
            match fs::remove_dir_all(&dir) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    tracing::warn!(path = %dir.display(), %error, "failed to remove a checkpoint; \
                        it will be removed at the next startup")
                }
            }
        }
    }
}
