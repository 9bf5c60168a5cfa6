//! Startup of a standalone node. Recovers the current database, fails if acknowledged writes are
//! missing, and starts maintaining the high-water mark, which records the last acknowledged write
//! outside the log.
//!
//! A revision that a client may have seen must never be issued again. Startup therefore *skips* a
//! large range of revisions whenever writes may have been lost: after a restore, after a truncated
//! log tail, and after the operator has accepted data loss by creating the file `ACCEPT_LOSS`.
//! Startup cannot recognize an older copy of the whole directory, so the
//! [first write](crate::engine::durable::first_write) after it jumps ahead in any case.

use kvstore_storage::{Clock as _, EngineError, OpenError, Position, SystemClock};
use kvstore_types::Revision;

use super::recover::{RecoveredDatabase, recover};
use crate::{
    data_dir::{
        TokenPolicy,
        data_directory::DataDirectory,
        open_errors::{file_error, startup_error, unusable},
    },
    engine::{
        durable::database::{DatabaseGeneration, EngineContext},
        revisions::unused_revision,
    },
    limits::TRUNCATED_REVISIONS_SKIPPED,
    log::wal::mark::{self, AppliedPosition, HighWaterMark, StoredHighWaterMark},
    tables::StorageEngine,
};

pub(super) fn start_standalone<T: StorageEngine>(
    storage: T,
    context: &EngineContext,
) -> Result<DatabaseGeneration<T>, OpenError> {
    let directory = &context.directory;
    let root = directory.root();
    let path = directory.current();
    let high_water_mark = StoredHighWaterMark::read(root, directory.identity(), &path);
    let accepts_loss = mark::accepts_loss(root);

    let RecoveredDatabase { database, log, was_truncated } =
        recover(storage, context, high_water_mark.as_ref().map_err(String::as_str))?;

    // A corrupt store is read-only, so skip the remaining steps, which modify the data directory.
    if database.storage().corruption().is_some() {
        return Ok(database);
    }

    // `mark_opened` deletes leftovers from crashes, so it runs only once the data is known to be
    // intact.
    directory.mark_opened().map_err(|error| unusable(root, &error))?;

    let applied = database.applied.position_with_record();
    let lost_until = match &high_water_mark {
        Ok(mark) => report_lost_writes(mark, applied),
        Err(reason) if accepts_loss => {
            tracing::error!(
                reason,
                last_revision = applied.position.revision.0,
                "acknowledged writes may be missing; starting because data loss was accepted"
            );
            None
        }
        Err(_) => None,
    };

    let losses = PossibleLosses {
        lost_until,
        accepts_loss,
        is_newly_restored: is_newly_restored(directory, applied),
        was_truncated,
    };
    skip_lost_revisions(&database, directory, &losses).map_err(startup_error)?;

    // The access document is the stored list of API tokens. By default, a restored store does not
    // keep the tokens of the original store.
    if losses.is_newly_restored && directory.lineage().tokens == TokenPolicy::Drop {
        database.delete_access_document().map_err(startup_error)?;
    }

    let acknowledged = database.applied.position_with_record();
    match HighWaterMark::create(root, directory.identity(), &path, acknowledged) {
        Ok(mark) => log.set_high_water_mark(mark),
        // The next startup accepts the previous mark, although it is outdated.
        Err(error) if high_water_mark.is_ok() && !accepts_loss => mark::log_write_failure(&error),
        Err(error) => return Err(file_error(root.join(mark::FILE).display(), &error)),
    }

    if accepts_loss {
        // The operator's acceptance of data loss is valid for one startup only, so delete the
        // `ACCEPT_LOSS` file before serving requests.
        mark::clear_accepted_loss(root).map_err(|error| unusable(root, &error))?;
    }
    Ok(database)
}

/// The signs that the store has used revisions that the recovered data does not contain.
struct PossibleLosses {
    /// The revision and timestamp of the last acknowledged write, if that write is missing.
    lost_until: Option<Position>,
    /// Whether the file `ACCEPT_LOSS` exists. Without that file, a known loss fails the recovery.
    accepts_loss: bool,
    is_newly_restored: bool,
    /// Whether recovery removed an unreadable tail from the log.
    was_truncated: bool,
}

/// Logs an error if acknowledged writes are missing, and returns the position of the last one.
fn report_lost_writes(
    high_water_mark: &StoredHighWaterMark,
    applied: AppliedPosition,
) -> Option<Position> {
    let lost = high_water_mark.lost_until(applied)?;

    tracing::error!(
        last_acknowledged = lost.revision.0,
        last_revision = applied.position.revision.0,
        "acknowledged writes are missing; starting without them because data loss was accepted"
    );
    Some(lost)
}

/// Returns whether the data was restored and its revision has not advanced since. Skipping
/// revisions advances it, so a later startup does not skip again.
///
/// The restore of an empty store whose [`Lineage`](crate::data_dir::lineage::Lineage) has no
/// `revision_floor` does not count, because it has no known revisions to avoid.
fn is_newly_restored(directory: &DataDirectory, applied: AppliedPosition) -> bool {
    let Some(restored_revision) = directory.restored_at() else { return false };

    let has_floor = directory.lineage().revision_floor.is_some();
    let has_earlier_revisions = restored_revision.0 > 0 || has_floor;
    has_earlier_revisions && restored_revision == applied.position.revision
}

/// Skips the revisions that lost writes may have used, because clients may have seen them.
fn skip_lost_revisions<T: StorageEngine>(
    database: &DatabaseGeneration<T>,
    directory: &DataDirectory,
    losses: &PossibleLosses,
) -> Result<(), EngineError> {
    let reached = database.applied.position();

    // After a restore or an accepted data loss, later writes may have been lost even if the data
    // reaches the high-water mark.
    if losses.accepts_loss || losses.is_newly_restored {
        let lost = losses.lost_until.unwrap_or_default();
        let floor = directory.lineage().revision_floor.unwrap_or_default();
        let highest = reached.revision.max(lost.revision).max(floor);

        let revision = unused_revision(highest, SystemClock::default().now());
        return database.skip_to(Position { revision, stamp: reached.stamp.max(lost.stamp) });
    }

    // What looks like a torn write may be an acknowledged write that was corrupted later. If it was
    // the first ordinary write, the next one jumps ahead anyway.
    if losses.was_truncated && !database.awaits_first_write()? {
        let revision = Revision(reached.revision.0.saturating_add(TRUNCATED_REVISIONS_SKIPPED));
        return database.skip_to(Position { revision, ..reached });
    }
    Ok(())
}
