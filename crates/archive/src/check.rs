//! Checks an archive by downloading every object, verifying its checksum, and checking that the log
//! is contiguous. The check uses no local disk and modifies nothing. The content of the SST files
//! was already checked before they were uploaded.

use std::{
    collections::{BTreeMap, HashSet},
    pin::pin,
};

use futures_util::StreamExt as _;
use kvstore_storage::{CheckFinding, CheckObserver, CheckProgress};

use crate::{
    archive::ArchiveHandle,
    error::ArchiveError,
    history::{ArchivedHistory, histories},
    manifest::ManifestFile,
    object::ArchiveObject,
    restorable_range::{RestorableRange, restorable_ranges},
    restore::receive_and_verify_file,
};

/// The advice for a corrupt file. The operator must delete the file, because a server never uploads
/// a file again while the archive has one with the right name and size.
const FILE_REMEDY: &str = "Later snapshots would reuse the corrupt file. Delete it and restart \
    the server, or delete it and run `kvstore archive snapshot`";
const EARLIER_POINTS_ONLY_ADVICE: &str =
    "This only affects earlier points in time, and the problem disappears when they expire";
const SNAPSHOT_REMEDY: &str = "Run `kvstore archive snapshot`, so that restores of the latest \
    state no longer need this object";

/// The result of checking an archive.
#[derive(Debug, Clone, Default)]
pub struct CheckedArchive {
    /// The number of objects and bytes that were read.
    pub read: CheckProgress,
    /// The ranges that can be restored without the corrupt or missing objects. They are ordered by
    /// history, newest first, and then by time.
    pub ranges: Vec<RestorableRange>,
}

/// An error in one object, and the paths of the log objects or manifests that are unusable because
/// of it.
struct ObjectError {
    error: ArchiveError,
    affected: Vec<String>,
}

struct ArchiveChecker<'a> {
    archive: &'a ArchiveHandle,
    observer: &'a mut dyn CheckObserver,
    read: CheckProgress,
    errors: Vec<ObjectError>,
}

/// Reads and verifies an entire archive. Corruption is reported as a finding, not as an error. A
/// server may write to the archive concurrently.
///
/// # Errors
/// Returns an error if the object store fails, or if the location contains no archive that this
/// version can read.
pub async fn check(
    archive: &ArchiveHandle,
    observer: &mut dyn CheckObserver,
) -> Result<CheckedArchive, ArchiveError> {
    let objects = archive.list().await?;
    if objects.is_empty() {
        return Err(ArchiveError::Empty(archive.location().to_owned()));
    }

    let mut check =
        ArchiveChecker { archive, observer, read: CheckProgress::default(), errors: Vec::new() };
    let (log, others): (Vec<_>, Vec<_>) = objects.iter().cloned().partition(ArchiveObject::is_log);
    check.read.items_expected = log.len() as u64;
    check.check_snapshots(others.iter().filter(|object| object.is_snapshot())).await?;
    check.check_log(log).await?;
    let ArchiveChecker { observer, read, mut errors, .. } = check;

    // List the archive again, and only report the problems that the second listing confirms. A
    // running server can cause false alarms in two ways: retention may delete an object during the
    // check, and the first listing may miss an object that was being uploaded.
    let later = archive.list().await?;
    let (paths, later_losses): (HashSet<_>, _) =
        (later.iter().map(ArchiveObject::to_string).collect(), losses(&histories(&later)));
    errors.retain(|failure| failure.affected.iter().any(|path| paths.contains(path)));
    let histories_before = histories(&objects);
    let losses = losses(&histories_before).into_iter().filter(|loss| later_losses.contains(loss));
    let unusable: HashSet<_> = errors.iter().flat_map(|failure| &failure.affected).collect();
    let is_intact = |object: &ArchiveObject| {
        paths.contains(&object.to_string()) && !unusable.contains(&object.to_string())
    };
    let ranges: Vec<_> = histories_before
        .iter()
        .flat_map(|history| restorable_ranges(&history.filtered(is_intact)))
        .collect();
    let reaches_end = |newest: &ArchivedHistory<'_>| {
        ranges.iter().any(|range| {
            range.history == newest.id() && range.to.revision == newest.end.position.revision
        })
    };
    let advice = if histories_before.first().is_some_and(reaches_end) {
        EARLIER_POINTS_ONLY_ADVICE
    } else {
        SNAPSHOT_REMEDY
    };
    for description in errors.iter().map(|failure| failure.error.to_string()).chain(losses) {
        let description = if description.ends_with(FILE_REMEDY) {
            description
        } else {
            format!("{description}. {advice}")
        };
        observer.finding(CheckFinding { location: "the archive".into(), key: None, description });
    }
    notes(&histories_before).into_iter().for_each(|note| observer.note(note));
    Ok(CheckedArchive { read, ranges })
}

