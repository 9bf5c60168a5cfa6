//! Failures of RocksDB's background work: once a flush or a compaction has failed, RocksDB refuses every write and goes on reading.

use std::{fmt::Display, sync::OnceLock};

use kvstore_storage::EngineError;
use rocksdb::Error;

use super::errors::full_disk;

/// Errors of the system that pass and tell nothing of the data, beside those of a full disk.
const PASSING: [&str; 5] = [
    "Too many open files",
    "Cannot allocate memory",
    "Read-only file system",
    "File too large",
    "Permission denied",
];

/// What was found damaged, once something was: from then on nothing is written.
#[derive(Default)]
pub(crate) struct Damage(OnceLock<String>);

impl Damage {
    /// What is damaged, in a few words.
    pub(crate) fn found(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }

    /// Notes what RocksDB found damaged, and logs it.
    pub(crate) fn note(&self, error: &impl Display) {
        let error = error.to_string();
        let what = table_in(&error)
            .map_or_else(|| "the data".to_owned(), |table| format!("the table {table}"));
        if self.0.set(what).is_ok() {
            tracing::error!(
                error,
                "damage was found in the stored data, which is only read from now on"
            );
        }
    }

    /// What RocksDB says of a write that it does not take.
    pub(crate) fn write_error(&self, error: &Error) -> EngineError {
        let text = error.to_string();
        if let Some(reason) =
            full_disk(&text).or_else(|| PASSING.into_iter().find(|reason| text.contains(reason)))
        {
            return EngineError::NoSpace(reason.to_owned());
        }
        self.note(error);
        EngineError::Damaged(text)
    }
}

/// The name of the file with data that an error speaks of.
pub(crate) fn table_in(error: &str) -> Option<&str> {
    [".sst", ".blob"].iter().find_map(|extension| {
        let (before, _) = error.split_once(extension)?;
        let start = before.rfind(|letter: char| !letter.is_ascii_digit()).map_or(0, |at| at + 1);
        error.get(start..before.len() + extension.len())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_its_table() {
        let flipped = "Corruption: block checksum mismatch: stored = 1, computed = 2, type = 4  in /data/db-000001/000012.sst offset 0 size 4046";
        assert_eq!(table_in(flipped), Some("000012.sst"));
        assert_eq!(
            table_in("Corruption: checksum mismatch in /data/db-000001/000014.blob"),
            Some("000014.blob")
        );
        assert_eq!(
            table_in(
                "IO error: While fdatasync: /data/db-000001/MANIFEST-000005: Input/output error"
            ),
            None
        );
    }
}
