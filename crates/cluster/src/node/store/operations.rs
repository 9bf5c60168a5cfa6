//! Implements the cluster and maintenance operations of a cluster node.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use kvstore_embedded::replication::Replica;
use kvstore_storage::{
    ArchiveRole, ArchiveSource, CacheRoom, Checkpoint, ClusterNode, CompactionReporter,
    ForwardTopic, ForwardedMerge, ForwardedRequest, Maintenance, MembershipChange, StoreError,
    WriteGate,
};
use tokio::sync::mpsc;

use super::ClusterStore;

#[async_trait]
impl<E: Replica> ClusterNode for ClusterStore<E> {
    async fn change_members(&self, change: MembershipChange) -> Result<(), StoreError> {
        self.member.membership.changes.change_members(&change).await
    }

    fn is_follower(&self) -> bool {
        !self.member.leadership.is_leader()
    }

    fn is_out_of_service(&self) -> bool {
        self.member.health.availability.is_out_of_service()
    }

    async fn resign(&self) {
        self.member.lifecycle.resign();
        self.member.transfer.to_best_successor().await;
    }

    async fn forward(
        &self,
        topic: ForwardTopic,
        body: Bytes,
        is_abandoned: &(dyn Fn() -> bool + Sync),
    ) -> Result<Option<Bytes>, StoreError> {
        self.member.writes.service_sender.forward_request(topic, body, is_abandoned).await
    }

    async fn broadcast(&self, body: Bytes) -> Vec<Bytes> {
        self.member.writes.service_sender.broadcast(body).await
    }

    fn forwarded_requests(&self, topic: ForwardTopic) -> mpsc::Receiver<ForwardedRequest> {
        self.member.writes.service_recipient.open_forward_queue(topic)
    }

    fn forwarded_merges(&self) -> mpsc::Receiver<ForwardedMerge> {
        self.member.writes.leader_writes.open_merge_queue()
    }

    fn set_write_gate(&self, gate: Arc<dyn WriteGate>) {
        self.member.writes.leader_writes.set_write_gate(gate);
    }

    fn may_collect_garbage(&self) -> bool {
        // Only the leader collects garbage, just as only the leader deletes expired keys.
        self.member.leadership.serving_writer().is_some()
    }
}

#[async_trait]
impl<E: Replica> Maintenance for ClusterStore<E> {
    async fn checkpoint(&self) -> Result<Checkpoint, StoreError> {
        self.member.read_barrier.wait().await?;
        self.member.reads.checkpoint().await
    }

    async fn compact(&self, reporter: CompactionReporter) {
        self.member.reads.compact(reporter).await;
    }

    fn cache_room(&self) -> Option<CacheRoom> {
        self.member.resources.engine.cache_room()
    }

    fn archive_source(&self) -> Option<Arc<dyn ArchiveSource>> {
        let member = Arc::downgrade(&self.member);
        let role =
            move || member.upgrade().map_or(ArchiveRole::Unknown, |member| member.archive_role());
        Arc::clone(&self.member.resources.engine).archive_source(Box::new(role))
    }

    fn identity(&self) -> Option<String> {
        self.member.resources.engine.identity()
    }

    fn can_be_reopened(&self) -> bool {
        self.member.resources.engine.is_stuck()
    }
}
