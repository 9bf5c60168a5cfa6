//! Migrates a database from data format 1 when it is first opened. The result has the layout that
//! format 2 introduced and that later formats share.
//!
//! Format 1 uses RocksDB's own write-ahead log, which RocksDB replays and deletes when it opens the
//! database. Entries and idempotency records are identical in both formats. The *position record*,
//! which stores the revision and timestamp that the database has reached, differs. In format 1, the
//! expiry index and the idempotency queue may also have empty values.
//!
//! RocksDB's recovery silently drops everything after corruption in its log. This module therefore
//! reads the log first, and fails startup if complete records follow the ones that RocksDB
//! recovers. Nothing on disk is changed before that check.
//!
//! The position record is written last, and its format indicates whether a migration is needed. An
//! interrupted migration is therefore repeated, and the same code handles restored backups.
//!
//! Startup calls `prepare`, opens the database, and then calls `convert`. `prepare` copies the
//! parts of the log that will not be replayed to a *quarantine* directory. If that directory
//! exists, `convert` assumes that writes were lost and skips the revisions that they may have used.

mod log;
mod migration;
#[cfg(test)]
mod tests;

use std::{
    fs::{self, File},
    io::{self, Seek as _, SeekFrom},
    path::{Path, PathBuf},
};

use kvstore_storage::{EngineError, OpenError, create_private_dir};
use rocksdb::{DB, ErrorKind};

use self::migration::Format1Migration;
use super::{
    column_families::{META, column_family},
    corruption::{CorruptionState, data_file_in_error},
    errors::{open_error, read_error},
    options::SharedResources,
};
use crate::{
    data_dir::{
        data_directory::DataDirectory,
        format_1_mark,
        identity::DATA_FORMAT,
        open_errors::{file_error, startup_error, unusable},
    },
    disk::small_files::write_atomically,
    log::wal::mark::{self, ACCEPT_LOSS_FILE},
    tables::layout::{AppliedLogTip, POSITION_KEY},
};

/// The parts of RocksDB's log that recovery does not replay.
#[derive(Default)]
pub(crate) struct LogRemainder {
    /// Describes the acknowledged writes that are missing, if any.
    pub(crate) missing: Option<String>,
    /// Torn writes left by a crash.
    pub(crate) torn: Vec<TornTail>,
}

/// The tail of a log file that is not replayed.
pub(crate) struct TornTail {
    pub(crate) file: PathBuf,
    pub(crate) from: u64,
}

