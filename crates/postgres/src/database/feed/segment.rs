//! Defines `Segment`, a run of consecutive commits from the change log, and the cursors that point
//! into the log.
//!
//! The fields of `FeedCursor` have these meanings in this backend:
//!
//! - `record` and `run` are the position and timestamp of the last commit that was read completely.
//! - `changes` is the last revision that was read from the following commit, or 0 if there is none.
//! - `place.0` is the timestamp of that following commit, if part of it has been read.
//!
//! For example, a reader has read all of commit 7 (timestamp 100) and the changes of commit 8
//! (timestamp 105) up to revision 42. Its cursor has `record` 7, `run` 100, `changes` 42 and
//! `place.0` 105. After the rest of commit 8, it has `record` 8, `run` 105, and 0 in the others.

use kvstore_types::{ChangeEvent, FeedCursor, Revision};

/// Identifies a commit. The position alone is not enough, because it can be assigned to another
/// commit after a restore or a failover. That commit then has a different timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct CommitId {
    pub(super) position: u64,
    pub(super) stamp: u64,
}

impl CommitId {
    /// Returns the last commit that is entirely before the cursor.
    pub(super) const fn before(cursor: &FeedCursor) -> Self {
        Self { position: cursor.record, stamp: cursor.run }
    }

    /// Returns the cursor that follows this commit.
    pub(super) fn cursor_after(self) -> FeedCursor {
        FeedCursor { record: self.position, run: self.stamp, ..FeedCursor::default() }
    }

    /// Returns a cursor that points into this commit, just after the changes up to `revision`. The
    /// cursor `previous` must point past the end of the preceding commit. The new cursor includes
    /// this commit's timestamp, because a failover can lose this commit and keep the preceding one.
    pub(super) const fn within(self, previous: &FeedCursor, revision: Revision) -> FeedCursor {
        FeedCursor { changes: revision.0, place: (self.stamp, 0), ..*previous }
    }

    /// Returns whether reading can resume in this commit from `cursor`, which must be past the
    /// preceding commit. A cursor that points into the middle of a commit must have this commit's
    /// timestamp, because otherwise it belongs to another commit at the same position.
    pub(super) const fn continues(self, cursor: &FeedCursor) -> bool {
        !is_inside_commit(cursor) || cursor.place.0 == self.stamp
    }
}

/// Returns whether the cursor points into a commit of which only a part has been read.
const fn is_inside_commit(cursor: &FeedCursor) -> bool {
    cursor.changes != 0
}

#[derive(Debug, Clone)]
pub(super) struct LoggedChange {
    pub(super) event: ChangeEvent,
    /// Whether the media type is only certain once the value has been read (`json_tag.rs`).
    pub(super) is_type_unverified: bool,
}

impl LoggedChange {
    pub(super) const fn revision(&self) -> Revision {
        match &self.event {
            ChangeEvent::Put(entry) => entry.header.revision,
            ChangeEvent::Deleted { revision, .. } | ChangeEvent::Expired { revision, .. } => {
                *revision
            }
        }
    }

    /// Returns the key by which the changes of a commit are ordered. An expiry has the revision of
    /// the expired entry, so it precedes any later change of that key.
    pub(super) fn order(&self) -> impl Ord {
        let is_expiry = matches!(self.event, ChangeEvent::Expired { .. });
        (self.revision(), is_expiry, self.event.key())
    }
}

pub(super) struct Commit {
    pub(super) id: CommitId,
    pub(super) changes: Vec<LoggedChange>,
}

pub(super) struct Segment {
    /// The commit that precedes the first one.
    pub(super) start: CommitId,
    pub(super) commits: Vec<Commit>,
}

impl Segment {
    pub(super) fn end(&self) -> CommitId {
        self.commits.last().map_or(self.start, |commit| commit.id)
    }

    /// Returns the commits that are wholly or partly after the cursor, or `None` if the cursor does
    /// not point into this segment.
    pub(super) fn after(&self, cursor: &FeedCursor) -> Option<&[Commit]> {
        let read_count = usize::try_from(cursor.record.checked_sub(self.start.position)?).ok()?;
        let (read, unread) = self.commits.split_at_checked(read_count)?;

        let last_read = read.last().map_or(self.start, |commit| commit.id);
        let can_resume = match unread.first() {
            Some(next) => next.id.continues(cursor),
            None => !is_inside_commit(cursor),
        };

        let is_same_history = last_read == CommitId::before(cursor) && can_resume;
        is_same_history.then_some(unread)
    }
}
