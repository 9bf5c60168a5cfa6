//! Detects from a round of polls that the cluster is running without this node. A *contact* is one
//! member's response, and includes the number that identifies that member's cluster.

use std::sync::Arc;

use kvstore_embedded::replication::Replica;
use tokio::time::timeout;

use super::contacts::MemberContact;
use crate::{
    member::LocalMember, membership::exclusion::ExclusionCause, raft::timing::POLL_TIMEOUT,
    transport::node_status::NodeStatus,
};

/// The cluster number of a node that has not joined a cluster.
pub(super) const NO_CLUSTER: u32 = 0;

impl<E: Replica> LocalMember<E> {
    /// Detects that the cluster is running without this node, either because the node was removed
    /// or because the other nodes bootstrapped a new cluster.
    pub(super) async fn detect_exclusion(
        &self,
        contacts: &[Arc<MemberContact>],
    ) -> Option<ExclusionCause> {
        let other_members = self.other_members();
        let cluster = self.cluster_number();

        let mut without_this_node = 0;
        for (id, url) in &other_members {
            let Some(node) = self.status_at(*id, url, contacts).await else { continue };

            let have_both_joined = cluster != NO_CLUSTER && node.cluster != NO_CLUSTER;
            if have_both_joined && node.cluster != cluster {
                return Some(ExclusionCause::AnotherCluster(url.clone()));
            }

            let knows_members = !node.members.is_empty();
            if knows_members && !node.members.contains(&self.id) {
                without_this_node += 1;
            }
        }

        // This node counts as removed only if a majority of the other members no longer lists it.
        (without_this_node > other_members.len() / 2).then_some(ExclusionCause::Removed)
    }

    /// Returns the status of the member `id`, or of a different node that has taken over its `url`.
    async fn status_at(
        &self,
        id: u64,
        url: &str,
        contacts: &[Arc<MemberContact>],
    ) -> Option<NodeStatus> {
        if let Some(contact) = contacts.iter().find(|contact| contact.node.id == id) {
            return Some(contact.node.clone());
        }

        // A poll only reaches the node with the expected ID, so another node needs its own request.
        let is_another_node = self.peers.node_at(url).is_some_and(|found| found != id);
        if !is_another_node {
            return None;
        }
        timeout(POLL_TIMEOUT, self.peers.identify(url)).await.ok()?.ok()
    }
}
