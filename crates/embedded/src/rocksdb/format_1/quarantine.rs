//! Copies the parts of a format 1 database's RocksDB log that will not be replayed to the
//! quarantine directory, before RocksDB deletes the log. An operator can inspect them there.

use std::{
    fs::File,
    io::{self, Seek as _, SeekFrom},
    path::{Path, PathBuf},
};

use kvstore_storage::create_private_dir;

use super::loss_check::TornTail;
use crate::data_dir::data_directory::DataDirectory;

/// Returns the quarantine directory for the parts of the log that are not replayed.
pub(super) fn log_quarantine_dir(directory: &DataDirectory, database: &Path) -> PathBuf {
    directory.quarantine_dir().join(database.file_name().unwrap_or_default())
}

pub(super) fn quarantine_entire_log(files: &[PathBuf], quarantine_dir: &Path) -> io::Result<()> {
    // Create the quarantine directory even if no log files remain, because the migration takes
    // its existence as the sign that writes are missing.
    create_private_dir(quarantine_dir)?;
    for file in files {
        quarantine_tail(file, 0, quarantine_dir)?;
    }

    tracing::error!(kept = %quarantine_dir.display(), "truncated the log at the corrupt record \
        because data loss was accepted; a copy of the entire log has been quarantined");
    Ok(())
}

pub(super) fn quarantine_torn_tails(torn: Vec<TornTail>, quarantine_dir: &Path) -> io::Result<()> {
    for TornTail { file, from } in torn {
        let quarantined = quarantine_tail(&file, from, quarantine_dir)?;
        tracing::warn!(file = %file.display(), offset = from, kept = %quarantined.display(),
            "the log ended in a torn write, which is expected after a crash during an \
             unacknowledged write; the torn write has been quarantined");
    }
    Ok(())
}

/// Copies a log file from offset `from` onward to `quarantine_dir`, and returns the path of the
/// copy.
fn quarantine_tail(file: &Path, from: u64, quarantine_dir: &Path) -> io::Result<PathBuf> {
    create_private_dir(quarantine_dir)?;
    let name = file.file_name().ok_or(io::ErrorKind::InvalidInput)?.to_string_lossy();
    // An existing file with this name comes from an interrupted startup and holds at most the same
    // data, so it is safe to overwrite.
    let quarantined = quarantine_dir.join(format!("{name}-from-{from}"));

    let mut source = File::open(file)?;
    let mut copy = File::create(&quarantined)?;
    source.seek(SeekFrom::Start(from))?;
    io::copy(&mut source, &mut copy)?;
    copy.sync_all()?;

    // The directory is `<data directory>/damaged/<database>`. Its last two components may be new,
    // so all three directories are synced.
    for dir in quarantine_dir.ancestors().take(3) {
        File::open(dir)?.sync_all()?;
    }
    Ok(quarantined)
}
