//! Failure detection: each node polls the other members, and keeps links to them open. `contacts.rs` keeps the answers.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::timeout;

use super::{
    contacts::ANSWER_MAX,
    introduction::{Fitness, Introduction},
    member::Member,
    raft_types::StoredMembership,
    replica::Replica,
};

impl<E: Replica> Member<E> {
    /// The membership that is in effect here.
    pub(super) fn membership(&self) -> Arc<StoredMembership> {
        Arc::clone(&self.raft.server_metrics().borrow_watched().membership_config)
    }

    /// The id and URL of each other member.
    pub(super) fn others(&self) -> Vec<(u64, String)> {
        self.membership().nodes().filter(|(id, _)| **id != self.id).map(|(id, node)| (*id, node.addr.clone())).collect()
    }

    /// Polls all other members now, and gives the answers that come in time.
    pub(super) async fn poll_all(&self, within: Duration) -> Vec<Arc<Introduction>> {
        let answers = join_all(self.others().into_iter().map(async |(id, url)| {
            let polled = timeout(within, self.peers.poll(id, &url, self.log_ends.of(id))).await;
            let introduction = Arc::new(polled.ok()?.ok()?);
            self.contacts.note(Arc::clone(&introduction));
            self.follow_time(&introduction);
            Some(introduction)
        }));
        answers.await.into_iter().flatten().collect()
    }

    /// One round of the regular polls.
    pub(super) async fn poll_round(&self) -> Vec<Arc<Introduction>> {
        let answers = self.poll_all(ANSWER_MAX).await;
        let own = self.log.feed.end().store;
        let members = answers.iter().filter(|answer| (answer.cluster == own || own == 0) && answer.fitness() < Fitness::Excluded);
        let furthest = members.map(|answer| answer.applied).fold(self.engine.applied().number, u64::max);
        self.contacts.end_round(answers.clone(), furthest);
        answers
    }

    /// The URL of each other member, with its answer or else that of another node at its URL.
    pub(super) async fn occupants(&self, answers: &[Arc<Introduction>]) -> Vec<(String, Option<Arc<Introduction>>)> {
        let occupants = self.others().into_iter().map(async |(id, url)| {
            let occupant = match answers.iter().find(|answer| answer.id == id) {
                Some(answer) => Some(Arc::clone(answer)),
                None => timeout(ANSWER_MAX, self.peers.stranger(id, &url)).await.ok().flatten().map(Arc::new),
            };
            (url, occupant)
        });
        join_all(occupants).await
    }

    /// Checks that each member can be dialled, and opens links to those that can't dial this node.
    pub(super) async fn keep_links(&self) {
        join_all(self.others().into_iter().map(async |(id, url)| {
            let listed: Vec<_> = self.nodes.iter().filter(|listed| **listed != url).cloned().collect();
            self.peers.locate(id, &url, &listed).await;
            if self.contacts.last(id).is_some_and(|last| last.introduction.peer(self.id).is_some_and(|own| own.dial_error.is_some())) {
                self.peers.offer_links(id, &url).await;
            }
        }))
        .await;
    }
}
