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

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use kvstore_embedded::replication::{Replica, mutant};
use kvstore_storage::{MembershipChange, StoreError, StoreState};
use kvstore_types::{
    DecodeError,
    encoding::{Reader as _, Writer as _},
};
use openraft::{
    BasicNode, ChangeMembers, RaftMetrics,
    async_runtime::WatchReceiver as _,
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    health::node_status::{LeaderEligibility, NodeStatus},
    member::LocalMember,
    raft::{
        codec::{decode_utf8, encoded},
        leader::KnownLeader,
        raft_types::Types,
        timing::{POLL_INTERVAL, POLL_TIMEOUT, RETRY_PAUSE},
    },
    transport::{messages::CHANGE_MEMBERS, peer_connection::CallError, peers::ConnectionPurpose},
};

/// The maximum time for a new node to catch up.
const CATCH_UP_MAX: Duration = Duration::from_secs(3_600);

fn encode_change(change: &MembershipChange) -> Bytes {
    let (tag, id, url) = match change {
        MembershipChange::Add { url, replaces } => (0, replaces.unwrap_or(0), Some(url)),
        MembershipChange::Remove { id } => (1, *id, None),
        MembershipChange::TransferLeadership { id } => (2, *id, None),
    };
    encoded(|out| {
        out.push(tag);
        out.put_varint(id);
        url.into_iter().for_each(|url| out.put_bytes(url.as_bytes()));
    })
}

