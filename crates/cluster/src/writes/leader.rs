//! Commits writes on the leader, and keeps it from committing a forwarded request that its sender
//! may repeat.
//!
//! If a forwarding node loses the reply to a request, it asks the leader to *revoke* its requests.
//! Each of them has then either been committed with a *receipt*, which the sender finds in its own
//! log, or will never be committed and can be repeated.

use std::{sync::Arc, time::Duration};

use kvstore_embedded::replication::{EngineWriter, Replica};
use kvstore_storage::{RejectionReason, SpaceClass, StoreError};
use kvstore_types::{ForwardId, Outcome, RestoreBatch, RestoreOutcome, WriteBatch};
use tokio::time::sleep;

use crate::{member::LocalMember, transport::batch_codec::WriteReply};

/// A write waits this much longer for a quorum than in the queue. If it is still queued, it
/// therefore times out there first, and its client learns that it was not applied.
const QUORUM_WAIT_MARGIN: Duration = Duration::from_millis(50);
const UNCONFIRMED: &str = "the write was proposed but not confirmed";

impl<E: Replica> LocalMember<E> {
    pub(crate) async fn write_locally(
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

    /// Rejects the sender's requests up to `last` from now on. Returns a number of entries that
    /// contain all of their receipts, or `None` if this node is not the leader of their term.
    pub(crate) async fn revoke(&self, last: ForwardId) -> Option<u64> {
        let writer = self.local_writer()?;
        if self.log.leader_term() != last.term {
            return None;
        }

        self.log.revoke(last);

        // The committer may still be working on a group that it evaluated before the revocation.
        // This extra entry is committed after that group, so the returned count includes the group.
        self.commit_current_time(&writer, &[]).await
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
        let Some(writer) = self.local_writer() else { return WriteReply::NotLeader };
        // Reject new data if too few voters have enough disk space to commit it.
        if class == SpaceClass::Ordinary
            && let Some(shortage) = self.quorum_shortage.lock().clone()
        {
            return WriteReply::Done(Err(shortage.into()));
        }

        let quorum_lost = async {
            sleep(self.engine.time_limits().queue_wait + QUORUM_WAIT_MARGIN).await;
            self.quorum_lost().await;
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
        if self.has_quorum_replied() {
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
}

/// Returns whether a writer gives this reason because it is stopping. The write was then not
/// applied and can be sent to the next leader.
const fn is_stopping(reason: RejectionReason) -> bool {
    matches!(
        reason,
        RejectionReason::NoLeader | RejectionReason::StoreFailed | RejectionReason::ShuttingDown
    )
}
