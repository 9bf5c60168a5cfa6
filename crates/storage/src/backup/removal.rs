//! Removes the directory of a backup in a way that is safe to interrupt.

use std::{fs, io, path::Path};

use super::{directory::BackupError, names::PARTIAL};

/// Removes a backup, and logs a failure.
pub(super) fn remove(path: &Path) -> Result<(), BackupError> {
    if let Err(error) = rename_and_remove(path) {
        tracing::warn!(path = %path.display(), %error, "failed to remove an old or incomplete \
            backup; delete it manually");
        return Err(BackupError::Remove { path: path.to_owned(), source: error });
    }
    Ok(())
}

/// The backup is renamed first, so that a partially removed backup cannot be mistaken for a
/// complete one.
fn rename_and_remove(path: &Path) -> io::Result<()> {
    let partial = path.with_extension(PARTIAL);
    if partial != path {
        fs::rename(path, &partial)?;
    }
    fs::remove_dir_all(&partial)
}
