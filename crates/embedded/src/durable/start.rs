//! The start of a single node: it recovers the current database, refuses it where acknowledged writes are missing, and begins to mark new ones.

use kvstore_storage::{OpenError, Position};

use super::{
    database::{Database, EngineContext},
    recover::{RecoveredDatabase, recover},
};
use crate::{
    data_dir::{Tokens, format_1_mark, open_errors::start_error},
    limits::{CUT_REVISIONS_SKIPPED, RESTORED_REVISIONS_SKIPPED},
    log::wal::mark::{self, HighWaterMark, Marked},
    tables::Tables,
};

pub(super) fn start<T: Tables>(
    tables: T,
    context: &EngineContext,
) -> Result<Database<T>, OpenError> {
    let directory = &context.directory;
    let (root, path) = (directory.root(), directory.current());
    let marked = Marked::read(root, directory.identity(), &path);
    if let Err(reason) = &marked
        && !directory.is_new()
        && format_1_mark::acknowledged(&path, directory.identity()).is_none()
    {
        tracing::warn!(
            reason,
            "no mark says how far acknowledged writes go, so it can't be told whether any are missing"
        );
    }
    let (marked, accepts_loss) = (marked.ok(), mark::accepts_loss(root));
    let RecoveredDatabase { database, log, was_cut } = recover(tables, context, marked.as_ref())?;
    if database.tables.damage().is_some() {
        return Ok(database);
    }
    let unusable = |error: std::io::Error| OpenError::Unusable {
        path: root.to_owned(),
        reason: error.to_string(),
    };
    // What crashes left is removed once the data were found sound.
    directory.opened().map_err(unusable)?;
    let reached = database.reached();
    let lost = marked.and_then(|marked| marked.lost_until(reached));
    if let Some(lost) = lost {
        tracing::error!(
            last_acknowledged = lost.revision.0,
            last_revision = reached.position.revision.0,
            "acknowledged writes are missing, and the start goes on without them, as it was told to"
        );
    }
    let floor = directory.lineage().revision_floor;
    let is_restored = directory
        .restored_at()
        .is_some_and(|at| (at.0 > 0 || floor.is_some()) && at == reached.position.revision);
    let skipped = match lost {
        Some(lost) => Some((lost, RESTORED_REVISIONS_SKIPPED)),
        // The mark may be older than what was lost.
        None if accepts_loss || is_restored => Some((
            Position { revision: floor.unwrap_or_default(), ..Position::default() },
            RESTORED_REVISIONS_SKIPPED,
        )),
        // What looks like a write that was cut off may have been acknowledged, and damaged since.
        None => was_cut.then_some((Position::default(), CUT_REVISIONS_SKIPPED)),
    };
    if let Some((lost, revisions)) = skipped {
        database.skip_revisions(lost, revisions).map_err(start_error)?;
    }
    if is_restored && directory.lineage().tokens == Tokens::Drop {
        database.forget_access().map_err(start_error)?;
    }
    if accepts_loss {
        // It counts for one start, so it goes before anything is served.
        mark::forget_acceptance(root).map_err(unusable)?;
    }
    // Data can be served without a mark.
    match HighWaterMark::begin(root, directory.identity(), &path, database.reached()) {
        Ok(mark) => log.keep(mark),
        Err(error) => mark::report(&error),
    }
    Ok(database)
}
