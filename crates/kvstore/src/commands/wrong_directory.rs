//! Builds the error for a directory that `restore` or `check` cannot read, and suggests the backup
//! or archive that the user probably meant.

use std::{
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use kvstore_archive::is_archive;
use kvstore_storage::{BackupDir, describe_entries, permissions};

use crate::{error::FatalError, exit::Exit};

/// The maximum number of directory entries to inspect.
const ENTRIES_MAX: usize = 1_000;
/// The maximum number of candidates to list in a message.
const NAMES_MAX: usize = 3;
/// The maximum depth of the subdirectories in a backup or an archive.
const DEPTH_MAX: usize = 2;

/// Returns the error for `dir`. `expected` describes what the subcommand reads, such as "backup or
/// archive".
pub(super) fn error_for(dir: &Path, expected: &str) -> FatalError {
    let listing = fs::read_dir(dir);
    if let Err(error) = &listing
        && error.kind() == ErrorKind::PermissionDenied
    {
        return permissions::permission_error(dir, dir.to_owned()).into();
    }

    let reason = match listing {
        Ok(entries) => {
            let paths: Vec<_> =
                entries.flatten().take(ENTRIES_MAX).map(|entry| entry.path()).collect();
            hint(dir, &paths)
        }
        Err(error) => explain_listing_error(&error),
    };

    FatalError::new(
        Exit::DataDir,
        format!("{} is not a kvstore {expected}: {reason}", dir.display()),
    )
}

fn explain_listing_error(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::NotFound => {
            "the directory does not exist; check the path, or mount the directory".into()
        }
        ErrorKind::NotADirectory => {
            "it is a file; specify a directory. If it is a backup in a tar file, extract it with \
             `tar -xf FILE -C DIRECTORY` first"
                .into()
        }
        _ => format!("cannot list it: {error}"),
    }
}

/// Suggests a backup or archive that contains `dir`, or else those among its `entries`.
fn hint(dir: &Path, entries: &[PathBuf]) -> String {
    let canonical = fs::canonicalize(dir).unwrap_or_else(|_| dir.to_owned());
    // The first ancestor is the directory itself.
    let mut parents = canonical.ancestors().skip(1).take(DEPTH_MAX);
    if let Some(root) = parents.find(|parent| is_restorable(parent)) {
        return format!("it is inside a backup or archive; specify {} instead", root.display());
    }

    let mut candidates: Vec<_> = entries
        .iter()
        .filter(|entry| is_restorable(entry))
        .map(|entry| entry.display().to_string())
        .collect();
    if candidates.is_empty() {
        return describe_contents(dir);
    }

    // Scheduled backups are named by timestamp, so descending order puts the newest first.
    candidates.sort_by(|one, other| other.cmp(one));
    let count = candidates.len();
    candidates.truncate(NAMES_MAX);
    let names = candidates.join(", ");

    if count <= NAMES_MAX {
        format!("specify one of the backups or archives inside it: {names}")
    } else {
        format!("specify one of the {count} backups or archives inside it: {names}, …")
    }
}

fn describe_contents(dir: &Path) -> String {
    match describe_entries(dir, &[]) {
        Ok(Some(found)) => format!(
            "it contains {found}; specify the directory that `kvstore backup` created, or the \
             one that was passed to `serve --archive`"
        ),
        Ok(None) | Err(_) => "it is empty; check the path, or mount the directory".into(),
    }
}

fn is_restorable(dir: &Path) -> bool {
    BackupDir::is_backup(dir) || is_archive(dir)
}
