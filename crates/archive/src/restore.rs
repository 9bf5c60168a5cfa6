//! Restores a store by passing the files of a snapshot and the subsequent log to a sink. If an
//! object is missing or corrupt, the restore is planned again without that object, for example from
//! an older snapshot. If no plan reaches the requested record, the restore fails instead of
//! stopping at an earlier record.
//!
//! A *history* is one timeline of log records. An archive has several histories if a store was
//! cloned, rolled back or restored to an earlier point. The *target* is the record at which the
//! restore ends, and a *plan* is a snapshot with the log objects that lead from it to the target.

use std::collections::HashSet;

use kvstore_storage::{RestorePoint, RestoreSink};
use kvstore_types::{Revision, Timestamp};

use crate::{
    archive::ArchiveHandle,
    clock_doubt,
    divergence::{Ancestry, MissingWrites},
    download::{DownloadFailure, RestoreProgress, download},
    error::ArchiveError,
    history::{ArchivedHistory, HistoryId, histories},
    limits::RESTORE_ATTEMPTS_MAX,
    object::{ArchiveObject, ObjectKind},
    restore_target::find_target,
    scan::ArchiveScan,
    selection::{PointInTime, RestoreEndRecord, RestoreRequest, plan_restore},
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
    let mut obstacles = Obstacles::default();
    let mut reusable_sink = None;
    let mut has_relisted = false;
    let mut first_target = None;

    for _ in 0..RESTORE_ATTEMPTS_MAX {
        let objects = archive.list().await?;
        let histories = histories(&objects);
        let target = match find_target(archive, &histories, request, now).await {
            // Retry once, because a listing is not atomic and a server may have added or deleted
            // objects concurrently.
            Err(ArchiveError::Incomplete(_) | ArchiveError::Missing(_)) if !has_relisted => {
                has_relisted = true;
                continue;
            }
            found => found?,
        };

        if let Some(first_replayed) = request.replays_from {
            obstacles.avoid_snapshots_from(first_replayed, &target, archive.location())?;
        }

        // The archive is listed again for each attempt, so the selected history may have changed. A
        // later attempt must not restore less than the first one would have.
        let required_record = *first_target.get_or_insert(target.record);
        if !target.history.contains(required_record) {
            break;
        }
        // Without a plan, every way to the target needs an object that must be avoided.
        let Some(plan) = plan_restore(&target, &obstacles.avoided) else { break };
        let missing = missing_writes(archive, &objects, &histories, target.history).await?;

        // Open the sink only once. After a failed download, the next attempt starts over in the
        // same sink.
        let mut sink = match reusable_sink.take() {
            Some(sink) => sink,
            None => open()?,
        };
        let totals = match download(archive, &plan, &obstacles.errors, &mut sink, progress).await {
            Ok(totals) => totals,
            Err(failure) if failure.error.affects_one_object() => {
                obstacles.record(*failure);
                reusable_sink = Some(sink);
                continue;
            }
            Err(failure) => return Err(failure.error.into()),
        };

        let clock_doubt = match request.at {
            Some(PointInTime::Time(at)) => clock_doubt::find(archive, &target, at).await,
            _ => None,
        };
        return Ok(ArchiveRestoreOutcome {
            sink,
            history: target.history.id(),
            point: restore_point(&target, &objects),
            missing,
            files: totals.files,
            records: target.record.number - plan.snapshot.last.number,
            bytes: totals.bytes,
            avoided_errors: obstacles.messages(),
            clock_doubt,
        });
    }

    Err(obstacles.into_error(archive.location()).into())
}

/// The objects that a restore must not use, and the errors of its failed attempts.
#[derive(Default)]
struct Obstacles {
    /// The paths of the objects that a plan must avoid.
    avoided: HashSet<String>,
    errors: Vec<ArchiveError>,
    /// The last revision before the log object that failed most recently.
    revision_before_failure: Option<u64>,
}

impl Obstacles {
    /// Avoids the snapshots that already contain the revision `first`, so that the sink receives
    /// that revision as a log record. Fails if this alone leaves no plan.
    fn avoid_snapshots_from(
        &mut self,
        first: Revision,
        target: &RestoreEndRecord<'_>,
        location: &str,
    ) -> Result<(), ArchiveError> {
        let later =
            target.history.snapshots().filter(|snapshot| snapshot.position.revision >= first);
        self.avoided.extend(later.map(ToString::to_string));

        // After a failed download, the caller reports that failure instead of this message.
        let has_download_failed = !self.errors.is_empty();
        if !has_download_failed && plan_restore(target, &self.avoided).is_none() {
            return Err(ArchiveError::Rejected(format!(
                "{location} lacks the state before revision {first} or part of the log after it"
            )));
        }
        Ok(())
    }

    fn record(&mut self, DownloadFailure { error, object }: DownloadFailure) {
        if let ObjectKind::Log { lowest, .. } = object.kind {
            self.revision_before_failure = Some(lowest.revision.0.saturating_sub(1));
        }
        self.avoided.insert(object.to_string());
        self.errors.push(error);
    }

    fn messages(&self) -> Vec<String> {
        let mut messages: Vec<_> = self.errors.iter().map(ToString::to_string).collect();
        messages.dedup();
        messages
    }

    /// Returns the error of a restore that has given up.
    fn into_error(self, location: &str) -> ArchiveError {
        let errors = if self.errors.is_empty() {
            "its objects are inconsistent".into()
        } else {
            self.messages().join("; ")
        };
        let advice = self
            .revision_before_failure
            .map(|revision| {
                format!(" Use `--at {revision}` to restore the state before that object.")
            })
            .unwrap_or_default();

        ArchiveError::Incomplete(format!(
            "cannot restore {location}: {errors}.{advice} Run `kvstore check {location}` to find \
             all corruption"
        ))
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

    // An earlier restore may have deliberately *abandoned* the end of a history (see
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
