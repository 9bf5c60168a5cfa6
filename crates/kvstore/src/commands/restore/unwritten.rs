//! Recognizes an archive directory to which no server has written any data yet.

use std::{fs, path::Path};

/// Returns whether a directory is missing, or contains only entries created by the file system or
/// by a first server startup.
pub(super) fn is_effectively_empty(dir: &Path) -> bool {
    let Ok(entries) = fs::read_dir(dir) else { return true };
    entries.flatten().all(|entry| is_ignorable(&entry))
}

fn is_ignorable(entry: &fs::DirEntry) -> bool {
    let name = entry.file_name();
    let Some(name) = name.to_str() else { return false };

    // The archive's marker file and its probe objects are regular files whose names start with
    // `kvstore-`. A directory with that prefix is a scheduled backup.
    let is_kvstore_file = name.starts_with("kvstore-") && entry.path().is_file();
    // `files` is the directory in which an archive stores the data files.
    name.starts_with('.') || is_kvstore_file || ["lost+found", "files"].contains(&name)
}
