//! Transfers leadership at shutdown, at an operator's request, and when the leader cannot write or
//! cannot be reached. A slow disk does not trigger a transfer, because an election on slow disks is
//! worse than slow writes. Raft's safety does not depend on this module.

use std::sync::Arc;

use kvstore_embedded::replication::Replica;
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::sleep;

use super::timing::POLL_INTERVAL;
use crate::{
    health::node_status::{LeaderEligibility, NodeStatus},
    member::LocalMember,
};

/// The maximum number of entries that a successor may lack. The leader accepts no writes until the
/// successor has caught up.
const LAG_MAX: u64 = 16;

impl<E: Replica> LocalMember<E> {
    /// Transfers leadership whenever two consecutive checks find a node that is healthier than this
    /// one and whose disk is fast enough.
    pub(crate) async fn transfer_when_impaired(self: Arc<Self>) {
        let mut was_needed = false;
        loop {
            sleep(POLL_INTERVAL * 2).await;
            let (own, contacts) = (self.eligibility(), self.contacts.last_round());
            let healthier =
                contacts.iter().map(|contact| &contact.node).filter(|node| node.eligibility < own);
            let next = self.best_successor(
                healthier.filter(|node| self.timing.tolerates_sync_delay(node.sync_delay)),
            );
            let next = next.filter(|(_, lag)| *lag <= LAG_MAX && self.is_leader());
            if let (true, Some((id, _))) =
                (std::mem::replace(&mut was_needed, next.is_some()), next)
            {
                let (to, (_, problem)) = (format!("{id:016x}"), self.health());
                tracing::warn!(to, problem, "transferring leadership to a healthier node");
                self.transfer(id).await;
                was_needed = false;
            }
        }
    }

    /// Transfers leadership to the best other node, if this node is the leader.
    pub(crate) async fn transfer_leadership(&self) {
        if self.raft.is_leader()
            && let Some((id, _)) =
                self.best_successor(self.poll_all().await.iter().map(|contact| &contact.node))
            && self.transfer(id).await.is_none()
        {
            tracing::info!(
                "no other node has taken over leadership yet, so the cluster will hold an \
                 election"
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
        match self.best_successor(
            [node].into_iter().filter(|node| node.eligibility <= self.eligibility()),
        ) {
            None => Err(format!(
                "node {id:016x} is not eligible to become the leader: {}",
                node.problem.as_deref().unwrap_or("it is starting up or shutting down")
            )),
            Some((_, lag)) if lag > LAG_MAX => Err(format!(
                "node {id:016x} is {lag} entries behind; try again once it has caught up"
            )),
            Some(_) if self.transfer(id).await == Some(id) => Ok(()),
            Some(_) => Err(format!(
                "node {id:016x} did not become the leader in time; see `kvstore cluster status`"
            )),
        }
    }

    /// Returns the ID of the best successor among the voters in `nodes`, and the number of entries
    /// that it lacks. Returns `None` if there is none or if this node is not the leader.
    fn best_successor<'a>(
        &self,
        nodes: impl Iterator<Item = &'a NodeStatus>,
    ) -> Option<(u64, u64)> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let (matched, end) = (metrics.replication?, metrics.last_log_index?);
        let voters = metrics.membership_config.membership().get_joint_config().last()?;

        let eligible = nodes.filter(|node| {
            voters.contains(&node.id) && node.eligibility < LeaderEligibility::CannotWrite
        });
        let lags = eligible.filter_map(|node| {
            Some((node, end.saturating_sub(matched.get(&node.id)?.as_ref()?.index)))
        });
        let best = lags.min_by_key(|(node, lag)| {
            (
                *lag > LAG_MAX,
                node.eligibility,
                !self.timing.tolerates_sync_delay(node.sync_delay),
                *lag,
            )
        });
        best.map(|(node, lag)| (node.id, lag))
    }

    /// Transfers leadership and returns the new leader, if one emerges in time. The leader sends no
    /// heartbeats during a transfer, so a failed transfer leads to an election (`election.rs`).
    async fn transfer(&self, to: u64) -> Option<u64> {
        self.raft.trigger().transfer_leader(to).await.ok()?;

        let wait = self.raft.wait(Some(self.timing.request() / 2));
        wait.metrics(
            |metrics| metrics.current_leader.is_some_and(|leader| leader != self.id),
            "another leader",
        )
        .await
        .ok()?
        .current_leader
    }
}
