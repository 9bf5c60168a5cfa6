//! Reads and converts the high-water mark of data format 1, which is the RocksDB sequence number of
//! the last acknowledged write.
//!
//! `log/wal/mark.rs` explains the purpose of the high-water mark. Most format 1 directories do not
//! have one.

use std::{fs, path::Path};

use kvstore_storage::Position;

use crate::{
    data_dir::data_directory::DataDirectory,
    log::wal::mark::{AppliedPosition, FILE, HighWaterMark, checksummed_text, log_write_failure},
};

/// Returns the last acknowledged sequence number of a database, if it has a valid format 1
/// high-water mark.
pub(super) fn acknowledged_sequence(database: &Path, store: &str) -> Option<u64> {
    let name = database.file_name()?.to_str()?;
    let text = fs::read_to_string(database.parent()?.join(FILE)).ok()?;
    let rest = text.strip_prefix(&format!("kvstore mark 1\nstore {store}\ndatabase {name}\n"))?;

    checksummed_text(&text)?;
    rest.lines().find_map(|line| line.strip_prefix("sequence "))?.parse().ok()
}

/// Returns whether a database has a valid format 1 high-water mark.
pub(crate) fn has_mark(database: &Path, store: &str) -> bool {
    acknowledged_sequence(database, store).is_some()
}

/// Replaces a format 1 high-water mark with a current one, after the migration has ended at
/// `position`.
pub(super) fn convert_mark(database: &Path, directory: &DataDirectory, position: Position) {
    let store = directory.identity();
    if !has_mark(database, store) {
        return;
    }

    let end = AppliedPosition { record: 0, position };
    if let Err(error) = HighWaterMark::create(directory.root(), store, database, end) {
        log_write_failure(&error);
    }
}
