//! Hides a new data directory from Git. The default directory is in the working directory, which
//! is often a project, where `git add .` would stage the database.

use std::{
    fs::{self, File},
    io::Write,
    path::Path,
};

pub(crate) const FILE: &str = ".gitignore";
const TEXT: &[u8] = b"# Created by kvstore.\n*\n";

/// Creates the file, unless the user already has one there. The store works without it, so a
/// failure is not an error.
pub(crate) fn create(root: &Path) {
    let written = File::create_new(root.join(FILE)).and_then(|mut file| file.write_all(TEXT));
    if let Err(error) = written {
        tracing::debug!(%error, "did not create {FILE} in the data directory");
    }
}

/// Removes the file if [`create`] wrote it. This is best effort, because a directory with only this
/// file still counts as empty.
pub(crate) fn remove(root: &Path) {
    let path = root.join(FILE);
    if fs::read(&path).is_ok_and(|text| text == TEXT) {
        let _ = fs::remove_file(path);
    }
}
