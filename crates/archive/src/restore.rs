//! Restores a store by passing the files of a snapshot and the subsequent log to a sink. If an
//! object is missing or corrupt, the restore is planned again without that object, for example from
//! an older snapshot. If no plan reaches the requested record, the restore fails instead of
//! stopping at an earlier record.

use std::{
    collections::HashSet,
    fs::File,
    io::Write as _,
    path::Path,
    pin::{Pin, pin},
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use kvstore_storage::{RestorePoint, RestoreSink};
use kvstore_types::Timestamp;

use crate::{
    archive::{ArchiveHandle, parts},
    clock_doubt,
    divergence::{Ancestry, MissingWrites},
    error::ArchiveError,
    history::{ArchivedHistory, HistoryId, histories, minus},
    limits::{DAY, RESTORE_ATTEMPTS_MAX},
    manifest::ManifestFile,
    object::{ArchiveObject, ObjectKind},
    restorable_range::{format_time, restorable_ranges},
    scan::ArchiveScan,
    selection::{
        LogObjectPositions, PointInTime, RestoreEndRecord, RestorePlan, RestoreRequest,
        SelectionError, plan_restore, select,
    },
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

/// The download progress of a restore. It restarts at 0 if the restore is planned again.
#[derive(Debug, Clone, Copy, Default)]
pub struct RestoreProgress {
    pub bytes: u64,
    pub bytes_expected: u64,
}

/// An error, and the object that the next plan must avoid.
type DownloadFailure = (ArchiveError, ArchiveObject);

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
    let (mut avoided, mut errors, mut sink) = (HashSet::new(), Vec::new(), None);
    let (mut has_relisted, mut first_target) = (false, None);
    let mut advice = String::new();
    for _ in 0..RESTORE_ATTEMPTS_MAX {
        let objects = archive.list().await?;
        let histories = histories(&objects);
        let target = match find_target(archive, &histories, request, now).await {
            // Retry once, because a listing is not atomic and a server may have added or deleted
            // objects concurrently.
            Err(ArchiveError::Incomplete(_) | ArchiveError::Missing(_))
                if !std::mem::replace(&mut has_relisted, true) =>
            {
                continue;
            }
            found => found?,
        };

        if let Some(first) = request.replays_from {
            let later =
                target.history.snapshots().filter(|snapshot| snapshot.position.revision >= first);
            avoided.extend(later.map(ToString::to_string));
            if errors.is_empty() && plan_restore(&target, &avoided).is_none() {
                return Err(ArchiveError::Rejected(format!(
                    "{} lacks the state before revision {first} or part of the log after it",
                    archive.location()
                ))
                .into());
            }
        }
        let reaches_first_target =
            target.history.contains(*first_target.get_or_insert(target.record));
        let Some(plan) = plan_restore(&target, &avoided).filter(|_| reaches_first_target) else {
            break;
        };
        let missing = missing_writes(archive, &objects, &histories, target.history).await?;
        let mut opened = sink.take().map_or_else(&mut open, Ok)?;
        match download(archive, &plan, &errors, &mut opened, progress)
            .await
            .map_err(|failure| *failure)
        {
            Ok((files, bytes)) => {
                let (history, point) = (target.history.id(), restore_point(&target, &objects));
                let records = target.record.number - plan.snapshot.last.number;
                let clock_doubt = match request.at {
                    Some(PointInTime::Time(at)) => clock_doubt::find(archive, &target, at).await,
                    _ => None,
                };
                return Ok(ArchiveRestoreOutcome {
                    clock_doubt,
                    sink: opened,
                    history,
                    point,
                    missing,
                    files,
                    records,
                    bytes,
                    avoided_errors: messages(&errors),
                });
            }
            Err((error, object)) if error.affects_one_object() => {
                if let ObjectKind::Log { lowest, .. } = object.kind {
                    advice = format!(
                        " Use `--at {}` to restore the state before that object.",
                        lowest.revision.0.saturating_sub(1)
                    );
                }
                avoided.insert(object.to_string());
                errors.push(error);
                sink = Some(opened);
            }
            Err((error, _)) => return Err(error.into()),
        }
    }
    let errors = messages(&errors);
    let (location, errors) = (
        archive.location(),
        if errors.is_empty() { "its objects are inconsistent".into() } else { errors.join("; ") },
    );
    Err(ArchiveError::Incomplete(format!(
        "cannot restore {location}: {errors}.{advice} Run `kvstore check {location}` to find all \
         corruption"
    ))
    .into())
}

fn restore_point(target: &RestoreEndRecord<'_>, objects: &[ArchiveObject]) -> RestorePoint {
    let mut point = RestorePoint::default();
    (point.store, point.record, point.position) =
        (target.object.store.to_string(), target.record, target.position);
    point.highest_revision =
        objects.iter().map(|object| object.position.revision).max().unwrap_or_default();
    point.abandoned = Some(target.history.end.last).filter(|end| *end != target.record);
    point
}

async fn missing_writes(
    archive: &ArchiveHandle,
    objects: &[ArchiveObject],
    histories: &[ArchivedHistory<'_>],
    restored: &ArchivedHistory<'_>,
) -> Result<Vec<MissingWrites>, ArchiveError> {
    let mut missing = Vec::new();
    if histories.len() > 1 {
        let snapshots = objects.iter().filter(|object| object.is_snapshot()).cloned().collect();
        let abandoned: Vec<_> = ArchiveScan::read(archive, snapshots).await?.abandoned().collect();
        let ancestry =
            Ancestry { history: Some(restored), record: u64::MAX, abandoned: &abandoned };
        for other in histories.iter().filter(|other| other.id() != restored.id()) {
            missing.extend(ancestry.missing_writes(archive, other).await?);
        }
    }
    Ok(missing)
}

fn messages(errors: &[ArchiveError]) -> Vec<String> {
    let mut messages: Vec<_> = errors.iter().map(ToString::to_string).collect();
    messages.dedup();
    messages
}

async fn find_target<'a>(
    archive: &ArchiveHandle,
    histories: &'a [ArchivedHistory<'a>],
    request: RestoreRequest,
    now: Timestamp,
) -> Result<RestoreEndRecord<'a>, ArchiveError> {
    if histories.is_empty() {
        return Err(ArchiveError::Empty(archive.location().to_owned()));
    }
    // Reject a time in the future. The clock of the server that wrote the archive may have been
    // ahead of this machine's clock, so a time only counts as future if it is later than both `now`
    // and the last activity of every history.
    if let Some(PointInTime::Time(time)) = request.at
        && histories.iter().all(|history| time > history.last_activity.max(now))
    {
        let (time, now) = (format_time(time), format_time(now));
        return Err(ArchiveError::Rejected(format!(
            "{time} is in the future (the current time is {now}). Choose an earlier time, or \
             omit --at from `kvstore restore` to get the latest state"
        )));
    }
    let unix_time = request.at.and_then(|at| at.as_unix_time(now));
    let reject = |failure: &SelectionError<'_>| {
        selection_error(archive.location(), histories, (request, unix_time), failure)
    };
    // Histories are ordered by upload time. In a local directory, upload times come from the clock
    // of the server that wrote the archive. If the newest upload is more than a day in the future,
    // that clock may have been wrong, so the user must choose a history.
    if let ([newest, other, ..], None) = (histories, request.history)
        && minus(newest.written, DAY) > now
    {
        return Err(reject(&SelectionError::AmbiguousNewestHistory(newest.id(), other.id())));
    }
    let mut positions = LogObjectPositions::new();
    let mut wanted = request;
    loop {
        match select(histories, wanted, &positions) {
            Ok(target)
                if unix_time.is_some()
                    && request.at.is_some_and(|at| at.is_far_after(target.position)) =>
            {
                return Err(reject(&SelectionError::SkippedRevision));
            }
            Ok(target) => {
                let Some(PointInTime::Revision(last)) = wanted.replays_from.take().and(wanted.at)
                else {
                    return Ok(target);
                };
                // Select again, with the last revision of the record that contains the wanted one.
                let ends = target.history.objects().flat_map(|object| {
                    let known = positions.get(&object.to_string()).into_iter().flatten().copied();
                    known.chain([object.lowest(), object.position])
                });
                let end = ends.map(|end| end.revision).filter(|end| *end >= last).min();
                wanted.at = Some(PointInTime::Revision(end.unwrap_or(last)));
            }
            Err(SelectionError::Unread(object)) => {
                let records = archive.read_log(object).await?;
                positions.insert(
                    object.to_string(),
                    records.iter().filter_map(|record| record.position).collect(),
                );
            }
            Err(failure) => return Err(reject(&failure)),
        }
    }
}

