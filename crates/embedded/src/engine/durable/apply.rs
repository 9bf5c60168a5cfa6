//! Applies a record to the open database (a `DatabaseGeneration`) once the log has made it durable.
//!
//! The record's changes become visible in memory, where they are *dirty* data, and *write-back*
//! later copies them to the storage engine. The *tip* is the last applied record, together with the
//! revision and timestamp (the *position*) that the database has reached.

use std::sync::atomic::Ordering;

use kvstore_storage::{EngineError, Position};
use kvstore_types::{Header, IdempotencyKey, IdempotencyRecord, Key, Revision, Value};
use parking_lot::MutexGuard;

use super::database::DatabaseGeneration;
use crate::{
    log::{
        applied_state::AppliedState,
        commit_record::{CommitRecord, KeyChange, NewState},
        recent_changes::RecentChanges,
        wal::RecordId,
    },
    read_tier::ReadTier,
    tables::{StorageEngine, applied_tip::AppliedLogTip},
};

impl<T: StorageEngine> DatabaseGeneration<T> {
    /// Applies a logged record in memory, which makes it visible to readers and queues it for
    /// `write_back`.
    pub(crate) fn apply_logged(&self, id: RecordId, record: &CommitRecord) {
        let tip = AppliedLogTip {
            position: record.position,
            record: id,
            idempotency_bytes: record.idempotency_bytes,
        };

        let write = self.cache.begin_write(id.number, record.keys.len());
        let mut dirty = self.dirty.lock();

        dirty.next.add_record(record, tip);
        for change in &record.keys {
            let entry = match &change.after {
                NewState::Put(header, value) => Some((*header, value)),
                NewState::Deleted(_) | NewState::Expired => None,
            };
            let state = write.put(&change.key, entry);
            dirty.next.add_key(change, state);
        }
        self.dirty_bytes.store(dirty.bytes() as u64, Ordering::Relaxed);

        self.record_recent_changes(record);

        // Publish the new position before the keys become visible, which happens when `dirty` and
        // `write` are dropped. A reader that finds one of the keys then never sees an older
        // position.
        self.publish(tip, record);
    }

    /// Notes which keys `record` changes. A writer *prefetches* the headers of its keys before its
    /// batch is queued, and a header must be read again if its key has changed at a later revision.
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

impl<T: StorageEngine> AppliedState for DatabaseGeneration<T> {
    fn generation(&self) -> u64 {
        self.generation
    }

    fn position(&self) -> Position {
        Self::position(self)
    }

    fn idempotency_bytes(&self) -> u64 {
        Self::idempotency_bytes(self)
    }

    fn recent_changes(&self) -> MutexGuard<'_, RecentChanges> {
        self.recent.lock()
    }

    fn header(&self, key: &Key) -> Result<Option<Header>, EngineError> {
        self.stored_header(key, ReadTier::Disk)
    }

    fn value(&self, key: &Key) -> Result<Value, EngineError> {
        self.stored_value(key)
    }

    fn idempotency_record(
        &self,
        key: &IdempotencyKey,
    ) -> Result<Option<IdempotencyRecord>, EngineError> {
        Self::idempotency_record(self, key)
    }

    fn apply(&self, id: RecordId, record: &CommitRecord) -> Result<(), EngineError> {
        self.full_disk.record_success();
        self.apply_logged(id, record);

        // Data that cannot be written back yet is served from memory, up to the limit for dirty
        // data.
        self.write_back_later().map_err(|error| {
            EngineError::Write(format!("a write was logged but could not be applied: {error}"))
        })
    }
}
