//! Migrates a database from data format 1, which uses RocksDB's own write-ahead log, when it is
//! first opened. Startup takes three steps:
//!
//! 1. `prepare` fails if RocksDB would silently drop acknowledged writes (`loss_check.rs`), and
//!    saves the parts of the log that will not be replayed (`quarantine.rs`).
//! 2. RocksDB opens the database, which replays and deletes its log.
//! 3. `convert` rewrites the records that differ in later formats (`migration.rs`).
//!
//! The *position record*, which stores the last revision, is rewritten last, and its format shows
//! whether a migration is needed. An interrupted migration is therefore repeated.
//!
//! `kvstore check` must not write, so it reads an unconverted database through `inspection.rs`.

mod fragment;
mod inspection;
mod log;
mod loss_check;
mod migration;
mod quarantine;
mod sequence_mark;
#[cfg(test)]
mod tests;

use std::{fs, path::Path};

use kvstore_storage::{EngineError, OpenError};
use rocksdb::DB;

pub(crate) use self::{inspection::Format1Inspection, sequence_mark::has_mark};
use self::{
    loss_check::check_no_loss,
    migration::Format1Migration,
    quarantine::{log_quarantine_dir, quarantine_entire_log, quarantine_torn_tails},
    sequence_mark::convert_mark,
};
use super::{
    column_families::{META, column_family},
    corruption::{CorruptionState, data_file_in_error},
    errors::{open_error, read_error},
    options::SharedResources,
};
use crate::{
    data_dir::{
        data_directory::DataDirectory,
        format::DATA_FORMAT,
        open_errors::{startup_error, unusable},
    },
    disk::small_files::write_atomically,
    log::wal::mark,
    tables::{applied_tip::AppliedLogTip, layout::POSITION_KEY},
};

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
    if accepts_loss {
        untrack_missing_logs(database, resources)?;
    }
    Ok(())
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

/// Opens and closes a database without verifying the log files tracked in its manifest. Afterward,
/// the database no longer requires those files.
fn untrack_missing_logs(database: &Path, resources: &SharedResources) -> Result<(), OpenError> {
    let mut options = resources.options.clone();
    options.set_track_and_verify_wals_in_manifest(false);
    let Err(error) = resources.open(&options, database) else { return Ok(()) };

    // A corrupt SST file is handled when the database is opened normally.
    let is_about_data_file = data_file_in_error(error.as_ref()).is_some();
    if is_about_data_file { Ok(()) } else { Err(open_error(error)) }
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
    if corruption.description().is_some() {
        return Ok(());
    }
    // If the position is unreadable, the next code that needs it reports the error.
    if !is_format_1(db).unwrap_or(false) {
        return Ok(());
    }

    // `prepare` creates this directory only if a part of the log is not replayed.
    let has_lost_writes = log_quarantine_dir(directory, path).exists();
    let migration = Format1Migration { db, resources, corruption, has_lost_writes };
    match migration.run() {
        // The migration has found a corrupt file, so the database is served read-only as it is.
        Err(EngineError::Corrupt(_)) if corruption.description().is_some() => Ok(()),
        Err(error) => Err(startup_error(error)),
        Ok(position) => {
            convert_mark(path, directory, position);
            Ok(())
        }
    }
}

/// Returns whether a database uses format 1.
fn is_format_1(db: &DB) -> Result<bool, EngineError> {
    let position = db.get_cf(column_family(db, META)?, POSITION_KEY).map_err(read_error)?;
    Ok(position.is_some_and(|position| AppliedLogTip::is_format_1(&position)))
}
