//! The jobs that wait in the committer's queue.

use std::sync::Arc;

use kvstore_storage::{EngineError, StoreError, WriteSize};
use kvstore_types::{RestoreBatch, RestoreOutcome};
use tokio::sync::oneshot;

use super::{bulk_gate::permit::BulkPermit, committer::OutcomeDelivery};
use crate::engine::PreparedWrite;

pub(super) enum CommitterJob {
    Write(QueuedWrite),
    Restore(PendingRestore),
    Task(CommitterTask),
}

/// Work that runs on the committer thread between two groups. A fatal error stops the store.
pub(crate) type CommitterTask = Box<dyn FnOnce() -> Result<(), EngineError> + Send>;

pub(super) struct QueuedWrite {
    pub(super) prepared: PreparedWrite,
    /// The approximate size of the batch in bytes, which counts toward `GROUP_BYTES_MAX`.
    pub(super) weight: usize,
    /// The permit of a bulk write, or `None` for a small write.
    pub(super) permit: Option<Box<BulkPermit>>,
    pub(super) reply: oneshot::Sender<OutcomeDelivery>,
}

/// Entries to restore. They are never grouped with other jobs, because a store receives no other
/// writes during a restore.
pub(super) struct PendingRestore {
    pub(super) batch: Arc<RestoreBatch>,
    pub(super) reply: oneshot::Sender<Result<RestoreOutcome, StoreError>>,
}

impl QueuedWrite {
    pub(super) fn is_large(&self) -> bool {
        self.permit.as_ref().is_some_and(|permit| permit.size == WriteSize::Large)
    }
}

impl CommitterJob {
    /// Sends an error to the caller of a job that was never started.
    pub(super) fn reject(self, error: StoreError) {
        // Sending fails only if the caller is no longer waiting.
        match self {
            Self::Write(QueuedWrite { prepared, reply, .. }) => {
                drop(reply.send(OutcomeDelivery::new(prepared, Err(error))));
            }
            Self::Restore(PendingRestore { reply, .. }) => drop(reply.send(Err(error))),
            Self::Task(_) => {}
        }
    }
}
