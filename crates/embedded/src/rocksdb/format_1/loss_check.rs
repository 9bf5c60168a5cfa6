//! Checks that RocksDB can recover all acknowledged writes of a database in data format 1, which
//! uses RocksDB's own write-ahead log.
//!
//! RocksDB's recovery silently drops everything after corruption in its log. This module therefore
//! reads the log itself, and looks for complete records after the ones that RocksDB recovers. It
//! changes nothing on disk.

use std::{
    io,
    path::{Path, PathBuf},
};

use kvstore_storage::OpenError;
use rocksdb::ErrorKind;

use super::{log, sequence_mark::acknowledged_sequence};
use crate::{
    data_dir::{data_directory::DataDirectory, open_errors::file_error},
    log::wal::mark::ACCEPT_LOSS_FILE,
    rocksdb::{corruption::data_file_in_error, errors::open_error, options::SharedResources},
};

/// The parts of RocksDB's log that recovery does not replay.
#[derive(Default)]
pub(super) struct LogRemainder {
    /// Describes the acknowledged writes that are missing, if any.
    pub(super) missing: Option<String>,
    /// Torn writes left by a crash.
    pub(super) torn: Vec<TornTail>,
}

/// The tail of a log file that is not replayed.
pub(super) struct TornTail {
    pub(super) file: PathBuf,
    pub(super) from: u64,
}

/// Fails if acknowledged writes are missing. Otherwise returns the torn tails that replay will
/// skip.
pub(super) fn check_no_loss(
    database: &Path,
    directory: &DataDirectory,
    resources: &SharedResources,
    files: Vec<PathBuf>,
) -> Result<Vec<TornTail>, OpenError> {
    let recovered = match resources.open_read_only(database) {
        Ok(db) => db.latest_sequence_number(),
        Err(error) => return handle_open_failure(error, database, directory, files),
    };

    let found = inspect_logs(database, directory.identity(), recovered)
        .map_err(|error| file_error(format_args!("the log in {}", database.display()), &error))?;
    match found.missing {
        Some(detail) => Err(missing_writes_error(directory.root(), database, &detail)),
        None => Ok(found.torn),
    }
}

/// Compares a database's log and high-water mark with `recovered`, the last sequence number that
/// RocksDB recovers. The *high-water mark* is a separate file with the last acknowledged sequence
/// number, so it reveals a loss even if the log files are gone.
pub(super) fn inspect_logs(
    database: &Path,
    store: &str,
    recovered: u64,
) -> io::Result<LogRemainder> {
    let mut found = LogRemainder::default();
    if let Some(acknowledged) = acknowledged_sequence(database, store)
        && acknowledged > recovered
    {
        found.missing = Some(format!(
            "writes up to number {acknowledged} were acknowledged, but the data ends at number \
             {recovered}"
        ));
    }

    for file in log::files(database)? {
        let log::LogFileSummary { last, end, written_until } = log::read(&file, recovered)?;
        if last > recovered {
            let message = format!(
                "{} has complete records up to number {last}, but the log is corrupt after number \
                 {recovered}",
                file.display()
            );
            found.missing.get_or_insert(message);
        }
        if written_until > end {
            found.torn.push(TornTail { file, from: end });
        }
    }

    Ok(found)
}

/// Decides the result of [`check_no_loss`] for a database that RocksDB could not open.
fn handle_open_failure(
    error: rocksdb::Error,
    database: &Path,
    directory: &DataDirectory,
    log_files: Vec<PathBuf>,
) -> Result<Vec<TornTail>, OpenError> {
    if error.kind() != ErrorKind::Corruption {
        return Err(open_error(error));
    }

    // With a corrupt SST file, it is unknown what RocksDB recovers, so preserve all logs. The store
    // will be read-only.
    if data_file_in_error(error.as_ref()).is_some() {
        return Ok(log_files.into_iter().map(|file| TornTail { file, from: 0 }).collect());
    }

    // RocksDB's manifest tracks the required log files and their lengths.
    if error.as_ref().contains("WAL") {
        return Err(missing_writes_error(directory.root(), database, error.as_ref()));
    }
    Err(open_error(error))
}

fn missing_writes_error(root: &Path, database: &Path, detail: &str) -> OpenError {
    OpenError::Incomplete(format!(
        "acknowledged writes are missing from {}: {detail}. Nothing was changed. If its *.log \
         files were deleted, emptied or replaced, put the originals back. Otherwise, restore \
         a backup. To start without the missing writes, create the empty file {} and restart",
        database.display(),
        root.join(ACCEPT_LOSS_FILE).display()
    ))
}
