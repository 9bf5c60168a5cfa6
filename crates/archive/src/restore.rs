//! Restore: the files of a snapshot and the log after it, handed to a sink. Where an object is missing or damaged, it plans again without
//! that one, and never for an earlier record than was asked for.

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
    archive::{Archive, parts},
    divergence::{Ancestry, MissingWrites},
    error::ArchiveError,
    history::{History, HistoryId, histories, minus},
    limits::{DAY, RESTORE_ATTEMPTS_MAX},
    manifest::ManifestFile,
    object::{ArchiveObject, ObjectKind},
    restorable_range::{format_time, restorable_ranges},
    scan::ArchiveScan,
    selection::{
        PointInTime, Positions, RestorePlan, RestoreRequest, RestoreTarget, SelectionError,
        plan_restore, select,
    },
};

/// What a sink was given.
#[derive(Debug)]
pub struct RestoreOutcome<S> {
    pub sink: S,
    pub history: HistoryId,
    pub point: RestorePoint,
    /// Writes in other histories that the restored history does not contain.
    pub missing: Vec<MissingWrites>,
    pub files: usize,
    /// Records after the snapshot.
    pub records: u64,
    /// Bytes that were downloaded for it.
    pub bytes: u64,
    /// What was missing or damaged, and could be done without.
    pub avoided_errors: Vec<String>,
}

/// Bytes of a restore. A new plan begins at 0.
#[derive(Debug, Clone, Copy, Default)]
pub struct RestoreProgress {
    pub bytes: u64,
    pub bytes_expected: u64,
}

/// An error, and the object that a new plan has to do without.
type DownloadFailure = (ArchiveError, ArchiveObject);

/// Restores what is wanted into a sink, which is opened once there is a plan. `now` is the time of this machine. It blocks while it writes.
///
/// # Errors
/// See [`ArchiveError`]. An error of `open` is passed on.
pub async fn restore<S: RestoreSink, E: From<ArchiveError>>(
    archive: &Archive,
    (request, now): (RestoreRequest, Timestamp),
    mut open: impl FnMut() -> Result<S, E>,
    progress: &mut dyn FnMut(RestoreProgress),
) -> Result<RestoreOutcome<S>, E> {
    let (mut avoided, mut errors, mut sink) = (HashSet::new(), Vec::new(), None);
    let (mut has_relisted, mut first_target) = (false, None);
    let mut advice = String::new();
    for _ in 0..RESTORE_ATTEMPTS_MAX {
        let objects = archive.list().await?;
        let histories = histories(&objects);
        let target = match find_target(archive, &histories, request, now).await {
            // A listing is not of one moment: a server may have added or deleted objects meanwhile.
            Err(ArchiveError::Incomplete(_) | ArchiveError::Missing(_))
                if !std::mem::replace(&mut has_relisted, true) =>
            {
                continue;
            }
            found => found?,
        };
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
                return Ok(RestoreOutcome {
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
                        " `--at {}` restores what came before.",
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
        if errors.is_empty() {
            "its objects do not fit together".into()
        } else {
            errors.join("; ")
        },
    );
    Err(ArchiveError::Incomplete(format!("{location} can't be restored: {errors}.{advice} `kvstore check {location}` finds all damage")).into())
}

fn restore_point(target: &RestoreTarget<'_>, objects: &[ArchiveObject]) -> RestorePoint {
    let mut point = RestorePoint::default();
    (point.store, point.record, point.position) =
        (target.object.store.to_string(), target.record, target.position);
    point.highest_revision =
        objects.iter().map(|object| object.position.revision).max().unwrap_or_default();
    point.abandoned = Some(target.history.end.last).filter(|end| *end != target.record);
    point
}

async fn missing_writes(
    archive: &Archive,
    objects: &[ArchiveObject],
    histories: &[History<'_>],
    restored: &History<'_>,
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
    archive: &Archive,
    histories: &'a [History<'a>],
    request: RestoreRequest,
    now: Timestamp,
) -> Result<RestoreTarget<'a>, ArchiveError> {
    if histories.is_empty() {
        return Err(ArchiveError::Empty(archive.location().to_owned()));
    }
    // Store time may be ahead of this machine.
    if let Some(PointInTime::Time(time)) = request.at
        && histories.iter().all(|history| time > history.time.max(now))
    {
        let (time, now) = (format_time(time), format_time(now));
        return Err(ArchiveError::Rejected(format!(
            "{time} is in the future: it is {now} now. Without --at the newest state is restored"
        )));
    }
    let unix_time = request.at.and_then(|at| at.as_unix_time(now));
    let reject = |obstacle: &SelectionError<'_>| {
        selection_error(archive.location(), histories, (request, unix_time), obstacle)
    };
    // In a directory, a clock that was far ahead has dated the objects too.
    if let ([newest, other, ..], None) = (histories, request.history)
        && minus(newest.written, DAY) > now
    {
        return Err(reject(&SelectionError::SideBySide(newest.id(), other.id())));
    }
    let mut positions = Positions::new();
    loop {
        match select(histories, request, &positions) {
            Ok(target)
                if unix_time.is_some()
                    && request.at.is_some_and(|at| at.is_far_after(target.position)) =>
            {
                return Err(reject(&SelectionError::SkippedRevision));
            }
            Ok(target) => return Ok(target),
            Err(SelectionError::Unread(object)) => {
                let records = archive.read_log(object).await?;
                positions.insert(
                    object.to_string(),
                    records.iter().filter_map(|record| record.position).collect(),
                );
            }
            Err(obstacle) => return Err(reject(&obstacle)),
        }
    }
}

