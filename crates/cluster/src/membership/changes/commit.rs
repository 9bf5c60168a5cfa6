//! Commits membership changes through Raft, on the leader.
//!
//! A change of the voters takes two steps (joint consensus). If it is interrupted after its first
//! step, the current leader completes it, even if another leader started it.

use std::collections::BTreeSet;

use kvstore_embedded::replication::Replica;
use openraft::{
    BasicNode, ChangeMembers,
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
};
use tokio::time::{sleep, timeout};

use super::majorities::VoterChange;
use crate::{
    member::LocalMember,
    raft::timing::{POLL_TIMEOUT, RETRY_PAUSE},
};

/// openraft's `retain` argument. A removed voter leaves the cluster instead of becoming a learner.
const RETAIN_AS_LEARNER: bool = false;

impl<E: Replica> LocalMember<E> {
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
        let is_serving_leader = self.local_writer().is_some();
        if !is_serving_leader {
            return;
        }

        let is_interrupted = self.membership().membership().get_joint_config().len() > 1;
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
