//! A node's background loops: polling the other members, maintaining peer connections, disk
//! maintenance and publishing cluster metrics. Each loop runs as a separate task, so that a stalled
//! disk or an unresponsive peer does not block the others.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use kvstore_embedded::replication::Replica;
use metrics::gauge;
use tokio::time::{sleep, timeout};

use super::gauges::publish;
use crate::{member::LocalMember, raft::timing::POLL_INTERVAL};

const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

impl<E: Replica> LocalMember<E> {
    /// Runs a background task until the node shuts down.
    pub(crate) fn spawn<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        task: impl FnOnce(Arc<Self>) -> F,
    ) {
        tokio::spawn(self.stopping.clone().run_until_cancelled_owned(task(Arc::clone(self))));
    }

    /// Polls the other members at a fixed interval, and publishes the results as metrics.
    pub(crate) async fn watch_members(self: Arc<Self>) {
        // Once Raft responds to this call, it has published its membership.
        let _ = self.raft.is_initialized().await;

        let mut published_urls = BTreeSet::new();
        loop {
            self.raise_alarm_if_data_differs();
            self.poll_round().await;
            self.publish_metrics(&mut published_urls);
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Raises the divergence alarm if the state machine has stopped at an entry that does not match
    /// this node's data.
    fn raise_alarm_if_data_differs(&self) {
        if let Some(index) = self.state.diverged_at() {
            self.exclusion
                .raise_alarm(&format!("its data differs from the leader's at log entry {index}"));
        }
    }

    fn publish_metrics(&self, published_urls: &mut BTreeSet<String>) {
        gauge!("kvstore_cluster_diverged").set(u8::from(self.exclusion.has_diverged()));
        publish(&self.cluster_status(), self.log.raft_log.sync_delay(), published_urls);
    }

    pub(crate) async fn run_maintenance(self: Arc<Self>) {
        loop {
            self.maintain_disk().await;
            self.enforce_log_retention().await;
            // Complete a membership change whose leader or caller has disappeared halfway.
            self.finish_change().await;
            self.fail_if_raft_stopped().await;
            sleep(MAINTENANCE_INTERVAL).await;
        }
    }

    async fn maintain_disk(self: &Arc<Self>) {
        let member = Arc::clone(self);
        let result = tokio::task::spawn_blocking(move || {
            kvstore_storage::metrics::publish(member.engine.stats());
            member.log_ends.save();

            // Deletes are the way out of a full disk. If the other voters lack the space to commit
            // them, this node's log must accept them, so give the reserved disk space to the log.
            if member.log.raft_log.is_full() && !member.have_others_space() {
                member.engine.release_reserve();
            }
            member.engine.maintain_disk()
        });

        let Ok(Err(error)) = result.await else { return };
        // A stuck engine keeps rejecting writes until it is reopened.
        if self.engine.is_stuck() {
            self.state.fail(error.to_string());
        } else {
            tracing::warn!(%error, "this node's disk is not accepting writes");
        }
    }

    /// Stops the node if Raft reports a fatal error outside of a shutdown.
    async fn fail_if_raft_stopped(&self) {
        let reply = timeout(MAINTENANCE_INTERVAL, self.raft.is_initialized()).await;
        if let Ok(Err(fatal)) = reply
            && !self.stopping.is_cancelled()
        {
            self.state.fail(fatal.to_string());
        }
    }
}
