//! `CommitLog`: makes what a commit group did durable, in the one order in which every state applies it.
//!
//! ```text
//! commit/  evaluates a group against a State: a CommitRecord
//!   -> log/    the record becomes durable, is applied to the State, and is shown to listeners (change_feed.rs)
//!     -> State   (state.rs) <- durable/
//! ```
//!
//! On one node the order is that of its write-ahead log (`local.rs`).

pub(crate) mod archive_retention;
pub(crate) mod change_feed;
pub(crate) mod commit_record;
pub(crate) mod local;
pub(crate) mod wal;

use std::sync::Arc;

use kvstore_storage::EngineError;

use self::{change_feed::ChangeFeed, commit_record::CommitRecord, wal::LogStats};
use crate::{config::ChangeRetention, state::State};

/// Orders records, and has them applied.
pub trait CommitLog: Send + Sync {
    /// Returns once the record is durable and applied, so that readers see it. One thread calls it at a time.
    ///
    /// # Errors
    /// [`EngineError::Write`]: whether the record will be applied is unknown, and nothing may be committed after it. After any other error it
    /// never will be.
    fn commit(&self, record: CommitRecord, state: &dyn State) -> Result<(), EngineError>;

    /// Whether a group that changed nothing is a record all the same: where other nodes read too, they must not see what it rests on any later
    /// than who was told of it.
    fn logs_rejections(&self) -> bool {
        false
    }

    /// What listeners read of it.
    fn change_feed(&self) -> &Arc<ChangeFeed>;

    /// Its figures, without a wait for an append.
    fn stats(&self) -> &LogStats;

    /// Deletes files with nothing but records up to `persisted`: those beyond what is kept for listeners, and of the others as many as the
    /// disk is missing bytes. Returns whether later records are left.
    fn purge(&self, persisted: u64, retention: &ChangeRetention, missing_bytes: u64) -> bool;

    /// Whether the disk has room for a small record.
    fn has_space(&self) -> bool;

    /// Does something as if a record were synced meanwhile.
    #[cfg(test)]
    fn during_sync(&self, action: &mut dyn FnMut());
}
