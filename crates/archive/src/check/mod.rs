//! Checks an archive by downloading every object, verifying its checksum, and checking that the log
//! is contiguous. The check uses no local disk and modifies nothing. The content of the SST files
//! was already checked before they were uploaded.
//!
//! The check reports three kinds of results for the archive's histories:
//!
//! - An *error* is a corrupt or missing object. It becomes a finding.
//! - A *loss* is a range of log records that is absent without explanation, or the lack of a
//!   snapshot for the newest log. It also becomes a finding.
//! - A *note* describes something that is not damage, such as a gap that the server has marked.

mod objects;

use std::collections::HashSet;

use kvstore_storage::{CheckFinding, CheckObserver, CheckProgress};

use self::objects::{FILE_REMEDY, ObjectError, VerifiedObjects, verify_objects};
use crate::{
    archive::ArchiveHandle,
    error::ArchiveError,
    history::{ArchivedHistory, histories},
    object::ArchiveObject,
    restorable_range::{RestorableRange, restorable_ranges},
};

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

    let VerifiedObjects { read, mut errors } = verify_objects(archive, &objects, observer).await?;

    // List the archive again, and only report the problems that the second listing confirms. A
    // running server can cause false alarms in two ways: retention may delete an object during the
    // check, and the first listing may miss an object that was being uploaded.
    let later = archive.list().await?;
    let later_paths: HashSet<_> = later.iter().map(ArchiveObject::to_string).collect();
    let later_losses = losses(&histories(&later));
    errors.retain(|failure| failure.affected.iter().any(|path| later_paths.contains(path)));

    let histories = histories(&objects);
    let confirmed_losses =
        losses(&histories).into_iter().filter(|loss| later_losses.contains(loss));

    let ranges = intact_ranges(&histories, &later_paths, &errors);
    let advice = advice(&histories, &ranges);
    let error_messages = errors.iter().map(|failure| failure.error.to_string());
    for description in error_messages.chain(confirmed_losses) {
        observer.finding(finding(description, advice));
    }
    for note in notes(&histories) {
        observer.note(note);
    }

    Ok(CheckedArchive { read, ranges })
}

/// Returns the ranges that can be restored from the objects that are in `existing_paths` and that
/// no error affects.
fn intact_ranges(
    histories: &[ArchivedHistory<'_>],
    existing_paths: &HashSet<String>,
    errors: &[ObjectError],
) -> Vec<RestorableRange> {
    let unusable: HashSet<_> = errors.iter().flat_map(|failure| &failure.affected).collect();

    let mut ranges = Vec::new();
    for history in histories {
        let intact = history.filtered(|object| {
            let path = object.to_string();
            existing_paths.contains(&path) && !unusable.contains(&path)
        });
        ranges.extend(restorable_ranges(&intact));
    }
    ranges
}

/// Returns the advice for a finding, which depends on whether the latest state can be restored.
fn advice(histories: &[ArchivedHistory<'_>], ranges: &[RestorableRange]) -> &'static str {
    let is_latest_restorable = histories.first().is_some_and(|newest| {
        ranges.iter().any(|range| {
            range.history == newest.id() && range.to.revision == newest.end.position.revision
        })
    });
    if is_latest_restorable { EARLIER_POINTS_ONLY_ADVICE } else { SNAPSHOT_REMEDY }
}

/// Returns a finding that ends with `advice`, unless the description has its own remedy.
fn finding(description: String, advice: &str) -> CheckFinding {
    let description = if description.ends_with(FILE_REMEDY) {
        description
    } else {
        format!("{description}. {advice}")
    };
    CheckFinding { location: "the archive".into(), key: None, description }
}

/// Describes the missing log records that no gap marker explains, and the lack of a snapshot for
/// the newest log.
fn losses(histories: &[ArchivedHistory<'_>]) -> Vec<String> {
    let mut losses: Vec<_> = histories.iter().flat_map(ArchivedHistory::losses).collect();

    let lacks_snapshot = histories
        .first()
        .is_some_and(|newest| newest.base_snapshots_for(newest.end.last.number).next().is_none());
    if lacks_snapshot {
        losses.push(
            "there is no snapshot to restore the newest log from, because it is not complete yet \
             or was deleted"
                .into(),
        );
    }

    losses.dedup();
    losses
}

/// Describes the marked gaps and the conflicting histories, which are not corruption.
fn notes(histories: &[ArchivedHistory<'_>]) -> Vec<String> {
    let mut notes = Vec::new();
    for (index, history) in histories.iter().enumerate() {
        let id = history.id();
        for gap in history.holes().into_iter().filter(|hole| hole.is_marked) {
            let (first, last) = gap.records.into_inner();
            notes.push(format!(
                "history {id} has a gap: records {first} to {last} had left its server's log \
                 before they were archived"
            ));
        }

        // The histories are ordered newest first, so this compares each pair once.
        let older = histories.iter().skip(index + 1);
        for other in older.filter(|other| history.conflicts_with(other)) {
            notes.push(format!(
                "the histories {id} and {} were written side by side, or either may be the newer \
                 one; a restore needs --history",
                other.id()
            ));
        }
    }
    notes
}
