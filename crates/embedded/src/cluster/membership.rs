//! Who is a part of the cluster: nodes are taken in, replaced and let go, by the leader and one change at a time.
//!
//! A new node is given the data first, and has a voice once it has caught up. In place of a lost node it comes in by the same change by which that
//! one goes, so the cluster never has a voice more than it needs. A change has two steps (joint consensus), and between them needs a majority of
//! the old and of the new voters: so it begins only where both answer, and any leader takes a second step that is missing.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use kvstore_storage::{MembershipChange, Reason, StoreError};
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

use super::{
    codec::text,
    contacts::ANSWER_MAX,
    introduction::Fitness,
    leader::Leader,
    link::CallError,
    member::Member,
    messages::{self, CHANGE_MEMBERS, FAILED, LEAD},
    peers::Purpose,
    raft_types::Types,
    replica::Replica,
};
use crate::{limits::LEADER_WAIT_MS_MAX, mutant};

/// How long a new node may take to be given the data.
const CATCH_UP_MAX: Duration = Duration::from_secs(3_600);
/// A node gets a voice once it is no further behind.
const VOTER_LAG_MAX: Duration = Duration::from_secs(1);
/// How long the entries of a change may take to be committed.
const COMMIT_MAX: Duration = Duration::from_secs(10);
const LEADER_WAIT_MAX: Duration = Duration::from_millis(LEADER_WAIT_MS_MAX);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Proposes a change of the membership, and waits for its commit. Where the change before is not committed yet, it is proposed again.
async fn commit<T, F>(propose: impl Fn() -> F) -> Result<T, String>
where
    F: Future<Output = Result<T, RaftError<Types, ClientWriteError<Types>>>>,
{
    let committed = async {
        loop {
            match propose().await {
                Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_)))) => {
                    sleep(RETRY_PAUSE).await
                }
                Err(error) if error.forward_to_leader().is_some() => {
                    return Err("the leader changed or lost its majority meanwhile; see `kvstore cluster status`, and try again".to_owned());
                }
                done => return done.map_err(|error| error.to_string()),
            }
        }
    };
    let late = "no majority confirmed it in time; it may still take effect once enough nodes are back. See `kvstore cluster status`";
    timeout(COMMIT_MAX, committed).await.unwrap_or_else(|_| Err(late.to_owned()))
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
        MembershipChange::Lead { id } => {
            out.push(2);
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
        2 => Ok(MembershipChange::Lead { id: body.take_varint()? }),
        _ => Err(DecodeError::OutOfRange),
    }
}