/// Converts a selection failure to an error that lists the restorable ranges. `unix_time` is the
/// requested revision interpreted as a Unix time, if that is plausible.
fn selection_error(
    location: &str,
    histories: &[ArchivedHistory<'_>],
    (request, unix_time): (RestoreRequest, Option<Timestamp>),
    failure: &SelectionError<'_>,
) -> ArchiveError {
    let at = request.at.map_or("the latest state".into(), |at| at.to_string());
    let choose = "choose one with --history";
    let description = match failure {
        SelectionError::Unread(object) => format!("{object} was not read"),
        SelectionError::UnknownHistory => format!(
            "{location} has no such history; a history gets a new ID each time its server starts"
        ),
        SelectionError::AmbiguousNewestHistory(one, other) => {
            format!(
                "{location} has the histories {one} and {other}, and it is unclear which is \
                 newer; {choose}"
            )
        }
        SelectionError::AmbiguousPointInTime(newer, older) => {
            format!(
                "{at} is ambiguous, because history {newer} is newer but history {older} has \
                 different writes up to that point; {choose}"
            )
        }
        SelectionError::BeforeFirstSnapshot => {
            format!("{at} is before the first snapshot in {location}")
        }
        SelectionError::AfterLastRevision => {
            format!(
                "{at} is after the last revision in {location}. If it was written just now, wait \
                 for the next upload (--archive-every) and try again"
            )
        }
        SelectionError::SkippedRevision => {
            format!("{at} was skipped by the store in {location}, so no write has that revision")
        }
        SelectionError::InGap => {
            format!(
                "{location} has a gap before {at}, because the server purged its log before it \
                 was archived; choose another point in time with --at"
            )
        }
        SelectionError::Lost(first, last) => {
            format!(
                "records {first} to {last} are missing from the log in {location} before {at}; \
                 choose another point in time with --at"
            )
        }
        SelectionError::NoSnapshot => format!(
            "there is no snapshot in {location} to restore the newest log from, because it was \
             never completed or was deleted"
        ),
    };
    let spans: Vec<_> =
        histories.iter().flat_map(restorable_ranges).map(|span| span.to_string()).collect();
    let advice = unix_time
        .map(|time| format!(". If that number is a Unix time, use --at {}", format_time(time)))
        .unwrap_or_default();
    let text = format!(
        "{description}{advice}. Restorable: {}",
        if spans.is_empty() { "nothing".into() } else { spans.join("; ") }
    );
    match failure {
        SelectionError::Lost(..) | SelectionError::NoSnapshot => ArchiveError::Incomplete(text),
        SelectionError::InGap if request.at.is_none() => ArchiveError::Incomplete(text),
        _ => ArchiveError::Rejected(text),
    }
}

/// Downloads a plan into the sink and returns the number of files and bytes. `errors` contains the
/// errors of earlier attempts.
async fn download(
    archive: &ArchiveHandle,
    RestorePlan { snapshot, log }: &RestorePlan<'_>,
    errors: &[ArchiveError],
    sink: &mut impl RestoreSink,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<(usize, u64), Box<DownloadFailure>> {
    let failed = |error, object: &ArchiveObject| Box::new((error, object.clone()));
    let files = async {
        let (manifest, stored) =
            (archive.read_manifest(snapshot).await?, archive.list_files().await?);
        manifest.files.iter().try_for_each(|file| stored.verify(file))?;
        // Snapshots share files, so fail early instead of downloading a file that is known to be
        // corrupt.
        let known_corruption = errors.iter().find_map(|failure| match failure {
            ArchiveError::Corrupt { object, reason }
                if manifest.files.iter().any(|file| file.label() == *object) =>
            {
                Some((object, reason))
            }
            _ => None,
        });
        known_corruption.map_or(Ok(manifest.files), |(object, reason)| {
            Err(ArchiveError::corrupt(object, reason))
        })
    };
    let files = files.await.map_err(|error| failed(error, snapshot))?;
    let bytes_expected =
        files.iter().map(|file| file.bytes).chain(log.iter().map(|(object, _)| object.bytes)).sum();
    let mut bytes = 0;
    let mut advance = |more: u64| {
        bytes += more;
        progress(RestoreProgress { bytes, bytes_expected });
    };
    let dir = sink.begin().map_err(|error| failed(ArchiveError::unwritable(error), snapshot))?;
    let mut downloads = pin!(archive.read_files(files.clone()));
    for file in &files {
        write_file(&dir, file, downloads.as_mut(), &mut advance)
            .await
            .map_err(|error| failed(error, snapshot))?;
    }
    let (mut reached, mut downloads) = (
        snapshot.last.number,
        pin!(archive.read_logs(log.iter().map(|(object, _)| (*object).clone()).collect())),
    );
    for (object, last) in log {
        let records = downloads
            .next()
            .await
            .transpose()
            .map_err(|error| failed(error, object))?
            .unwrap_or_default();
        let mut new =
            records.iter().filter(|record| (reached + 1..=*last).contains(&record.id.number));
        new.try_for_each(|record| sink.append(record))
            .map_err(|error| failed(ArchiveError::unwritable(error), object))?;
        reached = *last;
        advance(object.bytes);
    }
    Ok((files.len(), bytes_expected))
}

async fn write_file(
    dir: &Path,
    file: &ManifestFile,
    downloads: Pin<&mut impl Stream<Item = Result<Bytes, ArchiveError>>>,
    advance: &mut impl FnMut(u64),
) -> Result<(), ArchiveError> {
    let mut out = File::create_new(dir.join(&file.name)).map_err(ArchiveError::unwritable)?;
    let mut write = |part: &[u8]| {
        advance(part.len() as u64);
        out.write_all(part).map_err(ArchiveError::unwritable)
    };
    receive_and_verify_file(file, downloads, &mut write).await?;
    out.sync_all().map_err(ArchiveError::unwritable)
}

/// Consumes all parts of the next file from a download stream, even after an error, and verifies
/// the file's BLAKE3 hash.
pub(crate) async fn receive_and_verify_file(
    file: &ManifestFile,
    mut downloads: Pin<&mut impl Stream<Item = Result<Bytes, ArchiveError>>>,
    consume: &mut impl FnMut(&[u8]) -> Result<(), ArchiveError>,
) -> Result<(), ArchiveError> {
    let (mut hasher, mut failure) = (blake3::Hasher::new(), None);
    for _ in parts(file.bytes) {
        match downloads.next().await.transpose().map(Option::unwrap_or_default) {
            Ok(part) => {
                hasher.update(&part);
                consume(&part)?;
            }
            Err(error) if error.affects_one_object() => failure = Some(error),
            Err(error) => return Err(error),
        }
    }
    let is_intact = hasher.finalize().to_hex().as_str() == file.blake3;
    failure
        .or_else(|| {
            (!is_intact).then(|| {
                ArchiveError::corrupt(&file.label(), &"its content does not match its BLAKE3 hash")
            })
        })
        .map_or(Ok(()), Err)
}
