//! Runs the [writer](crate::role::leadership) while this node is the leader.
//!
//! A new leader first commits a blank entry. Once that entry is applied locally, so are all older
//! entries, and the next commit group is evaluated against the latest state. Without this step,
//! updates could be lost.

use std::{sync::Arc, time::Duration};

use kvstore_embedded::replication::{EngineWriter, Replica, StoreClock, deliberate_bug};
use tokio::sync::watch;

use crate::{
    clock::ClusterClock,
    health::poller::Poller,
    raft::{
        quorum_log::QuorumLog,
        state_machine::{Raft, StateMachine},
        timing::RETRY_PAUSE,
    },
    resources::Resources,
    role::{
        leadership::{KnownLeader, Leadership},
        lifecycle::Lifecycle,
    },
};

/// A node of version 0.1.0 or 0.2.0 refuses collections and field TTLs until it has applied this
/// metadata, so a rolling upgrade needs it in the log.
const FEATURE_METADATA: &[(&str, &[u8])] = &[("collections", &[1]), ("field-ttls", &[1])];

/// The background task that starts and stops the writer.
pub(crate) struct WriterTask<E: Replica> {
    engine: Arc<E>,
    raft: Raft,
    log: Arc<QuorumLog>,
    state: StateMachine,
    clock: Arc<ClusterClock>,
    lifecycle: Arc<Lifecycle>,
    leadership: Arc<Leadership<E>>,
    poller: Arc<Poller<E>>,
}

impl<E: Replica> WriterTask<E> {
    pub(crate) fn new(
        resources: &Resources<E>,
        lifecycle: &Arc<Lifecycle>,
        leadership: &Arc<Leadership<E>>,
        poller: &Arc<Poller<E>>,
    ) -> Self {
        Self {
            engine: Arc::clone(&resources.engine),
            raft: resources.raft.clone(),
            log: Arc::clone(&resources.log),
            state: resources.state.clone(),
            clock: Arc::clone(&resources.clock),
            lifecycle: Arc::clone(lifecycle),
            leadership: Arc::clone(leadership),
            poller: Arc::clone(poller),
        }
    }

    /// Starts a writer each time this node becomes the leader, and stops it when the leadership
    /// ends.
    pub(crate) async fn run(&self, reclaim_every: Option<Duration>) {
        let mut leader = self.leadership.watch_leader();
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

            self.leadership.set_writer(None);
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
            _ = self.lifecycle.exclusion().wait_for_rejection() => {}
            () = self.lifecycle.wait_for_stop() => {}
        }
    }

    /// Waits until this node is the leader, and returns its term. Returns `None` at shutdown.
    async fn wait_for_leadership(&self, leader: &mut watch::Receiver<KnownLeader>) -> Option<u64> {
        tokio::select! {
            biased;
            () = self.lifecycle.wait_for_stop() => None,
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
            self.poller.poll_round().await;
        }
        if self.lifecycle.unavailable_reason().is_some() || self.clock.now().is_none() {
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
        self.poller.correct_clock();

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

    /// Makes `writer` available to requests. This never completes.
    async fn serve_with(&self, writer: &Arc<EngineWriter<E>>) {
        let is_stored = |name| matches!(self.engine.meta(name), Ok(Some(_)));
        if !FEATURE_METADATA.iter().all(|(name, _)| is_stored(name)) {
            // If this commit fails, the next leader repeats it.
            self.leadership.commit_current_time(writer, FEATURE_METADATA).await;
        }

        self.leadership.set_writer(Some(Arc::clone(writer)));
        std::future::pending::<()>().await;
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
