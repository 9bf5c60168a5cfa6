//! Who is a part of the cluster: nodes are taken in, replaced and let go, by the leader and one change at a time.
//!
//! A new node is given the data first, and has a voice once it has caught up. In place of a lost node it comes in by the same change by which that
//! one goes, so the cluster never has a voice more than it needs. A change has two steps (joint consensus), and between them needs a majority of
//! the old and of the new voters: so it begins only where both answer, and any leader takes a second step that is missing.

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
    health::node_status::{Eligibility, NodeStatus},
    member::Member,
    raft::{
        codec::{encoded, text},
        leader::Leader,
        raft_types::Types,
        timing::{POLL_INTERVAL, POLL_TIMEOUT, RETRY_PAUSE},
    },
    transport::{messages::CHANGE_MEMBERS, peer_connection::CallError, peers::ConnectionPurpose},
};

/// How long a new node may take to be given the data.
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
            url: text(body.take_bytes()?)?.to_owned(),
        }),
        (1, id) => Ok(MembershipChange::Remove { id }),
        (2, id) => Ok(MembershipChange::TransferLeadership { id }),
        _ => Err(DecodeError::OutOfRange),
    }
}

impl<E: Replica> Member<E> {
    /// Has the leader change who is a part of the cluster, wherever it is.
    pub(crate) async fn change_members(&self, change: &MembershipChange) -> Result<(), StoreError> {
        let deadline = Instant::now() + self.timing.request();
        loop {
            let leader = self.leader.borrow().clone();
            let result = match leader {
                Leader::Local(_) => Some(self.change_members_as_leader(change).await),
                Leader::Remote { id, url, .. } => self.forward_change(id, &url, change).await,
                Leader::None => None,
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

    /// Sends a change to the leader. `None` where that did not get it.
    async fn forward_change(
        &self,
        id: u64,
        url: &str,
        change: &MembershipChange,
    ) -> Option<Result<(), String>> {
        match self
            .peers
            .call(id, url, ConnectionPurpose::Snapshots, CHANGE_MEMBERS, encode_change(change))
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

    /// The same at the leader. The error says why not, for the operator.
    pub(crate) async fn change_members_as_leader(
        &self,
        change: &MembershipChange,
    ) -> Result<(), String> {
        // The library would change members before an entry of this leader is committed, which allows two majorities. The writer waits for one.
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
            .map_err(|_| format!("{url} does not answer"))??;
        let has_moved = members.get_node(&node.id).is_some_and(|known| known.addr != url)
            && !mutant::is("ignores-new-addresses");
        match replaces {
            Some(lost) if is_voter(node.id) && lost != node.id => {
                return Err(format!(
                    "{url} is a part of this cluster already; `kvstore cluster remove {lost:016x}` lets the lost node go"
                ));
            }
            _ if is_voter(node.id) && !has_moved => {
                return Err(format!("{url} is a part of this cluster already"));
            }
            _ if node.is_member && !self.is_member(node.id) => {
                return Err(format!(
                    "{url} has data of a cluster; give it an empty data directory"
                ));
            }
            _ => {}
        }
        if has_moved {
            self.change(ChangeMembers::SetNodes([(node.id, BasicNode::new(url))].into())).await?;
        }
        if is_voter(node.id) {
            return Ok(());
        }
        if let Some((former, _)) = members
            .nodes()
            .find(|(id, known)| known.addr == url && is_voter(**id) && replaces != Some(**id))
        {
            return Err(format!(
                "node {former:016x} had this address, and would stay a member that never answers; run `kvstore cluster replace {former:016x} {url}`"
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
            self.change(ChangeMembers::RemoveNodes([id].into())).await
        } else if voters.len() == 1 {
            Err("it is the last node".into())
        } else if id == self.id {
            self.check_majorities(&[], Some(id)).await?;
            self.delegate_to_successor(&MembershipChange::Remove { id }).await
        } else {
            self.change_voters(&[], Some(id)).await
        }
    }

    /// Hands the lead over, and has the next leader make a change by which this node goes.
    async fn delegate_to_successor(&self, change: &MembershipChange) -> Result<(), String> {
        self.transfer_leadership().await;
        let mut leader = self.leader.subscribe();
        let next = timeout(self.timing.request(), async {
            leader
                .wait_for(|leader| matches!(leader, Leader::Remote { .. }))
                .await
                .map(|next| next.clone())
        });
        let Ok(Ok(Leader::Remote { id, url, .. })) = next.await else {
            return Err("the node that is to go leads, and no other node took the lead; see `kvstore cluster status`".into());
        };
        self.forward_change(id, &url, change)
            .await
            .unwrap_or_else(|| Err("the next leader does not answer; try again".into()))
    }

    /// Takes a node in without a voice, and waits until it keeps up. Raft's own wait is over while 5,000 entries are missing, which may be all that
    /// there are.
    pub(crate) async fn add_learner(&self, id: u64, url: &str) -> Result<(), String> {
        // A learner that restarted with an empty directory has a new id, so its former id will never respond again.
        let (members, voters) = (self.membership(), self.voters());
        for (former, _) in members
            .nodes()
            .filter(|(former, node)| node.addr == url && **former != id && !voters.contains(former))
        {
            self.change(ChangeMembers::RemoveNodes([*former].into())).await?;
        }
        if !self.is_member(id) {
            self.change(ChangeMembers::AddNodes([(id, BasicNode::new(url))].into())).await?;
        }
        let deadline = Instant::now() + CATCH_UP_MAX;
        loop {
            let (started, end) =
                (Instant::now(), self.raft.metrics().borrow_watched().last_log_index);
            // Where this node leads no more, or the other one was let go meanwhile, the next step is refused.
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
                .metrics(is_caught_up, "a new node has the data")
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

    /// Changes the voters, but preserves concurrent changes, because a learner may have taken an hour to catch up.
    pub(crate) async fn change_voters(
        &self,
        added: &[u64],
        removed: Option<u64>,
    ) -> Result<(), String> {
        let _guard = self.changing_voters.lock().await;
        self.check_majorities(added, removed).await?;
        let add = ChangeMembers::AddVoterIds(added.iter().copied().collect());
        self.change(ChangeMembers::Batch(vec![
            add,
            ChangeMembers::RemoveVoters(removed.into_iter().collect()),
        ]))
        .await
    }

    /// Refuses a change unless a majority of the present voters responds, and a majority of the voters after the change.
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
        // A damaged node still acknowledges entries for a while, which may be enough to replace another one.
        let sets =
            current.iter().map(|voters| (voters, Some(StoreState::Corrupt))).chain([(&next, None)]);
        for (voters, tolerated) in sets {
            let is_writable = |node: &NodeStatus| {
                node.eligibility < Eligibility::CannotWrite || Some(node.state) == tolerated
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
                    "it needs {} of {} nodes, and these do not answer or can't write: {}. Bring them back, or replace or remove them first",
                    voters.len() / 2 + 1,
                    voters.len(),
                    unavailable.join(", ")
                ));
            }
        }
        Ok(())
    }

    /// Takes the second step of a change whose leader or caller went away after the first.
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
            // Else the next look tries again.
            if let Ok(Ok(_)) = finished {
                tracing::info!("an unfinished change of the cluster's members was finished");
            }
        }
    }

    /// Proposes a change of the membership, and waits for its commit. Where the change before is not committed yet, it is proposed again.
    async fn change(&self, change: ChangeMembers<u64, BasicNode>) -> Result<(), String> {
        let leadership_lost = "the leader changed or lost its majority meanwhile; see `kvstore cluster status`, and try again";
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
        let timed_out = "no majority confirmed it in time; it may still take effect once enough nodes are back. See `kvstore cluster status`";
        timeout(self.timing.request() * 3, committed)
            .await
            .unwrap_or_else(|_| Err(timed_out.to_owned()))
    }
}
