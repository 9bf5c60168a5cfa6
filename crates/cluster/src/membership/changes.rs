//! Adds, replaces and removes cluster members. The leader performs these changes one at a time.
//!
//! A new node first receives the data as a learner, and becomes a voter once it has caught up. A
//! replacement is added in the same change that removes the lost node, so the cluster never has an
//! extra voter.
//!
//! A change takes two steps (joint consensus), and between them the cluster needs a majority of
//! both the old and the new voters. A change therefore starts only if both majorities respond. If a
//! change is interrupted after its first step, the current leader completes it, even if another
//! leader started it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use kvstore_embedded::replication::{Replica, mutant};
use kvstore_storage::{MembershipChange, StoreError, StoreState};
use kvstore_types::{
    DecodeError,
    encoding::{Reader as _, Writer as _},
};
use openraft::{
    BasicNode, ChangeMembers, LogIdOptionExt as _, LogIndexOptionExt as _, RaftMetrics,
    async_runtime::WatchReceiver as _,
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    health::{
        contacts::MemberContact,
        node_status::{LeaderEligibility, NodeStatus},
    },
    member::LocalMember,
    raft::{
        codec::{decode_utf8, encoded},
        leader::KnownLeader,
        raft_types::{StoredMembership, Types},
        timing::{POLL_INTERVAL, POLL_TIMEOUT, RETRY_PAUSE},
    },
    transport::{messages::CHANGE_MEMBERS, peer_connection::CallError, peers::ConnectionPurpose},
};

/// The maximum time for a new node to catch up.
const CATCH_UP_MAX: Duration = Duration::from_secs(3_600);
/// openraft's `retain` argument. A removed voter leaves the cluster instead of becoming a learner.
const RETAIN_AS_LEARNER: bool = false;

// The tags of the encoded changes. Each is followed by a node ID.
const ADD: u8 = 0;
const REMOVE: u8 = 1;
const TRANSFER_LEADERSHIP: u8 = 2;

fn encode_change(change: &MembershipChange) -> Bytes {
    encoded(|out| match change {
        MembershipChange::Add { url, replaces } => {
            out.push(ADD);
            // The ID 0 means that no node is replaced.
            out.put_varint(replaces.unwrap_or(0));
            out.put_bytes(url.as_bytes());
        }
        MembershipChange::Remove { id } => {
            out.push(REMOVE);
            out.put_varint(*id);
        }
        MembershipChange::TransferLeadership { id } => {
            out.push(TRANSFER_LEADERSHIP);
            out.put_varint(*id);
        }
    })
}

pub(crate) fn decode_change(mut body: &[u8]) -> Result<MembershipChange, DecodeError> {
    let tag = body.take_u8()?;
    let id = body.take_varint()?;

    match tag {
        ADD => Ok(MembershipChange::Add {
            replaces: (id > 0).then_some(id),
            url: decode_utf8(body.take_bytes()?)?.to_owned(),
        }),
        REMOVE => Ok(MembershipChange::Remove { id }),
        TRANSFER_LEADERSHIP => Ok(MembershipChange::TransferLeadership { id }),
        _ => Err(DecodeError::OutOfRange),
    }
}

