//! Tracks failures of RocksDB's background work. After a flush or compaction has failed, RocksDB
//! rejects all writes but still serves reads. Only a failed read makes the store corrupt, because
//! the log still has the data of a failed write.

pub(crate) mod blob_checksums;
mod blob_values;
pub(crate) mod damage;
mod damage_marker;
pub(crate) mod missing_files;

use std::{fmt::Display, sync::OnceLock};

use kvstore_storage::EngineError;
use rocksdb::Error;

use super::errors::{is_corruption, transient_reason};

/// Records the first corruption that is found. The store is read-only from then on.
#[derive(Default)]
pub(crate) struct CorruptionState(OnceLock<String>);

impl CorruptionState {
    /// Returns a short description of the corrupt data, if any has been found.
    pub(crate) fn description(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }

    /// Records and logs corruption that RocksDB reported.
    pub(crate) fn record(&self, error: &impl Display) {
        let error = error.to_string();
        let description = data_file_in_error(&error)
            .map_or_else(|| "the data".to_owned(), |file| format!("the file {file}"));

        let is_first = self.0.set(description).is_ok();
        if is_first {
            tracing::error!(
                error,
                "found corruption in the stored data; the store is now read-only"
            );
        }
    }

    /// Converts the error from a write that RocksDB rejected.
    pub(crate) fn write_error(&self, error: &Error) -> EngineError {
        let text = error.to_string();
        if is_corruption(error) {
            self.record(error);
            return EngineError::Corrupt(text);
        }

        match transient_reason(&text) {
            Some(reason) => EngineError::NoSpace(reason.to_owned()),
            None => EngineError::Write(text),
        }
    }
}

/// Returns the name of the SST or blob file that an error message mentions, such as `000012.sst`.
pub(crate) fn data_file_in_error(error: &str) -> Option<&str> {
    [".sst", ".blob"].iter().find_map(|extension| {
        let (before_extension, _) = error.split_once(extension)?;
        let before_name = before_extension.trim_end_matches(|letter: char| letter.is_ascii_digit());
        error.get(before_name.len()..before_extension.len() + extension.len())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_data_file_name_from_error() {
        let flipped = "Corruption: block checksum mismatch: stored = 1, computed = 2, type = 4  \
            in /data/db-000001/000012.sst offset 0 size 4046";
        assert_eq!(data_file_in_error(flipped), Some("000012.sst"));
        assert_eq!(
            data_file_in_error("Corruption: checksum mismatch in /data/db-000001/000014.blob"),
            Some("000014.blob")
        );
        assert_eq!(
            data_file_in_error(
                "IO error: While fdatasync: /data/db-000001/MANIFEST-000005: Input/output error"
            ),
            None
        );
    }
}
