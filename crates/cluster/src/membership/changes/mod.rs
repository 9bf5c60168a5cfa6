//! Handles an operator's request to add, replace or remove a cluster member. Any node accepts the
//! request and passes it to the leader.
//!
//! A new node first receives the data as a learner, and becomes a voter once it has caught up
//! (`reconfiguration.rs`). A replacement is added in the same change that removes the lost node, so
//! the cluster never has an extra voter.

pub(crate) mod codec;
pub(super) mod reconfiguration;

use std::sync::Arc;

use kvstore_embedded::replication::{Replica, deliberate_bug};
use kvstore_storage::{MembershipChange, StoreError};
use openraft::{BasicNode, ChangeMembers};
use tokio::time::{Instant, sleep, timeout};

use self::{
    codec::encode_change,
    reconfiguration::{Reconfiguration, VoterChange},
};
use crate::{
    elections::transfer::LeaderTransfer,
    health::availability::Availability,
    raft::{
        members::Members,
        timing::{RETRY_PAUSE, RaftTiming},
    },
    raft_types::StoredMembership,
    resources::Resources,
    role::leadership::{KnownLeader, Leadership},
    transport::{
        messages::CHANGE_MEMBERS,
        node_status::NodeStatus,
        peer_connection::CallError,
        peers::{ConnectionPurpose, Peers},
    },
};

/// The result of passing a change to the leader.
enum ChangeAttempt {
    Delivered(Result<(), String>),
    /// No leader has received the change, so it is safe to try again.
    NotDelivered,
}

/// Routes an operator's request to the leader, which checks it and chooses its steps.
pub(crate) struct MembershipChanges<E: Replica> {
    id: u64,
    members: Members,
    peers: Arc<Peers>,
    timing: RaftTiming,
    leadership: Arc<Leadership<E>>,
    availability: Arc<Availability<E>>,
    transfer: Arc<LeaderTransfer<E>>,
    reconfiguration: Arc<Reconfiguration<E>>,
}

impl<E: Replica> MembershipChanges<E> {
    pub(crate) fn new(
        resources: &Resources<E>,
        leadership: &Arc<Leadership<E>>,
        availability: &Arc<Availability<E>>,
        transfer: &Arc<LeaderTransfer<E>>,
        reconfiguration: &Arc<Reconfiguration<E>>,
    ) -> Self {
        Self {
            id: resources.id,
            members: resources.members.clone(),
            peers: Arc::clone(&resources.peers),
            timing: resources.timing,
            leadership: Arc::clone(leadership),
            availability: Arc::clone(availability),
            transfer: Arc::clone(transfer),
            reconfiguration: Arc::clone(reconfiguration),
        }
    }

