//! Shuts down a cluster node: finishes its writes, hands over leadership, and flushes its data.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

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
        member.has_resigned.store(true, Ordering::Relaxed);
        member.stopping.cancel();
        let finished = self.finish_writes().await;

        // No other members are passed, so this records only how far this node's own log reaches.
        member.record_log_ends(std::iter::empty());
        member.transfer_leadership().await;

        // Forwarded writes have completed, but their replies are still in flight. A node of an
        // earlier version would report an unknown outcome without them.
        tokio::time::sleep(REPLY_DRAIN_DELAY).await;
        self.disconnect();
        member.log.feed.close();
        finished?;

        // The result can be ignored, because Raft also reports any error to the tasks that are
        // waiting on it.
        let _ = timeout(Duration::from_millis(CLOSE_MS_MAX), member.raft.shutdown()).await;
        self.final_flush().await
    }

    /// Stops the writer, if this node has one, and waits for its last writes.
    async fn finish_writes(&self) -> Result<(), StoreError> {
        let member = &self.member;
        let writer = member.writer.borrow().clone();
        let finished = match writer {
            Some(writer) => writer.stop().await,
            None => Ok(()),
        };

        // A proposed write cannot finish if the other nodes have stopped first. The writer's error
        // is then ignored, because the next leader decides the outcome of that write. The error is
        // kept if this node's own disk has stalled, because the disk may be the cause.
        let has_lost_quorum = !member.has_quorum_replied();
        let is_quorum_to_blame =
            has_lost_quorum && member.log.raft_log.sync_delay() < member.timing.stall();
        if is_quorum_to_blame { Ok(()) } else { finished }
    }

    /// Closes the peer connections, and cancels the waits of the log and the engine.
    fn disconnect(&self) {
        self.member.peers.endpoint.close_all.cancel();
        self.member.log.stop();
        self.member.engine.stop_waiting();
    }

    /// Saves the log ends and flushes the engine. A *log end* is the last committed entry that a
    /// member is known to have had on disk, which later reveals a disk restored from an old image.
    async fn final_flush(&self) -> Result<(), StoreError> {
        let member = Arc::clone(&self.member);
        let flush = tokio::task::spawn_blocking(move || {
            member.log_ends.save();
            member.engine.flush()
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
        self.member.stopping.cancel();
        self.disconnect();
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
