//! Builds the error for a directory that `restore` or `check` cannot read, and suggests the backup
//! or archive that the user probably meant.

use std::{
    fs,
    io::ErrorKind,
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
    let reason = match fs::read_dir(dir) {
Ok(entries) => {
let paths: Vec<_> = entries.flatten().take(ENTRIES_MAX).map(|entry| entry.path()).collect();
hint(dir, &paths)
}
        Err(error) => match error.kind() {
            ErrorKind::PermissionDenied => {
                return permissions::permission_error(dir, dir.to_owned()).into();
            }
            ErrorKind::NotFound => {
                "the directory does not exist; check the path, or mount the directory".into()
            }
            ErrorKind::NotADirectory => {
                "it is a file; specify a directory. If it is a backup in a tar file, extract it with \
                 `tar -xf FILE -C DIRECTORY` first"
                    .into()
            }
            _ => format!("cannot list it: {error}"),
        },
    };

    FatalError::new(
        Exit::DataDir,
        format!("{} is not a kvstore {expected}: {reason}", dir.display()),
    )
}

fn hint(dir: &Path, entries: &[PathBuf]) -> String {
    let real = fs::canonicalize(dir).unwrap_or_else(|_| dir.to_owned());
    let mut parents = real.ancestors().skip(1).take(DEPTH_MAX);
    if let Some(root) = parents.find(|parent| is_restorable(parent)) {
        return format!("it is inside a backup or archive; specify {} instead", root.display());
    }

    let mut inside: Vec<_> = entries
        .iter()
        .filter(|entry| is_restorable(entry))
        .map(|entry| entry.display().to_string())
        .collect();
    // Scheduled backups are named by timestamp, so this puts the newest first.
    inside.sort_by(|one, other| other.cmp(one));

    match inside.len() {
        0 => match describe_entries(dir, &[]).ok().flatten() {
            None => "it is empty; check the path, or mount the directory".into(),
            Some(found) => format!(
                "it contains {found}; specify the directory that `kvstore backup` created, or the \
                 one that was passed to `serve --archive`"
            ),
        },
        1..=NAMES_MAX => {
            format!("specify one of the backups or archives inside it: {}", inside.join(", "))
        }
        count => format!(
            "specify one of the {count} backups or archives inside it: {}, …",
            inside.into_iter().take(NAMES_MAX).collect::<Vec<_>>().join(", ")
        ),
    }
}

fn is_restorable(dir: &Path) -> bool {
    BackupDir::is_backup(dir) || is_archive(dir)
}
