//! A node's background loops. Each loop runs as a separate task, so that a stalled disk or an
//! unresponsive peer does not block the others.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use kvstore_embedded::replication::Replica;
use metrics::gauge;
use tokio::{
    runtime::Runtime,
    time::{sleep, timeout},
};

use super::LocalMember;
use crate::{health::gauges::publish, raft::timing::POLL_INTERVAL, resources::Resources};

const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

impl<E: Replica> LocalMember<E> {
    /// Starts the background tasks on `runtime`.
    pub(super) fn spawn_tasks(
        self: &Arc<Self>,
        runtime: &Runtime,
        reclaim_every: Option<Duration>,
        bootstrap_blocker: Option<String>,
    ) {
        let _enter = runtime.enter();

        // This task is not canceled at shutdown, because it has to stop its writer first.
        let member = Arc::clone(self);
        tokio::spawn(async move { member.writes.writer_task.run(reclaim_every).await });

        self.spawn(|member| async move { member.leadership.track_leader().await });
        self.spawn(|member| async move { member.election_timer.run().await });
        self.spawn(|member| async move { member.transfer.run_when_impaired().await });
        self.spawn(|member| async move {
            member.membership.formation.form_cluster(bootstrap_blocker).await
        });
        self.spawn(
            |member| async move { member.membership.formation.add_configured_nodes().await },
        );
        self.spawn(Self::watch_members);
        self.spawn(|member| async move {
            let configured_urls = member.membership.formation.configured_urls();
            member.health.poller.maintain_connections(configured_urls).await;
        });
        self.spawn(Self::run_maintenance);
        self.spawn(|member| async move { member.read_barrier.run_rounds().await });
    }

    /// Runs a background task until the node shuts down. The task keeps the whole node alive.
    fn spawn<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        task: impl FnOnce(Arc<Self>) -> F,
    ) {
        self.lifecycle.spawn(task(Arc::clone(self)));
    }

    /// Polls the other members at a fixed interval, and publishes the results as metrics.
    async fn watch_members(self: Arc<Self>) {
        // Once Raft responds to this call, it has published its membership.
        let _ = self.resources.raft.is_initialized().await;

        let mut published_urls = BTreeSet::new();
        loop {
            self.raise_alarm_if_data_differs();
            self.health.poller.poll_round().await;
            self.publish_metrics(&mut published_urls);
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Raises the divergence alarm if the state machine has stopped at an entry that does not match
    /// this node's data.
    fn raise_alarm_if_data_differs(&self) {
        if let Some(index) = self.resources.state.diverged_at() {
            self.lifecycle
                .exclusion()
                .raise_alarm(&format!("its data differs from the leader's at log entry {index}"));
        }
    }

    fn publish_metrics(&self, published_urls: &mut BTreeSet<String>) {
        gauge!("kvstore_cluster_diverged").set(u8::from(self.lifecycle.exclusion().has_diverged()));
        publish(&self.cluster_status(), self.resources.log.raft_log.sync_delay(), published_urls);
    }

    async fn run_maintenance(self: Arc<Self>) {
        loop {
            self.maintain_disk().await;
            self.log_retention.enforce().await;
            // Complete a membership change whose leader or caller has disappeared halfway.
            self.membership.reconfiguration.finish_change().await;
            self.fail_if_raft_stopped().await;
            sleep(MAINTENANCE_INTERVAL).await;
        }
    }

    async fn maintain_disk(self: &Arc<Self>) {
        let member = Arc::clone(self);
        let result = tokio::task::spawn_blocking(move || {
            let Resources { engine, log, log_ends, .. } = &member.resources;
            kvstore_storage::metrics::publish(engine.stats());
            log_ends.save();

            // Deletes are the way out of a full disk. If the other voters lack the space to commit
            // them, this node's log must accept them, so give the reserved disk space to the log.
            if log.raft_log.is_full() && !member.health.quorum_space.have_others_space() {
                engine.release_reserve();
            }
            engine.maintain_disk()
        });

        let Ok(Err(error)) = result.await else { return };
        // A stuck engine keeps rejecting writes until it is reopened.
        if self.resources.engine.is_stuck() {
            self.resources.state.fail(error.to_string());
        } else {
            tracing::warn!(%error, "this node's disk is not accepting writes");
        }
    }

    /// Stops the node if Raft reports a fatal error outside of a shutdown.
    async fn fail_if_raft_stopped(&self) {
        let reply = timeout(MAINTENANCE_INTERVAL, self.resources.raft.is_initialized()).await;
        if let Ok(Err(fatal)) = reply
            && !self.lifecycle.is_stopping()
        {
            self.resources.state.fail(fatal.to_string());
        }
    }
}
