//! Adds a node as a *learner*, which receives the data but does not vote, and waits until it has
//! caught up. The leader does this before it makes a node a voter.

use std::time::Duration;

use kvstore_embedded::replication::Replica;
use openraft::{
    BasicNode, ChangeMembers, LogIdOptionExt as _, LogIndexOptionExt as _, RaftMetrics,
    async_runtime::WatchReceiver as _,
};
use tokio::time::{Instant, sleep};

use crate::{
    member::LocalMember,
    raft::timing::{POLL_INTERVAL, RETRY_PAUSE},
    raft_types::Types,
};

/// The maximum time for a new node to catch up.
const CATCH_UP_MAX: Duration = Duration::from_secs(3_600);

impl<E: Replica> LocalMember<E> {
    /// Adds a node as a learner and waits until it has caught up. openraft's own wait is not
    /// sufficient, because it counts a learner as caught up even if the learner lacks up to 5,000
    /// entries, which may be the whole log.
    pub(crate) async fn add_learner(&self, id: u64, url: &str) -> Result<(), String> {
        self.remove_former_learners(id, url).await?;
        if !self.is_member(id) {
            self.commit_change(ChangeMembers::AddNodes([(id, BasicNode::new(url))].into())).await?;
        }

        // The log grows in the meantime, so repeat the wait until one round is short.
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
        let members = self.membership();
        let voters = self.voters();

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
            if Instant::now() > deadline || self.stopping.is_cancelled() {
                return Err(format!("{url} did not catch up in time"));
            }

            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns whether a learner has reached the index `end`. The wait is also over if this node is
    /// no longer the leader or the learner has been removed. The next step then fails.
    fn is_wait_over(&self, metrics: &RaftMetrics<Types>, learner: u64, end: Option<u64>) -> bool {
        let Some(replication) = &metrics.replication else { return true };
        if !self.is_member(learner) {
            return true;
        }

        let Some(matched) = replication.get(&learner) else { return false };
        matched.next_index() >= end.next_index()
    }
}
