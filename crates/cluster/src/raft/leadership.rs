//! Tracks the current leader, and runs the writer while this node is the leader. The *writer* is
//! the part of the engine that orders writes, evaluates them in commit groups and proposes each
//! group to Raft. Every term of leadership gets a new writer.
//!
//! A new leader first commits a blank entry. Once that entry is applied locally, so are all older
//! entries, and the next commit group is evaluated against the latest state. Without this step,
//! updates could be lost.

use std::{sync::Arc, time::Duration};

use kvstore_embedded::replication::{EngineWriter, Replica, StoreClock, deliberate_bug};
use openraft::{ServerState, async_runtime::WatchReceiver as _, metrics::RaftServerMetrics};
use tokio::sync::watch;

use super::{leader::KnownLeader, timing::RETRY_PAUSE};
use crate::{member::LocalMember, raft_types::Types};

impl<E: Replica> LocalMember<E> {
    /// Tracks the current leader until the node shuts down.
    pub(crate) async fn track_leader(self: Arc<Self>) {
        let mut metrics = self.raft.server_metrics();
        let mut voted = self.log.raft_log.watch_vote();
        let mut last_term = 0;

        loop {
            self.record_term_start(&mut last_term);
            let current = metrics.borrow_watched().clone();
            self.publish_leader(&current);

            tokio::select! {
                changed = metrics.changed() => if changed.is_err() { return },
                _ = voted.changed() => {}
            }
        }
    }

    /// Records the time if this node's vote has moved beyond `last_term`, and updates `last_term`.
    fn record_term_start(&self, last_term: &mut u64) {
        let voted_term = self.log.raft_log.term();
        if voted_term > *last_term {
            *self.term_started.lock() = tokio::time::Instant::now();
        }
        *last_term = voted_term;
    }

    /// Notifies the subscribers of `self.leader` if the leader has changed.
    fn publish_leader(&self, current: &RaftServerMetrics<Types>) {
        let leader = self.leader_from(current);
        if *self.leader.borrow() != leader {
            report_leader_change(&leader, current);
            self.leader.send_replace(leader);
        }
    }

    /// Derives the current leader from Raft's metrics.
    fn leader_from(&self, current: &RaftServerMetrics<Types>) -> KnownLeader {
        let Some(id) = current.current_leader else { return KnownLeader::None };

        // Raft's metrics do not change while it waits for a stalled disk to store a vote. The log
        // reports the new term even before the vote is synced, so a higher term there means that
        // the leader in the metrics is out of date.
        let term = current.vote.leader_id.term;
        if self.log.raft_log.term() > term {
            return KnownLeader::None;
        }

        if id == self.id {
            let is_leading = current.state == ServerState::Leader;
            return if is_leading { KnownLeader::Local(term) } else { KnownLeader::None };
        }
        match current.membership_config.get_node(&id) {
            Some(node) => KnownLeader::Remote { id, url: node.addr.clone(), term },
            None => KnownLeader::None,
        }
    }

    /// Starts a writer each time this node becomes the leader, and stops it when the leadership
    /// ends.
    pub(crate) async fn run_writer_while_leader(self: Arc<Self>, reclaim_every: Option<Duration>) {
        let mut leader = self.leader.subscribe();
        while let Some(term) = self.wait_for_leadership(&mut leader).await {
            let is_prepared = self.prepare_to_lead(term).await;
            if !is_prepared {
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }

            // A leader without a writer would block the cluster, so the node exits and another one
            // takes over.
            let Some(writer) = self.start_writer(term, reclaim_every).await else {
                return self.state.fail("failed to start the writer threads".into());
            };

            self.serve_term(term, &writer, &mut leader).await;

            self.writer.send_replace(None);
            // This waits for the outcome of the writer's last proposal, so the next writer never
            // overlaps with it.
            stop_writer(writer).await;
        }
    }

