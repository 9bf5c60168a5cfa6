//! A start: opens the current database of a data directory, refuses it where acknowledged writes are missing, and begins to mark new ones.

use kvstore_storage::{OpenError, Position};

use super::{
    database::Database,
    forget_access::forget_access,
    recover::{self, Expected, Opened},
};
use crate::{
    data_dir::data_directory::DataDirectory,
    limits::{CUT_REVISIONS_SKIPPED, RESTORED_REVISIONS_SKIPPED},
    log::{
        local::LocalLog,
        wal::mark::{self, HighWaterMark, Marked},
    },
    rocksdb::{errors::start_error, format_1, options::Shared},
};

pub(super) fn open(directory: &DataDirectory, shared: &Shared) -> Result<Database, OpenError> {
    let (root, path) = (directory.root(), directory.current());
    let marked = Marked::read(root, directory.identity(), &path);
    if let Err(reason) = &marked
        && !directory.is_new()
        && !format_1::is_marked(&path, directory.identity())
    {
        tracing::warn!(reason, "no mark says how far acknowledged writes go, so it can't be told whether any are missing");
    }
    let marked = marked.ok();
    let accepts_loss = mark::accepts_loss(root);
    let expected = if accepts_loss { Expected::WhatIsThere } else { Expected::All(marked.clone()) };
    let Opened { database, log, was_cut } = recover::open(&path, directory, shared, &expected)?;
    if database.damage.found().is_some() {
        return Ok(database);
    }
    let unusable = |error: std::io::Error| OpenError::Unusable { path: root.to_owned(), reason: error.to_string() };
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
    let is_restored = directory.restored_at().is_some_and(|at| at.0 > 0 && at == reached.position.revision);
    let skipped = match lost {
        Some(lost) => Some((lost, RESTORED_REVISIONS_SKIPPED)),
        // The mark may be older than what was lost.
        None if accepts_loss || is_restored => Some((Position::default(), RESTORED_REVISIONS_SKIPPED)),
        // What looks like a write that was cut off may have been acknowledged, and damaged since.
        None => was_cut.then_some((Position::default(), CUT_REVISIONS_SKIPPED)),
    };
    if let Some((lost, revisions)) = skipped {
        database.skip_revisions(lost, revisions).map_err(start_error)?;
    }
    if is_restored {
        forget_access(&database).map_err(start_error)?;
    }
    if accepts_loss {
        // It counts for one start, so it goes before anything is served.
        mark::forget_acceptance(root).map_err(unusable)?;
    }
    begin_mark(directory, &database, &log);
    Ok(database)
}

/// Marks what is written to the current database from now on. Data can be served without.
pub(super) fn begin_mark(directory: &DataDirectory, database: &Database, log: &LocalLog) {
    let begun = HighWaterMark::begin(directory.root(), directory.identity(), &directory.current(), database.reached());
    match begun {
        Ok(mark) => log.keep(mark),
        Err(error) => mark::report(&error),
    }
}
