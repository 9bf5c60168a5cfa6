//! `Checkpoint`: a consistent copy of an engine's contents that lies still while it is read, as a list of named files. It costs
//! hardly any space or time, since an engine links what it does not change; it is gone when it is dropped.
//!
//! It knows no concrete engine, and not what the files hold.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use kvstore_types::backup::BackupFile;

use crate::{error::StoreError, position::Position, private_dir::create_private_dir};

#[derive(Debug)]
pub struct Checkpoint {
    dir: RemoveDirOnDrop,
    identity: String,
    position: Position,
    files: Vec<BackupFile>,
}

impl Checkpoint {
    /// Makes one in `folder`. `write` is given a path that does not exist yet, and returns a position that its copy has reached.
    ///
    /// # Errors
    /// Those of `write`, or [`StoreError::Checkpoint`].
    pub fn create(
        parent: &Path,
        identity: String,
        write: impl FnOnce(&Path) -> Result<Position, StoreError>,
    ) -> Result<Self, StoreError> {
        let failed = |error: &dyn std::fmt::Display| StoreError::Checkpoint(error.to_string());
        create_private_dir(parent).map_err(|error| failed(&error))?;
        let name = getrandom::u64().map_err(|error| failed(&error))?;
        let dir = RemoveDirOnDrop(parent.join(format!("{name:016x}")));
        let position = write(&dir.0)?;
        let files = list_files(&dir.0).map_err(|error| failed(&error))?;
        Ok(Self { dir, identity, position, files })
    }

    /// The identity of the store that it was taken from.
    #[must_use]
    pub fn identity(&self) -> &str {
        &self.identity
    }

    /// Every write up to this position is in the copy; it may hold some that came while it was made.
    #[must_use]
    pub const fn position(&self) -> Position {
        self.position
    }

    /// The files, in the order of their names.
    #[must_use]
    pub fn files(&self) -> &[BackupFile] {
        &self.files
    }

    /// The directory that the files lie in.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.dir.0
    }

    /// Opens a file for reading.
    pub fn open(&self, file: &BackupFile) -> io::Result<impl io::Read + use<>> {
        File::open(self.dir.0.join(&file.name))
    }
}

fn list_files(dir: &Path) -> io::Result<Vec<BackupFile>> {
    let mut files = Vec::new();
    for file in fs::read_dir(dir)? {
        let file = file?;
        let name = file
            .file_name()
            .into_string()
            .map_err(|name| io::Error::other(format!("a file is named {name:?}")))?;
        files.push(BackupFile { name, bytes: file.metadata()?.len() });
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}

/// A directory that goes with its handle, and with it what an engine that failed left beside it.
#[derive(Debug)]
struct RemoveDirOnDrop(PathBuf);

impl Drop for RemoveDirOnDrop {
    fn drop(&mut self) {
        for dir in [self.0.clone(), self.0.with_extension("tmp")] {
            match fs::remove_dir_all(&dir) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    tracing::warn!(path = %dir.display(), %error, "a copy could not be removed; the next start will")
                }
            }
        }
    }
}
