//! What a node knows of the others: when each last answered, and how far it is. Health tells it, and never waits for another node.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kvstore_storage::{ClusterStatus, MemberRole, MemberStatus};
use kvstore_types::{Timestamp, limits::CLOCK_DOUBT_SECONDS};
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::timeout;

use super::{
    introduction::{Contact, Exclusion, Introduction},
    member::Member,
    replica::Replica,
};

const ANSWER_MAX: Duration = Duration::from_millis(900);

const fn is_doubtful(ahead: i64) -> bool {
    ahead.unsigned_abs() > CLOCK_DOUBT_SECONDS * 1_000_000
}

impl<E: Replica> Member<E> {
    /// Asks all other nodes how far they are.
    pub(super) async fn ask_around(&self) {
        let nodes: Vec<_> = {
            let metrics = self.raft.server_metrics();
            let now = metrics.borrow_watched();
            now.membership_config.nodes().map(|(id, node)| (*id, node.addr.clone())).filter(|(id, _)| *id != self.id).collect()
        };
        let all = nodes.len();
        let answers = join_all(nodes.into_iter().map(async |(id, url)| {
            let (polled, ()) = tokio::join!(timeout(ANSWER_MAX, self.peers.poll(id, &url)), self.peers.locate(id, &url, &self.nodes));
            let who = polled.ok()?.ok()?;
            self.contacts.last.lock().insert(id, Contact { at: Instant::now(), applied: who.applied });
            if who.dial_errors.iter().any(|(undialled, _)| *undialled == self.id) {
                self.peers.offer_links(id, &url).await;
            }
            // Another cluster has a time of its own.
            if let Some(time) = who.time.filter(|_| who.cluster == self.log.feed.end().store) {
                self.follow_time(time);
            }
            Some((url, who))
        }))
        .await;
        self.note_exclusion(all, &answers.into_iter().flatten().collect::<Vec<_>>());
    }

    /// Finds out whether the cluster goes on without this node: it was removed, or the others began a new cluster.
    fn note_exclusion(&self, all: usize, answers: &[(String, Introduction)]) {
        let own = self.log.feed.end().store;
        let foreign = answers.iter().find(|(_, who)| own != 0 && who.cluster != 0 && who.cluster != own);
        let excluding = answers.iter().filter(|(_, who)| !who.members.is_empty() && !who.members.contains(&self.id)).count();
        let exclusion = match foreign {
            Some((url, _)) => Some(Exclusion::AnotherCluster(url.clone())),
            None => (excluding > all / 2).then_some(Exclusion::Removed),
        };
        let mut known = self.contacts.exclusion.lock();
        if let Some(reason) = exclusion.as_ref().filter(|_| *known != exclusion) {
            tracing::error!(%reason, "this node is not in one cluster with the others");
        }
        *known = exclusion;
    }

    /// Whether it is in no cluster: not yet, or not any more.
    pub(super) fn is_outside(&self) -> bool {
        self.is_removed() || self.awaited().is_some()
    }

    /// What keeps the first formation of the cluster.
    fn awaited(&self) -> Option<String> {
        // Its number comes with the first entry.
        self.contacts.awaited.lock().clone().filter(|_| self.log.feed.end().store == 0)
    }

    pub(super) fn is_removed(&self) -> bool {
        *self.contacts.exclusion.lock() == Some(Exclusion::Removed)
    }

    /// What an operator has to mend, though this node may serve.
    pub(super) fn problem(&self) -> Option<String> {
        if let Some(awaited) = self.awaited() {
            return Some(format!("waiting for the other nodes, to make a cluster with them: {awaited}"));
        }
        let exclusion = self.contacts.exclusion.lock().as_ref().map(Exclusion::to_string);
        exclusion.or_else(|| self.clock_problem())
    }

    /// Counts on from the leader's time, so that nothing expires early or late where this node leads next.
    fn follow_time(&self, time: Timestamp) {
        if self.writer.borrow().is_some() {
            return;
        }
        self.clock.correct(time.as_micros() - self.clock.now().as_micros());
        let ahead = self.clock.wall().as_micros() - time.as_micros();
        metrics::gauge!("kvstore_clock_ahead_seconds").set(-ahead as f64 / 1e6);
        let before = self.contacts.clock_ahead.lock().replace(ahead);
        if is_doubtful(ahead) && !before.is_some_and(is_doubtful) {
            tracing::error!(ahead_seconds = ahead / 1_000_000, "the clock of this machine differs from that of the cluster's leader");
        }
    }

    /// What is wrong with this machine's clock, if anything is.
    fn clock_problem(&self) -> Option<String> {
        let ahead = (*self.contacts.clock_ahead.lock()).filter(|ahead| is_doubtful(*ahead))?;
        Some(format!("the clock of this machine differs by {} seconds from that of the cluster's leader", ahead.abs() / 1_000_000))
    }

    /// The cluster as this node knows it.
    pub(super) fn cluster_status(&self) -> ClusterStatus {
        let metrics = self.raft.server_metrics();
        let now = metrics.borrow_watched();
        let contacts = self.contacts.last.lock();
        let own = self.engine.applied().number;
        let furthest = contacts.values().map(|contact| contact.applied).chain([own]).max().unwrap_or(own);
        let voters: Vec<u64> = now.membership_config.voter_ids().collect();
        let mut nodes: Vec<_> = now
            .membership_config
            .nodes()
            .map(|(id, node)| {
                let contact = if *id == self.id { Some(Contact { at: Instant::now(), applied: own }) } else { contacts.get(id).copied() };
                let role = match now.current_leader {
                    Some(leader) if leader == *id => MemberRole::Leader,
                    _ if voters.contains(id) => MemberRole::Follower,
                    _ => MemberRole::Learner,
                };
                let lag = contact.map(|contact| furthest - contact.applied);
                MemberStatus { id: *id, url: node.addr.clone(), role, lag, last_contact: contact.map(|contact| contact.at.elapsed()) }
            })
            .collect();
        nodes.sort_by_key(|node| node.id != self.id);
        ClusterStatus { term: now.vote.leader_id.term, nodes }
    }
}
