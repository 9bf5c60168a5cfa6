//! Restores a store by passing the files of a snapshot and the subsequent log to a sink. If an
//! object is missing or corrupt, the restore is planned again without that object, for example from
//! an older snapshot. If no plan reaches the requested record, the restore fails instead of
//! stopping at an earlier record.
//!
//! The restore ends at its [target](crate::selection). A *plan* is a snapshot with the log objects
//! that lead from it to the target.

mod obstacles;

use kvstore_storage::{RecordId, RestorePoint, RestoreSink};
use kvstore_types::Timestamp;

use self::obstacles::Obstacles;
use crate::{
    archive::ArchiveHandle,
    clock_doubt,
    divergence::{Ancestry, MissingWrites},
    download::{RestoreProgress, download},
    error::ArchiveError,
    history::{ArchivedHistory, HistoryId, histories},
    limits::RESTORE_ATTEMPTS_MAX,
    object::ArchiveObject,
    point_in_time::PointInTime,
    restore_plan::{RestorePlan, plan_restore},
    restore_target::find_target,
    scan::ArchiveScan,
    selection::{RestoreEndRecord, RestoreRequest},
};

/// The result of a successful restore.
#[derive(Debug)]
pub struct ArchiveRestoreOutcome<S> {
    pub sink: S,
    pub history: HistoryId,
    pub point: RestorePoint,
    /// Writes in other histories that the restored history does not contain.
    pub missing: Vec<MissingWrites>,
    pub files: usize,
    /// The number of records after the snapshot.
    pub records: u64,
    /// The number of bytes downloaded.
    pub bytes: u64,
    /// Describes the missing or corrupt objects that the restore was able to avoid.
    pub avoided_errors: Vec<String>,
    /// For a restore to a time, describes a sign that the server's clock may have been wrong.
    pub clock_doubt: Option<String>,
}

/// Restores the requested state into a sink, which is opened once a plan exists. `now` is the
/// current time on this machine. Writing to the sink blocks the calling thread.
///
/// # Errors
/// See [`ArchiveError`]. An error from `open` is propagated.
pub async fn restore<S: RestoreSink, E: From<ArchiveError>>(
    archive: &ArchiveHandle,
    (request, now): (RestoreRequest, Timestamp),
    mut open: impl FnMut() -> Result<S, E>,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<ArchiveRestoreOutcome<S>, E> {
    let mut restore = Restore {
        archive,
        request,
        now,
        obstacles: Obstacles::default(),
        sink: None,
        has_retried_listing: false,
        first_target: None,
    };

    for _ in 0..RESTORE_ATTEMPTS_MAX {
        match restore.attempt(&mut open, progress).await? {
            Attempt::Restored(outcome) => return Ok(outcome),
            Attempt::TryAgain => {}
            Attempt::GiveUp => break,
        }
    }
    Err(restore.obstacles.into_error(archive.location()).into())
}

/// A restore request, and the state that its attempts share.
struct Restore<'a, S> {
    archive: &'a ArchiveHandle,
    request: RestoreRequest,
    now: Timestamp,
    obstacles: Obstacles,
    /// The sink of a failed download, in which the next attempt starts over.
    sink: Option<S>,
    has_retried_listing: bool,
    /// The target that was selected first. No later attempt may restore less.
    first_target: Option<RecordId>,
}

enum Attempt<S> {
    Restored(ArchiveRestoreOutcome<S>),
    TryAgain,
    /// The target cannot be reached with the remaining objects.
    GiveUp,
}