    /// Serves with `writer` until the leadership of `term` ends or this node can no longer write.
    async fn serve_term(
        &self,
        term: u64,
        writer: &Arc<EngineWriter<E>>,
        leader: &mut watch::Receiver<KnownLeader>,
    ) {
        tokio::select! {
            () = self.serve_with(writer) => {}
            _ = leader.wait_for(|leader| *leader != KnownLeader::Local(term)) => {}
            _ = writer.committer.failed() => {}
            _ = self.exclusion.wait_for_rejection() => {}
            () = self.stopping.cancelled() => {}
        }
    }

    /// Waits until this node is the leader, and returns its term. Returns `None` at shutdown.
    async fn wait_for_leadership(&self, leader: &mut watch::Receiver<KnownLeader>) -> Option<u64> {
        tokio::select! {
            biased;
            () = self.stopping.cancelled() => None,
            current = leader.wait_for(|leader| matches!(leader, KnownLeader::Local(_))) => {
                match current.as_deref() {
                    Ok(KnownLeader::Local(term)) => Some(*term),
                    _ => None,
                }
            }
        }
    }

    /// Obtains the cluster time and commits the blank entry of `term`. Returns whether this node
    /// may start a writer.
    async fn prepare_to_lead(&self, term: u64) -> bool {
        // The cluster time is derived from polls of the other members.
        if self.clock.now().is_none() {
            self.poll_round().await;
        }
        if self.unavailable_reason().is_some() || self.clock.now().is_none() {
            return false;
        }

        if deliberate_bug::is_enabled("leads-before-it-caught-up") {
            return true;
        }
        self.raft.write_blank().await.is_ok_and(|blank| blank.log_id.leader_id.term == term)
    }

    /// Starts the writer of `term`. Returns `None` if its threads cannot be started.
    async fn start_writer(
        &self,
        term: u64,
        reclaim_every: Option<Duration>,
    ) -> Option<Arc<EngineWriter<E>>> {
        self.log.set_leader_term(term);
        self.correct_clock();

        let engine = Arc::clone(&self.engine);
        let time =
            StoreClock::new(Arc::clone(&self.clock.local_clock), self.engine.position().stamp);
        let started = tokio::task::spawn_blocking(move || {
            // The polls already correct the cluster clock, so the writer must not correct it too.
            let clock_discipline = None;
            EngineWriter::start(&engine, time, clock_discipline, reclaim_every)
        });
        let Ok(Ok(writer)) = started.await else { return None };
        Some(Arc::new(writer))
    }

    /// Makes `writer` available to requests, and enables features such as field TTLs once all
    /// members support them. This never completes.
    async fn serve_with(&self, writer: &Arc<EngineWriter<E>>) {
        self.enable_features_before_serving(writer).await;
        self.writer.send_replace(Some(Arc::clone(writer)));
        self.enable_features_after_upgrade(writer).await;
        std::future::pending::<()>().await;
    }
}

/// Logs and counts a change of the leader.
fn report_leader_change(leader: &KnownLeader, current: &RaftServerMetrics<Types>) {
    let has_leader = *leader != KnownLeader::None;
    let node = match current.current_leader {
        Some(id) if has_leader => current.membership_config.get_node(&id),
        _ => None,
    };

    tracing::info!(
        leader = node.map_or("none", |node| &node.addr),
        term = current.vote.leader_id.term,
        "the cluster leader changed"
    );
    if has_leader {
        metrics::counter!("kvstore_cluster_leader_changes_total").increment(1);
    }
}

/// Waits until no request is using the writer, and then joins its threads on a blocking thread.
async fn stop_writer<E: Replica>(mut writer: Arc<EngineWriter<E>>) {
    writer.committer.close();

    loop {
        match Arc::try_unwrap(writer) {
            Ok(last) => {
                let _ = tokio::task::spawn_blocking(move || drop(last)).await;
                return;
            }
            Err(shared) => writer = shared,
        }
        tokio::time::sleep(RETRY_PAUSE / 10).await;
    }
}
