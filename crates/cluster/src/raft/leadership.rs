//! Tracks the current leader, and runs the writer while this node is the leader.
//!
//! A new leader first commits a blank entry. Once that entry is applied locally, so are all older
//! entries, and the next commit group is evaluated against the latest state. Without this step,
//! updates could be lost.

use std::{sync::Arc, time::Duration};

use kvstore_embedded::replication::{EngineWriter, Replica, StoreClock, mutant};
use openraft::{ServerState, async_runtime::WatchReceiver as _};

use super::{leader::KnownLeader, timing::RETRY_PAUSE};
use crate::member::LocalMember;

impl<E: Replica> LocalMember<E> {
    /// Tracks the current leader until the node shuts down.
    pub(crate) async fn track_leader(self: Arc<Self>) {
        let (mut metrics, mut voted) = (self.raft.server_metrics(), self.log.raft_log.watch_vote());
        let mut last_term = 0;

        loop {
            let voted_term = self.log.raft_log.term();
            if std::mem::replace(&mut last_term, voted_term) < voted_term {
                *self.term_started.lock() = tokio::time::Instant::now();
            }
            let current = metrics.borrow_watched().clone();
            let term = current.vote.leader_id.term;
            // Raft's metrics do not change while it waits for a stalled disk to store a vote. The
            // log reports the new term even before the vote is synced, so a higher term there means
            // that the leader in the metrics is out of date.
            let leader = match current.current_leader.filter(|_| self.log.raft_log.term() <= term) {
                Some(id) if id == self.id => {
                    (current.state == ServerState::Leader).then_some(KnownLeader::Local(term))
                }
                Some(id) => current
                    .membership_config
                    .get_node(&id)
                    .map(|node| KnownLeader::Remote { id, url: node.addr.clone(), term }),
                None => None,
            };
            let leader = leader.unwrap_or(KnownLeader::None);
            if *self.leader.borrow() != leader {
                let node = current
                    .current_leader
                    .filter(|_| leader != KnownLeader::None)
                    .and_then(|id| current.membership_config.get_node(&id));
                tracing::info!(
                    leader = node.map_or("none", |node| &node.addr),
                    term,
                    "the cluster leader changed"
                );
                metrics::counter!("kvstore_cluster_leader_changes_total")
                    .increment((leader != KnownLeader::None).into());
                self.leader.send_replace(leader);
            }

            tokio::select! {
                changed = metrics.changed() => if changed.is_err() { return },
                _ = voted.changed() => {}
            }
        }
    }

    /// Starts a writer each time this node becomes the leader, and stops it when the leadership
    /// ends.
    pub(crate) async fn run_writer_while_leader(self: Arc<Self>, reclaim_every: Option<Duration>) {
        let mut leader = self.leader.subscribe();
        loop {
            let term = tokio::select! {
                biased;
                () = self.stopping.cancelled() => return,
                became_leader = leader.wait_for(|leader| matches!(leader, KnownLeader::Local(_))) => match became_leader.as_deref() {
                    Ok(KnownLeader::Local(term)) => *term,
                    _ => return,
                },
            };
            if self.clock.now().is_none() {
                self.poll_round().await;
            }
            let is_caught_up = async {
                self.raft.write_blank().await.is_ok_and(|blank| blank.log_id.leader_id.term == term)
            };
            let may_lead = self.unavailable_reason().is_none() && self.clock.now().is_some();
            if !may_lead || !(mutant::is_enabled("leads-before-it-caught-up") || is_caught_up.await)
            {
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
            self.log.set_leader_term(term);
            self.correct_clock();
            let (engine, time) = (
                Arc::clone(&self.engine),
                StoreClock::new(Arc::clone(&self.clock.local_clock), self.engine.position().stamp),
            );
            let started = tokio::task::spawn_blocking(move || {
                EngineWriter::start(&engine, time, None, reclaim_every)
            })
            .await;
            // A leader without a writer would block the cluster, so the node exits and another one
            // takes over.
            let Ok(Ok(writer)) = started else {
                return self.state.fail("failed to start the writer threads".into());
            };
            let writer = Arc::new(writer);
            let serve = async {
                self.enable_collections_before_serving(&writer).await;
                self.writer.send_replace(Some(Arc::clone(&writer)));
                self.enable_collections_after_upgrade(&writer).await;
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = serve => {}
                _ = leader.wait_for(|leader| *leader != KnownLeader::Local(term)) => {}
                _ = writer.committer.failed() => {}
                _ = self.exclusion.wait_for_rejection() => {}
                () = self.stopping.cancelled() => {}
            }

            self.writer.send_replace(None);
            // This waits for the outcome of the writer's last proposal, so the next writer never
            // overlaps with it.
            stop_writer(writer).await;
        }
    }
}

/// Waits until no request is using the writer, and then joins its threads on a blocking thread.
async fn stop_writer<E: Replica>(mut writer: Arc<EngineWriter<E>>) {
    writer.committer.close();

    loop {
        match Arc::try_unwrap(writer) {
            Ok(last) => return drop(tokio::task::spawn_blocking(move || drop(last)).await),
            Err(shared) => writer = shared,
        }
        tokio::time::sleep(RETRY_PAUSE / 10).await;
    }
}
