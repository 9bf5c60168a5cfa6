//! The integrity check. It reads every record of every column family and validates it against the
//! rules in `layout.rs` and against related records in other column families. It modifies nothing
//! and continues after finding corruption.
//!
//! An *out-of-line* value is stored in a record apart from its entry, so the two must come in
//! pairs. The check counts the entries that need such a value, and looks up the entry of each value
//! that it finds. Only if the counts differ does it also look up the value of each entry, so an
//! intact store is read just once.
//!
//! The check also uses these terms:
//!
//! - The *position* is the revision and timestamp that the store has reached. The stored *tip*
//!   holds the position and the ID of the last log record that the database contains.
//! - The *high-water mark* is a small file next to the database that records the last acknowledged
//!   write. It reveals a log that has lost its end.
//! - *Format 1* is the first data format, which uses RocksDB's own write-ahead log. The server
//!   migrates such a database when it opens it, but the check reads the database as it is.
//!
//! The filter blocks of SST files are not checked, because corruption there affects only
//! performance.

mod entries;
mod idempotency;
mod index;
mod log;
mod values;
mod walk;

use std::path::Path;

use kvstore_storage::{
    CheckFinding, CheckObserver, CheckProgress, CheckSummary, OpenError, Position,
};
use kvstore_types::{Header, Key, Revision, Timestamp};
use rocksdb::{ColumnFamily, DB, Options, ReadOptions};

use super::{
    column_families::{COLUMN_FAMILIES, ENTRIES, META, property_sum},
    errors::open_error,
    format_1,
    storage::RocksStorage,
};
use crate::{
    data_dir::{RAFT_DIR, data_directory, format_1_mark},
    engine::durable::{
        database::{stored_meta, stored_tip},
        read_only::ReadOnlyDatabase,
    },
    expiry::clock_record::{CLOCK_METADATA_KEY, ClockRecord},
    limits::CHECK_MEMORY_MB,
    log::wal::{RecordId, mark::StoredHighWaterMark},
    tables::{
        StorageEngine as _,
        layout::{EntryRecord, META_PREFIX, POSITION_KEY},
    },
};

/// Checks the Raft log of a cluster node and returns the number of its entries. The arguments are
/// the log's directory, the identity of the store, and the last record that the storage engine has
/// persisted.
pub type CheckLog = fn(&Path, &str, RecordId) -> std::io::Result<u64>;

/// Checks a data directory that is not in use, without modifying it. Corruption is reported to
/// `observer` instead of being returned as an error. Blocks.
///
/// # Errors
/// Fails if the directory is in use, is not a data directory, or has a newer format.
pub fn check_embedded(
    root: &Path,
    check_log: CheckLog,
    observer: &mut dyn CheckObserver,
) -> Result<CheckSummary, OpenError> {
    let view = data_directory::inspect(root)?;
    let Some(database) = &view.database else {
        observer.note("no database was ever opened here, so there is nothing to read".into());
        return Ok(CheckSummary::default());
    };
    let identity = &view.identity;

    if root.join(RAFT_DIR).exists() {
        let mut summary =
            check_database_against_mark(database, identity, None, CHECK_MEMORY_MB, observer);
        check_cluster_log(root, identity, database, check_log, &mut summary, observer);
        return Ok(summary);
    }

    let high_water_mark = StoredHighWaterMark::read(root, identity, database);
    // A format 1 database has its own kind of high-water mark, which is checked with its log.
    if let Err(reason) = &high_water_mark
        && format_1_mark::acknowledged_sequence(database, identity).is_none()
    {
        observer.note(format!(
            "{reason}, so it can't be told whether acknowledged writes are missing at the end"
        ));
    }

    let high_water_mark = high_water_mark.as_ref().ok();
    Ok(check_database_against_mark(database, identity, high_water_mark, CHECK_MEMORY_MB, observer))
}

/// Like [`check_embedded`], but checks a single database, such as a checkpoint, using `memory_mb`
/// MiB of memory.
pub fn check_database(
    path: &Path,
    memory_mb: u64,
    observer: &mut dyn CheckObserver,
) -> CheckSummary {
    // The identity is needed only for the log and the high-water mark, which a checkpoint lacks.
    let unknown_identity = "";
    check_database_against_mark(path, unknown_identity, None, memory_mb, observer)
}

/// Checks the Raft log of a cluster node.
fn check_cluster_log(
    root: &Path,
    identity: &str,
    database: &Path,
    check_log: CheckLog,
    summary: &mut CheckSummary,
    observer: &mut dyn CheckObserver,
) {
    // A database that cannot be opened has already been reported.
    let Ok(storage) = RocksStorage::open_read_only(database, CHECK_MEMORY_MB) else { return };
    let Ok(tip) = stored_tip(&storage) else { return };
    drop(storage);

    match check_log(&root.join(RAFT_DIR), identity, tip.record) {
        Ok(entries) => summary.items += entries,
        Err(error) => {
            summary.findings += 1;
            observer.finding(CheckFinding {
                location: "the cluster's log".into(),
                key: None,
                description: error.to_string(),
            });
        }
    }
}

