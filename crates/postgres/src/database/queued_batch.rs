//! Defines `QueuedBatch`, a write batch on its way from `write_queue.rs` to a commit group.

use std::sync::Arc;

use kvstore_types::WriteBatch;
use tokio::sync::OwnedSemaphorePermit;

use super::{group_builder::QueuedWrite, write_group::GroupedBatch};
use crate::queued_write::WriteClaim;

pub(super) struct QueuedBatch {
    pub(super) write: GroupedBatch,
    pub(super) claim: Arc<WriteClaim>,
    pub(super) _permit: OwnedSemaphorePermit,
}

impl QueuedWrite for QueuedBatch {
    fn batch(&self) -> &Arc<WriteBatch> {
        &self.write.batch
    }

    fn claim(&self) -> &WriteClaim {
        &self.claim
    }
}