impl ArchiveChecker<'_> {
    async fn check_snapshots(
        &mut self,
        snapshots: impl Iterator<Item = &ArchiveObject>,
    ) -> Result<(), ArchiveError> {
        let mut files: BTreeMap<String, (ManifestFile, Vec<String>)> = BTreeMap::new();
        for snapshot in snapshots {
            let manifest = self.archive.read_manifest(snapshot).await;
            for file in self
                .record_error(manifest, vec![snapshot.to_string()])?
                .into_iter()
                .flat_map(|manifest| manifest.files)
            {
                files
                    .entry(file.blake3.clone())
                    .or_insert((file, Vec::new()))
                    .1
                    .push(snapshot.to_string());
            }
        }
        let (stored, mut present) = (self.archive.list_files().await?, Vec::new());
        for (file, manifests) in files.into_values() {
            present.extend(
                self.record_error(stored.verify(&file), manifests.clone())?
                    .map(|()| (file, manifests)),
            );
        }
        self.read.items_expected += present.len() as u64;
        let mut downloads =
            pin!(self.archive.read_files(present.iter().map(|(file, _)| file.clone()).collect()));
        for (file, manifests) in present {
            let received =
                receive_and_verify_file(&file, downloads.as_mut(), &mut |_| Ok(())).await;
            let with_remedy = received.map_err(|error| match error {
                ArchiveError::Corrupt { object, reason } => {
                    ArchiveError::Corrupt { object, reason: format!("{reason}. {FILE_REMEDY}") }
                }
                other => other,
            });
            self.record_error(with_remedy, manifests)?;
            self.advance(file.bytes);
        }
        Ok(())
    }

    async fn check_log(&mut self, objects: Vec<ArchiveObject>) -> Result<(), ArchiveError> {
        let mut downloads = pin!(self.archive.read_logs(objects.clone()));
        for object in objects {
            self.record_error(downloads.next().await.transpose(), vec![object.to_string()])?;
            self.advance(object.bytes);
        }
        Ok(())
    }

    /// Records an error that affects only one object and returns `None`. Any other error is
    /// propagated.
    fn record_error<T>(
        &mut self,
        result: Result<T, ArchiveError>,
        affected: Vec<String>,
    ) -> Result<Option<T>, ArchiveError> {
        match result {
            Err(error) if error.affects_one_object() => {
                self.errors.push(ObjectError { error, affected });
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    fn advance(&mut self, bytes: u64) {
        self.read.items += 1;
        self.read.bytes += bytes;
        self.observer.progress(self.read);
    }
}

/// Describes the missing log records that no gap marker explains.
fn losses(histories: &[ArchivedHistory<'_>]) -> Vec<String> {
    let mut losses: Vec<_> = histories.iter().flat_map(ArchivedHistory::losses).collect();
    if histories
        .first()
        .is_some_and(|newest| newest.base_snapshots_for(newest.end.last.number).next().is_none())
    {
        losses.push(
            "there is no snapshot to restore the newest log from, because it is not complete yet \
             or was deleted"
                .into(),
        );
    }

    losses.dedup();
    losses
}

fn notes(histories: &[ArchivedHistory<'_>]) -> Vec<String> {
    let mut notes = Vec::new();
    for (at, history) in histories.iter().enumerate() {
        let (id, marked) =
            (history.id(), history.holes().into_iter().filter(|(_, is_marked)| *is_marked));
        let gap = |(first, last)| {
            format!(
                "history {id} has a gap: records {first} to {last} had left its server's log \
                 before they were archived"
            )
        };
        notes.extend(marked.map(|(records, _)| gap(records.into_inner())));
        let conflicting =
            histories.iter().skip(at + 1).filter(|other| history.conflicts_with(other));
        notes.extend(conflicting.map(|other| {
            format!(
                "the histories {id} and {} were written side by side, or either may be the newer \
                 one; a restore needs --history",
                other.id()
            )
        }));
    }
    notes
}
