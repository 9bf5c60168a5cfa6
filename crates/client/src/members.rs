//! The nodes of a cluster.

use serde::Deserialize;

use crate::{
    Client, ClientError,
    send::{AcceptedStatus, RetrySafety},
};

/// A node of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ClusterMember {
    /// What tells it from all others.
    pub id: String,
    /// Where the others reach it.
    pub url: String,
    /// `leader`, `follower` or `learner`.
    pub role: String,
    /// Entries of the log that it has still to apply, as far as that is known.
    pub lag: Option<u64>,
    /// How long ago it answered; `None` of one that never did.
    pub last_contact_ms: Option<u64>,
}

/// A cluster, as one of its nodes sees it. What an earlier version of the server does not report is `None`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct ClusterHealth {
    /// Its nodes; the one that is asked comes first.
    pub members: Vec<MemberHealth>,
    /// Whether that node reaches a leader and a majority.
    pub has_leader: Option<bool>,
    /// How many more nodes may fail before writes stop.
    pub nodes_to_spare: Option<u32>,
    /// What is wrong with the cluster as a whole.
    pub problem: Option<String>,
}

/// A node of a cluster, with its health.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct MemberHealth {
    /// The node.
    #[serde(flatten)]
    pub member: ClusterMember,
    /// Whether it answers the node that was asked.
    pub reachable: Option<bool>,
    /// What is wrong with it, and what to do.
    pub problem: Option<String>,
}

impl Client {
    /// The nodes of the cluster; the one that is asked comes first.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn members(&self) -> Result<Vec<ClusterMember>, ClientError> {
        Ok(self.cluster_health().await?.members.into_iter().map(|health| health.member).collect())
    }

    /// The same, with what is wrong.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn cluster_health(&self) -> Result<ClusterHealth, ClientError> {
        let url = self.address.members("");
        self.send(RetrySafety::Read, AcceptedStatus::Success, || self.http.get(&url)).await?.json()
    }

    /// Hands the lead to a node.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn move_lead(&self, id: &str) -> Result<(), ClientError> {
        let (url, body) = (self.address.leader(), serde_json::json!({ "id": id }));
        self.send(RetrySafety::NonIdempotent, AcceptedStatus::Success, || {
            self.http.post(&url).json(&body)
        })
        .await
        .map(drop)
    }

    /// Takes an empty node into the cluster, in place of a lost one where that is named. It takes as long as copying the data does. Of a member
    /// the URL is its new address.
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

    /// Lets a node of the cluster go.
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