    /// Submits a membership change to the leader, which may be this node or another one.
    pub(crate) async fn change_members(&self, change: &MembershipChange) -> Result<(), StoreError> {
        let deadline = Instant::now() + self.timing.request();
        loop {
            let leader = self.leadership.leader();
            let attempt = match leader {
                KnownLeader::Local(_) => {
                    ChangeAttempt::Delivered(self.change_members_as_leader(change).await)
                }
                KnownLeader::Remote { id, url, .. } => self.forward_change(id, &url, change).await,
                KnownLeader::None => ChangeAttempt::NotDelivered,
            };
            if let ChangeAttempt::Delivered(result) = attempt {
                return result.map_err(StoreError::Membership);
            }

            if Instant::now() >= deadline {
                return Err(self.availability.leader_timeout_error());
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn forward_change(&self, id: u64, url: &str, change: &MembershipChange) -> ChangeAttempt {
        let body = encode_change(change);
        let result =
            match self.peers.call(id, url, ConnectionPurpose::Bulk, CHANGE_MEMBERS, body).await {
                Ok(_) => Ok(()),
                Err(CallError::NotSent(_)) => return ChangeAttempt::NotDelivered,
                Err(CallError::Rejected(reason)) => Err(reason),
                Err(error @ CallError::Lost) => {
                    Err(format!("{error}; see `kvstore cluster status`"))
                }
            };
        ChangeAttempt::Delivered(result)
    }

    /// Performs a membership change on the leader. The error message is meant for the operator.
    pub(crate) async fn change_members_as_leader(
        &self,
        change: &MembershipChange,
    ) -> Result<(), String> {
        // Raft rejects a change until this leader has committed an entry. The writer starts after
        // that commit, so waiting for it lets a change succeed directly after an election.
        let mut writer = self.leadership.watch_writer();
        let has_writer = timeout(self.timing.request(), async {
            writer.wait_for(Option::is_some).await.is_ok()
        })
        .await;
        if has_writer != Ok(true) {
            return Err(
                "the cluster has no leader with a majority; see `kvstore cluster status`".into()
            );
        }

        match change {
            MembershipChange::Add { url, replaces } => self.add(url, *replaces).await,
            MembershipChange::Remove { id } => self.remove(*id).await,
            MembershipChange::TransferLeadership { id } => self.transfer.to_chosen_node(*id).await,
        }
    }

    async fn add(&self, url: &str, replaces: Option<u64>) -> Result<(), String> {
        let members = self.members.current();
        if let Some(lost) = replaces
            && !is_voter(&members, lost)
        {
            return Err(format!("there is no node {lost:016x} in this cluster"));
        }

        let node = timeout(self.timing.request(), self.peers.identify(url))
            .await
            .map_err(|_| format!("{url} is not responding"))??;
        self.check_new_node(&members, &node, url, replaces)?;

        // Adding a known member under a new URL updates its address. A voter needs nothing more.
        if has_moved(&members, node.id, url) {
            let new_address = [(node.id, BasicNode::new(url))];
            self.reconfiguration.commit_change(ChangeMembers::SetNodes(new_address.into())).await?;
        }
        if is_voter(&members, node.id) {
            return Ok(());
        }

        check_address_is_free(&members, url, replaces)?;
        self.reconfiguration.check_current_majority().await?;
        self.reconfiguration.add_learner(node.id, url).await?;

        // The learner has caught up, but this leader is the node to be replaced. Its successor
        // repeats the request and changes the voters.
        if replaces == Some(self.id) {
            return self
                .delegate_to_successor(&MembershipChange::Add { url: url.to_owned(), replaces })
                .await;
        }
        self.reconfiguration
            .change_voters(VoterChange { added: &[node.id], removed: replaces })
            .await
    }

    /// Rejects the node at `url` if it is already a voter and cannot just change its address, or if
    /// it has cluster data without being a member.
    fn check_new_node(
        &self,
        members: &StoredMembership,
        node: &NodeStatus,
        url: &str,
        replaces: Option<u64>,
    ) -> Result<(), String> {
        if is_voter(members, node.id) {
            if let Some(lost) = replaces
                && lost != node.id
            {
                return Err(format!(
                    "{url} is already a member of this cluster; remove the lost node with \
                     `kvstore cluster remove {lost:016x}`"
                ));
            }
            if !has_moved(members, node.id, url) {
                return Err(format!("{url} is already a member of this cluster"));
            }
        }

        let has_ever_joined_a_cluster = node.is_member;
        if has_ever_joined_a_cluster && !self.members.contains(node.id) {
            return Err(format!(
                "{url} already contains cluster data; start it with an empty data directory"
            ));
        }
        Ok(())
    }

    async fn remove(&self, id: u64) -> Result<(), String> {
        let voters = self.members.voters();
        let removal = VoterChange { added: &[], removed: Some(id) };

        if !self.members.contains(id) {
            Err(format!("there is no node {id:016x} in this cluster"))
        } else if !voters.contains(&id) {
            self.reconfiguration.commit_change(ChangeMembers::RemoveNodes([id].into())).await
        } else if voters.len() == 1 {
            Err("the last node cannot be removed".into())
        } else if id == self.id {
            self.reconfiguration.check_majorities(removal).await?;
            self.delegate_to_successor(&MembershipChange::Remove { id }).await
        } else {
            self.reconfiguration.change_voters(removal).await
        }
    }

    /// Transfers leadership and asks the new leader to perform a change that removes this node.
    async fn delegate_to_successor(&self, change: &MembershipChange) -> Result<(), String> {
        self.transfer.to_best_successor().await;

        let mut leader = self.leadership.watch_leader();
        let successor = timeout(self.timing.request(), async {
            leader
                .wait_for(|leader| matches!(leader, KnownLeader::Remote { .. }))
                .await
                .map(|successor| successor.clone())
        });
        let Ok(Ok(KnownLeader::Remote { id, url, .. })) = successor.await else {
            return Err("the node to be removed is the leader, and no other node took over \
                leadership; see `kvstore cluster status`"
                .into());
        };

        match self.forward_change(id, &url, change).await {
            ChangeAttempt::Delivered(result) => result,
            ChangeAttempt::NotDelivered => {
                Err("the new leader is not responding; try again".into())
            }
        }
    }
}

fn is_voter(members: &StoredMembership, id: u64) -> bool {
    members.voter_ids().any(|voter| voter == id)
}

/// Returns whether `members` lists the node `id` under an address other than `url`.
fn has_moved(members: &StoredMembership, id: u64, url: &str) -> bool {
    members.get_node(&id).is_some_and(|known| known.addr != url)
        && !deliberate_bug::is_enabled("ignores-new-addresses")
}

/// Fails if a voter has the address `url`, unless that voter is being replaced.
fn check_address_is_free(
    members: &StoredMembership,
    url: &str,
    replaces: Option<u64>,
) -> Result<(), String> {
    for (&former, node) in members.nodes() {
        if node.addr == url && is_voter(members, former) && replaces != Some(former) {
            return Err(format!(
                "node {former:016x} had this address and would remain a member that never \
                 responds; run `kvstore cluster replace {former:016x} {url}`"
            ));
        }
    }
    Ok(())
}
