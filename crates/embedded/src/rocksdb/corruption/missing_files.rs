//! Detects missing database files, which RocksDB would notice too late or not at all.

use std::{fs, io, path::Path};

use kvstore_storage::{OpenError, permissions};

use crate::data_dir::open_errors::file_error;

/// Fails if the directory lacks its `CURRENT` file or manifest. RocksDB would otherwise create an
/// empty database and delete the existing SST files.
pub(crate) fn check_manifest_exists(database: &Path) -> Result<(), OpenError> {
    let current = database.join("CURRENT");
    let manifest_name =
        fs::read(&current).map_err(|error| required_file_error(database, &current, &error))?;

    let manifest = database.join(String::from_utf8_lossy(&manifest_name).trim_end());
    fs::metadata(&manifest).map_err(|error| required_file_error(database, &manifest, &error))?;
    Ok(())
}

/// Returns whether a directory contains SST, blob or log files. A database whose creation never
/// finished has none.
pub(crate) fn contains_data_files(database: &Path) -> io::Result<bool> {
    let files = match fs::read_dir(database) {
        Ok(files) => files.map(|file| Ok(file?.path())).collect::<io::Result<Vec<_>>>()?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(error),
    };

    let mut extensions = files.iter().filter_map(|file| file.extension()?.to_str());
    Ok(extensions.any(|extension| matches!(extension, "sst" | "blob" | "log")))
}

/// Fails if the blob files are smaller in total than `expected`. RocksDB would not notice until the
/// first read, because it opens them lazily.
pub(crate) fn check_blob_files(
    path: &Path,
    expected: impl FnOnce() -> u64,
) -> Result<(), OpenError> {
    let found = blob_file_bytes(path).map_err(|error| file_error(path.display(), &error))?;
    match expected().saturating_sub(found) {
        0 => Ok(()),
        missing => Err(OpenError::Corrupt(format!(
            "{missing} bytes of blob files (*.blob), which store large values, are missing in {}",
            path.display()
        ))),
    }
}

/// Returns the total size of the blob files in a directory.
fn blob_file_bytes(database: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for file in fs::read_dir(database)? {
        let file = file?;
        if file.path().extension().is_none_or(|extension| extension != "blob") {
            continue;
        }

        match file.metadata() {
            Ok(metadata) => bytes += metadata.len(),
            // RocksDB may delete obsolete files concurrently.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(bytes)
}

/// Converts an error from reading a file that the database cannot be opened without.
fn required_file_error(database: &Path, file: &Path, error: &io::Error) -> OpenError {
    match error.kind() {
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => {
            OpenError::Corrupt(format!("{} is missing", file.display()))
        }
        io::ErrorKind::PermissionDenied => permissions::permission_error(database, file.to_owned()),
        _ => file_error(file.display(), error),
    }
}
