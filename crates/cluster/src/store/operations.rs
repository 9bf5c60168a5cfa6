//! Implements the cluster and maintenance operations of a cluster node.

use std::sync::{Arc, atomic::Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use kvstore_embedded::replication::Replica;
use kvstore_storage::{
    ArchiveRole, ArchiveSource, Checkpoint, ClusterNode, CompactionReporter, ForwardTopic,
    ForwardedMerge, ForwardedRequest, Maintenance, MembershipChange, StoreError, WriteGate,
};
use tokio::sync::mpsc;

use super::ClusterStore;
use crate::features::COLLECTIONS;

#[async_trait]
impl<E: Replica> ClusterNode for ClusterStore<E> {
    async fn change_members(&self, change: MembershipChange) -> Result<(), StoreError> {
        self.member.change_members(&change).await
    }

    fn is_follower(&self) -> bool {
        !self.member.is_leader()
    }

    fn is_out_of_service(&self) -> bool {
        self.member.is_out_of_service()
    }

    async fn resign(&self) {
        self.member.has_resigned.store(true, Ordering::Relaxed);
        self.member.transfer_leadership().await;
    }

    async fn forward(
        &self,
        topic: ForwardTopic,
        body: Bytes,
        is_abandoned: &(dyn Fn() -> bool + Sync),
    ) -> Result<Option<Bytes>, StoreError> {
        self.member.forward_request(topic, body, is_abandoned).await
    }

    async fn broadcast(&self, body: Bytes) -> Vec<Bytes> {
        self.member.broadcast(body).await
    }

    fn forwarded_requests(&self, topic: ForwardTopic) -> mpsc::Receiver<ForwardedRequest> {
        self.member.open_forward_queue(topic)
    }

    fn forwarded_merges(&self) -> mpsc::Receiver<ForwardedMerge> {
        self.member.open_merge_queue()
    }

    fn set_write_gate(&self, gate: Arc<dyn WriteGate>) {
        self.member.write_gate.get_or_init(|| gate);
    }

    fn supports_collections(&self) -> bool {
        self.member.has_enabled(&COLLECTIONS)
    }

    async fn supports_reserve(&self) -> bool {
        self.member.supports_reserve().await
    }

    fn may_collect_garbage(&self) -> bool {
        // Only the leader collects garbage, just as only the leader deletes expired keys.
        self.member.local_writer().is_some()
    }
}

#[async_trait]
impl<E: Replica> Maintenance for ClusterStore<E> {
    async fn checkpoint(&self) -> Result<Checkpoint, StoreError> {
        self.member.wait_for_read_barrier().await?;
        self.member.reads.checkpoint().await
    }

    async fn compact(&self, reporter: CompactionReporter) {
        self.member.reads.compact(reporter).await;
    }

    fn archive_source(&self) -> Option<Arc<dyn ArchiveSource>> {
        let member = Arc::downgrade(&self.member);
        let role =
            move || member.upgrade().map_or(ArchiveRole::Unknown, |member| member.archive_role());
        Arc::clone(&self.member.engine).archive_source(Box::new(role))
    }

    fn identity(&self) -> Option<String> {
        self.member.engine.identity()
    }

    fn can_be_reopened(&self) -> bool {
        self.member.engine.is_stuck()
    }
}
