//! The result of selecting the last record of a restore: the record, or the reason for a failure.

use kvstore_storage::{Position, RecordId};

use crate::{
    history::{ArchivedHistory, HistoryId},
    object::ArchiveObject,
};

/// The record that a restore ends with.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RestoreEndRecord<'a> {
    pub(crate) history: &'a ArchivedHistory<'a>,
    /// An object that contains the record.
    pub(crate) object: &'a ArchiveObject,
    pub(crate) record: RecordId,
    pub(crate) position: Position,
}

impl<'a> RestoreEndRecord<'a> {
    /// Returns the last record of `object`.
    pub(super) const fn end_of(
        history: &'a ArchivedHistory<'a>,
        object: &'a ArchiveObject,
    ) -> Self {
        Self { history, object, record: object.last, position: object.position }
    }
}

/// The reason why no target could be selected.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SelectionError<'a> {
    /// This object must be downloaded, because the result depends on the positions of its records.
    Unread(&'a ArchiveObject),
    UnknownHistory,
    /// It is unclear which of the two histories is newer.
    AmbiguousNewestHistory(HistoryId, HistoryId),
    /// The first history is newer, but the second has different writes up to the requested point.
    AmbiguousPointInTime(HistoryId, HistoryId),
    BeforeFirstSnapshot,
    AfterLastRevision,
    /// The requested revision is probably a Unix time that was passed by mistake. A restored store
    /// skips a large range of revisions, and this revision is in such a range, because it exceeds
    /// the preceding write's revision by more than `REVISIONS_PER_SYNC_MAX`. It also looks like a
    /// recent Unix time.
    SkippedRevision,
    /// The requested point is in a marked gap, or after a gap but before the next snapshot.
    InGap,
    /// These records are missing and have no gap marker.
    Lost(u64, u64),
    NoSnapshot,
}
