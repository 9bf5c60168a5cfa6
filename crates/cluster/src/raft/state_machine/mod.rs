//! The Raft state machine. It applies committed entries to this node's engine in log order
//! (`applier.rs`), and no other code does so. This file has the handle through which the rest of
//! the node observes it.

mod applier;
mod raft_traits;
mod skipped_entries;

use std::sync::Arc;

use kvstore_embedded::{ChangeFeed, replication::Replica};
use kvstore_storage::{EngineError, Position};
use kvstore_types::Timestamp;
use tokio::sync::watch;

use self::{applier::Applier, skipped_entries::hide_skipped_entries};
use super::{proposals::ProposalTracker, receipts::ReceiptTracker, snapshot::SnapshotManager};
use crate::raft_types::{RaftLogEntry, SnapshotMeta, StoredMembership, Types, entry_id};

/// This node's Raft instance.
pub(crate) type Raft = openraft::Raft<Types, StateMachine>;

/// A cheaply cloneable handle to the state machine.
#[derive(Clone)]
pub(crate) struct StateMachine(Arc<Applier>);

impl StateMachine {
    /// # Errors
    /// Fails if the cluster metadata cannot be read from the engine.
    pub(crate) fn new(
        replica: Arc<dyn Replica>,
        feed: Arc<ChangeFeed>,
        proposals: Arc<ProposalTracker>,
    ) -> Result<Self, EngineError> {
        hide_skipped_entries(&*replica, &feed)?;

        // This random ID marks the requests that this process forwards to the leader.
        let sender = getrandom::u64().map_err(|error| EngineError::Read(error.to_string()))?;
        let applier = Applier {
            receipts: ReceiptTracker::new(sender),
            membership: Default::default(),
            snapshots: SnapshotManager::new(Arc::clone(&replica)),
            replica,
            feed,
            proposals,
            applied: Default::default(),
            failure: Default::default(),
            next_expiry: Default::default(),
            applied_position: Default::default(),
            diverged_at: Default::default(),
        };

        applier.load()?;
        Ok(Self(Arc::new(applier)))
    }

    pub(crate) fn receipts(&self) -> &ReceiptTracker {
        &self.0.receipts
    }

    /// Returns a receiver for the number of applied entries.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.0.applied.subscribe()
    }

    /// Returns the number of applied entries and the resulting position.
    pub(crate) fn applied_position(&self) -> (u64, Position) {
        *self.0.applied_position.lock()
    }

    /// Returns the index of the entry at which this node diverged and stopped applying its log, if
    /// it did.
    pub(crate) fn diverged_at(&self) -> Option<u64> {
        self.0.diverged_at.get().copied()
    }

    /// Returns a receiver for the error that stops the state machine.
    pub(crate) fn failure(&self) -> watch::Receiver<Option<String>> {
        self.0.failure.subscribe()
    }

    /// Records a fatal error. Only the first error is kept.
    pub(crate) fn fail(&self, reason: String) {
        self.0.failure.send_modify(|failure| {
            failure.get_or_insert(reason);
        });
    }

    /// Returns the earliest expiration time of any key that is still visible to readers.
    pub(crate) fn next_expiry(&self) -> Timestamp {
        *self.0.next_expiry.lock()
    }

    /// Applies entries without going through Raft. A node uses this at startup for its committed
    /// entries. After a permanent loss of quorum, `recover_cluster` also uses it for entries that
    /// other nodes may not have.
    pub(crate) fn apply_all(&self, entries: &[RaftLogEntry]) -> Result<(), EngineError> {
        entries.iter().try_for_each(|entry| self.0.apply(entry))
    }

    /// Returns the last applied membership.
    pub(crate) fn membership(&self) -> StoredMembership {
        self.0.membership.lock().clone()
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: entry_id(self.0.replica.applied()),
            last_membership: self.0.membership.lock().clone(),
        }
    }
}
