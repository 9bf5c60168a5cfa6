//! Tracks corrupt data that does not stop writes, and keeps compactions away from it. RocksDB
//! rejects all writes once a compaction has read corrupt data (see the [parent module](super)).
//!
//! - A value in a blob file is read only by a [relocation](crate::rocksdb::reclaim). A relocation
//!   checks its files first, and is suspended until each corrupt value has been deleted or
//!   overwritten.
//! - An SST file is read by every compaction of its keys, and cannot be repaired. The compactions of
//!   its column family are therefore paused. The file `DAMAGED` keeps them paused after a restart.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use kvstore_storage::CompactionError;
use parking_lot::Mutex;
use rocksdb::{DB, Error, IteratorMode};

use super::{
    blob_checksums,
    blob_values::{blob_value_key, read_value, uncached, visible_key},
    damage_marker::{load_corrupt_tables, save_corrupt_tables},
    data_file_in_error,
};
use crate::{
    limits::DAMAGED_VALUES_MAX,
    rocksdb::{
        errors::is_corruption,
        file_set::{BlobFile, FileSet},
    },
    util::stop_signal::StopSignal,
};

pub(crate) struct KnownDamage {
    dir: PathBuf,
    /// The storage keys of corrupt values in blob files.
    values: Mutex<BTreeSet<Vec<u8>>>,
    /// The names of corrupt SST files.
    tables: Mutex<BTreeSet<String>>,
}

impl KnownDamage {
    pub(crate) fn load(dir: &Path) -> Self {
        let tables = Mutex::new(load_corrupt_tables(dir));
        Self { dir: dir.to_owned(), values: Mutex::default(), tables }
    }

    /// Records an error if it shows corruption. `value_key` is set if it comes from a read of one
    /// large value.
    pub(crate) fn record(&self, db: &DB, error: &Error, value_key: Option<&[u8]>) {
        if !is_corruption(error) {
            return;
        }

        let file = data_file_in_error(error.as_ref());
        if let Some(file) = file
            && file.ends_with(".sst")
        {
            self.record_table(file, error);
        } else if let Some(stored_key) = value_key {
            self.record_value(db, stored_key, error);
        }
    }

    fn record_table(&self, file: &str, error: &Error) {
        let is_new = self.tables.lock().insert(file.to_owned());
        if is_new {
            tracing::error!(%error, "found a corrupt data file; see `kvstore health`");
            let tables = self.tables.lock().clone();
            save_corrupt_tables(&self.dir, &tables);
        }
    }

    fn record_value(&self, db: &DB, stored_key: &[u8], error: &Error) {
        let mut values = self.values.lock();
        if values.len() >= DAMAGED_VALUES_MAX {
            return;
        }
        let is_new = values.insert(stored_key.to_vec());
        drop(values);

        if is_new {
            tracing::error!(key = visible_key(db, stored_key), %error, "found a corrupt value");
        }
    }

    /// Describes the corruption and its remedy. The text names no key, because the health endpoint
    /// shows it without authentication.
    pub(crate) fn description(&self) -> Option<String> {
        if let Some(file) = self.tables.lock().first() {
            return Some(format!(
                "the file {file} is corrupt, so some keys cannot be read, backups no longer cover \
                 new writes, and deletes free no space. Check the disk, save the readable data with \
                 `kvstore export --skip-unreadable`, and then restore a backup"
            ));
        }

        if self.values.lock().is_empty() {
            return None;
        }
        Some(
            "a large value is corrupt, so backups no longer cover new writes, and the space of other \
             large values is not fully reclaimed. Check the disk, search the log for \"found a \
             corrupt value\", and delete or overwrite each key that it names"
                .to_owned(),
        )
    }

    pub(crate) fn has_corrupt_table(&self) -> bool {
        !self.tables.lock().is_empty()
    }

    /// Returns whether one of these SST files is corrupt.
    pub(crate) fn affects(&self, files: &FileSet) -> bool {
        let tables = self.tables.lock();
        files.tables.iter().any(|file| tables.contains(file.name.trim_start_matches('/')))
    }

    /// Fails if a value or file is known to be corrupt.
    pub(crate) fn check(&self) -> Result<(), CompactionError> {
        match self.description() {
            Some(damage) => Err(CompactionError::Damaged(damage)),
            None => Ok(()),
        }
    }

    /// Forgets the values and files that are gone.
    pub(crate) fn forget_removed(&self, db: &DB) {
        let values = self.values.lock().clone();
        for key in &values {
            // Reading a value that has been deleted or overwritten succeeds, because it finds
            // nothing. The search ends at the first value that is still corrupt, because that read
            // is expensive.
            let is_still_corrupt = read_value(db, key).is_err();
            if is_still_corrupt {
                break;
            }
            self.values.lock().remove(key);
        }

        let tables = self.tables.lock().clone();
        for name in tables.iter().filter(|name| !self.dir.join(name).exists()) {
            self.tables.lock().remove(name);
        }
    }

    /// Returns whether a blob file is intact, including the values that have been deleted.
    pub(crate) fn is_intact(&self, file: &BlobFile) -> bool {
        let path = self.dir.join(format!("{:06}.blob", file.number));
        match blob_checksums::verify(&path) {
            Ok(is_intact) => is_intact,
            // A compaction may have deleted the file since it was listed.
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    /// Reads every value that is stored in a blob file, and fails if any of them is corrupt.
    pub(crate) fn check_values(&self, db: &DB, stop: &StopSignal) -> Result<(), CompactionError> {
        for row in db.iterator_opt(IteratorMode::Start, uncached()) {
            if stop.is_stopped() {
                return Err(CompactionError::Interrupted);
            }

            let (key, record) = match row {
                Ok(row) => row,
                Err(error) => {
                    self.record(db, &error, None);
                    return Err(CompactionError::Failed(error.to_string()));
                }
            };

            let Some(stored_key) = blob_value_key(&key, &record) else { continue };
            match read_value(db, &stored_key) {
                Ok(()) => {}
                Err(error) if is_corruption(&error) => self.record(db, &error, Some(&stored_key)),
                Err(error) => return Err(CompactionError::Failed(error.to_string())),
            }
        }

        self.check()
    }
}