impl<E: Replica> Member<E> {
    /// Has the leader change who is a part of the cluster, wherever it is.
    pub(crate) async fn change_members(&self, change: &MembershipChange) -> Result<(), StoreError> {
        let deadline = Instant::now() + LEADER_WAIT_MAX;
        loop {
            let leader = self.leader.borrow().clone();
            match leader {
                Leader::Here(_) => return self.change_members_here(change).await.map_err(StoreError::Members),
                Leader::There { id, url, .. } => {
                    if let Some(done) = self.forward_change(id, &url, change).await {
                        return done;
                    }
                }
                Leader::None => {}
            }
            if Instant::now() >= deadline {
                return Err(self.refusal());
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Sends a change to the leader. `None` where that did not get it.
    pub(super) async fn forward_change(&self, id: u64, url: &str, change: &MembershipChange) -> Option<Result<(), StoreError>> {
        let kind = if matches!(change, MembershipChange::Lead { .. }) { LEAD } else { CHANGE_MEMBERS };
        if self.contacts.last(id).is_some() && self.peers.version(id) < messages::version_of(kind) {
            return Some(Err(Reason::LeaderOutdated.into()));
        }
        match self.peers.call(id, url, Purpose::Snapshots, kind, encode_change(change)).await {
            Ok(answer) if answer.kind == FAILED => Some(Err(StoreError::Members(String::from_utf8_lossy(&answer.body).into_owned()))),
            Ok(_) => Some(Ok(())),
            Err(CallError::NotSent(_)) => None,
            Err(error @ CallError::Lost) => Some(Err(StoreError::Members(format!("{error}; see `kvstore cluster status`")))),
        }
    }

    /// The same at the leader. The error says why not, for the operator.
    pub(super) async fn change_members_here(&self, change: &MembershipChange) -> Result<(), String> {
        // The library would change members before an entry of this leader is committed, which allows two majorities. The writer waits for one.
        let mut writer = self.writer.subscribe();
        let has_writer = timeout(LEADER_WAIT_MAX, async { writer.wait_for(Option::is_some).await.is_ok() }).await;
        if has_writer != Ok(true) {
            return Err("the cluster has no leader with a majority; see `kvstore cluster status`".into());
        }
        match change {
            MembershipChange::Add { url, replaces } => self.add(url, *replaces).await,
            MembershipChange::Remove { id } => self.remove(*id).await,
            MembershipChange::Lead { id } => self.hand_over_to(*id).await,
        }
    }

    async fn add(&self, url: &str, replaces: Option<u64>) -> Result<(), String> {
        let members = self.membership();
        let is_voter = |id| members.voter_ids().any(|voter| voter == id);
        if let Some(lost) = replaces.filter(|lost| !is_voter(*lost)) {
            return Err(format!("there is no node {lost:016x} in this cluster"));
        }
        let node = timeout(LEADER_WAIT_MAX, self.peers.identify(url)).await.map_err(|_| format!("{url} does not answer"))??;
        let has_moved = members.get_node(&node.id).is_some_and(|known| known.addr != url) && !mutant::is("ignores-new-addresses");
        match replaces {
            Some(lost) if is_voter(node.id) && lost != node.id => {
                return Err(format!("{url} is a part of this cluster already; `kvstore cluster remove {lost:016x}` lets the lost node go"));
            }
            _ if is_voter(node.id) && !has_moved => return Err(format!("{url} is a part of this cluster already")),
            _ if node.is_member && !self.knows(node.id) => {
                return Err(format!("{url} has data of a cluster; give it an empty data directory"));
            }
            _ => {}
        }
        if has_moved {
            commit(|| self.raft.change_membership(ChangeMembers::SetNodes([(node.id, BasicNode::new(url))].into()), false)).await?;
        }
        if is_voter(node.id) {
            return Ok(());
        }
        if let Some((former, _)) = members.nodes().find(|(id, known)| known.addr == url && is_voter(**id) && replaces != Some(**id)) {
            return Err(format!(
                "node {former:016x} had this address, and would stay a member that never answers; run `kvstore cluster replace {former:016x} {url}`"
            ));
        }
        self.check_majorities(|_| {}).await?;
        self.teach(node.id, url).await?;
        if replaces == Some(self.id) {
            return self.leave_to_successor(&MembershipChange::Add { url: url.to_owned(), replaces }).await;
        }
        let goes = replaces.map(|lost| ChangeMembers::RemoveVoters([lost].into()));
        let change = ChangeMembers::Batch([ChangeMembers::AddVoterIds([node.id].into())].into_iter().chain(goes).collect());
        self.change_voters(change, |voters| {
            voters.retain(|id| Some(*id) != replaces);
            voters.insert(node.id);
        })
        .await
    }

    async fn remove(&self, id: u64) -> Result<(), String> {
        let voters: Vec<_> = self.membership().voter_ids().collect();
        let without = |voters: &mut BTreeSet<u64>| voters.retain(|voter| *voter != id);
        if !self.knows(id) {
            Err(format!("there is no node {id:016x} in this cluster"))
        } else if !voters.contains(&id) {
            self.change_voters(ChangeMembers::RemoveNodes([id].into()), without).await
        } else if voters.len() == 1 {
            Err("it is the last node".into())
        } else if id == self.id {
            self.check_majorities(without).await?;
            self.leave_to_successor(&MembershipChange::Remove { id }).await
        } else {
            self.change_voters(ChangeMembers::RemoveVoters([id].into()), without).await
        }
    }

    /// Hands the lead over, and has the next leader make a change by which this node goes.
    async fn leave_to_successor(&self, change: &MembershipChange) -> Result<(), String> {
        self.hand_over().await;
        let mut leader = self.leader.subscribe();
        let next = timeout(LEADER_WAIT_MAX, async {
            leader.wait_for(|leader| matches!(leader, Leader::There { .. })).await.map(|next| next.clone())
        });
        let Ok(Ok(Leader::There { id, url, .. })) = next.await else {
            return Err("the node that is to go leads, and no other node took the lead; see `kvstore cluster status`".into());
        };
        match self.forward_change(id, &url, change).await {
            Some(Ok(())) => Ok(()),
            Some(Err(StoreError::Members(reason))) => Err(reason),
            _ => Err("the next leader does not answer; try again".into()),
        }
    }

    /// Takes a node in without a voice, and waits until it keeps up. Raft's own wait is over while 5,000 entries are missing, which may be all that
    /// there are.
    pub(super) async fn teach(&self, id: u64, url: &str) -> Result<(), String> {
        if !self.knows(id) {
            commit(|| self.raft.add_learner(id, BasicNode::new(url), false)).await?;
        }
        let deadline = Instant::now() + CATCH_UP_MAX;
        loop {
            let (begun, end) = (Instant::now(), self.raft.metrics().borrow_watched().last_log_index);
            // Where this node leads no more, or the other one was let go meanwhile, the next step is refused.
            let has_learnt = |now: &RaftMetrics<Types>| {
                let Some(matched) = &now.replication else { return true };
                !self.knows(id) || matched.get(&id).is_some_and(|matched| matched.map(|matched| matched.index) >= end)
            };
            let waited = self.raft.wait(Some(deadline.saturating_duration_since(begun)));
            waited.metrics(has_learnt, "a new node has the data").await.map_err(|_| format!("{url} did not catch up in time"))?;
            if begun.elapsed() <= VOTER_LAG_MAX {
                return Ok(());
            }
        }
    }

    /// Changes the voters, and leaves alone what other changes did meanwhile: a new node may have learnt for an hour. `edit` does to a set of
    /// voters what `change` does.
    pub(super) async fn change_voters(
        &self,
        change: ChangeMembers<u64, BasicNode>,
        edit: impl FnOnce(&mut BTreeSet<u64>),
    ) -> Result<(), String> {
        let _turn = self.changing_voters.lock().await;
        self.check_majorities(edit).await?;
        commit(|| self.raft.change_membership(change.clone(), false)).await.map(drop)
    }

    /// Refuses a change unless a majority of the present voters answers, and one of those that `edit` makes of them.
    async fn check_majorities(&self, edit: impl FnOnce(&mut BTreeSet<u64>)) -> Result<(), String> {
        let (members, answers) = (self.membership(), self.poll_all(ANSWER_MAX).await);
        let present = members.membership().get_joint_config();
        let mut next = present.last().cloned().unwrap_or_default();
        edit(&mut next);
        // A damaged node still acknowledges entries for a while, which may be enough to replace another one.
        let sets = present.iter().map(|voters| (voters, Some(Fitness::Damaged))).chain([(&next, None)]);
        for (voters, tolerated) in sets {
            let is_able = |fitness| fitness < Fitness::FullDisk || Some(fitness) == tolerated;
            let can_write = |id: u64| id == self.id || answers.iter().any(|answer| answer.id == id && is_able(answer.fitness()));
            let name = |id: &u64| format!("{id:016x} ({})", members.get_node(id).map_or("unknown", |node| &node.addr));
            let absent: Vec<_> = voters.iter().filter(|id| !can_write(**id)).map(name).collect();
            if absent.len() * 2 >= voters.len() {
                return Err(format!(
                    "it needs {} of {} nodes, and these do not answer or can't write: {}. Bring them back, or replace or remove them first",
                    voters.len() / 2 + 1,
                    voters.len(),
                    absent.join(", ")
                ));
            }
        }
        Ok(())
    }

    /// Takes the second step of a change whose leader or caller went away after the first.
    pub(super) async fn finish_change(&self) {
        let Ok(_turn) = self.changing_voters.try_lock() else { return };
        if self.own_writer().is_some() && self.membership().membership().get_joint_config().len() > 1 {
            let finished = timeout(ANSWER_MAX, self.raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), false)).await;
            // Else the next look tries again.
            if let Ok(Ok(_)) = finished {
                tracing::info!("an unfinished change of the cluster's members was finished");
            }
        }
    }

    /// Whether a node is in the membership, with a voice or without.
    pub(super) fn knows(&self, id: u64) -> bool {
        self.raft.server_metrics().borrow_watched().membership_config.get_node(&id).is_some()
    }
}
