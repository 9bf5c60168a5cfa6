//! The start of a single node: it recovers the current database, refuses it where acknowledged writes are missing, and begins to mark new ones.

use kvstore_storage::{OpenError, Position};

use super::{
    database::{Database, EngineContext},
    recover::{RecoveredDatabase, recover},
};
use crate::{
    data_dir::{TokenPolicy, format_1_mark, open_errors::startup_error},
    limits::{RESTORED_REVISIONS_SKIPPED, TRUNCATED_REVISIONS_SKIPPED},
    log::wal::mark::{self, HighWaterMark, StoredHighWaterMark},
    storage_engine::StorageEngine,
};

pub(super) fn start_standalone<T: StorageEngine>(
    storage: T,
    context: &EngineContext,
) -> Result<Database<T>, OpenError> {
    let directory = &context.directory;
    let (root, path) = (directory.root(), directory.current());
    let high_water_mark = StoredHighWaterMark::read(root, directory.identity(), &path);
    if let Err(reason) = &high_water_mark
        && !directory.is_new()
        && format_1_mark::acknowledged_sequence(&path, directory.identity()).is_none()
    {
        tracing::warn!(
            reason,
            "no mark says how far acknowledged writes go, so it can't be told whether any are missing"
        );
    }
    let (high_water_mark, accepts_loss) = (high_water_mark.ok(), mark::accepts_loss(root));
    let RecoveredDatabase { database, log, was_truncated: was_cut } =
        recover(storage, context, high_water_mark.as_ref())?;
    if database.storage.corruption().is_some() {
        return Ok(database);
    }
    let unusable = |error: std::io::Error| OpenError::Unusable {
        path: root.to_owned(),
        reason: error.to_string(),
    };
    // What crashes left is removed once the data were found sound.
    directory.mark_opened().map_err(unusable)?;
    let applied = database.applied_position();
    let lost = high_water_mark.and_then(|high_water_mark| high_water_mark.lost_until(applied));
    if let Some(lost) = lost {
        tracing::error!(
            last_acknowledged = lost.revision.0,
            last_revision = applied.position.revision.0,
            "acknowledged writes are missing, and the start goes on without them, as it was told to"
        );
    }
    let floor = directory.lineage().revision_floor;
    let is_restored = directory
        .restored_at()
        .is_some_and(|at| (at.0 > 0 || floor.is_some()) && at == applied.position.revision);
    let skipped = match lost {
        Some(lost) => Some((lost, RESTORED_REVISIONS_SKIPPED)),
        // The mark may be older than what was lost.
        None if accepts_loss || is_restored => Some((
            Position { revision: floor.unwrap_or_default(), ..Position::default() },
            RESTORED_REVISIONS_SKIPPED,
        )),
        // What looks like a write that was cut off may have been acknowledged, and damaged since.
        None => was_cut.then_some((Position::default(), TRUNCATED_REVISIONS_SKIPPED)),
    };
    if let Some((lost, revisions)) = skipped {
        database.skip_revisions(lost, revisions).map_err(startup_error)?;
    }
    if is_restored && directory.lineage().tokens == TokenPolicy::Drop {
        database.delete_access_document().map_err(startup_error)?;
    }
    if accepts_loss {
        // It counts for one start, so it goes before anything is served.
        mark::clear_accepted_loss(root).map_err(unusable)?;
    }
    // Data can be served without a mark.
    match HighWaterMark::create(root, directory.identity(), &path, database.applied_position()) {
        Ok(mark) => log.set_high_water_mark(mark),
        Err(error) => mark::log_write_failure(&error),
    }
    Ok(database)
}