/// Compares a database's log and high-water mark with `recovered`, the last sequence number that
/// RocksDB recovers. The *high-water mark* is a separate file with the last acknowledged sequence
/// number, so it reveals a loss even if the log files are gone.
pub(crate) fn inspect_logs(
    database: &Path,
    store: &str,
    recovered: u64,
) -> io::Result<LogRemainder> {
    let mut found = LogRemainder::default();
    if let Some(acknowledged) = format_1_mark::acknowledged_sequence(database, store)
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

/// Checks a database's RocksDB log, if it has one, before RocksDB replays and deletes it. Then
/// upgrades the format number, so that older versions reject the directory.
pub(crate) fn prepare(
    database: &Path,
    directory: &DataDirectory,
    resources: &SharedResources,
) -> Result<(), OpenError> {
    let root = directory.root();
    // The operator accepts the loss of acknowledged writes by creating `ACCEPT_LOSS_FILE`.
    let accepts_loss = mark::accepts_loss(root);
    let identity =
        fs::read_to_string(root.join("IDENTITY")).map_err(|error| unusable(root, error))?;
    let upgraded = upgrade_identity(&identity);
    let files = log::files(database).map_err(|error| unusable(root, error))?;
    let is_identity_outdated = upgraded != identity;
    if files.is_empty() && !is_identity_outdated {
        return Ok(());
    }

    let quarantine_dir = log_quarantine_dir(directory, database);
    // RocksDB's own `CURRENT` file exists once the database has been created.
    let has_database = database.join("CURRENT").exists();
    if accepts_loss {
        quarantine_entire_log(&files, &quarantine_dir).map_err(|error| unusable(root, error))?;
    } else if has_database {
        let torn = check_no_loss(database, directory, resources, files)?;
        quarantine_torn_tails(torn, &quarantine_dir).map_err(|error| unusable(root, error))?;
    }

    if is_identity_outdated {
        write_atomically(&root.join("IDENTITY"), &upgraded)
            .map_err(|error| unusable(root, error))?;
    }
    if accepts_loss { untrack_missing_logs(database, resources) } else { Ok(()) }
}

/// Returns whether a database uses format 1.
pub(crate) fn is_format_1(db: &DB) -> Result<bool, EngineError> {
    let position = db.get_cf(column_family(db, META)?, POSITION_KEY).map_err(read_error)?;
    Ok(position.is_some_and(|position| AppliedLogTip::is_format_1(&position)))
}

/// Migrates a database to format 2. Does nothing if it already has that format, or if it has a
/// corrupt SST file and is therefore read-only.
pub(crate) fn convert(
    db: &DB,
    path: &Path,
    directory: &DataDirectory,
    resources: &SharedResources,
    corruption: &CorruptionState,
) -> Result<(), OpenError> {
    // If the position is unreadable, the next code that needs it reports the error.
    if corruption.description().is_some() || !is_format_1(db).unwrap_or_default() {
        return Ok(());
    }

    let has_lost_writes = log_quarantine_dir(directory, path).exists();
    let migration = Format1Migration { db, resources, corruption, has_lost_writes };
    match migration.run() {
        // The migration has found a corrupt file, so the database is served read-only as it is.
        Err(EngineError::Corrupt(_)) if corruption.description().is_some() => Ok(()),
        converted => converted.map_err(startup_error),
    }
}

/// Returns the identity file with its format number upgraded from 1 to the current format.
fn upgrade_identity(identity: &str) -> String {
    if !identity.lines().any(is_format_1_line) {
        return identity.to_owned();
    }

    let upgraded = format!("kvstore format {DATA_FORMAT}");
    let lines = identity.lines().map(|line| if is_format_1_line(line) { &upgraded } else { line });
    lines.flat_map(|line| [line, "\n"]).collect()
}

fn is_format_1_line(line: &str) -> bool {
    line.strip_prefix("kvstore format ").is_some_and(|format| format.trim() == "1")
}

/// Fails if acknowledged writes are missing. Otherwise returns the torn tails that replay will
/// skip.
fn check_no_loss(
    database: &Path,
    directory: &DataDirectory,
    resources: &SharedResources,
    files: Vec<PathBuf>,
) -> Result<Vec<TornTail>, OpenError> {
    let families = resources.column_family_descriptors();
    let error_if_log_exists = false;
    let opened = DB::open_cf_descriptors_read_only(
        &resources.options,
        database,
        families,
        error_if_log_exists,
    );
    let recovered = match opened {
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

/// Opens and closes a database without verifying the log files tracked in its manifest. Afterward,
/// the database no longer requires those files.
fn untrack_missing_logs(database: &Path, resources: &SharedResources) -> Result<(), OpenError> {
    let mut options = resources.options.clone();
    options.set_track_and_verify_wals_in_manifest(false);
    let families = resources.column_family_descriptors();
    let Err(error) = DB::open_cf_descriptors(&options, database, families) else { return Ok(()) };

    // A corrupt SST file is handled when the database is opened normally.
    let is_about_data_file = data_file_in_error(error.as_ref()).is_some();
    if is_about_data_file { Ok(()) } else { Err(open_error(error)) }
}

/// Returns the quarantine directory for the parts of the log that are not replayed.
fn log_quarantine_dir(directory: &DataDirectory, database: &Path) -> PathBuf {
    directory.quarantine_dir().join(database.file_name().unwrap_or_default())
}

fn quarantine_entire_log(files: &[PathBuf], quarantine_dir: &Path) -> io::Result<()> {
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

fn quarantine_torn_tails(torn: Vec<TornTail>, quarantine_dir: &Path) -> io::Result<()> {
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
