//! Hides a new data directory from Git. The default directory is in the working directory, which
//! is often a project, where `git add .` would stage the database.

use std::{fs::File, io::Write, path::Path};

pub(crate) const FILE: &str = ".gitignore";

/// Creates the file, unless the user already has one there. The store works without it, so a
/// failure is not an error.
pub(crate) fn create(root: &Path) {
    let written = File::create_new(root.join(FILE)).and_then(|mut file| file.write_all(b"*\n"));
    if let Err(error) = written {
        tracing::debug!(%error, "did not create {FILE} in the data directory");
    }
}
