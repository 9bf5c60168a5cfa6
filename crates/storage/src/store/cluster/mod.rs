//! Defines `ClusterNode`, the operations that only a member of a cluster has.

pub(crate) mod forwarding;
pub(crate) mod status;

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::mpsc;

use crate::{
    ForwardTopic, ForwardedMerge, ForwardedRequest, MembershipChange, StoreError, WriteGate,
};

/// The result of [`Store::cluster`](crate::Store::cluster).
#[async_trait]
pub trait ClusterNode: Send + Sync {
    /// Changes the membership or the leader of the cluster.
    ///
    /// # Errors
    /// Returns [`StoreError::Membership`] if the change is not possible.
    async fn change_members(&self, change: MembershipChange) -> Result<(), StoreError>;

    /// Returns whether this node is not the leader. This is cheap.
    fn is_follower(&self) -> bool;

    /// Returns whether this node has been excluded, or has been unable to serve reads for
    /// longer than an election takes. Its clients should then move to another node.
    fn is_out_of_service(&self) -> bool;

    /// Transfers leadership in preparation for a shutdown. The node keeps serving as a follower.
    async fn resign(&self);

    /// Sends a request to the leader, waits until this node has applied the resulting writes, and
    /// returns the leader's response. Like a write, the request is repeated after a failover if it
    /// was not applied, unless `is_abandoned` returns `true` by then.
    ///
    /// Returns `None` if nothing was applied, in which case the caller must handle the request
    /// itself. That happens if this node is the leader, or if the leader declines the request.
    ///
    /// # Errors
    /// See [`Store::write`](crate::Store::write).
    async fn forward(
        &self,
        topic: ForwardTopic,
        body: Bytes,
        is_abandoned: &(dyn Fn() -> bool + Sync),
    ) -> Result<Option<Bytes>, StoreError>;

    /// Sends a [`ForwardTopic::RedisNode`] request to the other cluster nodes, and returns the
    /// responses that arrive in time.
    async fn broadcast(&self, body: Bytes) -> Vec<Bytes>;

    /// Starts receiving the requests that other nodes forward to this one. They are declined before
    /// this call and after the receiver is closed.
    fn forwarded_requests(&self, topic: ForwardTopic) -> mpsc::Receiver<ForwardedRequest>;

    /// Like [`Self::forwarded_requests`], for the other nodes' merges into paged hashes.
    fn forwarded_merges(&self) -> mpsc::Receiver<ForwardedMerge>;

    /// Makes the batches that other cluster nodes forward to this one pass through `gate`.
    fn set_write_gate(&self, gate: Arc<dyn WriteGate>);

    /// Returns whether this node should now delete the internal entries of collections whose keys
    /// are missing or have expired. That is not the case on a follower.
    fn may_collect_garbage(&self) -> bool;
}
