//! Deletes one history from an archive at an operator's request. Everything that another history
//! needs is kept.
//!
//! Histories can share their first records. For example, suppose that history A has log objects
//! with the records 1 to 50, 51 to 100 and 101 to 150, and that B branches off after record 80.
//! Discarding A has these effects:
//!
//! - The first object is kept, because B needs all of it.
//! - The second object is `shared`. It is replaced by a copy with only the records 51 to 80.
//! - The third object is `exclusive`, so it is deleted.

use std::cmp::Reverse;

use kvstore_types::{Revision, Timestamp};

use crate::{
    archive::ArchiveHandle,
    deletion,
    divergence::Ancestry,
    error::ArchiveError,
    history::{ArchivedHistory, HistoryId, histories},
    log_object,
    object::ArchiveObject,
    object_set::ObjectSet,
    scan::ArchiveScan,
};

/// A planned deletion, which the operator can inspect before it is applied.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct DiscardPlan {
    pub history: HistoryId,
    /// The first and last revision that no other history contains, if there are any.
    pub revisions: Option<(Revision, Revision)>,
    /// Whether this history received the most recent upload, in which case a running server is
    /// probably using it.
    pub is_newest: bool,
    /// When the history last received an upload.
    pub last_upload: Timestamp,
    /// The objects that belong only to this history.
    exclusive: Vec<ArchiveObject>,
    /// The log objects of which another history needs only the first records, because it branches
    /// off in the middle of the object. Each object is paired with the number of the last record
    /// that is still needed.
    shared: Vec<(ArchiveObject, u64)>,
}

impl DiscardPlan {
    /// Plans the deletion of a history without changing anything.
    ///
    /// # Errors
    /// Returns an error if the object store fails, the history does not exist, or no other history
    /// can be restored.
    pub async fn plan(archive: &ArchiveHandle, id: HistoryId) -> Result<Self, ArchiveError> {
        let scan = ArchiveScan::read(archive, archive.list().await?).await?;
        Self::from_scan(archive, &scan, id).await
    }

    /// Deletes the history and returns the number of deleted objects.
    ///
    /// # Errors
    /// Returns an error if the object store fails, or if the history has changed since it was
    /// planned.
    pub async fn apply(self, archive: &ArchiveHandle) -> Result<usize, ArchiveError> {
        let scan = ArchiveScan::read(archive, archive.list().await?).await?;
        let current = Self::from_scan(archive, &scan, self.history).await?;
        if current.exclusive != self.exclusive || current.shared != self.shared {
            let reason = format!(
                "history {} has changed, so a server is still writing to it. Stop that server \
                 first",
                self.history
            );
            return Err(ArchiveError::Rejected(reason));
        }

        for (object, last) in &self.shared {
            upload_truncated_log_object(archive, object, *last).await?;
        }

        // Delete the newest records first. If the command is interrupted, the history is then
        // merely shorter, and no records are missing from its middle.
        let mut objects: Vec<_> =
            self.exclusive.iter().chain(self.shared.iter().map(|(object, _)| object)).collect();
        objects.sort_by_key(|object| Reverse(object.last.number));

        // No claim is older than time zero, so this deletion leaves the claimed files alone, such
        // as those of an unfinished snapshot.
        let claimed_before = Timestamp::ZERO;
        deletion::delete(archive, &scan, &objects, claimed_before).await
    }

    async fn from_scan(
        archive: &ArchiveHandle,
        scan: &ArchiveScan,
        id: HistoryId,
    ) -> Result<Self, ArchiveError> {
        let location = archive.location();
        // The most recently written history comes first.
        let histories = histories(&scan.objects);
        let others: Vec<_> = histories.iter().filter(|history| history.id() != id).collect();

        let Some(target) = histories.iter().find(|history| history.id() == id) else {
            return Err(ArchiveError::Rejected(format!(
                "{location} has no history {id}. Run `kvstore archive status` to list its \
                 histories"
            )));
        };
        if others.iter().all(|other| scan.restorable(other).is_empty()) {
            return Err(ArchiveError::Rejected(format!(
                "history {id} is the only restorable history in {location}, so it was not \
                 discarded. If a server reports that it lacks writes of this history, write any \
                 key to that server first, which gives the server a separate history"
            )));
        }

        let used_by_others: ObjectSet = others.iter().flat_map(|other| other.objects()).collect();
        let mut exclusive = Vec::new();
        let mut shared = Vec::new();
        for object in target.objects() {
            if !used_by_others.contains(object) {
                exclusive.push(object.clone());
                continue;
            }

            let last_needed = last_needed_record(object, &others);
            if last_needed < object.last.number {
                shared.push((object.clone(), last_needed));
            }
        }

        let first = first_exclusive_revision(archive, target, &others).await?;
        Ok(Self {
            history: id,
            revisions: first.map(|first| (first, target.end.position.revision)),
            is_newest: histories.first().is_some_and(|newest| newest.id() == id),
            last_upload: target.written,
            exclusive,
            shared,
        })
    }
}

/// Returns the number of the last record of an object that any of these histories contains.
fn last_needed_record(object: &ArchiveObject, histories: &[&ArchivedHistory<'_>]) -> u64 {
    histories.iter().map(|history| history.last_record_in(object).number).max().unwrap_or_default()
}

/// Returns the first revision of `target` that none of the other histories contains. Returns `None`
/// if one of them contains all writes of `target`.
async fn first_exclusive_revision(
    archive: &ArchiveHandle,
    target: &ArchivedHistory<'_>,
    others: &[&ArchivedHistory<'_>],
) -> Result<Option<Revision>, ArchiveError> {
    // For each other history, the first revision of `target` that the history lacks.
    let mut first_missing = Vec::new();
    for other in others {
        let missing = Ancestry::of_whole_history(other).missing_writes(archive, target).await?;
        first_missing.push(missing.map(|missing| missing.first));
    }

    let is_contained_in_another = first_missing.contains(&None);
    if is_contained_in_another {
        return Ok(None);
    }

    // Each other history has the revisions before its first missing one. The history that branches
    // off last therefore determines where the exclusive revisions begin.
    Ok(first_missing.into_iter().flatten().max())
}

/// Stores the records of a log object up to `last` as a new object.
async fn upload_truncated_log_object(
    archive: &ArchiveHandle,
    object: &ArchiveObject,
    last: u64,
) -> Result<(), ArchiveError> {
    let mut records = archive.read_log(object).await?;
    records.retain(|record| record.id.number <= last);

    // The original object is deleted next, so skipping its replacement would lose records.
    let before = object
        .before()
        .ok_or_else(|| ArchiveError::internal("a shared object is not a log object"))?;
    let (truncated, contents) =
        log_object::encode(&object.store, (before, object.lowest()), records)?
            .ok_or_else(|| ArchiveError::internal("a shared log object has no shared records"))?;

    archive.put(truncated.to_string(), contents.into()).await
}
