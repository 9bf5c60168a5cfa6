//! Opening a database: its state is brought to the end of the log, or the start is refused where acknowledged writes are missing.

use std::{path::Path, sync::Arc};

use kvstore_storage::{EngineError, OpenError, Position};
use rocksdb::{DB, ErrorKind, ReadOptions};

use super::{
    database::{BLOB_BYTES, Database, LOG, property, stored_tip},
    write_back::WhenFull,
};
use crate::{
    data_dir::data_directory::DataDirectory,
    log::{
        CommitLog,
        change_feed::ChangeFeed,
        commit_record::CommitRecord,
        local::LocalLog,
        wal::{
            Record, RecordId, Recovery, WriteAheadLog,
            mark::{AppliedPosition, Marked, refusal},
        },
    },
    rocksdb::{
        backpressure,
        damage::{Damage, table_in},
        errors::{file_error, open_error, start_error},
        format_1,
        layout::{ENTRIES, Tip, VALUES},
        options::Shared,
    },
    write_back::dirty::Fill,
};

/// What a start knows of how far the data must go.
pub(crate) enum Expected {
    /// The data must not end before the mark, if there is one.
    All(Option<Marked>),
    /// The operator accepted that writes are missing.
    WhatIsThere,
}

impl Expected {
    fn judge(&self, root: &Path, database: &Path, reached: AppliedPosition, log: &Recovery) -> Result<(), OpenError> {
        let Self::All(marked) = self else { return Ok(()) };
        let damage = log.damage().map(|damage| (damage.is_followed, damage.to_string()));
        if let Some(marked) = marked {
            marked.refuse_loss(database, reached, damage.as_ref().map(|(_, text)| text.as_str()))?;
        }
        match damage {
            Some((true, damage)) => Err(refusal(root, database, &damage)),
            _ => Ok(()),
        }
    }
}

/// A database that was opened.
pub(crate) struct Opened {
    pub(crate) database: Database,
    pub(crate) log: Arc<LocalLog>,
    /// Whether the end of its log could not be read, and was cut off.
    pub(crate) was_cut: bool,
}

/// Opens a database and replays its log. Nothing is cut off the log, or appended to it, before it is known to be all there.
pub(crate) fn open(path: &Path, directory: &DataDirectory, shared: &Shared, expected: &Expected) -> Result<Opened, OpenError> {
    let damage = Damage::default();
    format_1::prepare(path, directory, shared, matches!(expected, Expected::WhatIsThere))?;
    let db = open_db(path, shared, &damage)?;
    format_1::convert(&db, path, directory, shared, &damage)?;
    let tip = stored_tip(&db, &ReadOptions::default()).map_err(start_error)?;
    let unreadable = |error: std::io::Error| file_error(format_args!("the log in {}", path.join(LOG).display()), &error);
    let log = Recovery::read(&path.join(LOG), directory.identity(), tip.record).map_err(unreadable)?;
    let reached = reached(tip, &log).map_err(start_error)?;
    expected.judge(directory.root(), path, reached, &log)?;
    if let Some(kept) = log.cut(&directory.damaged()).map_err(unreadable)? {
        report_cut(&log, &kept, reached.position);
    }
    let appended = WriteAheadLog::begin(&path.join(LOG), directory.identity(), &log).map_err(unreadable)?;
    let feed = ChangeFeed::of_wal(directory.identity(), path, &appended, shared.budget.part(shared.budget.limit() / 2));
    let local = Arc::new(LocalLog::new(appended, feed));
    let database = Database::new(db, tip, Arc::clone(&local) as _, damage, directory, shared);
    log.replay(|record| replay(&database, record, shared)).and_then(|()| database.write_back(WhenFull::Fail)).map_err(start_error)?;
    local.purge(tip.record.number, &shared.changes_kept, 0);
    Ok(Opened { database, log: local, was_cut: log.damage().is_some() })
}

fn replay(database: &Database, record: Record, shared: &Shared) -> Result<(), EngineError> {
    database.apply_logged(record.id, &CommitRecord::decode(&record.heads, record.values)?);
    if database.dirty.lock().fill(database.dirty_bytes_max) != Fill::Room {
        backpressure::wait_for_room(&shared.write_buffers, &database.db);
        database.write_back(WhenFull::Fail)?;
    }
    Ok(())
}

/// Where a state ends once its log is replayed.
pub(crate) fn reached(tip: Tip, log: &Recovery) -> Result<AppliedPosition, EngineError> {
    let (last, heads) = log.last();
    let position = heads.map_or(Ok(tip.position), |heads| CommitRecord::position_in(heads))?;
    Ok(AppliedPosition { record: last.number, position })
}

/// Opens a database whose log lies elsewhere. `log` is given the last record that is in tables.
pub(crate) fn open_tables(
    path: &Path,
    directory: &DataDirectory,
    shared: &Shared,
    log: impl FnOnce(RecordId) -> Result<Arc<dyn CommitLog>, OpenError>,
) -> Result<Database, OpenError> {
    let damage = Damage::default();
    let db = open_db(path, shared, &damage)?;
    let tip = stored_tip(&db, &ReadOptions::default()).map_err(start_error)?;
    Ok(Database::new(db, tip, log(tip.record)?, damage, directory, shared))
}

/// Opens a database; one with a damaged table so that all others can be read.
fn open_db(path: &Path, shared: &Shared, damage: &Damage) -> Result<DB, OpenError> {
    let db = match DB::open_cf_descriptors(&shared.options, path, shared.families()) {
        Err(error) if error.kind() == ErrorKind::Corruption && table_in(error.as_ref()).is_some() => {
            damage.note(&error);
            DB::open_cf_descriptors(&shared.lenient(), path, shared.families())
        }
        opened => opened,
    }
    .map_err(open_error)?;
    check_blob_files(&db, path)?;
    if let Some(entries) = db.cf_handle(ENTRIES) {
        // What was deleted in memory slows pages down until it is flushed, and compacted away.
        db.set_options_cf(entries, &[("memtable_op_scan_flush_trigger", "10000")]).map_err(open_error)?;
    }
    Ok(db)
}

/// RocksDB looks for the files of large values only once one of them is read.
fn check_blob_files(db: &DB, path: &Path) -> Result<(), OpenError> {
    let unreadable = |error: std::io::Error| file_error(path.display(), &error);
    let mut found = 0;
    for file in std::fs::read_dir(path).map_err(unreadable)? {
        let file = file.map_err(unreadable)?;
        if file.path().extension().is_some_and(|extension| extension == "blob") {
            found += match file.metadata() {
                // RocksDB deletes what it does not need any more, beside this.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => 0,
                file => file.map_err(unreadable)?.len(),
            };
        }
    }
    let known = property(db, VALUES, BLOB_BYTES);
    if found >= known {
        return Ok(());
    }
    let missing = known - found;
    Err(OpenError::Damaged(format!("{missing} bytes of the files with large values (*.blob) are missing in {}", path.display())))
}

fn report_cut(log: &Recovery, kept: &Path, last: Position) {
    let Some(damage) = log.damage() else { return };
    let (kept, last_revision) = (kept.display(), last.revision.0);
    if damage.is_followed {
        tracing::error!(%damage, %kept, last_revision, "the log was cut where it was damaged, as the operator accepted; the rest is set aside");
    } else {
        tracing::warn!(%damage, %kept, last_revision,
            "the log ended in a write that was cut off, as a crash leaves it before it is acknowledged; it is set aside");
    }
}
