//! The integrity check. It reads every record of every column family and validates it against the
//! rules in `layout.rs` and against related records in other column families. It modifies nothing
//! and continues after finding corruption. The filter blocks of SST files are not checked, because
//! corruption there affects only performance.
//!
//! The [high-water mark](crate::log::wal::mark) reveals a log that has lost its end. *Format 1* is
//! the first data format. The server migrates such a database when it opens it, but the check reads
//! the database as it is.

mod database;
mod entries;
mod idempotency;
mod index;
mod log;
mod meta;
mod position_limit;
mod report;
mod values;

use std::path::Path;

use kvstore_storage::{CheckFinding, CheckObserver, CheckSummary, OpenError};
use rocksdb::{DB, Options};

use self::{database::CheckedDatabase, position_limit::PositionLimit, report::CheckReport};
use super::{
    errors::open_error,
    format_1::{self, Format1Inspection},
    storage::RocksStorage,
};
use crate::{
    data_dir::{
        RAFT_DIR,
        data_directory::{self, DirectoryView},
    },
    engine::durable::{read_only::ReadOnlyDatabase, startup::missing_mark::never_had_mark},
    limits::CHECK_MEMORY_MB,
    log::wal::{RecordId, mark::StoredHighWaterMark},
    tables::{StorageEngine as _, stored_meta::stored_tip},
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
    let mark = high_water_mark.as_ref().ok();
    let mut summary =
        check_database_against_mark(database, identity, mark, CHECK_MEMORY_MB, observer);

    // A format 1 database has its own kind of high-water mark, which is checked with its log.
    if let Err(reason) = &high_water_mark
        && !format_1::has_mark(database, identity)
    {
        let description = format!(
            "{reason}, so it can't be told whether acknowledged writes are missing at the end"
        );
        if has_lost_files(root, &view, database) {
            summary.findings += 1;
            observer.finding(CheckFinding { location: "the end".into(), key: None, description });
        } else {
            observer.note(description);
        }
    }
    Ok(summary)
}

/// Returns whether startup would refuse a directory that has neither a valid high-water mark nor a
/// Raft log.
fn has_lost_files(root: &Path, view: &DirectoryView, database: &Path) -> bool {
    // A database that cannot be read has already been reported.
    let opened = ReadOnlyDatabase::<RocksStorage>::open(database, &view.identity, CHECK_MEMORY_MB);
    let Ok(opened) = opened else { return false };

    if view.is_cluster_node {
        // A bootstrapped cluster creates its log when it first starts.
        return stored_tip(&opened.storage)
            .is_ok_and(|tip| Some(tip.record) != view.bootstrap_record);
    }
    opened.applied_position().is_ok_and(|reached| !never_had_mark(root, reached, &opened.log))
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
    let (opened, families) = match open_with_family_names(path, identity, memory_mb) {
        Ok(opened) => opened,
        Err(error) => {
            let message =
                format!("it can't be opened, so nothing in it was read: {}", reason(error));
            observer.finding(CheckFinding {
                location: format!("the database {}", path.display()),
                key: None,
                description: message,
            });
            return CheckSummary { findings: 1, ..CheckSummary::default() };
        }
    };

    let db = &opened.storage.db;
    let inspection = Format1Inspection::of(db, path, identity);
    let database = CheckedDatabase::new(db, &inspection);
    let mut report = CheckReport::new(observer);
    meta::check_column_families(db, &mut report, &families);
    let limit = PositionLimit::read(&database, &mut report, &opened.storage);
    log::check_log(&mut report, &opened, high_water_mark);
    log::report_rocksdb_log(&mut report, &inspection);

    meta::check_meta(&database, &mut report);
    let counts = entries::check_entries(&database, &mut report, &limit);
    values::check_values(&database, &mut report, &counts);
    index::check_expiry_index(&database, &mut report, &counts);
    idempotency::check_idempotency_records(&database, &mut report, &limit);
    report.finish()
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
