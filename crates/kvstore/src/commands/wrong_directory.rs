//! The refusal of a directory that `restore` or `check` can't read, with the backup or archive that was probably meant.

use std::{
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use kvstore_archive::is_archive;
use kvstore_storage::{BackupDir, permissions};

use crate::{error::Fatal, exit::Exit};

/// Entries of the directory that are looked into.
const ENTRIES_MAX: usize = 1_000;
/// Candidates that a message names.
const NAMES_MAX: usize = 3;
/// How deep the folders of a backup or an archive go.
const DEPTH_MAX: usize = 2;

/// `expected`: what the verb reads, as in "is not a kvstore backup or archive".
pub(super) fn error_for(dir: &Path, expected: &str) -> Fatal {
    let reason = match fs::read_dir(dir) {
        Ok(entries) => hint(
            dir,
            &entries.flatten().take(ENTRIES_MAX).map(|entry| entry.path()).collect::<Vec<_>>(),
        ),
        Err(error) => match error.kind() {
            ErrorKind::PermissionDenied => {
                return permissions::permission_error(dir, dir.to_owned()).into();
            }
            ErrorKind::NotFound => {
                "there is no such directory; correct its name, or mount it".into()
            }
            ErrorKind::NotADirectory => "it is a file; name a directory".into(),
            _ => format!("it can't be listed: {error}"),
        },
    };
    Fatal::new(Exit::DataDir, format!("{} is not a kvstore {expected}: {reason}", dir.display()))
}

fn hint(dir: &Path, entries: &[PathBuf]) -> String {
    let real = fs::canonicalize(dir).unwrap_or_else(|_| dir.to_owned());
    if let Some(root) =
        real.ancestors().skip(1).take(DEPTH_MAX).find(|ancestor| is_restorable(ancestor))
    {
        return format!("it is a part of one; name {}", root.display());
    }
    let mut inside: Vec<_> = entries
        .iter()
        .filter(|entry| is_restorable(entry))
        .map(|entry| entry.display().to_string())
        .collect();
    // The names of scheduled backups are times: the newest first.
    inside.sort_by(|one, other| other.cmp(one));
    match inside.len() {
        0 if entries.is_empty() => "it is empty; correct its name, or mount it".into(),
        0 => "name the directory that `kvstore backup` made, or the one that `serve --archive` was given".into(),
        1..=NAMES_MAX => format!("name one that it holds: {}", inside.join(", ")),
        count => format!("name one of the {count} that it holds: {}, …", inside.into_iter().take(NAMES_MAX).collect::<Vec<_>>().join(", ")),
    }
}

fn is_restorable(dir: &Path) -> bool {
    BackupDir::is_backup(dir) || is_archive(dir)
}
