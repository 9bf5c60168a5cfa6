//! Who is a part of the cluster: nodes are taken in, replaced and let go, by the leader and one change at a time.
//!
//! A new node is given the data first, and has a voice once it has caught up. In place of a lost node it comes in by the same change by which that
//! one goes, so the cluster never has a voice more than it needs.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use kvstore_storage::{MembershipChange, StoreError};
use kvstore_types::{
    DecodeError,
    encoding::{Reader as _, Writer as _},
};
use openraft::{
    BasicNode, ChangeMembers, RaftMetrics,
    async_runtime::WatchReceiver as _,
    errors::{ClientWriteError, RaftError},
};
use tokio::time::Instant;

use super::{
    codec::text,
    leader::Leader,
    link::CallError,
    member::Member,
    messages::{CHANGE_MEMBERS, FAILED},
    peers::Purpose,
    raft_types::Types,
    replica::Replica,
};
use crate::limits::LEADER_WAIT_MS_MAX;

/// How long a new node may take to be given the data.
const CATCH_UP_MAX: Duration = Duration::from_secs(3_600);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

fn why_not(error: &RaftError<Types, ClientWriteError<Types>>) -> String {
    if error.forward_to_leader().is_some() { "a majority of the nodes must be there".to_owned() } else { error.to_string() }
}

pub(super) fn encode_change(change: &MembershipChange) -> Bytes {
    let mut out = Vec::new();
    match change {
        MembershipChange::Add { url, replaces } => {
            out.push(0);
            out.put_varint(replaces.unwrap_or(0));
            out.put_bytes(url.as_bytes());
        }
        MembershipChange::Remove { id } => {
            out.push(1);
            out.put_varint(*id);
        }
    }
    out.into()
}

pub(super) fn decode_change(mut body: &[u8]) -> Result<MembershipChange, DecodeError> {
    let body = &mut body;
    match body.take_u8()? {
        0 => {
            let replaces = Some(body.take_varint()?).filter(|id| *id > 0);
            Ok(MembershipChange::Add { replaces, url: text(body.take_bytes()?)?.to_owned() })
        }
        1 => Ok(MembershipChange::Remove { id: body.take_varint()? }),
        _ => Err(DecodeError::OutOfRange),
    }
}

impl<E: Replica> Member<E> {
    /// Has the leader change who is a part of the cluster, wherever it is.
    pub(crate) async fn change_members(&self, change: &MembershipChange) -> Result<(), StoreError> {
        let deadline = Instant::now() + Duration::from_millis(LEADER_WAIT_MS_MAX);
        loop {
            let leader = self.leader.borrow().clone();
            match leader {
                Leader::Here(_) if *change == (MembershipChange::Remove { id: self.id }) => self.hand_over().await,
                Leader::Here(_) => return self.change_members_here(change).await.map_err(StoreError::Members),
                Leader::There { id, url, .. } => {
                    match self.peers.call(id, &url, Purpose::Snapshots, CHANGE_MEMBERS, encode_change(change)).await {
                        Ok(answer) if answer.kind == FAILED => {
                            return Err(StoreError::Members(String::from_utf8_lossy(&answer.body).into_owned()));
                        }
                        Ok(_) => return Ok(()),
                        Err(CallError::NotSent(_)) => {}
                        Err(error @ CallError::Lost) => return Err(StoreError::Members(format!("{error}; look at the cluster's members"))),
                    }
                }
                Leader::None => {}
            }
            if Instant::now() >= deadline {
                return Err(self.leader.borrow().refusal());
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// The same at the leader. The error says why not, for the operator.
    pub(super) async fn change_members_here(&self, change: &MembershipChange) -> Result<(), String> {
        let voters: BTreeSet<u64> = {
            let metrics = self.raft.server_metrics();
            metrics.borrow_watched().membership_config.voter_ids().collect()
        };
        let change = match change {
            MembershipChange::Add { url, replaces } => {
                if let Some(lost) = replaces.filter(|lost| !voters.contains(lost)) {
                    return Err(format!("there is no node {lost:016x} in this cluster"));
                }
                let who = self.peers.identify(url).await?;
                if voters.contains(&who.id) {
                    return Err(format!("{url} is a part of this cluster already"));
                }
                if who.is_member && !self.knows(who.id) {
                    return Err(format!("{url} has data of a cluster; give it an empty data directory"));
                }
                self.teach(who.id, url).await?;
                let joins = ChangeMembers::AddVoterIds([who.id].into());
                let goes = replaces.map(|lost| ChangeMembers::RemoveVoters([lost].into()));
                ChangeMembers::Batch([joins].into_iter().chain(goes).collect())
            }
            MembershipChange::Remove { id } if voters.contains(id) => {
                if voters.len() == 1 {
                    return Err("it is the last node".into());
                }
                ChangeMembers::RemoveVoters([*id].into())
            }
            MembershipChange::Remove { id } if self.knows(*id) => ChangeMembers::RemoveNodes([*id].into()),
            MembershipChange::Remove { id } => return Err(format!("there is no node {id:016x} in this cluster")),
        };
        self.change_voters(change).await
    }

    /// Takes a node in without a voice, and waits until it has all that there was then. Raft's own wait is over while 5,000 entries are missing,
    /// which may be all that there are.
    pub(super) async fn teach(&self, id: u64, url: &str) -> Result<(), String> {
        let added = self.raft.add_learner(id, BasicNode::new(url), false).await.map_err(|error| why_not(&error))?.log_id;
        // Where this node leads no more, or the other one was let go meanwhile, the next step is refused.
        let has_learnt = |now: &RaftMetrics<Types>| {
            let Some(matched) = &now.replication else { return true };
            let is_gone = now.membership_config.log_id() > &Some(added) && now.membership_config.get_node(&id).is_none();
            is_gone || matched.get(&id).is_some_and(|matched| *matched >= Some(added))
        };
        let learnt = self.raft.wait(Some(CATCH_UP_MAX)).metrics(has_learnt, "a new node has the data").await;
        learnt.map(drop).map_err(|_| format!("{url} did not catch up in time"))
    }

    /// Changes who has a voice, and leaves alone what others changed meanwhile: a new node may have learnt for an hour.
    pub(super) async fn change_voters(&self, change: ChangeMembers<u64, BasicNode>) -> Result<(), String> {
        self.raft.change_membership(change, false).await.map(drop).map_err(|error| why_not(&error))
    }

    /// Whether a node is in the membership, with a voice or without.
    pub(super) fn knows(&self, id: u64) -> bool {
        self.raft.server_metrics().borrow_watched().membership_config.get_node(&id).is_some()
    }
}
