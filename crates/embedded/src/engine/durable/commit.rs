//! Commits records to a `DatabaseGeneration`. The commit log makes each record durable and then
//! applies it through the `AppliedState` trait.
//!
//! A `DatabaseGeneration` is the open database, and a *group* is the batches that share one sync.
//! The *position* is the revision and timestamp (`stamp`) that the database has reached. The *tip*
//! combines that position with the last applied log record, after which a startup resumes replay.
//!
//! On a standalone node, a group passes through these steps:
//!
//! 1. `commit_group` evaluates the batches into one record.
//! 2. `commit` passes the record to the log, which syncs it and then calls `apply`.
//! 3. `apply_logged` makes the changes visible in memory, where they are *dirty* data.
//! 4. *Write-back* later copies the dirty data to the storage engine.

use std::sync::atomic::Ordering;

use kvstore_storage::{EngineError, Position, mutant};
use kvstore_types::{
    Header, IdempotencyKey, IdempotencyRecord, Key, Outcome, Revision, Timestamp, Value,
};
use parking_lot::MutexGuard;

use super::database::DatabaseGeneration;
use crate::{
    commit::{
        evaluate_group::{GroupEvaluation, evaluate_group, previous_entry},
        recent_changes::RecentChanges,
    },
    engine::{ReadTier, WriteProposal, applied_state::AppliedState},
    log::{
        commit_record::{CommitRecord, KeyChange, NewState},
        wal::RecordId,
    },
    tables::{StorageEngine, layout::AppliedLogTip},
};

impl<T: StorageEngine> DatabaseGeneration<T> {
    /// Evaluates and commits a group. The caller must hold the write lock.
    pub(super) fn commit_group(
        &self,
        group: &[WriteProposal],
        proposed_stamp: Timestamp,
    ) -> Result<Vec<Result<Outcome, EngineError>>, EngineError> {
        let mut space = self.space_budget(group);
        let GroupEvaluation { outcomes, mut record, decided_at } =
            evaluate_group(self, group, proposed_stamp, |proposal| {
                self.log.check_receipts(&proposal.batch)?;
                match &mut space {
                    Some(space) => space.admit(proposal),
                    None => Ok(()),
                }
            });

        self.add_receipts(&mut record, group, &outcomes);

        // A cluster also logs a group that changed nothing, because a rejection reveals the
        // leader's time to the client. A later read on another node must not use an earlier time.
        let logs_rejections = self.log.logs_rejections();
        if logs_rejections {
            record.position.stamp = record.position.stamp.max(decided_at);
        }

        if logs_rejections || !record.is_empty() {
            self.commit(record)?;
        }
        Ok(outcomes)
    }

    /// Adds the receipts of the batches that succeeded to the record of their group. A receipt
    /// identifies a request that another cluster node has forwarded.
    fn add_receipts(
        &self,
        record: &mut CommitRecord,
        group: &[WriteProposal],
        outcomes: &[Result<Outcome, EngineError>],
    ) {
        for (WriteProposal { batch, .. }, outcome) in group.iter().zip(outcomes) {
            // A batch without a net effect still has results, as when a pop cancels out a push.
            let Ok(outcome @ (Outcome::Applied(_) | Outcome::Unchanged)) = outcome else {
                continue;
            };
            if batch.receipts().is_empty() {
                continue;
            }
            // A mutant is a deliberate bug that tests enable to prove that they would detect it.
            if mutant::is_enabled("omits-unchanged-receipts") && *outcome == Outcome::Unchanged {
                continue;
            }

            self.log.add_receipts(record, batch, outcome);
        }
    }

    /// Advances the revision counter so that the revisions of lost writes are not reused. `lost` is
    /// the position of the last write that is known to be lost. Later writes may have been lost
    /// too, so the counter skips another `revisions` as a margin.
    pub(crate) fn skip_revisions(&self, lost: Position, revisions: u64) -> Result<(), EngineError> {
        let before = self.position();
        let revision = Revision(before.revision.max(lost.revision).0.saturating_add(revisions));
        let position = Position { revision, stamp: before.stamp.max(lost.stamp) };
        self.commit(CommitRecord { position, ..self.empty_record() })
    }

    /// Sets the timestamp of the last write, which may move it backward.
    pub(crate) fn set_stamp(
        &self,
        stamp: Timestamp,
        meta: &[(&str, &[u8])],
    ) -> Result<(), EngineError> {
        let position = Position { stamp, ..self.position() };
        let meta = meta.iter().map(|(name, value)| ((*name).to_owned(), value.to_vec())).collect();
        self.commit(CommitRecord { position, meta, ..self.empty_record() })
    }

    /// Deletes the access document if it exists, so that a store's tokens do not grant access to a
    /// store restored from its backup.
    pub(crate) fn delete_access_document(&self) -> Result<(), EngineError> {
        let key = Key::of_access_document();
        let Some(header) = self.stored_header(&key, ReadTier::Disk)? else { return Ok(()) };

        let mut record = self.empty_record();
        record.position.revision = record.position.revision.next();
        record.keys.push(KeyChange {
            key,
            before: Some(previous_entry(header)),
            after: NewState::Deleted(record.position.revision),
        });
        self.commit(record)
    }

    /// Makes a record durable and applies it. The caller must hold the write lock.
    pub(crate) fn commit(&self, record: CommitRecord) -> Result<(), EngineError> {
        // A write cannot be rejected once it is logged, because the next startup would replay it.
        // So if the storage engine may be unable to accept the write, check that before logging.
        let needs_health_check =
            self.storage.corruption().is_some() || self.full_disk.rejection_reason().is_some();
        if needs_health_check {
            self.check_health().map_err(|error| self.record_if_disk_full(error))?;
        }

        self.log.commit(record, self).map_err(|error| self.record_if_disk_full(error))?;

        self.maybe_purge_log();
        Ok(())
    }

    /// Enters the disk-full state if `error` reports a lack of space, and returns `error`.
    fn record_if_disk_full(&self, error: EngineError) -> EngineError {
        if let EngineError::NoSpace(reason) = &error {
            self.full_disk.record_failure(reason);
        }
        error
    }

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
