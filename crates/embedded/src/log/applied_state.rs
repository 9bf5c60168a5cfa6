//! The [`AppliedState`] trait, which is the commit log's view of the stored data. Group evaluation
//! reads the state, and commit records are applied to it.
//!
//! Both the local log and the Raft log apply committed records through `apply`. A state must not
//! depend on which commit log orders the records.

use kvstore_storage::{EngineError, Position};
use kvstore_types::{Header, IdempotencyKey, IdempotencyRecord, Key, Value};
use parking_lot::MutexGuard;

use crate::log::{commit_record::CommitRecord, recent_changes::RecentChanges, wal::RecordId};

/// The state to which commit records are applied in order.
pub trait AppliedState: Send + Sync {
    /// Returns the generation number, which changes when the contents are replaced.
    fn generation(&self) -> u64;

    /// Returns the position after the last applied record.
    fn position(&self) -> Position;

    fn idempotency_bytes(&self) -> u64;

    fn recent_changes(&self) -> MutexGuard<'_, RecentChanges>;

    /// Returns the stored header of a key, even if the entry has expired. May read from disk.
    fn header(&self, key: &Key) -> Result<Option<Header>, EngineError>;

    /// Returns the value of an existing key. May read from disk.
    fn value(&self, key: &Key) -> Result<Value, EngineError>;

    /// Returns the record stored for an idempotency key.
    fn idempotency_record(
        &self,
        key: &IdempotencyKey,
    ) -> Result<Option<IdempotencyRecord>, EngineError>;

    /// Applies the next log record and makes it visible to readers. Waits if the disk is full.
    ///
    /// # Errors
    /// Returns [`EngineError::Write`] if the logged record can only be applied by a restart.
    fn apply(&self, id: RecordId, record: &CommitRecord) -> Result<(), EngineError>;
}
