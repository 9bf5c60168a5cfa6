//! Detects missing database files, which RocksDB would notice too late or not at all.

use std::{fs, io, path::Path};

use kvstore_storage::{OpenError, permissions};

use crate::data_dir::open_errors::file_error;

/// Fails if the directory lacks its `CURRENT` file or manifest. RocksDB would otherwise create an
/// empty database and delete the existing SST files.
pub(super) fn check_manifest_exists(database: &Path) -> Result<(), OpenError> {
    let to_open_error = |file: &Path, error: &io::Error| match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => {
            OpenError::Corrupt(format!("{} is missing", file.display()))
        }
        io::ErrorKind::PermissionDenied => permissions::permission_error(database, file.to_owned()),
        _ => file_error(file.display(), error),
    };
    let current = database.join("CURRENT");
    let manifest_name = fs::read(&current).map_err(|error| to_open_error(&current, &error))?;
    let manifest = database.join(String::from_utf8_lossy(&manifest_name).trim_end());
    fs::metadata(&manifest).map(drop).map_err(|error| to_open_error(&manifest, &error))
}

/// Returns whether a directory contains SST, blob or log files. A database whose creation never
/// finished has none.
pub(super) fn contains_data_files(database: &Path) -> io::Result<bool> {
    let files = match fs::read_dir(database) {
        Ok(files) => files.map(|file| Ok(file?.path())).collect::<io::Result<Vec<_>>>()?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(error),
    };
    Ok(files.iter().any(|file| {
        file.extension().is_some_and(|extension| {
            extension == "sst" || extension == "blob" || extension == "log"
        })
    }))
}

/// Fails if the blob files are smaller in total than `expected`. RocksDB would not notice until the
/// first read, because it opens them lazily.
pub(super) fn check_blob_files(
    path: &Path,
    expected: impl FnOnce() -> u64,
) -> Result<(), OpenError> {
    let unreadable = |error: io::Error| file_error(path.display(), &error);
    let mut found = 0;
    for file in fs::read_dir(path).map_err(unreadable)? {
        let file = file.map_err(unreadable)?;
        if file.path().extension().is_some_and(|extension| extension == "blob") {
            found += match file.metadata() {
                // RocksDB may delete obsolete files concurrently.
                Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
                file => file.map_err(unreadable)?.len(),
            };
        }
    }
    match expected().saturating_sub(found) {
        0 => Ok(()),
        missing => Err(OpenError::Corrupt(format!(
            "{missing} bytes of blob files (*.blob), which store large values, are missing in {}",
            path.display()
        ))),
    }
}
