//! Lets a protocol send requests to other cluster nodes, and serve their requests.

use bytes::Bytes;
use kvstore_storage::{ClusterNode, ForwardTopic, ForwardedRequest, NodePresence};
use kvstore_structures::ServiceError;
use tokio_util::sync::CancellationToken;

use crate::Service;

impl Service {
    /// Returns whether this node is part of a cluster.
    #[must_use]
    pub fn is_replicated(&self) -> bool {
        self.store.cluster().is_some()
    }

    /// See [`Store::node_presence`](kvstore_storage::Store::node_presence).
    #[must_use]
    pub fn node_presence(&self) -> Option<&dyn NodePresence> {
        self.store.node_presence()
    }

    /// Returns whether this is a cluster node other than the leader.
    #[must_use]
    pub fn is_follower(&self) -> bool {
        self.store.is_follower()
    }

    /// Returns the number of nodes, beyond the first, that sync a write before it is acknowledged.
    #[must_use]
    pub fn replicas_per_write(&self) -> usize {
        self.store.status().cluster.map_or(0, |cluster| cluster.quorum() - 1)
    }

    /// See [`ClusterNode::is_out_of_service`].
    #[must_use]
    pub fn is_out_of_service(&self) -> bool {
        self.store.cluster().is_some_and(ClusterNode::is_out_of_service)
    }

    /// Hands a request to the leader. See [`ClusterNode::forward`].
    ///
    /// # Errors
    /// Fails if there is no leader or the outcome is unknown.
    pub async fn forward(
        &self,
        topic: ForwardTopic,
        body: Bytes,
        is_abandoned: &(dyn Fn() -> bool + Sync),
    ) -> Result<Option<Bytes>, ServiceError> {
        let Some(cluster) = self.store.cluster() else { return Ok(None) };
        Ok(cluster.forward(topic, body, is_abandoned).await?)
    }

    /// See [`ClusterNode::broadcast`].
    pub async fn broadcast(&self, body: Bytes) -> Vec<Bytes> {
        let Some(cluster) = self.store.cluster() else { return Vec::new() };
        cluster.broadcast(body).await
    }

    /// Handles each request from another node in a separate task, until `shutdown` is canceled.
    pub async fn serve_forwarded<F: Future<Output = ()> + Send + 'static>(
        &self,
        topic: ForwardTopic,
        shutdown: &CancellationToken,
        handle: impl Fn(ForwardedRequest) -> F,
    ) {
        let Some(cluster) = self.store.cluster() else { return };

        let mut requests = cluster.forwarded_requests(topic);
        // The loop ends at shutdown or when the channel is closed.
        while let Some(request) = shutdown.run_until_cancelled(requests.recv()).await.flatten() {
            tokio::spawn(handle(request));
        }

        // Decline the queued requests, so that their senders know that nothing was applied.
        requests.close();
        while let Some(request) = requests.recv().await {
            let _ = request.response.send(None);
        }
    }
}
