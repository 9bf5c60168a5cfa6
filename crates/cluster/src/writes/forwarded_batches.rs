//! The leader's handling of a batch that a follower has forwarded.

use std::sync::Arc;

use kvstore_embedded::replication::Replica;
use kvstore_storage::{ForwardedMerge, SpaceClass, limits::QUEUE_BATCHES_MAX};
use kvstore_types::{FailedPatch, ForwardId, Outcome, Receipt, WriteBatch};
use tokio::sync::{mpsc, oneshot};

use super::submission::unknown;
use crate::{member::LocalMember, transport::batch_codec::WriteReply};

impl<E: Replica> LocalMember<E> {
    /// Commits a follower's batch. If the batch has an `id`, a receipt is logged with it, from
    /// which the follower learns the outcome even if the reply is lost (see `receipts.rs`).
    pub(crate) async fn write_forwarded(
        &self,
        batch: WriteBatch,
        class: SpaceClass,
        id: Option<ForwardId>,
    ) -> WriteReply<Outcome> {
        let receipts = Vec::from_iter(id.map(|id| (id, Receipt::Outcome)));
        let batch = Arc::new(batch.with_receipts(receipts));
        if let Some(wait) = self.write_gate.get().and_then(|gate| gate.wait_for(&batch)) {
            wait.await;
        }

        match self.write_locally(Arc::clone(&batch), class).await {
            WriteReply::Done(Ok(Outcome::PatchFailed(conflicts))) => {
                // The response contains the whole hash, which does not belong in the log.
                let receipts = Vec::from_iter(id.map(|id| (id, Receipt::TooLarge)));
                let batch = Arc::unwrap_or_clone(batch).with_receipts(receipts);
                self.merge_for_follower(batch, class, conflicts).await
            }
            reply => reply,
        }
    }

    /// See [`kvstore_storage::ClusterNode::forwarded_merges`].
    pub(crate) fn open_merge_queue(&self) -> mpsc::Receiver<ForwardedMerge> {
        let (sender, receiver) = mpsc::channel(QUEUE_BATCHES_MAX);
        *self.merge_queue.lock() = Some(sender);
        receiver
    }

    /// Passes a batch whose patches the engine could not apply to the service tier, the layer on
    /// top of the store. If the service tier declines, the follower gets the conflicts and handles
    /// them itself.
    async fn merge_for_follower(
        &self,
        batch: WriteBatch,
        class: SpaceClass,
        conflicts: Vec<FailedPatch>,
    ) -> WriteReply<Outcome> {
        let declined = Outcome::PatchFailed(conflicts.clone());
        let (response, outcome) = oneshot::channel();
        let merge = ForwardedMerge { batch, class, conflicts, response };

        let is_queued = match &*self.merge_queue.lock() {
            Some(queue) => queue.try_send(merge).is_ok(),
            None => false,
        };
        if !is_queued {
            return WriteReply::Done(Ok(declined));
        }

        WriteReply::Done(match outcome.await {
            Ok(outcome) => Ok(outcome.unwrap_or(declined)),
            Err(_) => Err(unknown("the leader did not report the result")),
        })
    }
}
