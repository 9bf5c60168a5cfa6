//! Finds archived writes that a store lacks.
//!
//! For example, a server may start on a volume that was rolled back, or the old server may keep
//! writing after its store was copied or restored. The archive then contains two histories, and the
//! archiver never chooses between them. It reports the writes that its store lacks, and keeps them
//! until an operator discards them.
//!
//! Histories are compared by record, but the result is reported in revisions, which are numbered
//! separately. For example, if the last shared record has revision 40 and the other history ends at
//! revision 55, the missing writes are the revisions 41 to 55.

use std::fmt;

use kvstore_storage::{RecordId, RestorePoint};
use kvstore_types::Revision;

use crate::{
    archive::ArchiveHandle,
    error::ArchiveError,
    history::{ArchivedHistory, HistoryId, histories, history_containing},
    object::ArchiveObject,
};

/// The writes of another history that a store does not contain.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissingWrites {
    pub history: HistoryId,
    pub first: Revision,
    pub last: Revision,
}

impl fmt::Display for MissingWrites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revisions {} to {} of history {}", self.first, self.last, self.history)
    }
}

/// The part of an archive that a store contains.
pub(crate) struct Ancestry<'a> {
    /// A history that contains the store's last archived record. It may continue past that record.
    pub(crate) history: Option<&'a ArchivedHistory<'a>>,
    /// The number of the store's last archived record.
    pub(crate) record: u64,
    /// The last records of the histories that point-in-time restores deliberately abandoned.
    pub(crate) abandoned: &'a [RecordId],
}

impl<'a> Ancestry<'a> {
    /// Returns the ancestry of a store that contains all of `history` and has abandoned nothing.
    pub(crate) const fn of_whole_history(history: &'a ArchivedHistory<'a>) -> Self {
        Self { history: Some(history), record: u64::MAX, abandoned: &[] }
    }

    /// Returns the writes of `other` that the store lacks, unless an operator deliberately
    /// abandoned them.
    pub(crate) async fn missing_writes(
        &self,
        archive: &ArchiveHandle,
        other: &ArchivedHistory<'_>,
    ) -> Result<Option<MissingWrites>, ArchiveError> {
        // An abandoned history is not reported, because the operator chose to drop its writes. The
        // exception is a history that received uploads after this store branched off it, because
        // another server is then still writing to that history.
        let is_abandoned = self.abandoned.contains(&other.end.last);
        if is_abandoned && !self.has_uploads_after_branching(other) {
            return Ok(None);
        }

        let shared = self.last_shared_revision(archive, other).await?;
        let last = other.end.position.revision;
        if last <= shared {
            return Ok(None);
        }
        Ok(Some(MissingWrites { history: other.id(), first: shared.next(), last }))
    }

    /// Returns whether `other` received an upload after the store's history branched off it.
    fn has_uploads_after_branching(&self, other: &ArchivedHistory<'_>) -> bool {
        self.history.is_some_and(|history| other.written > history.diverged_at(other))
    }

    /// Returns the last revision that the store shares with `other`, or 0 if they share nothing.
    async fn last_shared_revision(
        &self,
        archive: &ArchiveHandle,
        other: &ArchivedHistory<'_>,
    ) -> Result<Revision, ArchiveError> {
        let Some((number, object)) = self.last_shared_record(other) else {
            return Ok(Revision(0));
        };
        if number == object.last.number {
            return Ok(object.position.revision);
        }

        // The histories diverge in the middle of this object, so download it to find the revision
        // of the last shared record. If the object is missing or corrupt, treat none of its writes
        // as shared.
        let records = match archive.read_log(object).await {
            Err(error) if error.affects_one_object() => Vec::new(),
            read => read?,
        };
        let position = records
            .iter()
            .find(|record| record.id.number == number)
            .and_then(|record| record.position);

        let before_object = Revision(object.lowest().revision.0.saturating_sub(1));
        Ok(position.map_or(before_object, |position| position.revision))
    }

    /// Returns the number of the last record that the store shares with `other`, and an object that
    /// contains the record. An object that ends with the record is preferred, because its name
    /// contains the record's revision.
    fn last_shared_record<'o>(
        &self,
        other: &ArchivedHistory<'o>,
    ) -> Option<(u64, &'o ArchiveObject)> {
        let own_history = self.history?;

        let mut candidates = Vec::new();
        for object in other.objects() {
            // Both histories share the object's records up to the lower of their limits. For
            // example, if the object has the records 51 to 100 and the store branches off after
            // 80, the last shared record is 80.
            let own_last = own_history.last_record_in(object).number.min(self.record);
            let shared_last = own_last.min(other.last_record_in(object).number);
            if shared_last >= object.first() {
                candidates.push((shared_last, object));
            }
        }

        candidates.into_iter().max_by_key(|&(number, object)| {
            let ends_with_record = number == object.last.number;
            (number, ends_with_record)
        })
    }
}

/// Checks whether the data directory of a stopped store is stale, and returns the archived writes
/// that follow the store's last record, `end`.
///
/// For a restored store that has not archived anything yet, the restore point `restored` replaces
/// `end`, unless the restore deliberately abandoned the writes after that point.
///
/// # Errors
/// Returns an error if the archive cannot be listed.
pub async fn writes_after(
    archive: &ArchiveHandle,
    store: &str,
    end: (RecordId, Revision),
    restored: Option<RestorePoint>,
) -> Result<Option<MissingWrites>, ArchiveError> {
    let objects = archive.list_merged().await?;
    let histories = histories(&objects);

    let is_archived = objects.iter().any(|object| *object.store == *store);
    let (record, revision) = match restored {
        Some(point) if !is_archived && point.abandoned.is_none() => {
            (point.record, point.position.revision)
        }
        _ => end,
    };

    // Retention may already have deleted the object that contained `record`. In that case, look for
    // a history of the same store that starts after `record`.
    let successor = history_containing(&histories, record)
        .or_else(|| histories.iter().find(|history| starts_after(history, store, record)));
    let Some(successor) = successor else { return Ok(None) };

    let last = successor.end.position.revision;
    if last <= revision {
        return Ok(None);
    }
    Ok(Some(MissingWrites { history: successor.id(), first: revision.next(), last }))
}

/// Returns whether the oldest object of a history belongs to `store` and starts after `record`.
fn starts_after(history: &ArchivedHistory<'_>, store: &str, record: RecordId) -> bool {
    let first = history.objects().next();
    first.is_some_and(|first| *first.store == *store && first.starts_after() > record.number)
}
