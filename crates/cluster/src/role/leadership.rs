//! Tracks which node is the leader, and holds the writer while this node leads.
//!
//! The *writer* is the part of the engine that orders writes, evaluates them in commit groups and
//! proposes each group to Raft. Every term of leadership gets a new writer, which
//! [`WriterTask`](crate::writes::writer_task::WriterTask) starts and stops.

use std::{sync::Arc, time::Duration};

use kvstore_embedded::replication::{EngineWriter, Replica};
use kvstore_storage::EngineError;
use openraft::{
    Instant as _, ReadPolicy, ServerState, async_runtime::WatchReceiver as _,
    metrics::RaftServerMetrics,
};
use parking_lot::Mutex;
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};

use super::lifecycle::Lifecycle;
use crate::{
    raft::{quorum_log::QuorumLog, state_machine::Raft, timing::RaftTiming},
    raft_types::Types,
    resources::Resources,
};

/// The leader, as far as this node knows. `Local` means that this node is the leader, and contains
/// its term.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KnownLeader {
    None,
    Local(u64),
    Remote { id: u64, url: String, term: u64 },
}

/// The current leader, and the operations that only a leader with a writer can perform.
pub(crate) struct Leadership<E: Replica> {
    leader: watch::Sender<KnownLeader>,
    /// The time at which this node learned of its current term.
    term_started: Mutex<Instant>,
    /// The writer, which exists only while this node is the leader.
    writer: watch::Sender<Option<Arc<EngineWriter<E>>>>,

    id: u64,
    engine: Arc<E>,
    raft: Raft,
    log: Arc<QuorumLog>,
    timing: RaftTiming,
    lifecycle: Arc<Lifecycle>,
}

impl<E: Replica> Leadership<E> {
    pub(crate) fn new(resources: &Resources<E>, lifecycle: &Arc<Lifecycle>) -> Self {
        Self {
            leader: watch::Sender::new(KnownLeader::None),
            term_started: Mutex::new(Instant::now()),
            writer: watch::Sender::new(None),
            id: resources.id,
            engine: Arc::clone(&resources.engine),
            raft: resources.raft.clone(),
            log: Arc::clone(&resources.log),
            timing: resources.timing,
            lifecycle: Arc::clone(lifecycle),
        }
    }

    /// Tracks the current leader until the node shuts down.
    pub(crate) async fn track_leader(&self) {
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
            *self.term_started.lock() = Instant::now();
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

    pub(crate) fn leader(&self) -> KnownLeader {
        self.leader.borrow().clone()
    }

    pub(crate) fn watch_leader(&self) -> watch::Receiver<KnownLeader> {
        self.leader.subscribe()
    }

    pub(crate) fn has_leader(&self) -> bool {
        *self.leader.borrow() != KnownLeader::None
    }

    pub(crate) fn has_remote_leader(&self) -> bool {
        matches!(*self.leader.borrow(), KnownLeader::Remote { .. })
    }

    pub(crate) fn is_leader(&self) -> bool {
        matches!(*self.leader.borrow(), KnownLeader::Local(_))
    }

    /// Returns the time since this node learned of its current term.
    pub(crate) fn term_age(&self) -> Duration {
        self.term_started.lock().elapsed()
    }

    /// Makes a writer available to requests, or withdraws it. Only the writer task calls this.
    pub(crate) fn set_writer(&self, writer: Option<Arc<EngineWriter<E>>>) {
        self.writer.send_replace(writer);
    }

    /// Returns the writer, even if this node may no longer serve with it.
    pub(crate) fn running_writer(&self) -> Option<Arc<EngineWriter<E>>> {
        self.writer.borrow().clone()
    }

    pub(crate) fn watch_writer(&self) -> watch::Receiver<Option<Arc<EngineWriter<E>>>> {
        self.writer.subscribe()
    }

    /// Returns this node's writer if this node is the leader and is allowed to serve.
    pub(crate) fn serving_writer(&self) -> Option<Arc<EngineWriter<E>>> {
        let writer = self.writer.borrow().clone()?;
        (self.is_leader() && self.lifecycle.exclusion().rejection_reason().is_none())
            .then_some(writer)
    }

    /// Returns whether this node is the leader and a quorum has replied to it recently.
    pub(crate) fn has_quorum_replied(&self) -> bool {
        let acknowledged = self.raft.metrics().borrow_watched().last_quorum_acked;
        acknowledged.is_some_and(|at| at.elapsed() < self.timing.request() / 2)
    }

    /// Confirms this node's leadership with a majority. Returns the node's writer and the number of
    /// committed entries.
    pub(crate) async fn confirm_leadership(&self) -> Option<(Arc<EngineWriter<E>>, u64)> {
        // Until the writer exists, entries from earlier leaders may not have been applied.
        let writer = self.serving_writer()?;
        let linearizer = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await.ok()?;
        Some((writer, linearizer.read_log_id().index() + 1))
    }

    /// Commits an entry that carries the current time and stores `meta`, without advancing the
    /// revision. Returns the number of applied entries, or `None` if the commit failed.
    pub(crate) async fn commit_current_time(
        &self,
        writer: &EngineWriter<E>,
        meta: &'static [(&str, &[u8])],
    ) -> Option<u64> {
        let engine = Arc::clone(&self.engine);
        let time = Arc::clone(&writer.time);
        let (sender, receiver) = oneshot::channel();

        let submitted =
            writer.committer.submit_task(Box::new(move || -> Result<(), EngineError> {
                let now = time.now().max(engine.position().stamp);
                let stored = engine.set_stamp(now, meta);
                time.advance_to(engine.position().stamp);

                let _ = sender.send(stored.is_ok().then(|| engine.applied().number));
                stored
            }));
        submitted.ok()?;

        receiver.await.ok()?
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
