//! Transfers leadership at shutdown, at an operator's request, and when the leader cannot write or
//! cannot be reached. A slow disk does not trigger a transfer, because an election on slow disks is
//! worse than slow writes. Raft's safety does not depend on this module.

mod successor;

use std::sync::Arc;

use kvstore_embedded::replication::Replica;
use tokio::time::sleep;

use self::successor::{LAG_MAX, Successor};
use super::timing::POLL_INTERVAL;
use crate::member::LocalMember;

impl<E: Replica> LocalMember<E> {
    /// Transfers leadership whenever two consecutive checks find a node that is healthier than this
    /// one and whose disk is fast enough.
    pub(crate) async fn transfer_when_impaired(self: Arc<Self>) {
        loop {
            if self.check_after_pause().await.is_some()
                && let Some(successor) = self.check_after_pause().await
            {
                self.transfer_to_healthier(successor.id).await;
            }
        }
    }

    async fn check_after_pause(&self) -> Option<Successor> {
        sleep(POLL_INTERVAL * 2).await;
        self.healthier_successor()
    }

    async fn transfer_to_healthier(&self, id: u64) {
        let to = format!("{id:016x}");
        let (_, problem) = self.health();
        tracing::warn!(to, problem, "transferring leadership to a healthier node");
        self.transfer(id).await;
    }

    /// Transfers leadership to the best other node, if this node is the leader.
    pub(crate) async fn transfer_leadership(&self) {
        if !self.raft.is_leader() {
            return;
        }

        let contacts = self.poll_all().await;
        let nodes = contacts.iter().map(|contact| &contact.node);
        let Some(successor) = self.best_successor(nodes) else { return };

        let new_leader = self.transfer(successor.id).await;
        if new_leader.is_none() {
            tracing::info!(
                "no other node has taken over leadership yet, so the cluster will hold an election"
            );
        }
    }

    /// Transfers leadership to the node that an operator has chosen, or returns the reason why that
    /// failed.
    pub(crate) async fn transfer_leadership_to(&self, id: u64) -> Result<(), String> {
        if id == self.id {
            return Ok(());
        }
        if !self.voters().contains(&id) {
            return Err(format!("there is no voter with ID {id:016x} in this cluster"));
        }

        let contact = self.poll_all().await.into_iter().find(|contact| contact.node.id == id);
        let node = &contact.ok_or_else(|| format!("node {id:016x} is not responding"))?.node;

        // A lower eligibility value is better.
        let is_as_healthy = node.eligibility <= self.eligibility();
        let successor =
            if is_as_healthy { self.best_successor(std::iter::once(node)) } else { None };
        let Some(Successor { lag, .. }) = successor else {
            return Err(format!(
                "node {id:016x} is not eligible to become the leader: {}",
                node.problem.as_deref().unwrap_or("it is starting up or shutting down")
            ));
        };
        if lag > LAG_MAX {
            return Err(format!(
                "node {id:016x} is {lag} entries behind; try again once it has caught up"
            ));
        }

        let new_leader = self.transfer(id).await;
        if new_leader != Some(id) {
            return Err(format!(
                "node {id:016x} did not become the leader in time; see `kvstore cluster status`"
            ));
        }
        Ok(())
    }

    /// Transfers leadership and returns the new leader, if one emerges in time. The leader sends no
    /// heartbeats during a transfer, so a failed transfer leads to an election (`election.rs`).
    async fn transfer(&self, to: u64) -> Option<u64> {
        self.raft.trigger().transfer_leader(to).await.ok()?;

        let wait = self.raft.wait(Some(self.timing.request() / 2));
        let transferred = wait.metrics(
            |metrics| metrics.current_leader.is_some_and(|leader| leader != self.id),
            "another leader",
        );
        transferred.await.ok()?.current_leader
    }
}