/// `unix_time`: what the wanted revision would be as a time.
fn selection_error(
    location: &str,
    histories: &[History<'_>],
    (request, unix_time): (RestoreRequest, Option<Timestamp>),
    obstacle: &SelectionError<'_>,
) -> ArchiveError {
    let at = request.at.map_or("its end".into(), |at| at.to_string());
    let choose = "choose one with --history";
    let description = match obstacle {
        SelectionError::Unread(object) => format!("{object} was not read"),
        SelectionError::UnknownHistory => format!(
            "{location} has no such history; one gets a new name at each start of its server"
        ),
        SelectionError::SideBySide(one, other) => {
            format!(
                "{location} has the histories {one} and {other}, and either may be the newer one; {choose}"
            )
        }
        SelectionError::BetweenBranches(newer, older) => {
            format!(
                "{at} lies between two branches: history {newer} is the newer one, and {older} has other writes up to then; {choose}"
            )
        }
        SelectionError::BeforeFirstSnapshot => {
            format!("{at} is before the first snapshot in {location}")
        }
        SelectionError::AfterLastRevision => format!("{at} is after the last one in {location}"),
        SelectionError::SkippedRevision => format!("{at} was skipped by the store in {location}"),
        SelectionError::InGap => {
            format!(
                "{location} has a gap before {at}: the server's log did not reach back to the archive's end; choose a moment with --at"
            )
        }
        SelectionError::Lost(first, last) => {
            format!(
                "records {first} to {last} are missing from the log in {location}, before {at}; choose a moment with --at"
            )
        }
        SelectionError::NoSnapshot => format!(
            "no snapshot leads to the newest log in {location}: it was never finished, or was deleted"
        ),
    };
    let spans: Vec<_> =
        histories.iter().flat_map(restorable_ranges).map(|span| span.to_string()).collect();
    let advice = unix_time
        .map(|time| format!(". If that number is a Unix time, give --at {}", format_time(time)))
        .unwrap_or_default();
    let text = format!(
        "{description}{advice}. Restorable: {}",
        if spans.is_empty() { "nothing".into() } else { spans.join("; ") }
    );
    match obstacle {
        SelectionError::Lost(..) | SelectionError::NoSnapshot => ArchiveError::Incomplete(text),
        SelectionError::InGap if request.at.is_none() => ArchiveError::Incomplete(text),
        _ => ArchiveError::Rejected(text),
    }
}

/// Gives the number of files, and of bytes. `faults`: what earlier attempts have met.
async fn download(
    archive: &Archive,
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
        // Snapshots share files: a damaged one is not waited for again.
        let known = errors.iter().find_map(|failure| match failure {
            ArchiveError::Corrupt { object, reason }
                if manifest.files.iter().any(|file| file.label() == *object) =>
            {
                Some((object, reason))
            }
            _ => None,
        });
        known.map_or(Ok(manifest.files), |(object, reason)| {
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
    receive(file, downloads, &mut write).await?;
    out.sync_all().map_err(ArchiveError::unwritable)
}

/// Takes all parts of the next file off a stream of downloads, also after an error, and compares its BLAKE3.
pub(crate) async fn receive(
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
                ArchiveError::corrupt(&file.label(), &"its contents do not have that BLAKE3")
            })
        })
        .map_or(Ok(()), Err)
}
