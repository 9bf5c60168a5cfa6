//! Defines `QueuedBatch`, a write batch on its way from `write_queue.rs` to a commit group.

use std::sync::Arc;

use kvstore_types::WriteBatch;
use tokio::sync::OwnedSemaphorePermit;

use super::{claim::WriteClaim, group::GroupedBatch, group_builder::QueuedWrite};

pub(super) struct QueuedBatch {
    pub(crate) write: GroupedBatch,
    pub(super) claim: Arc<WriteClaim>,
    pub(crate) _permit: OwnedSemaphorePermit,
}

impl QueuedWrite for QueuedBatch {
    fn batch(&self) -> &Arc<WriteBatch> {
        &self.write.batch
    }

    fn claim(&self) -> &WriteClaim {
        &self.claim
    }
}
