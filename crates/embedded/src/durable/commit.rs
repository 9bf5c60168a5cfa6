//! Committing records: the commit log has them applied (`Database` as a `State`), once they are durable.

use kvstore_storage::{EngineError, Position};
use kvstore_types::{Header, IdempotencyKey, IdempotencyRecord, Key, Revision, Timestamp, Value};
use parking_lot::MutexGuard;

use super::database::Database;
use crate::{
    commit::recent_changes::RecentChanges,
    engine::ReadTier,
    log::{
        commit_record::{CommitRecord, KeyChange, NewState, PreviousEntry, is_out_of_line},
        wal::RecordId,
    },
    state::State,
    storage_engine::{StorageEngine, layout::Tip},
};

impl<T: StorageEngine> Database<T> {
    /// Leaves out revisions: those that were given by writes that are not here, up to `lost` and perhaps after it, must not be given again
    /// for others.
    pub(crate) fn skip_revisions(&self, lost: Position, revisions: u64) -> Result<(), EngineError> {
        let before = self.position();
        let revision = Revision(before.revision.max(lost.revision).0.saturating_add(revisions));
        let position = Position { revision, stamp: before.stamp.max(lost.stamp) };
        self.commit(CommitRecord { position, ..self.empty_record() })
    }

    /// Sets the last stamp, also back.
    pub(crate) fn set_stamp(
        &self,
        stamp: Timestamp,
        meta: &[(&str, &[u8])],
    ) -> Result<(), EngineError> {
        let position = Position { stamp, ..self.position() };
        let meta = meta.iter().map(|(name, value)| ((*name).to_owned(), value.to_vec())).collect();
        self.commit(CommitRecord { position, meta, ..self.empty_record() })
    }

    /// Deletes the access document, if there is one: the tokens of a store do not open a store that was restored from its backup.
    pub(crate) fn delete_access_document(&self) -> Result<(), EngineError> {
        let key = Key::of_access_document();
        let Some(header) = self.stored_header(&key, ReadTier::Disk)? else { return Ok(()) };
        let before = PreviousEntry {
            revision: header.revision,
            expires_at: header.expires_at,
            is_out_of_line: is_out_of_line(header.value_len),
        };
        let mut record = self.empty_record();
        record.position.revision = record.position.revision.next();
        record.keys.push(KeyChange {
            key,
            before: Some(before),
            after: NewState::Deleted(record.position.revision),
        });
        self.commit(record)
    }

    /// Has a record made durable and applied. The caller has the only right to write.
    pub(crate) fn commit(&self, record: CommitRecord) -> Result<(), EngineError> {
        // What is in the log will be applied, at the latest by the next start. So it is asked before whether it can be.
        let needs_health_check =
            self.storage.corruption().is_some() || self.full_disk.rejection_reason().is_some();
        let healthy = if needs_health_check { self.check_health() } else { Ok(()) };
        let committed = healthy.and_then(|()| self.log.commit(record, self));
        if let Err(EngineError::NoSpace(reason)) = &committed {
            self.full_disk.record_failure(reason);
        }
        committed?;
        self.maybe_purge_log();
        Ok(())
    }

    /// Applies a record that is in the log, and shows it. It waits for `write_back`.
    pub(crate) fn apply_logged(&self, id: RecordId, record: &CommitRecord) {
        let tip =
            Tip { position: record.position, record: id, request_bytes: record.request_bytes };
        let write = self.cache.begin_write(id.number);
        let mut dirty = self.dirty.lock();
        dirty.next.add_record(record, tip);
        for change in &record.keys {
            let entry = if let NewState::Put(header, value) = &change.after {
                Some((*header, value))
            } else {
                None
            };
            dirty.next.add_key(change, write.put(&change.key, entry));
        }
        drop(dirty);
        self.record_recent_changes(record);
        // Before the keys are seen: a page that is read after one of them must have the others.
        self.publish(tip, record);
    }

    fn record_recent_changes(&self, record: &CommitRecord) {
        let before = self.position().revision;
        let mut recent = self.recent.lock();
        for KeyChange { key, after, .. } in &record.keys {
            let revision = match after {
                NewState::Put(header, _) => header.revision,
                NewState::Deleted(revision) => *revision,
                NewState::Expired => before,
            };
            // Where no revision was used, one later makes sure that a header loaded before this is loaded again.
            recent.record(
                key,
                if revision > before {
                    revision
                } else {
                    Revision(record.position.revision.0.saturating_add(1))
                },
            );
        }
    }
}

impl<T: StorageEngine> State for Database<T> {
    fn generation(&self) -> u64 {
        self.generation
    }

    fn position(&self) -> Position {
        Self::position(self)
    }

    fn request_bytes(&self) -> u64 {
        Self::request_bytes(self)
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

    fn request(&self, key: &IdempotencyKey) -> Result<Option<IdempotencyRecord>, EngineError> {
        Self::request(self, key)
    }

    fn apply(&self, id: RecordId, record: &CommitRecord) -> Result<(), EngineError> {
        self.full_disk.record_success();
        self.apply_logged(id, record);
        if self.expects_scans() && self.try_write_back() {
            return Ok(());
        }
        // What could not be written is served from memory, as long as there is room.
        self.write_back_later().map_err(|error| {
            EngineError::Write(format!("a write is in the log, and could not be applied: {error}"))
        })
    }
}
