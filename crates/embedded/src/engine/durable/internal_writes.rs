//! The writes that the store makes on its own behalf, at startup or to correct its clock.

use kvstore_storage::{EngineError, Position};
use kvstore_types::{Key, Timestamp};

use super::{commit::previous_entry, database::DatabaseGeneration};
use crate::{
    log::commit_record::{CommitRecord, KeyChange, NewState},
    read_tier::ReadTier,
    tables::StorageEngine,
};

impl<T: StorageEngine> DatabaseGeneration<T> {
    /// Advances the store to `position`, so that the revisions of lost writes are not reused.
    pub(crate) fn skip_to(&self, position: Position) -> Result<(), EngineError> {
        self.commit(CommitRecord { position, ..self.applied.empty_record() })
    }

    /// Sets the timestamp of the last write, which may move it backward.
    pub(crate) fn set_stamp(
        &self,
        stamp: Timestamp,
        meta: &[(&str, &[u8])],
    ) -> Result<(), EngineError> {
        let position = Position { stamp, ..self.applied.position() };
        let meta = meta.iter().map(|(name, value)| ((*name).to_owned(), value.to_vec())).collect();
        self.commit(CommitRecord { position, meta, ..self.applied.empty_record() })
    }

    /// Deletes the access document if it exists, so that a store's tokens do not grant access to a
    /// store restored from its backup.
    pub(crate) fn delete_access_document(&self) -> Result<(), EngineError> {
        let key = Key::of_access_document();
        let Some(header) = self.cached.stored_header(&key, ReadTier::Disk)? else { return Ok(()) };

        let mut record = self.applied.empty_record();
        record.position.revision = record.position.revision.next();
        record.keys.push(KeyChange {
            key,
            before: Some(previous_entry(header)),
            after: NewState::Deleted(record.position.revision),
        });
        self.commit(record)
    }
}
