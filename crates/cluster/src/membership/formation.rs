//! The first formation of a cluster: empty nodes that were given the same list find each other.
//!
//! The node with the lowest id makes the cluster, and only once every other one has answered, is empty, and has the same list. So two nodes of
//! three that lost their disks can't form a new cluster beside what is left of theirs. `tools/models` has a model of this, and of the changes of
//! members.

use std::{collections::BTreeMap, sync::Arc};

use kvstore_embedded::replication::Replica;
use openraft::BasicNode;

use crate::{health::node_status::NodeStatus, member::Member, raft::timing::POLL_INTERVAL};

impl<E: Replica> Member<E> {
    /// Waits until this node is a part of a cluster, and makes one where that falls to it. `objection` forbids the latter.
    pub(crate) async fn form(self: Arc<Self>, objection: Option<String>) {
        while !self.raft.is_initialized().await.unwrap_or(true) {
            match self
                .discover_nodes_consistently()
                .await
                .and_then(|all| objection.clone().map_or(Ok(all), Err))
            {
                Ok(all) if all.keys().next() == Some(&self.id) => {
                    tracing::info!(nodes = ?self.nodes, "all nodes are there and empty: this one makes the cluster");
                    if let Err(error) = self.raft.initialize(all).await {
                        tracing::warn!(%error, "the cluster could not be made; it is tried again");
                    }
                }
                Ok(_) => {}
                Err(reason) => {
                    let before = self.bootstrap_blocker.lock().replace(reason.clone());
                    if before.as_ref() != Some(&reason) {
                        tracing::info!(
                            reason,
                            "waiting for the other nodes, to make a cluster with them"
                        );
                    }
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        *self.bootstrap_blocker.lock() = None;
    }

    /// Takes in the other nodes that this one was given, where a cluster begins with it alone. They get a voice by one change, so that there are
    /// never two voices, of which none may be missing.
    pub(crate) async fn add_configured_nodes(self: Arc<Self>) {
        let mut last_logged = String::new();
        while self.nodes.len() > 1 {
            let voters = self.voters();
            // There are none before a cluster is made, and for a moment after each start.
            if !voters.is_empty() && voters != [self.id] {
                return;
            }
            if self.local_writer().is_some() {
                match self.try_add_configured_nodes().await {
                    Ok(()) => {
                        tracing::info!(nodes = ?self.nodes, "the other nodes are a part of the cluster")
                    }
                    Err(reason) if reason != last_logged => {
                        tracing::info!(
                            reason,
                            "this node serves alone, and waits for the others to take them in"
                        );
                        last_logged = reason;
                    }
                    Err(_) => {}
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn try_add_configured_nodes(&self) -> Result<(), String> {
        let mut all = self.discover_nodes().await?;
        all.remove(&self.id);
        // One copy at a time; and the first node must still keep up once the last has its data.
        for (id, node) in all.iter().chain(&all) {
            self.add_learner(*id, &node.addr).await?;
        }
        self.change_voters(&all.into_keys().collect::<Vec<_>>(), None).await
    }

    /// The same as [`Self::meet`], of nodes that were all there and empty at one moment: what the first of them answered may be long over when the
    /// last one does. Without that a node that was empty, and took writes since, was counted beside an empty one in place of a lost one.
    async fn discover_nodes_consistently(&self) -> Result<BTreeMap<u64, BasicNode>, String> {
        let all = self.discover_nodes().await?;
        if self.discover_nodes().await? == all {
            Ok(all)
        } else {
            Err("a node was replaced while the others were asked".into())
        }
    }

    /// All nodes by their ids, if each other one is there, empty, and was given the same list.
    async fn discover_nodes(&self) -> Result<BTreeMap<u64, BasicNode>, String> {
        let mut all = BTreeMap::new();
        for url in &self.nodes {
            let status = self.peers.identify(url).await?;
            if status.is_member && status.id != self.id && !self.is_member(status.id) {
                return Err(format!("{url} is a part of a cluster: {}", join_hint(&status)));
            }
            if status.nodes != self.nodes {
                return Err(format!("{url} was given other nodes: {}", status.nodes.join(", ")));
            }
            if all.insert(status.id, BasicNode::new(url)).is_some() {
                return Err(format!("{url} is the same node as another one"));
            }
        }
        if all.contains_key(&self.id) {
            Ok(all)
        } else {
            Err("none of the nodes that were named is this one".into())
        }
    }
}

/// The command by which an empty node joins the cluster of this one. A member that never had an entry is joining too, and not lost.
fn join_hint(member: &NodeStatus) -> String {
    match member.peers.iter().find(|peer| !peer.is_reachable && peer.durable.is_some()) {
        Some(lost) => format!(
            "if this node comes in place of the one at {}, which does not answer, run `kvstore cluster replace {:016x} URL` there, with this node's URL",
            lost.url, lost.id
        ),
        None if member.members.len() == 1 => {
            "it takes this node in once all listed nodes are there, or by `kvstore cluster add URL`"
                .to_owned()
        }
        None => "to make that larger, run `kvstore cluster add URL` there, with this node's URL"
            .to_owned(),
    }
}
