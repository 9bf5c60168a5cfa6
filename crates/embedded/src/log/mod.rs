//! The [`CommitLog`] trait makes the result of each commit group durable and defines the order in
//! which records are applied.
//!
//! 1. The engine evaluates a group against an `AppliedState` and produces a `CommitRecord`.
//! 2. The commit log makes the record durable and applies it to the `AppliedState`, which
//!    `engine/durable/` implements.
//! 3. The change feed (`change_feed/mod.rs`) publishes the record to watchers.
//!
//! On a standalone node, the commit log is the write-ahead log (`local.rs`).

pub(crate) mod applied_state;
pub(crate) mod archive_retention;
pub(crate) mod change_feed;
pub(crate) mod commit_record;
pub(crate) mod local;
pub(crate) mod recent_changes;
pub(crate) mod wal;

use std::sync::Arc;

use kvstore_storage::EngineError;
use kvstore_types::{Outcome, WriteBatch};

use self::{
    applied_state::AppliedState,
    change_feed::ChangeFeed,
    commit_record::{CommitRecord, MessageStorage},
    wal::LogStats,
};
use crate::config::ChangeRetention;

/// Orders commit records, makes them durable and applies them.
pub trait CommitLog: Send + Sync {
    /// Returns once the record is durable and visible to readers. Only one thread at a time may
    /// call this.
    ///
    /// # Errors
    /// After [`EngineError::Write`], it is unknown whether the record will be applied, and nothing
    /// more may be committed. After any other error, the record will never be applied.
    fn commit(&self, record: CommitRecord, state: &dyn AppliedState) -> Result<(), EngineError>;

    /// Returns whether a group that changed nothing, for example because its conditions failed,
    /// must still be logged. A cluster needs this because a rejection reveals the leader's state
    /// and time to the client. A later read on another node must not see an older state or an
    /// earlier time.
    fn logs_rejections(&self) -> bool {
        false
    }

    /// Returns how the messages in this log's records are applied.
    fn message_storage(&self) -> MessageStorage {
        MessageStorage::Entries
    }

    /// Fails if a batch contains a forwarded request that may no longer be committed.
    fn check_receipts(&self, _batch: &WriteBatch) -> Result<(), EngineError> {
        Ok(())
    }

    /// Adds the receipts of a successful batch to the record of its group. Only a cluster has any.
    fn add_receipts(&self, _record: &mut CommitRecord, _batch: &WriteBatch, _outcome: &Outcome) {}

    /// Returns the change feed of this log.
    fn change_feed(&self) -> &Arc<ChangeFeed>;

    /// Returns the log's statistics without waiting for an append.
    fn stats(&self) -> &LogStats;

    /// Deletes files that contain only records up to `persisted`. It deletes the files outside the
    /// `retention` limits, plus as many others as are needed to free `shortfall_bytes`. Returns
    /// whether it kept such a file because the file has records after `persisted`.
    fn purge(&self, persisted: u64, retention: &ChangeRetention, shortfall_bytes: u64) -> bool;

    /// Returns whether the disk has space for a small record.
    fn has_space(&self) -> bool;

    /// Estimates the least free space among the other cluster nodes that a commit needs.
    fn replica_free_bytes(&self) -> u64 {
        u64::MAX
    }

    /// Runs `action` while holding the lock that a sync holds.
    #[cfg(test)]
    fn during_sync(&self, action: &mut dyn FnMut());
}
