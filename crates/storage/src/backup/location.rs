//! Detects whether a path is inside a data directory or a backup. Nothing else may be stored there,
//! because a data directory belongs to its server and a backup must match its manifest.

use std::{
    fs::{self, File},
    io::Read,
    path::{Path, PathBuf},
};

use super::directory::BackupDir;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EnclosingDir {
    DataDir(PathBuf),
    Backup(PathBuf),
}

/// Returns the data directory or backup that contains `path`. The path does not need to exist, and
/// only its ancestors are considered.
#[must_use]
pub fn find_enclosing_dir(path: &Path) -> Option<EnclosingDir> {
    let path = std::path::absolute(path).ok()?;
    // Follow symbolic links, because the real location of the files is what matters.
    let real_parent = match fs::canonicalize(&path) {
        Ok(real) => real.parent()?.to_owned(),
        // The path does not exist yet, so start from its nearest ancestor that does.
        Err(_) => {
            path.parent()?.ancestors().find_map(|ancestor| fs::canonicalize(ancestor).ok())?
        }
    };

    real_parent.ancestors().find_map(|ancestor| {
        if is_data_dir(ancestor) {
            Some(EnclosingDir::DataDir(ancestor.to_owned()))
        } else {
            BackupDir::is_backup(ancestor).then(|| EnclosingDir::Backup(ancestor.to_owned()))
        }
    })
}

/// Recognizes a data directory by the first words of its `IDENTITY` file.
fn is_data_dir(dir: &Path) -> bool {
    const START: &[u8] = b"kvstore format ";
    let mut start = Vec::new();
    let read = File::open(dir.join("IDENTITY"))
        .and_then(|file| file.take(START.len() as u64).read_to_end(&mut start));
    read.is_ok() && start == START
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_enclosing_dir_through_symlinks_and_missing_components() {
        let root = tempfile::TempDir::new().expect("a directory");
        let root = root.path().canonicalize().expect("a path");
        let (data, backup) = (root.join("data"), root.join("backup"));
        fs::create_dir_all(data.join("db-000001")).expect("a directory");
        fs::create_dir(&backup).expect("a directory");
        fs::write(data.join("IDENTITY"), "kvstore format 2\nid 00\n").expect("a file");
        // RocksDB also has a file with this name.
        fs::write(data.join("db-000001/IDENTITY"), "5b2b1c0e").expect("a file");
        fs::write(backup.join(kvstore_types::backup::MANIFEST), "{}").expect("a file");
        std::os::unix::fs::symlink(&data, root.join("link")).expect("a link");
        for (path, expected) in [
            ("data", None),
            ("backup", None),
            ("new/and/newer", None),
            ("link", None),
            ("data/new", Some(EnclosingDir::DataDir(data.clone()))),
            ("data/db-000001", Some(EnclosingDir::DataDir(data.clone()))),
            ("link/new/newer", Some(EnclosingDir::DataDir(data.clone()))),
            ("backup/new", Some(EnclosingDir::Backup(backup.clone()))),
        ] {
            assert_eq!(find_enclosing_dir(&root.join(path)), expected, "{path}");
        }
    }
}
