//! Reads the high-water mark of data format 1, which is the RocksDB sequence number of the last
//! acknowledged write.
//!
//! `log/wal/mark.rs` explains the purpose of the high-water mark. Most format 1 directories do not
//! have one.

use std::{fs, path::Path};

use crate::log::wal::mark::{FILE, checksummed_text};

/// Returns the last acknowledged sequence number of a database, if it has a valid format 1
/// high-water mark.
pub(crate) fn acknowledged_sequence(database: &Path, store: &str) -> Option<u64> {
    let name = database.file_name()?.to_str()?;
    let text = fs::read_to_string(database.parent()?.join(FILE)).ok()?;
    let rest = text.strip_prefix(&format!("kvstore mark 1\nstore {store}\ndatabase {name}\n"))?;

    checksummed_text(&text)?;
    rest.lines().find_map(|line| line.strip_prefix("sequence "))?.parse().ok()
}
