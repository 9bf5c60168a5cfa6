//! The first formation of a cluster: empty nodes that were given the same list find each other.
//!
//! The node with the lowest id makes the cluster, and only once every other one has answered, is empty, and has the same list. So two nodes of
//! three that lost their disks can't form a new cluster beside what is left of theirs. `tools/models` has a model of this, and of the changes of
//! members.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use openraft::{BasicNode, ChangeMembers, async_runtime::WatchReceiver as _};

use super::{introduction::Introduction, leader::Leader, member::Member, messages::VERSION, replica::Replica};

const ASK_EVERY: Duration = Duration::from_millis(300);

impl<E: Replica> Member<E> {
    /// What this node says of itself.
    pub(super) async fn introduction(&self) -> Introduction {
        // One that can't tell is not empty.
        let is_member = self.raft.is_initialized().await.unwrap_or(true);
        let cluster = self.log.feed.end().store;
        let members: Vec<_> = self.raft.server_metrics().borrow_watched().membership_config.nodes().map(|(id, _)| *id).collect();
        let time = self.writer.borrow().as_ref().map(|writer| writer.time.now());
        let (applied, nodes) = (self.engine.applied().number, self.nodes.clone());
        let dial_errors = members.iter().filter_map(|id| Some((*id, self.peers.dial_error(*id)?))).collect();
        Introduction { id: self.id, is_member, applied, nodes, time, cluster, members, version: VERSION, dial_errors }
    }

    /// Waits until this node is a part of a cluster, and makes one where that falls to it.
    pub(super) async fn form(self: Arc<Self>) {
        while !self.raft.is_initialized().await.unwrap_or(true) {
            match self.meet_at_once().await {
                Ok(all) if all.keys().next() == Some(&self.id) => {
                    tracing::info!(nodes = ?self.nodes, "all nodes are there and empty: this one makes the cluster");
                    if let Err(error) = self.raft.initialize(all).await {
                        tracing::warn!(%error, "the cluster could not be made; it is tried again");
                    }
                }
                Ok(_) => {}
                Err(reason) => {
                    let before = self.contacts.awaited.lock().replace(reason.clone());
                    if before.as_ref() != Some(&reason) {
                        tracing::info!(reason, "waiting for the other nodes, to make a cluster with them");
                    }
                }
            }
            tokio::select! {
                () = tokio::time::sleep(ASK_EVERY) => {}
                () = self.stopping.cancelled() => return,
            }
        }
        *self.contacts.awaited.lock() = None;
    }

    /// Takes in the other nodes that this one was given, where a cluster begins with it alone. They get a voice by one change, so that there are
    /// never two voices, of which none may be missing.
    pub(super) async fn grow(self: Arc<Self>) {
        let mut told = String::new();
        while self.nodes.len() > 1 {
            let voters: Vec<u64> = {
                let metrics = self.raft.server_metrics();
                metrics.borrow_watched().membership_config.voter_ids().collect()
            };
            // There are none before a cluster is made, and for a moment after each start.
            if !voters.is_empty() && voters != [self.id] {
                return;
            }
            let leads = matches!(*self.leader.borrow(), Leader::Here(_));
            if leads {
                match self.meet().await {
                    Ok(all) => match self.take_in(all).await {
                        Ok(()) => tracing::info!(nodes = ?self.nodes, "the other nodes are a part of the cluster"),
                        Err(error) => tracing::warn!(%error, "the other nodes could not be taken in; it is tried again"),
                    },
                    Err(reason) if reason != told => {
                        tracing::info!(reason, "this node serves alone, and waits for the others to take them in");
                        told = reason;
                    }
                    Err(_) => {}
                }
            }
            tokio::select! {
                () = tokio::time::sleep(ASK_EVERY) => {}
                () = self.stopping.cancelled() => return,
            }
        }
    }

    async fn take_in(&self, all: BTreeMap<u64, BasicNode>) -> Result<(), String> {
        let voters = ChangeMembers::AddVoterIds(all.keys().copied().collect());
        for (id, node) in all.into_iter().filter(|(id, _)| *id != self.id) {
            // One that is gone for good, or came back as another, does not hold up the rest for ever.
            self.teach(id, &node.addr).await?;
        }
        self.change_voters(voters).await
    }

    /// The same as [`Self::meet`], of nodes that were all there and empty at one moment: what the first of them answered may be long over when the
    /// last one does. Without that a node that was empty, and took writes since, was counted beside an empty one in place of a lost one.
    async fn meet_at_once(&self) -> Result<BTreeMap<u64, BasicNode>, String> {
        let all = self.meet().await?;
        if self.meet().await? == all { Ok(all) } else { Err("a node was replaced while the others were asked".into()) }
    }

    /// All nodes by their ids, if each other one is there, empty, and was given the same list.
    async fn meet(&self) -> Result<BTreeMap<u64, BasicNode>, String> {
        let mut all = BTreeMap::new();
        for url in &self.nodes {
            let who = self.peers.identify(url).await?;
            if who.is_member && who.id != self.id && !self.knows(who.id) {
                return Err(format!("{url} is a part of a cluster, and takes this node in by itself or by `kvstore cluster add`"));
            }
            if who.nodes != self.nodes {
                return Err(format!("{url} was given other nodes: {}", who.nodes.join(", ")));
            }
            if all.insert(who.id, BasicNode::new(url)).is_some() {
                return Err(format!("{url} is the same node as another one"));
            }
        }
        if all.contains_key(&self.id) { Ok(all) } else { Err("none of the nodes that were named is this one".into()) }
    }
}
