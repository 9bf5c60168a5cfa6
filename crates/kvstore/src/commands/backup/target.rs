//! Checks the directory that is to hold a backup, and manages the temporary directory next to it.

use std::{
    fs, io,
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::Path,
};

use kvstore_storage::{EnclosingDir, find_enclosing_dir, publish_backup};

use crate::{commands::temporary_dir::TemporaryDir, error::FatalError, exit::Exit};

/// Rejects a target directory that is not empty or cannot be replaced by a rename.
pub(super) fn check_target(dir: &Path) -> Result<(), FatalError> {
    let entries = kvstore_storage::describe_entries(dir, &[]).map_err(|error| {
        let message = format!("cannot use {}: {error}; specify a new directory", dir.display());
        FatalError::new(Exit::DataDir, message)
    })?;
    if let Some(found) = entries {
        let message = format!(
            "{} is not empty, because it contains {found}; specify a new directory for each backup",
            dir.display()
        );
        return Err(FatalError::new(Exit::DataDir, message));
    }

    if dir.exists() && is_symlink_or_mount_point(dir) {
        let message = format!(
            "{0} is a symbolic link or a mount point, so a backup cannot replace it; specify a \
             new directory inside it, such as {0}/backup",
            dir.display()
        );
        return Err(FatalError::new(Exit::DataDir, message));
    }
    Ok(())
}

/// Returns whether `dir` is a symbolic link or a mount point. In both cases, a sibling directory
/// cannot be renamed to replace it.
fn is_symlink_or_mount_point(dir: &Path) -> bool {
    let Some(device) = device_of(dir) else { return true };

    // A mount point is on another device than its parent.
    let parent_device = device_of(&dir.join(".."));
    parent_device != Some(device)
}

/// Returns the device that contains `path`, or `None` if `path` is a symbolic link or cannot be
/// inspected.
fn device_of(path: &Path) -> Option<u64> {
    let metadata = fs::symlink_metadata(path).ok()?;
    if metadata.is_symlink() { None } else { Some(metadata.dev()) }
}

/// Rejects a directory that is inside a data directory or a backup.
pub(crate) fn check_not_nested(dir: &Path) -> Result<(), FatalError> {
    let (description, parent) = match find_enclosing_dir(dir) {
        None => return Ok(()),
        Some(EnclosingDir::DataDir(parent)) => ("the data directory", parent),
        Some(EnclosingDir::Backup(parent)) => ("the backup", parent),
    };

    let message = format!(
        "{} is inside {description} {}, which must not contain other files; specify a different \
         directory",
        dir.display(),
        parent.display()
    );
    Err(FatalError::new(Exit::DataDir, message))
}

/// The temporary directory that receives a backup. Dropping it deletes an incomplete backup.
pub(super) struct PartialBackupDir(TemporaryDir);

impl PartialBackupDir {
    pub(super) fn create(dir: &Path) -> Result<Self, FatalError> {
        let Some(name) = dir.file_name() else {
            let message = format!("{} is not a valid name for a new directory", dir.display());
            return Err(FatalError::new(Exit::DataDir, message));
        };

        let mut name = name.to_owned();
        name.push(".partial");
        let partial = dir.with_file_name(name);

        // Restrict access to the owner, because the backup contains all of the store's data.
        let create =
            || fs::DirBuilder::new().mode(0o700).create(&partial).map(|()| partial.clone());
        match TemporaryDir::create_with(create) {
            Ok(dir) => Ok(Self(dir)),
            Err(error) => Err(Self::creation_error(&partial, &error)),
        }
    }

    fn creation_error(partial: &Path, error: &io::Error) -> FatalError {
        let message = if error.kind() == io::ErrorKind::AlreadyExists {
            format!(
                "{} already exists, so another backup is in progress or was interrupted; if no \
                 backup is running, remove it and try again",
                partial.display()
            )
        } else {
            format!("cannot create {}: {error}", partial.display())
        };
        FatalError::new(Exit::DataDir, message)
    }

    pub(super) fn path(&self) -> &Path {
        self.0.path()
    }

    /// Syncs the directory entries and renames the directory to its final name.
    pub(super) fn publish(self, dir: &Path) -> Result<(), FatalError> {
        self.0.publish(|partial| publish_backup(partial, dir)).map_err(|error| {
            FatalError::new(
                Exit::DataDir,
                format!("cannot rename the backup to {}: {error}", dir.display()),
            )
        })
    }
}
