//! Cluster membership and leadership.

use serde::Deserialize;

use crate::{Client, ClientError, response::AcceptedStatus, send::RetrySafety};

/// A member of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ClusterMember {
    /// The node's unique ID.
    pub id: String,
    /// The URL at which the other nodes reach this node.
    pub url: String,
    /// The node's role: `leader`, `follower` or `learner`.
    pub role: String,
    /// The number of log entries that the node has not applied yet, if known.
    pub lag: Option<u64>,
    /// The milliseconds since the node last responded, or `None` if it never has.
    pub last_contact_ms: Option<u64>,
}

/// The health of a cluster as seen by one of its nodes.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct ClusterHealth {
    /// The members, starting with the node that served the request.
    pub members: Vec<MemberHealth>,
    /// Whether the responding node can reach a leader and a quorum.
    pub has_leader: bool,
    /// The failure tolerance, which is how many more nodes can fail without stopping writes.
    pub nodes_to_spare: u32,
    /// A description of any problem that affects the entire cluster.
    pub problem: Option<String>,
}

/// A cluster member and its health.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct MemberHealth {
    /// The member's identity and role.
    #[serde(flatten)]
    pub member: ClusterMember,
    /// Whether the node that served the request can reach this member.
    pub reachable: bool,
    /// A description of any problem with this member and how to fix it.
    pub problem: Option<String>,
}

impl Client {
    /// Returns the cluster members, starting with the node that served the request.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn members(&self) -> Result<Vec<ClusterMember>, ClientError> {
        Ok(self.cluster_health().await?.members.into_iter().map(|health| health.member).collect())
    }

    /// Returns the cluster members together with their health.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn cluster_health(&self) -> Result<ClusterHealth, ClientError> {
        let url = self.address.members("");
        self.send(RetrySafety::Read, AcceptedStatus::Success, || self.http.get(&url)).await?.json()
    }

    /// Transfers leadership to the node with this ID.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn transfer_leadership(&self, id: &str) -> Result<(), ClientError> {
        let url = self.address.leader();
        let body = serde_json::json!({ "id": id });
        self.send(RetrySafety::NonIdempotent, AcceptedStatus::Success, || {
            self.http.post(&url).json(&body)
        })
        .await
        .map(drop)
    }

    /// Adds the empty node at `url` to the cluster, optionally replacing the lost node with the ID
    /// `replaces`. The call returns once the data has been copied. If the node at `url` is already
    /// a member, this updates its address.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn add_member(&self, url: &str, replaces: Option<&str>) -> Result<(), ClientError> {
        let body = match replaces {
            Some(id) => serde_json::json!({ "url": url, "replaces": id }),
            None => serde_json::json!({ "url": url }),
        };

        let members = self.address.members("");
        self.send(RetrySafety::NonIdempotent, AcceptedStatus::Success, || {
            self.http.post(&members).json(&body)
        })
        .await
        .map(drop)
    }

    /// Removes a member from the cluster.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn remove_member(&self, id: &str) -> Result<(), ClientError> {
        let url = self.address.members(id);
        self.send(RetrySafety::NonIdempotent, AcceptedStatus::Success, || self.http.delete(&url))
            .await
            .map(drop)
    }
}
