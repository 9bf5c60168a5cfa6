//! Startup of a standalone node. Recovers the current database, fails if acknowledged writes are
//! missing, and starts maintaining the high-water mark.

use kvstore_storage::{OpenError, Position};

use super::{
    database::{DatabaseGeneration, EngineContext},
    recover::{RecoveredDatabase, recover},
};
use crate::{
    data_dir::{
        TokenPolicy, format_1_mark,
        identity::allow_collections,
        open_errors::{file_error, startup_error},
    },
    limits::{RESTORED_REVISIONS_SKIPPED, TRUNCATED_REVISIONS_SKIPPED},
    log::wal::mark::{self, HighWaterMark, StoredHighWaterMark},
    tables::StorageEngine,
};

pub(super) fn start_standalone<T: StorageEngine>(
    storage: T,
    context: &EngineContext,
) -> Result<DatabaseGeneration<T>, OpenError> {
    let directory = &context.directory;
    let (root, path) = (directory.root(), directory.current());
    let high_water_mark = StoredHighWaterMark::read(root, directory.identity(), &path);
    if let Err(reason) = &high_water_mark
        && !directory.is_new()
        && format_1_mark::acknowledged_sequence(&path, directory.identity()).is_none()
    {
        tracing::warn!(
            reason,
            "there is no valid high-water mark, so startup cannot check whether acknowledged \
             writes are missing"
        );
    }
    let (high_water_mark, accepts_loss) = (high_water_mark.ok(), mark::accepts_loss(root));
    let RecoveredDatabase { database, log, was_truncated } =
        recover(storage, context, high_water_mark.as_ref())?;
    if database.storage.corruption().is_some() {
        return Ok(database);
    }
    let unusable = |error: std::io::Error| OpenError::Unusable {
        path: root.to_owned(),
        reason: error.to_string(),
    };
    // Delete leftovers from crashes only after the data is known to be intact.
    directory.mark_opened().map_err(unusable)?;
    allow_collections(root, directory.owner())
        .map_err(|error| file_error(root.join("IDENTITY").display(), &error))?;

    let applied = database.applied_position();
    let lost = high_water_mark.and_then(|high_water_mark| high_water_mark.lost_until(applied));
    if let Some(lost) = lost {
        tracing::error!(
            last_acknowledged = lost.revision.0,
            last_revision = applied.position.revision.0,
            "acknowledged writes are missing; starting without them because data loss was \
             accepted"
        );
    }
    let floor = directory.lineage().revision_floor;
    let is_newly_restored = directory
        .restored_at()
        .is_some_and(|at| (at.0 > 0 || floor.is_some()) && at == applied.position.revision);
    let skipped = match lost {
        Some(lost) => Some((lost, RESTORED_REVISIONS_SKIPPED)),
        // After a restore or an accepted data loss, later writes may have been lost even if the
        // data reaches the high-water mark. Skip the revisions that they may have used.
        None if accepts_loss || is_newly_restored => Some((
            Position { revision: floor.unwrap_or_default(), ..Position::default() },
            RESTORED_REVISIONS_SKIPPED,
        )),
        // What looks like a torn write may be an acknowledged write that was corrupted later, so
        // skip the revisions that it may have used.
        None => was_truncated.then_some((Position::default(), TRUNCATED_REVISIONS_SKIPPED)),
    };
    if let Some((lost, revisions)) = skipped {
        database.skip_revisions(lost, revisions).map_err(startup_error)?;
    }
    if is_newly_restored && directory.lineage().tokens == TokenPolicy::Drop {
        database.delete_access_document().map_err(startup_error)?;
    }

    if accepts_loss {
        // The operator's acceptance of data loss is valid for one startup only, so delete the
        // `ACCEPT_LOSS` file before serving requests.
        mark::clear_accepted_loss(root).map_err(unusable)?;
    }

    // A failure to write the high-water mark does not prevent serving the data.
    match HighWaterMark::create(root, directory.identity(), &path, database.applied_position()) {
        Ok(mark) => log.set_high_water_mark(mark),
        Err(error) => mark::log_write_failure(&error),
    }
    Ok(database)
}
