//! Initial cluster formation, in which empty nodes that were configured with the same node list
//! find each other.
//!
//! The node with the lowest ID bootstraps the cluster, but only after every other node has replied,
//! is empty, and has the same list. This prevents two of three nodes that lost their disks from
//! forming a new cluster alongside the survivor. `tools/models` contains a model of this protocol
//! and of membership changes.

use std::{collections::BTreeMap, sync::Arc};

use kvstore_embedded::replication::Replica;
use openraft::BasicNode;

use super::changes::reconfiguration::{Reconfiguration, VoterChange};
use crate::{
    health::node_health::NodeHealth,
    raft::{members::Members, state_machine::Raft, timing::POLL_INTERVAL},
    resources::Resources,
    role::leadership::Leadership,
    transport::{node_status::NodeStatus, peers::Peers},
};

/// Turns the configured nodes into the voters of one cluster.
pub(crate) struct Formation<E: Replica> {
    /// The node URLs that this node was configured with at startup.
    configured_urls: Vec<String>,

    id: u64,
    raft: Raft,
    members: Members,
    peers: Arc<Peers>,
    leadership: Arc<Leadership<E>>,
    node_health: Arc<NodeHealth<E>>,
    reconfiguration: Arc<Reconfiguration<E>>,
}

impl<E: Replica> Formation<E> {
    pub(crate) fn new(
        resources: &Resources<E>,
        leadership: &Arc<Leadership<E>>,
        node_health: &Arc<NodeHealth<E>>,
        reconfiguration: &Arc<Reconfiguration<E>>,
        configured_urls: Vec<String>,
    ) -> Self {
        Self {
            configured_urls,
            id: resources.id,
            raft: resources.raft.clone(),
            members: resources.members.clone(),
            peers: Arc::clone(&resources.peers),
            leadership: Arc::clone(leadership),
            node_health: Arc::clone(node_health),
            reconfiguration: Arc::clone(reconfiguration),
        }
    }

    pub(crate) fn configured_urls(&self) -> &[String] {
        &self.configured_urls
    }

