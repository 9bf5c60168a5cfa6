//! Changes Raft's membership, on the leader. A new node passes through these steps:
//!
//! 1. `add_learner` makes it a learner, which receives the data but does not vote, and waits until
//!    it has caught up.
//! 2. `check_majorities` checks that the cluster can complete the change of its voters. During the
//!    change, Raft needs a majority of both the old and the new voters (joint consensus). Without
//!    both, the cluster would stop accepting writes.
//! 3. `change_voters` commits the change, for which Raft needs two entries. If it is interrupted
//!    after the first, the current leader completes it, even if another leader started it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use kvstore_embedded::replication::Replica;
use kvstore_storage::StoreState;
use openraft::{
    BasicNode, ChangeMembers, LogIdOptionExt as _, LogIndexOptionExt as _, RaftMetrics,
    async_runtime::WatchReceiver as _,
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    health::{poll_replies::PollReply, poller::Poller},
    raft::{
        members::Members,
        state_machine::Raft,
        timing::{POLL_INTERVAL, POLL_TIMEOUT, RETRY_PAUSE, RaftTiming},
    },
    raft_types::{StoredMembership, Types},
    resources::Resources,
    role::{leadership::Leadership, lifecycle::Lifecycle},
    transport::{
        node_status::{LeaderEligibility, NodeStatus},
        peers::Peers,
    },
};

/// openraft's `retain` argument. A removed voter leaves the cluster instead of becoming a learner.
const RETAIN_AS_LEARNER: bool = false;

/// The maximum time for a new node to catch up.
const CATCH_UP_MAX: Duration = Duration::from_secs(3_600);

#[derive(Clone, Copy)]
pub(crate) struct VoterChange<'a> {
    pub(crate) added: &'a [u64],
    pub(crate) removed: Option<u64>,
}

impl VoterChange<'_> {
    fn apply_to(self, current: Option<&BTreeSet<u64>>) -> BTreeSet<u64> {
        let mut voters = current.cloned().unwrap_or_default();
        voters.extend(self.added);
        if let Some(removed) = self.removed {
            voters.remove(&removed);
        }
        voters
    }
}

/// Commits changes of the learners and the voters.
pub(crate) struct Reconfiguration<E: Replica> {
    /// Held while this node changes the voters.
    changing_voters: tokio::sync::Mutex<()>,

    id: u64,
    raft: Raft,
    members: Members,
    peers: Arc<Peers>,
    timing: RaftTiming,
    lifecycle: Arc<Lifecycle>,
    leadership: Arc<Leadership<E>>,
    poller: Arc<Poller<E>>,
}

impl<E: Replica> Reconfiguration<E> {
    pub(crate) fn new(
        resources: &Resources<E>,
        lifecycle: &Arc<Lifecycle>,
        leadership: &Arc<Leadership<E>>,
        poller: &Arc<Poller<E>>,
    ) -> Self {
        Self {
            changing_voters: tokio::sync::Mutex::default(),
            id: resources.id,
            raft: resources.raft.clone(),
            members: resources.members.clone(),
            peers: Arc::clone(&resources.peers),
            timing: resources.timing,
            lifecycle: Arc::clone(lifecycle),
            leadership: Arc::clone(leadership),
            poller: Arc::clone(poller),
        }
    }

    /// Adds a node as a learner and waits until it has caught up. openraft's own wait is not
    /// sufficient, because it counts a learner as caught up even if the learner lacks up to 5,000
    /// entries, which may be the whole log.
    pub(crate) async fn add_learner(&self, id: u64, url: &str) -> Result<(), String> {
        self.remove_former_learners(id, url).await?;
        if !self.members.contains(id) {
            self.commit_change(ChangeMembers::AddNodes([(id, BasicNode::new(url))].into())).await?;
        }

        // The log grows in the meantime, so repeat the wait until one wait is short.
        let deadline = Instant::now() + CATCH_UP_MAX;
        loop {
            let started = Instant::now();
            self.wait_for_learner(id, url, deadline).await?;
            if started.elapsed() <= self.timing.request() / 2 {
                return Ok(());
            }
        }
    }

    /// Removes the learners at `url` other than `id`. A learner that restarted with an empty
    /// directory has a new ID, so its former ID will never respond again.
    async fn remove_former_learners(&self, id: u64, url: &str) -> Result<(), String> {
        let members = self.members.current();
        let voters = self.members.voters();

        for (&former, node) in members.nodes() {
            if node.addr == url && former != id && !voters.contains(&former) {
                self.commit_change(ChangeMembers::RemoveNodes([former].into())).await?;
            }
        }
        Ok(())
    }

