//! How far an open database has applied its log, and which keys the latest records have changed.
//! Together, these facts tell the committer whether a prefetched header is still current.

use std::sync::atomic::{AtomicU64, Ordering};

use kvstore_storage::Position;
use kvstore_types::Revision;
use parking_lot::{Mutex, MutexGuard, RwLock};

use crate::{
    log::{
        commit_record::{CommitRecord, KeyChange, NewState},
        recent_changes::RecentChanges,
        wal::mark::AppliedPosition,
    },
    tables::applied_tip::AppliedLogTip,
};

/// Numbers database generations, so that data read from one generation is never mistaken for data
/// of another.
static NEXT_GENERATION: AtomicU64 = AtomicU64::new(0);

pub(crate) struct AppliedLog {
    generation: u64,
    /// The highest revision that an earlier generation may have had.
    inherited_revision: Revision,
    recent: Mutex<RecentChanges>,
    tip: RwLock<AppliedLogTip>,
}

impl AppliedLog {
    /// Starts a new generation at `tip`.
    pub(super) fn new(tip: AppliedLogTip) -> Self {
        Self {
            generation: NEXT_GENERATION.fetch_add(1, Ordering::Relaxed),
            inherited_revision: tip.position.revision,
            recent: Mutex::new(RecentChanges::new()),
            tip: RwLock::new(tip),
        }
    }

    pub(super) const fn generation(&self) -> u64 {
        self.generation
    }

    /// Notes that the previous generation has served revisions up to `revision`.
    pub(super) fn inherit_revision(&mut self, revision: Revision) {
        self.inherited_revision = self.inherited_revision.max(revision);
    }

    /// Returns whether a read at `revision` is known to come from this generation.
    pub(super) fn is_own_revision(&self, revision: Revision) -> bool {
        revision > self.inherited_revision
    }

    pub(super) fn position(&self) -> Position {
        self.tip.read().position
    }

    pub(super) fn idempotency_bytes(&self) -> u64 {
        self.tip.read().idempotency_bytes
    }

    pub(super) fn tip(&self) -> AppliedLogTip {
        *self.tip.read()
    }

    /// Returns the number and the position of the last applied record.
    pub(super) fn position_with_record(&self) -> AppliedPosition {
        let tip = self.tip.read();
        AppliedPosition { record: tip.record.number, position: tip.position }
    }

    /// Returns a record that changes nothing if it is applied next.
    pub(super) fn empty_record(&self) -> CommitRecord {
        let AppliedLogTip { position, idempotency_bytes, .. } = self.tip();
        CommitRecord { position, idempotency_bytes, ..CommitRecord::default() }
    }

    pub(super) fn recent_changes(&self) -> MutexGuard<'_, RecentChanges> {
        self.recent.lock()
    }

    /// Makes `record` the last applied record, and returns the previous tip. The caller must have
    /// added the record's changes, and must still hold the guards that make readers wait for them.
    pub(super) fn publish(&self, tip: AppliedLogTip, record: &CommitRecord) -> AppliedLogTip {
        self.record_recent_changes(record);
        std::mem::replace(&mut *self.tip.write(), tip)
    }

    /// Notes which keys `record` changes. A prefetched header must be read again if its key has
    /// changed at a later revision.
    fn record_recent_changes(&self, record: &CommitRecord) {
        let revision_before = self.position().revision;
        let mut recent = self.recent.lock();

        for KeyChange { key, after, .. } in &record.keys {
            let revision = match after {
                NewState::Put(header, _) => header.revision,
                NewState::Deleted(revision) => *revision,
                NewState::Expired => revision_before,
            };

            // Removing an expired entry uses no revision, so a prefetch before the removal would
            // look as recent as one after the removal. Such a change is therefore recorded under
            // the revision after this record, which is later than any prefetch so far. For example,
            // a removal at revision 7 is recorded as 8, which invalidates a header prefetched at 7.
            let changed_at = if revision > revision_before {
                revision
            } else {
                Revision(record.position.revision.0.saturating_add(1))
            };
            recent.record(key, changed_at);
        }
    }
}