impl<S: RestoreSink> Restore<'_, S> {
    /// Lists the archive, selects the target, plans the restore and downloads the plan.
    async fn attempt<E: From<ArchiveError>>(
        &mut self,
        open: &mut impl FnMut() -> Result<S, E>,
        progress: &mut dyn FnMut(RestoreProgress),
    ) -> Result<Attempt<S>, E> {
        let archive = self.archive;
        let objects = archive.list().await?;
        let histories = histories(&objects);

        let target = match find_target(archive, &histories, self.request, self.now).await {
            Ok(target) => target,
            // A listing is not atomic, so a running server may have made it inconsistent.
            Err(ArchiveError::Incomplete(_) | ArchiveError::Missing(_))
                if !self.has_retried_listing =>
            {
                self.has_retried_listing = true;
                return Ok(Attempt::TryAgain);
            }
            Err(error) => return Err(error.into()),
        };
        let Some(plan) = self.plan(&target)? else { return Ok(Attempt::GiveUp) };
        let missing = missing_writes(archive, &objects, &histories, target.history).await?;

        let mut sink = match self.sink.take() {
            Some(sink) => sink,
            None => open()?,
        };
        let totals =
            match download(archive, &plan, &self.obstacles.errors, &mut sink, progress).await {
                Ok(totals) => totals,
                Err(failure) if failure.error.affects_one_object() => {
                    self.obstacles.record(*failure);
                    self.sink = Some(sink);
                    return Ok(Attempt::TryAgain);
                }
                Err(failure) => return Err(failure.error.into()),
            };

        let clock_doubt = match self.request.at {
            Some(PointInTime::Time(at)) => clock_doubt::find(archive, &target, at).await,
            _ => None,
        };
        Ok(Attempt::Restored(ArchiveRestoreOutcome {
            sink,
            history: target.history.id(),
            point: restore_point(&target, &objects),
            missing,
            files: totals.files,
            records: target.record.number - plan.snapshot.last.number,
            bytes: totals.bytes,
            avoided_errors: self.obstacles.messages(),
            clock_doubt,
        }))
    }

    /// Returns a plan that reaches the target and avoids the obstacles, if there is one.
    fn plan<'h>(
        &mut self,
        target: &RestoreEndRecord<'h>,
    ) -> Result<Option<RestorePlan<'h>>, ArchiveError> {
        // The sink must receive the writes from this revision on as log records, so the restore
        // must start from a snapshot that does not contain them.
        if let Some(first_replayed) = self.request.replays_from {
            self.obstacles.avoid_snapshots_from(first_replayed, target, self.archive.location())?;
        }

        // Each attempt lists the archive again, so it may have selected a different history.
        let first_target = *self.first_target.get_or_insert(target.record);
        if !target.history.contains(first_target) {
            return Ok(None);
        }
        Ok(plan_restore(target, &self.obstacles.avoided))
    }
}

fn restore_point(target: &RestoreEndRecord<'_>, objects: &[ArchiveObject]) -> RestorePoint {
    let mut point = RestorePoint::default();
    point.store = target.object.store.to_string();
    point.record = target.record;
    point.position = target.position;
    point.highest_revision =
        objects.iter().map(|object| object.position.revision).max().unwrap_or_default();

    // A restore that stops before the end of its history deliberately abandons the later writes.
    let history_end = target.history.end.last;
    if history_end != target.record {
        point.abandoned = Some(history_end);
    }
    point
}

/// Returns the writes of the other histories that the `restored` history lacks.
async fn missing_writes(
    archive: &ArchiveHandle,
    objects: &[ArchiveObject],
    histories: &[ArchivedHistory<'_>],
    restored: &ArchivedHistory<'_>,
) -> Result<Vec<MissingWrites>, ArchiveError> {
    if histories.len() <= 1 {
        return Ok(Vec::new());
    }

    // An earlier restore may have deliberately abandoned the end of a history (see
    // `restore_point`). The snapshots record those ends, and the comparison takes them into
    // account.
    let snapshots = objects.iter().filter(|object| object.is_snapshot()).cloned().collect();
    let abandoned: Vec<_> = ArchiveScan::read(archive, snapshots).await?.abandoned().collect();
    let ancestry = Ancestry { abandoned: &abandoned, ..Ancestry::of_whole_history(restored) };

    let mut missing = Vec::new();
    for other in histories.iter().filter(|other| other.id() != restored.id()) {
        if let Some(writes) = ancestry.missing_writes(archive, other).await? {
            missing.push(writes);
        }
    }
    Ok(missing)
}