    /// Waits until a learner has all entries that the log contains now.
    async fn wait_for_learner(&self, id: u64, url: &str, deadline: Instant) -> Result<(), String> {
        let end = self.raft.metrics().borrow_watched().last_log_index;
        loop {
            let wait = self.raft.wait(Some(POLL_INTERVAL));
            let caught_up = wait.metrics(
                |metrics| self.is_wait_over(metrics, id, end),
                "the learner has caught up",
            );
            if caught_up.await.is_ok() {
                return Ok(());
            }

            if self.peers.node_at(url).is_some_and(|found| found != id) {
                return Err(format!(
                    "{url} was restarted with an empty data directory; run the command again"
                ));
            }
            if Instant::now() > deadline || self.lifecycle.is_stopping() {
                return Err(format!("{url} did not catch up in time"));
            }

            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns whether a learner has reached the index `end`. The wait is also over if this node is
    /// no longer the leader or the learner has been removed. The next step then fails.
    fn is_wait_over(&self, metrics: &RaftMetrics<Types>, learner: u64, end: Option<u64>) -> bool {
        let Some(replication) = &metrics.replication else { return true };
        if !self.members.contains(learner) {
            return true;
        }

        let Some(matched) = replication.get(&learner) else { return false };
        matched.next_index() >= end.next_index()
    }

    /// Fails unless a majority of the current voters responds.
    pub(super) async fn check_current_majority(&self) -> Result<(), String> {
        self.check_majorities(VoterChange { added: &[], removed: None }).await
    }

    /// Fails unless majorities of both the current and the resulting voters respond.
    pub(super) async fn check_majorities(&self, change: VoterChange<'_>) -> Result<(), String> {
        let members = self.members.current();
        let replies = self.poller.poll_all().await;

        // While another change is in progress, there are two sets, and the last is the newer one.
        let voter_sets = members.membership().get_joint_config();
        for voters in voter_sets {
            self.check_majority(&members, voters, &replies, can_commit_change)?;
        }

        let resulting = change.apply_to(voter_sets.last());
        if voter_sets.last() != Some(&resulting) {
            self.check_majority(&members, &resulting, &replies, can_write)?;
        }
        Ok(())
    }

    /// Fails unless a majority of `voters` has replied with a status that satisfies `is_usable`.
    /// This node always counts as available.
    fn check_majority(
        &self,
        members: &StoredMembership,
        voters: &BTreeSet<u64>,
        replies: &[Arc<PollReply>],
        is_usable: fn(&NodeStatus) -> bool,
    ) -> Result<(), String> {
        let mut unavailable = Vec::new();
        for id in voters.iter().filter(|id| **id != self.id) {
            let is_available =
                replies.iter().any(|reply| reply.node.id == *id && is_usable(&reply.node));
            if !is_available {
                let url = members.get_node(id).map_or("unknown", |node| &node.addr);
                unavailable.push(format!("{id:016x} ({url})"));
            }
        }

        if unavailable.len() * 2 >= voters.len() {
            return Err(format!(
                "the change needs {} of {} nodes, but these are not responding or cannot write: \
                 {}. Bring them back, or replace or remove them first",
                voters.len() / 2 + 1,
                voters.len(),
                unavailable.join(", ")
            ));
        }
        Ok(())
    }

    /// Adds and removes voters relative to the current membership instead of replacing the whole
    /// set. This preserves changes that were made in the meantime, because a learner may have taken
    /// an hour to catch up.
    pub(crate) async fn change_voters(&self, change: VoterChange<'_>) -> Result<(), String> {
        let _guard = self.changing_voters.lock().await;
        self.check_majorities(change).await?;

        let add = ChangeMembers::AddVoterIds(change.added.iter().copied().collect());
        let remove = ChangeMembers::RemoveVoters(change.removed.into_iter().collect());
        self.commit_change(ChangeMembers::Batch(vec![add, remove])).await
    }

    /// Proposes a membership change and waits until it is committed.
    pub(super) async fn commit_change(
        &self,
        change: ChangeMembers<u64, BasicNode>,
    ) -> Result<(), String> {
        let timed_out = "a majority did not confirm the change in time; it may still take effect \
            once enough nodes are back. See `kvstore cluster status`";
        timeout(self.timing.request() * 3, self.propose_change(change))
            .await
            .unwrap_or_else(|_| Err(timed_out.to_owned()))
    }

    /// Retries while the previous change is still uncommitted.
    async fn propose_change(&self, change: ChangeMembers<u64, BasicNode>) -> Result<(), String> {
        let leadership_lost = "the leader changed or lost its majority during the operation; see \
            `kvstore cluster status` and try again";
        loop {
            match self.raft.change_membership(change.clone(), RETAIN_AS_LEARNER).await {
                Ok(_) => return Ok(()),
                Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                    ChangeMembershipError::InProgress(_),
                ))) => sleep(RETRY_PAUSE).await,
                Err(error) if error.forward_to_leader().is_some() => {
                    return Err(leadership_lost.to_owned());
                }
                Err(error) => return Err(error.to_string()),
            }
        }
    }

    /// Completes the second step of a change whose leader or caller disappeared after the first
    /// step.
    pub(crate) async fn finish_change(&self) {
        let Ok(_guard) = self.changing_voters.try_lock() else { return };
        let is_serving_leader = self.leadership.serving_writer().is_some();
        if !is_serving_leader {
            return;
        }

        let is_interrupted = self.members.current().membership().get_joint_config().len() > 1;
        if !is_interrupted {
            return;
        }

        // Any change, even an empty one, makes Raft leave the joint configuration.
        let no_change = ChangeMembers::AddVoterIds(BTreeSet::new());
        let second_step = self.raft.change_membership(no_change, RETAIN_AS_LEARNER);
        let finished = timeout(POLL_TIMEOUT, second_step).await;
        // On failure, the next call tries again.
        if let Ok(Ok(_)) = finished {
            tracing::info!("completed an interrupted membership change");
        }
    }
}

/// A node with corrupt data still acknowledges entries for a while, which may be long enough.
fn can_commit_change(node: &NodeStatus) -> bool {
    can_write(node) || node.state == StoreState::Corrupt
}

fn can_write(node: &NodeStatus) -> bool {
    // Eligibility is ordered from best to worst.
    node.eligibility < LeaderEligibility::CannotWrite
}