pub(crate) fn decode_change(mut body: &[u8]) -> Result<MembershipChange, DecodeError> {
    match (body.take_u8()?, body.take_varint()?) {
        (0, id) => Ok(MembershipChange::Add {
            replaces: (id > 0).then_some(id),
            url: decode_utf8(body.take_bytes()?)?.to_owned(),
        }),
        (1, id) => Ok(MembershipChange::Remove { id }),
        (2, id) => Ok(MembershipChange::TransferLeadership { id }),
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
        match self
            .peers
            .call(id, url, ConnectionPurpose::Bulk, CHANGE_MEMBERS, encode_change(change))
            .await
        {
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
        let is_voter = |id| members.voter_ids().any(|voter| voter == id);
        if let Some(lost) = replaces.filter(|lost| !is_voter(*lost)) {
            return Err(format!("there is no node {lost:016x} in this cluster"));
        }

        let node = timeout(self.timing.request(), self.peers.identify(url))
            .await
            .map_err(|_| format!("{url} is not responding"))??;
        let has_moved = members.get_node(&node.id).is_some_and(|known| known.addr != url)
            && !mutant::is_enabled("ignores-new-addresses");
        match replaces {
            Some(lost) if is_voter(node.id) && lost != node.id => {
                return Err(format!(
                    "{url} is already a member of this cluster; remove the lost node with \
                     `kvstore cluster remove {lost:016x}`"
                ));
            }
            _ if is_voter(node.id) && !has_moved => {
                return Err(format!("{url} is already a member of this cluster"));
            }
            _ if node.is_member && !self.is_member(node.id) => {
                return Err(format!(
                    "{url} already contains cluster data; start it with an empty data directory"
                ));
            }
            _ => {}
        }
        if has_moved {
            self.commit_change(ChangeMembers::SetNodes([(node.id, BasicNode::new(url))].into()))
                .await?;
        }
        if is_voter(node.id) {
            return Ok(());
        }
        if let Some((former, _)) = members
            .nodes()
            .find(|(id, known)| known.addr == url && is_voter(**id) && replaces != Some(**id))
        {
            return Err(format!(
                "node {former:016x} had this address and would remain a member that never \
                 responds; run `kvstore cluster replace {former:016x} {url}`"
            ));
        }
        self.check_majorities(&[], None).await?;
        self.add_learner(node.id, url).await?;

        if replaces == Some(self.id) {
            return self
                .delegate_to_successor(&MembershipChange::Add { url: url.to_owned(), replaces })
                .await;
        }
        self.change_voters(&[node.id], replaces).await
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
        let next = timeout(self.timing.request(), async {
            leader
                .wait_for(|leader| matches!(leader, KnownLeader::Remote { .. }))
                .await
                .map(|next| next.clone())
        });
        let Ok(Ok(KnownLeader::Remote { id, url, .. })) = next.await else {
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
        // A learner that restarted with an empty directory has a new id, so its former id will
        // never respond again.
        let (members, voters) = (self.membership(), self.voters());
        for (former, _) in members
            .nodes()
            .filter(|(former, node)| node.addr == url && **former != id && !voters.contains(former))
        {
            self.commit_change(ChangeMembers::RemoveNodes([*former].into())).await?;
        }
        if !self.is_member(id) {
            self.commit_change(ChangeMembers::AddNodes([(id, BasicNode::new(url))].into())).await?;
        }
        let deadline = Instant::now() + CATCH_UP_MAX;
        loop {
            let (started, end) =
                (Instant::now(), self.raft.metrics().borrow_watched().last_log_index);
            // Also stop waiting if this node is no longer the leader or the learner has been
            // removed. The next step then fails.
            let is_caught_up = |metrics: &RaftMetrics<Types>| {
                let Some(matched) = &metrics.replication else { return true };
                !self.is_member(id)
                    || matched
                        .get(&id)
                        .is_some_and(|matched| matched.map(|matched| matched.index) >= end)
            };
            while self
                .raft
                .wait(Some(POLL_INTERVAL))
                .metrics(is_caught_up, "the learner has caught up")
                .await
                .is_err()
            {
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
            if started.elapsed() <= self.timing.request() / 2 {
                return Ok(());
            }
        }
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
        self.commit_change(ChangeMembers::Batch(vec![
            add,
            ChangeMembers::RemoveVoters(removed.into_iter().collect()),
        ]))
        .await
    }

    /// Rejects a change unless both a majority of the current voters and a majority of the
    /// resulting voters respond.
    async fn check_majorities(&self, added: &[u64], removed: Option<u64>) -> Result<(), String> {
        let (members, replies) = (self.membership(), self.poll_all().await);
        let current = members.membership().get_joint_config();
        let next = current
            .last()
            .into_iter()
            .flatten()
            .chain(added)
            .copied()
            .filter(|id| Some(*id) != removed)
            .collect();
        // A node with corrupt data counts toward the majority of the current voters, but not toward
        // the majority of the resulting voters. Such a node still acknowledges entries for a while,
        // which may be long enough to commit this change.
        let resulting = (current.last() != Some(&next)).then_some((&next, None));
        let sets =
            current.iter().map(|voters| (voters, Some(StoreState::Corrupt))).chain(resulting);
        for (voters, tolerated) in sets {
            let is_writable = |node: &NodeStatus| {
                node.eligibility < LeaderEligibility::CannotWrite || Some(node.state) == tolerated
            };
            let can_write = |id: u64| {
                id == self.id
                    || replies.iter().any(|reply| reply.node.id == id && is_writable(&reply.node))
            };
            let name = |id: &u64| {
                format!("{id:016x} ({})", members.get_node(id).map_or("unknown", |node| &node.addr))
            };
            let unavailable: Vec<_> =
                voters.iter().filter(|id| !can_write(**id)).map(name).collect();
            if unavailable.len() * 2 >= voters.len() {
                return Err(format!(
                    "the change needs {} of {} nodes, but these are not responding or cannot \
                     write: {}. Bring them back, or replace or remove them first",
                    voters.len() / 2 + 1,
                    voters.len(),
                    unavailable.join(", ")
                ));
            }
        }
        Ok(())
    }

    /// Completes the second step of a change whose leader or caller disappeared after the first
    /// step.
    pub(crate) async fn finish_change(&self) {
        let Ok(_guard) = self.changing_voters.try_lock() else { return };
        if self.local_writer().is_some()
            && self.membership().membership().get_joint_config().len() > 1
        {
            let finished = timeout(
                POLL_TIMEOUT,
                self.raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), false),
            )
            .await;
            // On failure, the next call tries again.
            if let Ok(Ok(_)) = finished {
                tracing::info!("completed an interrupted membership change");
            }
        }
    }

    /// Proposes a membership change and waits until it is committed. Retries while the previous
    /// change is still uncommitted.
    async fn commit_change(&self, change: ChangeMembers<u64, BasicNode>) -> Result<(), String> {
        let leadership_lost = "the leader changed or lost its majority during the operation; see \
            `kvstore cluster status` and try again";
        let committed = async {
            loop {
                match self.raft.change_membership(change.clone(), false).await {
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
