//! Crash recovery. Replays the log into the storage engine, and fails startup if acknowledged
//! writes are missing.
//!
//! Replay starts after the [`AppliedLogTip`] that the storage engine has saved. Replayed records
//! are applied in memory like new ones, and are written back before startup continues.

use std::{path::Path, sync::Arc};

use kvstore_storage::{EngineError, OpenError, Position};

use super::missing_mark::never_had_mark;
use crate::{
    data_dir::open_errors::{file_error, startup_error},
    engine::durable::{
        database::{DatabaseGeneration, EngineContext, WAL_DIR},
        write_back::{WhenFull, dirty_queue::FillLevel},
    },
    log::{
        CommitLog,
        archive_retention::{self, ArchiveProgress},
        change_feed::ChangeFeed,
        commit_record::CommitRecord,
        local::LocalLog,
        wal::{
            RawWalRecord, WalRecovery, WriteAheadLog,
            mark::{self, AppliedPosition, StoredHighWaterMark, missing_writes_error},
        },
    },
    tables::{StorageEngine, applied_tip::AppliedLogTip, stored_meta::stored_tip},
};

/// A database whose log has been replayed.
pub(super) struct RecoveredDatabase<T> {
    pub(crate) database: DatabaseGeneration<T>,
    pub(crate) log: Arc<LocalLog>,
    /// Whether the log had an unreadable tail that was truncated.
    pub(super) was_truncated: bool,
}

/// Replays the log into the storage engine. The result must reach the high-water mark, which is a
/// separate record of the last acknowledged write, unless the operator has accepted data loss. The
/// log is not truncated or appended to until that check has passed. If there is no valid mark,
/// `high_water_mark` has the reason.
pub(super) fn recover<T: StorageEngine>(
    storage: T,
    context: &EngineContext,
    high_water_mark: Result<&StoredHighWaterMark, &str>,
) -> Result<RecoveredDatabase<T>, OpenError> {
    let EngineContext { directory, config, .. } = context;
    let path = &directory.current();
    let tip = stored_tip(&storage).map_err(startup_error)?;

    let log = WalRecovery::read(&path.join(WAL_DIR), directory.identity(), tip.record)
        .map_err(|error| log_error(path, &error))?;
    let recovered = position_after_replay(tip, &log).map_err(startup_error)?;

    // Format 1 usually had no mark, and a corrupt database is never converted from that format.
    let is_unconverted = storage.corruption().is_some() && recovered.record == 0;
    let high_water_mark = match high_water_mark {
        Ok(mark) => Ok(Some(mark)),
        Err(_) if directory.had_format_1() || is_unconverted => Ok(None),
        Err(_) if never_had_mark(directory.root(), recovered, &log) => Ok(None),
        Err(reason) => Err(mark::incomplete_directory_error(directory.root(), reason)),
    };
    if !mark::accepts_loss(directory.root()) {
        high_water_mark
            .and_then(|mark| check_no_loss(directory.root(), path, mark, recovered, &log))
            .map_err(|error| add_archive_hint(directory.root(), error))?;
    }

    let quarantined =
        log.truncate(&directory.quarantine_dir()).map_err(|error| log_error(path, &error))?;
    if let Some(quarantined) = quarantined {
        log_truncation(&log, &quarantined, recovered.position);
    }

    let local_log = open_for_appending(&log, path, context)?;
    let database =
        DatabaseGeneration::new(storage, path.clone(), tip, Arc::clone(&local_log) as _, context);
    log.replay(|record| replay(&database, record)).map_err(startup_error)?;
    database.write_back(WhenFull::Fail).map_err(startup_error)?;

    // Delete only the log files that are outside the retention limits.
    let shortfall_bytes = 0;
    local_log.purge(tip.record.number, &config.change_retention, shortfall_bytes);
    Ok(RecoveredDatabase { database, log: local_log, was_truncated: log.corruption().is_some() })
}

/// Opens the recovered log of the database at `path`, together with its change feed.
fn open_for_appending(
    log: &WalRecovery,
    path: &Path,
    context: &EngineContext,
) -> Result<Arc<LocalLog>, OpenError> {
    let identity = context.directory.identity();
    let wal = WriteAheadLog::open(&path.join(WAL_DIR), identity, log)
        .map_err(|error| log_error(path, &error))?;

    let budget = &context.config.budget;
    let feed = ChangeFeed::from_wal(identity, path, &wal, budget.sub_budget(budget.limit() / 2));
    Ok(Arc::new(LocalLog::new(wal, feed, context.archive.clone())))
}

fn log_error(database: &Path, error: &std::io::Error) -> OpenError {
    file_error(format_args!("the log in {}", database.join(WAL_DIR).display()), error)
}

/// Fails if `position` is below the high-water mark, or if records follow a corrupt log record.
fn check_no_loss(
    root: &Path,
    database: &Path,
    high_water_mark: Option<&StoredHighWaterMark>,
    position: AppliedPosition,
    log: &WalRecovery,
) -> Result<(), OpenError> {
    if let Some(high_water_mark) = high_water_mark {
        let description = log.corruption().map(ToString::to_string);
        high_water_mark.check_no_loss(database, position, description.as_deref())?;
    }

    match log.corruption() {
        Some(corruption) if corruption.has_later_records => {
            Err(missing_writes_error(root, database, &corruption.to_string()))
        }
        _ => Ok(()),
    }
}

/// Extends an error about missing writes with a hint that the archive may have them.
fn add_archive_hint(root: &Path, error: OpenError) -> OpenError {
    match (error, archive_retention::read(root)) {
        (OpenError::Incomplete(text), Some(ArchiveProgress { location: place, .. })) => {
            OpenError::Incomplete(format!(
                "{text}. The archive may contain the missing writes. To restore it, run `kvstore \
                 restore {place} --data-dir NEW_DIR`"
            ))
        }
        (error, _) => error,
    }
}

/// Applies one log record, and writes back the dirty data if it has reached its memory limit.
fn replay<T: StorageEngine>(
    database: &DatabaseGeneration<T>,
    record: RawWalRecord,
) -> Result<(), EngineError> {
    database.apply_logged(record.id, &CommitRecord::decode(&record.entry_headers, record.values)?);

    if database.dirty.fill_level() != FillLevel::BelowLimit {
        database.storage().wait_for_capacity();
        database.write_back(WhenFull::Fail)?;
    }
    Ok(())
}

/// Returns the position that the state at `tip` reaches after `log` is replayed.
pub(crate) fn position_after_replay(
    tip: AppliedLogTip,
    log: &WalRecovery,
) -> Result<AppliedPosition, EngineError> {
    let (last, headers) = log.last();
    let position = match headers {
        Some(headers) => CommitRecord::position_from_headers(headers)?,
        None => tip.position,
    };
    Ok(AppliedPosition { record: last.number, position })
}

fn log_truncation(log: &WalRecovery, quarantined: &Path, last: Position) {
    let Some(corruption) = log.corruption() else { return };
    let quarantined = quarantined.display();
    let last_revision = last.revision.0;

    if corruption.has_later_records {
        tracing::error!(%corruption, %quarantined, last_revision, "truncated the log at the \
            corrupt record because data loss was accepted; the rest of the log has been \
            quarantined");
    } else {
        tracing::warn!(%corruption, %quarantined, last_revision,
            "the log ended in a torn write, which is expected after a crash during an \
             unacknowledged write; the torn write has been quarantined");
    }
}