/// Checks a database, including that it reaches its high-water mark if it has one.
fn check_database_against_mark(
    path: &Path,
    identity: &str,
    high_water_mark: Option<&StoredHighWaterMark>,
    memory_mb: u64,
    observer: &mut dyn CheckObserver,
) -> CheckSummary {
    let mut summary = CheckSummary::default();
    let opened = open_with_family_names(path, identity, memory_mb);
    let (opened, families) = match opened {
        Ok(opened) => opened,
        Err(error) => {
            summary.findings = 1;
            let message =
                format!("it can't be opened, so nothing in it was read: {}", reason(error));
            observer.finding(CheckFinding {
                location: format!("the database {}", path.display()),
                key: None,
                description: message,
            });
            return summary;
        }
    };

    let mut check = IntegrityCheck {
        db: &opened.storage.db,
        observer,
        summary,
        progress: CheckProgress::default(),
        // Nothing exceeds this limit, which stays in place if the stored position is unusable.
        limit: Position { revision: Revision(u64::MAX), stamp: Timestamp::from_micros(i64::MAX) },
        out_of_line: 0,
        expiring: 0,
        // If this read fails, the position check reports the problem.
        is_format_1: format_1::is_format_1(&opened.storage.db).unwrap_or_default(),
    };

    check.check_column_families(&families);
    check.check_position(&opened.storage);
    check.check_log(&opened, high_water_mark);
    check.check_format_1_log(path, identity);

    check.check_meta();
    check.check_entries();
    check.check_values();
    check.check_expiry_index();
    check.check_idempotency_records();
    check.summary
}

/// Opens a database read-only and lists the names of all its column families.
fn open_with_family_names(
    path: &Path,
    identity: &str,
    memory_mb: u64,
) -> Result<(ReadOnlyDatabase<RocksStorage>, Vec<String>), OpenError> {
    let opened = ReadOnlyDatabase::open(path, identity, memory_mb)?;
    let families = DB::list_cf(&Options::default(), path).map_err(open_error)?;
    Ok((opened, families))
}

/// Returns the cause of an error without the advice that is meant for server startup.
fn reason(error: OpenError) -> String {
    match error {
        OpenError::Corrupt(reason) | OpenError::Other(reason) => reason,
        error => error.to_string(),
    }
}

struct IntegrityCheck<'a> {
    db: &'a DB,
    observer: &'a mut dyn CheckObserver,
    summary: CheckSummary,
    progress: CheckProgress,
    /// No stored revision or timestamp may exceed this position.
    limit: Position,
    /// The number of entries with an out-of-line value.
    out_of_line: u64,
    /// The number of entries with a TTL.
    expiring: u64,
    /// In format 1, index records may have empty values.
    is_format_1: bool,
}

/// The result of looking up the entry that a value or index record belongs to.
enum OwningEntry {
    Found(Header),
    Missing,
    /// The entry is unreadable, which the entry check has already reported.
    Unreadable,
}

impl<'a> IntegrityCheck<'a> {
    fn finding(&mut self, location: &str, key: Option<&[u8]>, message: impl Into<String>) {
        self.summary.findings += 1;
        self.observer.finding(CheckFinding {
            location: location.into(),
            key: key.map(<[u8]>::to_vec),
            description: message.into(),
        });
    }

    fn column_family(&self, name: &'static str) -> Option<&'a ColumnFamily> {
        self.db.cf_handle(name)
    }

    /// Reports unknown column families. A missing one would have prevented the database from
    /// opening.
    fn check_column_families(&mut self, found: &[String]) {
        for name in found.iter().filter(|name| !COLUMN_FAMILIES.contains(&name.as_str())) {
            self.finding(name, None, "this version knows no such column family");
        }
        self.progress.items_expected = property_sum(self.db, "rocksdb.estimate-num-keys");
    }

    /// Checks the stored position, which then becomes the limit for all revisions and timestamps.
    fn check_position(&mut self, storage: &RocksStorage) {
        let position = match stored_tip(storage) {
            Ok(tip) => tip.position,
            Err(error) => return self.finding(META, Some(POSITION_KEY), error.to_string()),
        };

        let is_position_stored = position != Position::default();
        if is_position_stored {
            // Entries from before the store clock moved back are later than the position.
            let stamp = position.stamp.max(latest_stamp(storage));
            self.limit = Position { stamp, ..position };
        } else if self.has_entries() {
            let message = "the position is missing, so revisions can't be checked against it";
            self.finding(META, Some(POSITION_KEY), message);
        }
    }

    fn has_entries(&self) -> bool {
        let Some(mut entries) = self.iterator(ENTRIES) else { return false };
        entries.seek_to_first();
        entries.valid()
    }

    fn check_meta(&mut self) {
        self.walk(META, &mut |check, key, _| {
            if key != POSITION_KEY && !key.starts_with(META_PREFIX.as_bytes()) {
                check.finding(META, Some(key), "this version knows no such record");
            }
        });
    }

    fn owning_entry(&self, key: &Key) -> OwningEntry {
        let Some(entries) = self.column_family(ENTRIES) else { return OwningEntry::Unreadable };
        match self.db.get_pinned_cf_opt(entries, key, &read_options()) {
            Ok(None) => OwningEntry::Missing,
            Ok(Some(stored)) => EntryRecord::decode(&stored)
                .map_or(OwningEntry::Unreadable, |record| OwningEntry::Found(record.header)),
            Err(_) => OwningEntry::Unreadable,
        }
    }

    fn check_revision(&mut self, location: &str, key: &[u8], revision: Revision) {
        let last = self.limit.revision;
        if revision > last || revision == Revision(0) {
            let message =
                format!("it has revision {revision}; the store has given those from 1 to {last}");
            self.finding(location, Some(key), message);
        }
    }
}

/// Returns the latest timestamp that was assigned before the store clock moved back, if it ever
/// did.
fn latest_stamp(storage: &RocksStorage) -> Timestamp {
    let stored = stored_meta(storage, CLOCK_METADATA_KEY).ok().flatten();
    let clock = stored.and_then(|bytes| ClockRecord::decode(&bytes).ok());
    clock.unwrap_or_default().latest
}

fn read_options() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_verify_checksums(true);
    options
}
