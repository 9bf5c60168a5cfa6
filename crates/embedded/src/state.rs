//! `State`: what is stored, as the commit log sees it. Evaluation reads it, and records are applied to it.
//!
//! A write of this node and a record that is replayed at a start enter by the same `apply`. A state must not know how records are ordered.

use kvstore_storage::{EngineError, Position};
use kvstore_types::{Header, IdempotencyKey, IdempotencyRecord, Key, Value};
use parking_lot::MutexGuard;

use crate::{
    commit::recent_changes::RecentChanges,
    log::{commit_record::CommitRecord, wal::RecordId},
};

/// A state that records are applied to, one after the other.
pub trait State: Send + Sync {
    /// The number of its contents: those that take their place have another.
    fn generation(&self) -> u64;

    /// Where it is in its history.
    fn position(&self) -> Position;

    fn request_bytes(&self) -> u64;

    fn recent_changes(&self) -> MutexGuard<'_, RecentChanges>;

    /// The stored header of a key, of an expired entry too. It may come from disk.
    fn header(&self, key: &Key) -> Result<Option<Header>, EngineError>;

    /// The value of a key that has a header. It may come from disk.
    fn value(&self, key: &Key) -> Result<Value, EngineError>;

    /// The record that is kept under an idempotency key.
    fn request(&self, key: &IdempotencyKey) -> Result<Option<IdempotencyRecord>, EngineError>;

    /// Applies the next record of the log, and shows it to readers. Where the disk has no room for it, it waits.
    ///
    /// # Errors
    /// [`EngineError::Write`]: the record is in the log, and only another start can apply it.
    fn apply(&self, id: RecordId, record: &CommitRecord) -> Result<(), EngineError>;
}
