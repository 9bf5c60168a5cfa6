//! Commits writes on the leader, both those of its own clients and those that followers have
//! forwarded. It also keeps the leader from committing a request that its sender has revoked.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use kvstore_embedded::replication::{EngineReader, EngineWriter, Replica};
use kvstore_storage::{
    ForwardedMerge, RejectionReason, SpaceClass, StoreError, WriteGate, limits::QUEUE_BATCHES_MAX,
};
use kvstore_types::{
    FailedPatch, ForwardId, Outcome, Receipt, RestoreBatch, RestoreOutcome, WriteBatch,
};
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot},
    time::sleep,
};

use super::forward::unknown;
use crate::{
    health::{availability::Availability, quorum_space::QuorumSpace},
    raft::quorum_log::QuorumLog,
    resources::Resources,
    role::leadership::Leadership,
    transport::batch_codec::WriteReply,
};

/// A write waits this much longer for a quorum than in the queue. If it is still queued, it
/// therefore times out there first, and its client learns that it was not applied.
const QUORUM_WAIT_MARGIN: Duration = Duration::from_millis(50);
const UNCONFIRMED: &str = "the write was proposed but not confirmed";

/// The leader's side of a write.
pub(crate) struct LeaderWrites<E: Replica> {
    /// Delays a forwarded batch while transactions on this node use its keys, or the cache is full.
    write_gate: OnceLock<Arc<dyn WriteGate>>,
    /// The queue of forwarded batches that need the service tier.
    merge_queue: Mutex<Option<mpsc::Sender<ForwardedMerge>>>,

    engine: Arc<E>,
    log: Arc<QuorumLog>,
    reads: Arc<EngineReader<E>>,
    leadership: Arc<Leadership<E>>,
    availability: Arc<Availability<E>>,
    quorum_space: Arc<QuorumSpace>,
}

impl<E: Replica> LeaderWrites<E> {
    pub(crate) fn new(
        resources: &Resources<E>,
        reads: &Arc<EngineReader<E>>,
        leadership: &Arc<Leadership<E>>,
        availability: &Arc<Availability<E>>,
        quorum_space: &Arc<QuorumSpace>,
    ) -> Self {
        Self {
            write_gate: OnceLock::new(),
            merge_queue: Mutex::default(),
            engine: Arc::clone(&resources.engine),
            log: Arc::clone(&resources.log),
            reads: Arc::clone(reads),
            leadership: Arc::clone(leadership),
            availability: Arc::clone(availability),
            quorum_space: Arc::clone(quorum_space),
        }
    }

    /// Commits a follower's batch. If the batch has an `id`, its [receipt](crate::raft::receipts)
    /// is logged with it.
    pub(crate) async fn write_forwarded(
        &self,
        batch: WriteBatch,
        class: SpaceClass,
        id: Option<ForwardId>,
    ) -> WriteReply<Outcome> {
        let receipts = Vec::from_iter(id.map(|id| (id, Receipt::Outcome)));
        let batch = Arc::new(batch.with_receipts(receipts));
        if let Some(wait) = self.write_gate.get().and_then(|gate| gate.wait_for(&batch, class))
            && let Err(error) = wait.await
        {
            return WriteReply::Done(Err(error));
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

    pub(super) async fn write_locally(
        &self,
        batch: Arc<WriteBatch>,
        class: SpaceClass,
    ) -> WriteReply<Outcome> {
        self.with_writer(
            class,
            |writer| async move { writer.write(batch, class, &self.reads).await },
        )
        .await
    }

    pub(crate) async fn restore_locally(
        &self,
        batch: Arc<RestoreBatch>,
    ) -> WriteReply<RestoreOutcome> {
        self.with_writer(SpaceClass::Ordinary, |writer| async move { writer.restore(batch).await })
            .await
    }

    /// Runs `write` with this node's writer, and stops waiting for it if the quorum is lost.
    async fn with_writer<T, F>(
        &self,
        class: SpaceClass,
        write: impl FnOnce(Arc<EngineWriter<E>>) -> F,
    ) -> WriteReply<T>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let Some(writer) = self.leadership.serving_writer() else { return WriteReply::NotLeader };
        // Reject new data if too few voters have enough disk space to commit it.
        if class == SpaceClass::Ordinary
            && let Some(shortage) = self.quorum_space.shortage()
        {
            return WriteReply::Done(Err(shortage.into()));
        }

        let quorum_lost = async {
            sleep(self.engine.time_limits().queue_wait + QUORUM_WAIT_MARGIN).await;
            self.availability.quorum_lost().await;
        };
        let result = tokio::select! {
            biased;
            result = write(writer) => result,
            () = quorum_lost => Err(RejectionReason::NoMajority.outcome_unknown(UNCONFIRMED)),
        };

        match result {
            Err(error) if error.rejection_reason().is_some_and(is_stopping) => {
                WriteReply::NotLeader
            }
            result => {
                WriteReply::Done(result.map_err(|error| self.attribute_to_quorum_loss(error)))
            }
        }
    }

    /// Changes the reason of `error` to `NoMajority` if no quorum has replied recently. The engine
    /// only sees that its commit is taking long, so it cannot distinguish a lost quorum from a slow
    /// disk.
    fn attribute_to_quorum_loss(&self, error: StoreError) -> StoreError {
        if self.leadership.has_quorum_replied() {
            return error;
        }

        match error.rejection_reason() {
            Some(
                RejectionReason::WriteQueueFull
                | RejectionReason::WriteQueueTimeout
                | RejectionReason::WriteStalled,
            ) => RejectionReason::NoMajority.into(),
            Some(_) => error,
            None if error.is_not_applied() => error,
            None => RejectionReason::NoMajority.outcome_unknown(UNCONFIRMED),
        }
    }

    /// Rejects the sender's requests up to `last` from now on. Returns a number of entries that
    /// contain all of their receipts, or `None` if this node is not the leader of their term.
    pub(crate) async fn revoke(&self, last: ForwardId) -> Option<u64> {
        let writer = self.leadership.serving_writer()?;
        if self.log.leader_term() != last.term {
            return None;
        }

        self.log.revoke(last);

        // The committer may still be working on a group that it evaluated before the revocation.
        // This extra entry is committed after that group, so the returned count includes the group.
        self.leadership.commit_current_time(&writer, &[]).await
    }

    /// See [`kvstore_storage::ClusterNode::forwarded_merges`].
    pub(crate) fn open_merge_queue(&self) -> mpsc::Receiver<ForwardedMerge> {
        let (sender, receiver) = mpsc::channel(QUEUE_BATCHES_MAX);
        *self.merge_queue.lock() = Some(sender);
        receiver
    }

    /// See [`kvstore_storage::ClusterNode::set_write_gate`].
    pub(crate) fn set_write_gate(&self, gate: Arc<dyn WriteGate>) {
        self.write_gate.get_or_init(|| gate);
    }
}

/// Returns whether a writer gives this reason because it is stopping. The write was then not
/// applied and can be sent to the next leader.
const fn is_stopping(reason: RejectionReason) -> bool {
    matches!(
        reason,
        RejectionReason::NoLeader | RejectionReason::StoreFailed | RejectionReason::ShuttingDown
    )
}
