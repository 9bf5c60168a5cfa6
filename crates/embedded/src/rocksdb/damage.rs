//! Tracks corrupt data that does not stop writes, and keeps compactions away from it. RocksDB rejects
//! all writes once a compaction has read corrupt data (`corruption.rs`).
//!
//! - A value in a blob file is read only by a *relocation*, the compaction that copies live values
//!   to new blob files (`relocation.rs`). A relocation checks its files first, and is suspended until
//!   each corrupt value has been deleted or overwritten.
//! - An SST file is read by every compaction of its keys, and cannot be repaired. The compactions of
//!   its column family are therefore paused. The file `DAMAGED` keeps them paused after a restart.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use kvstore_storage::{CompactionError, owner_record_of};
use kvstore_types::Key;
use parking_lot::Mutex;
use rocksdb::{DB, Error, IteratorMode, ReadOptions};

use super::{
    blob_checksums,
    column_families::VALUES,
    column_family_options::BLOB_BYTES_MIN,
    corruption::data_file_in_error,
    errors::is_corruption,
    file_set::{BlobFile, FileSet},
};
use crate::{
    limits::DAMAGED_VALUES_MAX,
    tables::layout::{EntryRecord, parse_value_key, value_key},
    util::stop_signal::StopSignal,
};

/// Each line names an SST file and the time of its last change, so it does not apply to a file that
/// has been replaced with an intact copy.
const MARKER: &str = "DAMAGED";

pub(super) struct KnownDamage {
    dir: PathBuf,
    /// The storage keys of corrupt values in blob files.
    values: Mutex<BTreeSet<Vec<u8>>>,
    /// The names of corrupt SST files.
    tables: Mutex<BTreeSet<String>>,
}

impl KnownDamage {
    pub(super) fn load(dir: &Path) -> Self {
        let marker = fs::read_to_string(dir.join(MARKER)).unwrap_or_default();
        let tables = marker.split_inclusive('\n').filter_map(|line| {
            let (name, _) = line.split_once(' ')?;
            let is_same_file = marker_line(dir, name)? == line;
            is_same_file.then(|| name.to_owned())
        });
        Self { dir: dir.to_owned(), values: Mutex::default(), tables: Mutex::new(tables.collect()) }
    }

    /// Records an error if it shows corruption. `value_key` is set if it comes from a read of one
    /// large value.
    pub(super) fn record(&self, db: &DB, error: &Error, value_key: Option<&[u8]>) {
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
            self.save_tables();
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

    fn save_tables(&self) {
        let tables = self.tables.lock().clone();
        let lines: String = tables.iter().filter_map(|name| marker_line(&self.dir, name)).collect();
        // If the marker is lost, the compaction only finds the corruption again.
        let _ = fs::write(self.dir.join(MARKER), lines);
    }

    /// Describes the corruption and its remedy. The text names no key, because the health endpoint
    /// shows it without authentication.
    pub(super) fn description(&self) -> Option<String> {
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

    pub(super) fn has_tables(&self) -> bool {
        !self.tables.lock().is_empty()
    }

    /// Returns whether one of these SST files is corrupt.
    pub(super) fn affects(&self, files: &FileSet) -> bool {
        let tables = self.tables.lock();
        files.tables.iter().any(|file| tables.contains(file.name.trim_start_matches('/')))
    }

    /// Fails if a value or file is known to be corrupt.
    pub(super) fn check(&self) -> Result<(), CompactionError> {
        self.description().map_or(Ok(()), |damage| Err(CompactionError::Damaged(damage)))
    }

    /// Forgets the values and files that are gone.
    pub(super) fn forget_removed(&self, db: &DB) {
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
    pub(super) fn is_intact(&self, file: &BlobFile) -> bool {
        let path = self.dir.join(format!("{:06}.blob", file.number));
        match blob_checksums::verify(&path) {
            Ok(is_intact) => is_intact,
            // A compaction may have deleted the file since it was listed.
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    /// Reads every value that is stored in a blob file, and fails if any of them is corrupt.
    pub(super) fn check_values(&self, db: &DB, stop: &StopSignal) -> Result<(), CompactionError> {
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

/// Returns the storage key of an entry's value if the value is large enough for a blob file. An
/// invalid entry yields `None`, because no value can be located from it.
fn blob_value_key(key: &[u8], record: &[u8]) -> Option<Vec<u8>> {
    let key = Key::from_stored(key).ok()?;
    let header = EntryRecord::decode(record).ok()?.header;
    (header.value_len >= BLOB_BYTES_MIN).then(|| value_key(&key, header.revision))
}

/// Returns the key that a user must delete, which for an element is the key of its collection.
fn visible_key(db: &DB, stored_key: &[u8]) -> Option<String> {
    let (key, _) = parse_value_key(stored_key).ok()?;
    let Some(owner) = owner_record_of(key.as_str()) else { return Some(key.as_str().to_owned()) };

    // The value of a collection's owner record is the key of the collection.
    let record = db.get_pinned(owner).ok()??;
    let collection_key = EntryRecord::decode(&record).ok()?.inline?;
    Some(String::from_utf8_lossy(collection_key).into_owned())
}

/// Returns the line of the marker file for an SST file, or `None` if the SST file is gone.
fn marker_line(dir: &Path, name: &str) -> Option<String> {
    let file = fs::metadata(dir.join(name)).ok()?;
    Some(format!("{name} {}.{:09}\n", file.mtime(), file.mtime_nsec()))
}

fn read_value(db: &DB, stored_key: &[u8]) -> Result<(), Error> {
    let Some(values) = db.cf_handle(VALUES) else { return Ok(()) };
    db.get_pinned_cf_opt(values, stored_key, &uncached()).map(drop)
}

fn uncached() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options
}
