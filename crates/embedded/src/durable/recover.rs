//! Crash recovery: the tables are brought to the end of the log, or the start is refused where acknowledged writes are missing.

use std::{path::Path, sync::Arc};

use kvstore_storage::{EngineError, OpenError, Position};

use super::{
    database::{Database, EngineContext, LOG, stored_tip},
    write_back::WhenFull,
};
use crate::{
    data_dir::open_errors::{file_error, start_error},
    log::{
        CommitLog,
        archive_hold::{self, Note},
        change_feed::ChangeFeed,
        commit_record::CommitRecord,
        local::LocalLog,
        wal::{
            Record, Recovery, WriteAheadLog,
            mark::{self, AppliedPosition, Marked, refusal},
        },
    },
    tables::{Tables, layout::Tip},
    write_back::write_set::Fill,
};

/// A database whose log was replayed.
pub(super) struct RecoveredDatabase<T> {
    pub(super) database: Database<T>,
    pub(super) log: Arc<LocalLog>,
    /// Whether the end of its log could not be read, and was cut off.
    pub(super) was_cut: bool,
}

/// Replays the log onto the current tables, which must then reach the mark unless the operator accepted a loss. Nothing is cut off the log,
/// or appended to it, before it is known to be all there.
pub(super) fn recover<T: Tables>(
    tables: T,
    context: &EngineContext,
    marked: Option<&Marked>,
) -> Result<RecoveredDatabase<T>, OpenError> {
    let EngineContext { directory, config, .. } = context;
    let path = &directory.current();
    let tip = stored_tip(&tables).map_err(start_error)?;
    let unreadable = |error: std::io::Error| {
        file_error(format_args!("the log in {}", path.join(LOG).display()), &error)
    };
    let log =
        Recovery::read(&path.join(LOG), directory.identity(), tip.record).map_err(unreadable)?;
    let reached = reached(tip, &log).map_err(start_error)?;
    if !mark::accepts_loss(directory.root()) {
        refuse_loss(directory.root(), path, marked, reached, &log)
            .map_err(|error| naming_archive(directory.root(), error))?;
    }
    if let Some(kept) = log.cut(&directory.damaged()).map_err(unreadable)? {
        report_cut(&log, &kept, reached.position);
    }
    let appended =
        WriteAheadLog::begin(&path.join(LOG), directory.identity(), &log).map_err(unreadable)?;
    let feed = ChangeFeed::of_wal(
        directory.identity(),
        path,
        &appended,
        config.budget.part(config.budget.limit() / 2),
    );
    let local = Arc::new(LocalLog::new(appended, feed, context.archive.clone()));
    let database = Database::new(tables, path.clone(), tip, Arc::clone(&local) as _, context);
    log.replay(|record| replay(&database, record))
        .and_then(|()| database.write_back(WhenFull::Fail))
        .map_err(start_error)?;
    local.purge(tip.record.number, &config.changes_kept, 0);
    Ok(RecoveredDatabase { database, log: local, was_cut: log.damage().is_some() })
}

fn refuse_loss(
    root: &Path,
    database: &Path,
    marked: Option<&Marked>,
    reached: AppliedPosition,
    log: &Recovery,
) -> Result<(), OpenError> {
    let damage = log.damage().map(|damage| (damage.is_followed, damage.to_string()));
    if let Some(marked) = marked {
        marked.refuse_loss(database, reached, damage.as_ref().map(|(_, text)| text.as_str()))?;
    }
    match damage {
        Some((true, damage)) => Err(refusal(root, database, &damage)),
        _ => Ok(()),
    }
}

/// Adds to a refusal where the missing writes may still be.
fn naming_archive(root: &Path, error: OpenError) -> OpenError {
    match (error, archive_hold::read(root)) {
        (OpenError::Incomplete(text), Some(Note { place, .. })) => OpenError::Incomplete(format!(
            "{text}. The archive may have them: `kvstore restore {place} --data-dir NEW_DIR`"
        )),
        (error, _) => error,
    }
}

fn replay<T: Tables>(database: &Database<T>, record: Record) -> Result<(), EngineError> {
    database.apply_logged(record.id, &CommitRecord::decode(&record.heads, record.values)?);
    if database.dirty.lock().fill(database.dirty_bytes_max) != Fill::Room {
        database.tables.wait_for_room();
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