    /// Waits until this node is a member of a cluster, and bootstraps the cluster if this node has
    /// the lowest ID. If `bootstrap_blocker` is set, it gives the reason why this node must not
    /// bootstrap.
    pub(crate) async fn form_cluster(&self, bootstrap_blocker: Option<String>) {
        // An error means that Raft has stopped, which also ends the wait.
        while !self.raft.is_initialized().await.unwrap_or(true) {
            match self.discover_nodes_consistently().await {
                Ok(all) => match &bootstrap_blocker {
                    Some(reason) => self.node_health.report_bootstrap_blocker(reason),
                    None => self.bootstrap_if_lowest(all).await,
                },
                Err(reason) => self.node_health.report_bootstrap_blocker(&reason),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        self.node_health.clear_bootstrap_blocker();
    }

    /// Bootstraps a cluster of `all` nodes if this node has the lowest ID among them.
    async fn bootstrap_if_lowest(&self, all: BTreeMap<u64, BasicNode>) {
        if all.keys().next() != Some(&self.id) {
            return;
        }

        tracing::info!(nodes = ?self.configured_urls, "all nodes are reachable and empty, so this \
            node is bootstrapping the cluster");
        if let Err(error) = self.raft.initialize(all).await {
            tracing::warn!(%error, "failed to bootstrap the cluster; retrying");
        }
    }

    /// Adds the other configured nodes to a cluster that started with only this node. They all
    /// become voters in one membership change, which avoids an intermediate two-voter cluster that
    /// could not tolerate any failure.
    pub(crate) async fn add_configured_nodes(&self) {
        if self.configured_urls.len() <= 1 {
            return;
        }

        let mut last_logged = String::new();
        while !self.has_other_voters() {
            let is_serving_leader = self.leadership.serving_writer().is_some();
            if is_serving_leader {
                let result = self.try_add_configured_nodes().await;
                self.log_add_attempt(result, &mut last_logged);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether another node is known to be a voter. No voters are known before the cluster
    /// is bootstrapped, and briefly after each startup.
    fn has_other_voters(&self) -> bool {
        let voters = self.members.voters();
        !voters.is_empty() && voters != [self.id]
    }

    /// Logs the result of an attempt to add the other nodes, unless it repeats the last failure.
    fn log_add_attempt(&self, result: Result<(), String>, last_logged: &mut String) {
        let Err(reason) = result else {
            tracing::info!(nodes = ?self.configured_urls, "the other nodes have joined the \
                cluster");
            return;
        };

        if reason != *last_logged {
            tracing::info!(
                reason,
                "this node is the only voter and is waiting to add the other nodes"
            );
            *last_logged = reason;
        }
    }

    async fn try_add_configured_nodes(&self) -> Result<(), String> {
        let mut all = self.discover_nodes().await?;
        all.remove(&self.id);

        // Add the learners one at a time, so that only one snapshot is being sent.
        for (id, node) in &all {
            self.reconfiguration.add_learner(*id, &node.addr).await?;
        }
        // The earlier learners may have fallen behind by now, so wait for each one again.
        for (id, node) in &all {
            self.reconfiguration.add_learner(*id, &node.addr).await?;
        }

        let ids: Vec<_> = all.into_keys().collect();
        self.reconfiguration.change_voters(VoterChange { added: &ids, removed: None }).await
    }

    /// Runs [`Self::discover_nodes`] twice to confirm that all nodes were reachable and empty at
    /// the same time. A single pass is not enough, because the first reply may be stale by the time
    /// of the last one. In between, the first node may have joined a cluster and accepted writes,
    /// and a member of that cluster may have been replaced by an empty node. All replies would then
    /// still report an empty node.
    async fn discover_nodes_consistently(&self) -> Result<BTreeMap<u64, BasicNode>, String> {
        let all = self.discover_nodes().await?;
        if self.discover_nodes().await? == all {
            Ok(all)
        } else {
            Err("a node was replaced while the others were being contacted".into())
        }
    }

    /// Returns all configured nodes by ID, provided that every other node is reachable, is empty,
    /// and has the same node list.
    async fn discover_nodes(&self) -> Result<BTreeMap<u64, BasicNode>, String> {
        let mut all = BTreeMap::new();
        for url in &self.configured_urls {
            let status = self.peers.identify(url).await?;
            self.check_can_join(url, &status)?;

            let duplicate = all.insert(status.id, BasicNode::new(url));
            if duplicate.is_some() {
                return Err(format!("{url} refers to the same node as another URL in the list"));
            }
        }

        if all.contains_key(&self.id) {
            Ok(all)
        } else {
            Err("this node is not in the configured node list".into())
        }
    }

    /// Fails if the node at `url` belongs to another cluster or has a different node list.
    fn check_can_join(&self, url: &str, status: &NodeStatus) -> Result<(), String> {
        let is_in_another_cluster =
            status.is_member && status.id != self.id && !self.members.contains(status.id);
        if is_in_another_cluster {
            return Err(format!("{url} is already a member of a cluster: {}", join_hint(status)));
        }

        if status.configured_urls != self.configured_urls {
            return Err(format!(
                "{url} is configured with a different node list: {}",
                status.configured_urls.join(", ")
            ));
        }
        Ok(())
    }
}

/// Explains how an empty node can join the cluster of `member`. An unreachable peer that has never
/// stored an entry is still joining, so it is not treated as lost.
fn join_hint(member: &NodeStatus) -> String {
    let lost_peer = member.peers.iter().find(|peer| !peer.is_reachable && peer.durable.is_some());
    if let Some(lost) = lost_peer {
        return format!(
            "if this node replaces the unreachable node at {}, run `kvstore cluster replace \
             {:016x} URL` against that cluster, with this node's URL",
            lost.url, lost.id
        );
    }

    if member.members.len() == 1 {
        "it will add this node once all listed nodes are reachable, or you can run `kvstore \
         cluster add URL`"
            .to_owned()
    } else {
        "to add this node, run `kvstore cluster add URL` against that cluster, with this node's URL"
            .to_owned()
    }
}
