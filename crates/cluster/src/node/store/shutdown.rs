//! Shuts down a cluster node: finishes its writes, hands over leadership, and flushes its data.

use std::{sync::Arc, time::Duration};

use kvstore_embedded::replication::{CLOSE_MS_MAX, Replica};
use kvstore_storage::{RejectionReason, StoreError};
use tokio::time::timeout;

use super::ClusterStore;

/// The time that shutdown allows for the last replies to reach other nodes.
const REPLY_DRAIN_DELAY: Duration = Duration::from_millis(100);

impl<E: Replica> ClusterStore<E> {
    pub(super) async fn shut_down(&self) -> Result<(), StoreError> {
        let member = &self.member;
        // From now on, this node must not be chosen as the leader.
        member.lifecycle.resign();
        member.lifecycle.stop();
        let finished = self.finish_writes().await;

        // No other members are passed, so this records only how far this node's own log reaches.
        member.health.poller.record_log_ends(std::iter::empty());
        member.transfer.to_best_successor().await;

        // Forwarded writes have completed, but their replies are still in flight. A follower needs
        // the reply to a request that has no receipt in the log.
        tokio::time::sleep(REPLY_DRAIN_DELAY).await;
        self.disconnect();
        member.resources.log.feed.close();
        finished?;

        // The result can be ignored, because Raft also reports any error to the tasks that are
        // waiting on it.
        let _ =
            timeout(Duration::from_millis(CLOSE_MS_MAX), member.resources.raft.shutdown()).await;
        self.final_flush().await
    }

    /// Stops the writer, if this node has one, and waits for its last writes.
    async fn finish_writes(&self) -> Result<(), StoreError> {
        let member = &self.member;
        let writer = member.leadership.running_writer();
        let finished = match writer {
            Some(writer) => writer.stop().await,
            None => Ok(()),
        };

        // A proposed write cannot finish if the other nodes have stopped first. The writer's error
        // is then ignored, because the next leader decides the outcome of that write. The error is
        // kept if this node's own disk has stalled, because the disk may be the cause.
        let has_lost_quorum = !member.leadership.has_quorum_replied();
        let is_quorum_to_blame = has_lost_quorum
            && member.resources.log.raft_log.sync_delay() < member.resources.timing.stall();
        if is_quorum_to_blame { Ok(()) } else { finished }
    }

    /// Closes the peer connections, and cancels the waits of the log and the engine.
    fn disconnect(&self) {
        self.member.resources.peers.endpoint.close_all.cancel();
        self.member.resources.log.stop();
        self.member.resources.engine.stop_waiting();
    }

    /// Saves the [log ends](crate::raft::log_ends) and flushes the engine.
    async fn final_flush(&self) -> Result<(), StoreError> {
        let member = Arc::clone(&self.member);
        let flush = tokio::task::spawn_blocking(move || {
            member.resources.log_ends.save();
            member.resources.engine.flush()
        });

        match timeout(Duration::from_millis(CLOSE_MS_MAX), flush).await {
            Ok(Ok(flushed)) => {
                flushed.map_err(|error| RejectionReason::StoreFailed.caused_by(error))
            }
            Ok(Err(panicked)) => Err(RejectionReason::StoreFailed.caused_by(panicked)),
            Err(_) => Err(RejectionReason::StoreFailed.caused_by("the final flush timed out")),
        }
    }
}

impl<E: Replica> Drop for ClusterStore<E> {
    fn drop(&mut self) {
        self.member.lifecycle.stop();
        self.disconnect();
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