impl<E: Replica> LocalMember<E> {
    /// Submits a membership change to the leader, which may be this node or another one.
    pub(crate) async fn change_members(&self, change: &MembershipChange) -> Result<(), StoreError> {
        let deadline = Instant::now() + self.timing.request();
        loop {
            let leader = self.leader.borrow().clone();
            let result = match leader {
                KnownLeader::Local(_) => Some(self.change_members_as_leader(change).await),
                KnownLeader::Remote { id, url, .. } => self.forward_change(id, &url, change).await,
                KnownLeader::None => None,
            };
            if let Some(result) = result {
                return result.map_err(StoreError::Membership);
            }

            if Instant::now() >= deadline {
                return Err(self.leader_timeout_error());
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Forwards a change to the leader. Returns `None` if the request was not delivered.
    async fn forward_change(
        &self,
        id: u64,
        url: &str,
        change: &MembershipChange,
    ) -> Option<Result<(), String>> {
        let body = encode_change(change);
        match self.peers.call(id, url, ConnectionPurpose::Bulk, CHANGE_MEMBERS, body).await {
            Ok(_) => Some(Ok(())),
            Err(CallError::NotSent(_)) => None,
            Err(CallError::Rejected(reason)) => Some(Err(reason)),
            Err(error @ CallError::Lost) => {
                Some(Err(format!("{error}; see `kvstore cluster status`")))
            }
        }
    }

    /// Performs a membership change on the leader. The error message is meant for the operator.
    pub(crate) async fn change_members_as_leader(
        &self,
        change: &MembershipChange,
    ) -> Result<(), String> {
        // Raft rejects a change until this leader has committed an entry. The writer starts after
        // that commit, so waiting for it lets a change succeed directly after an election.
        let mut writer = self.writer.subscribe();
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
            MembershipChange::TransferLeadership { id } => self.transfer_leadership_to(*id).await,
        }
    }

    async fn add(&self, url: &str, replaces: Option<u64>) -> Result<(), String> {
        let members = self.membership();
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
            self.commit_change(ChangeMembers::SetNodes(new_address.into())).await?;
        }
        if is_voter(&members, node.id) {
            return Ok(());
        }

        check_address_is_free(&members, url, replaces)?;
        self.check_current_majority().await?;
        self.add_learner(node.id, url).await?;

        // The learner has caught up, but this leader is the node to be replaced. Its successor
        // repeats the request and changes the voters.
        if replaces == Some(self.id) {
            return self
                .delegate_to_successor(&MembershipChange::Add { url: url.to_owned(), replaces })
                .await;
        }
        self.change_voters(&[node.id], replaces).await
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

        if node.is_member && !self.is_member(node.id) {
            return Err(format!(
                "{url} already contains cluster data; start it with an empty data directory"
            ));
        }
        Ok(())
    }

    async fn remove(&self, id: u64) -> Result<(), String> {
        let voters = self.voters();
        if !self.is_member(id) {
            Err(format!("there is no node {id:016x} in this cluster"))
        } else if !voters.contains(&id) {
            self.commit_change(ChangeMembers::RemoveNodes([id].into())).await
        } else if voters.len() == 1 {
            Err("the last node cannot be removed".into())
        } else if id == self.id {
            self.check_majorities(&[], Some(id)).await?;
            self.delegate_to_successor(&MembershipChange::Remove { id }).await
        } else {
            self.change_voters(&[], Some(id)).await
        }
    }

    /// Transfers leadership and asks the new leader to perform a change that removes this node.
    async fn delegate_to_successor(&self, change: &MembershipChange) -> Result<(), String> {
        self.transfer_leadership().await;

        let mut leader = self.leader.subscribe();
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

        self.forward_change(id, &url, change)
            .await
            .unwrap_or_else(|| Err("the new leader is not responding; try again".into()))
    }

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

    /// Adds and removes voters relative to the current membership instead of replacing the whole
    /// set. This preserves changes that were made in the meantime, because a learner may have taken
    /// an hour to catch up.
    pub(crate) async fn change_voters(
        &self,
        added: &[u64],
        removed: Option<u64>,
    ) -> Result<(), String> {
        let _guard = self.changing_voters.lock().await;
        self.check_majorities(added, removed).await?;

        let add = ChangeMembers::AddVoterIds(added.iter().copied().collect());
        let remove = ChangeMembers::RemoveVoters(removed.into_iter().collect());
        self.commit_change(ChangeMembers::Batch(vec![add, remove])).await
    }

    /// Fails unless a majority of the current voters responds.
    async fn check_current_majority(&self) -> Result<(), String> {
        self.check_majorities(&[], None).await
    }

    /// Rejects a change unless both a majority of the current voters and a majority of the
    /// resulting voters respond.
    async fn check_majorities(&self, added: &[u64], removed: Option<u64>) -> Result<(), String> {
        let members = self.membership();
        let replies = self.poll_all().await;

        // A node with corrupt data counts toward the majority of the current voters, but not toward
        // the majority of the resulting voters. Such a node still acknowledges entries for a while,
        // which may be long enough to commit this change.
        let voter_sets = members.membership().get_joint_config();
        for voters in voter_sets {
            self.check_majority(&members, voters, &replies, Some(StoreState::Corrupt))?;
        }

        // While another change is in progress, there are two sets, and the last is the newer one.
        let newest_voters = voter_sets.last();
        let with_added = newest_voters.into_iter().flatten().chain(added).copied();
        let resulting = with_added.filter(|id| Some(*id) != removed).collect();
        if newest_voters != Some(&resulting) {
            self.check_majority(&members, &resulting, &replies, None)?;
        }
        Ok(())
    }

    /// Fails unless a majority of `voters` has replied and can write. A node in the state
    /// `tolerated` counts as able to write.
    fn check_majority(
        &self,
        members: &StoredMembership,
        voters: &BTreeSet<u64>,
        replies: &[Arc<MemberContact>],
        tolerated: Option<StoreState>,
    ) -> Result<(), String> {
        let mut unavailable = Vec::new();
        for id in voters.iter().filter(|id| **id != self.id) {
            let can_write = replies.iter().any(|reply| {
                let node = &reply.node;
                // Eligibility is ordered from best to worst.
                let is_writable = node.eligibility < LeaderEligibility::CannotWrite;
                let is_tolerated = Some(node.state) == tolerated;
                node.id == *id && (is_writable || is_tolerated)
            });
            if !can_write {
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

    /// Completes the second step of a change whose leader or caller disappeared after the first
    /// step.
    pub(crate) async fn finish_change(&self) {
        let Ok(_guard) = self.changing_voters.try_lock() else { return };
        if self.local_writer().is_none() {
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

    /// Proposes a membership change and waits until it is committed. Retries while the previous
    /// change is still uncommitted.
    async fn commit_change(&self, change: ChangeMembers<u64, BasicNode>) -> Result<(), String> {
        let leadership_lost = "the leader changed or lost its majority during the operation; see \
            `kvstore cluster status` and try again";
        let committed = async {
            loop {
                match self.raft.change_membership(change.clone(), RETAIN_AS_LEARNER).await {
                    Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                        ChangeMembershipError::InProgress(_),
                    ))) => sleep(RETRY_PAUSE).await,
                    Err(error) if error.forward_to_leader().is_some() => {
                        return Err(leadership_lost.to_owned());
                    }
                    result => return result.map(drop).map_err(|error| error.to_string()),
                }
            }
        };

        let timed_out = "a majority did not confirm the change in time; it may still take effect \
            once enough nodes are back. See `kvstore cluster status`";
        timeout(self.timing.request() * 3, committed)
            .await
            .unwrap_or_else(|_| Err(timed_out.to_owned()))
    }
}

fn is_voter(members: &StoredMembership, id: u64) -> bool {
    members.voter_ids().any(|voter| voter == id)
}

/// Returns whether `members` lists the node `id` under an address other than `url`.
fn has_moved(members: &StoredMembership, id: u64, url: &str) -> bool {
    members.get_node(&id).is_some_and(|known| known.addr != url)
        && !mutant::is_enabled("ignores-new-addresses")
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
