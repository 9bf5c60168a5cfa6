//! Checks the health of this node, including a read from the store.

use std::time::Duration;

use kvstore_storage::{ArchiveHealth, StoreState, StoreStatus, job_health};

use crate::{BackupHealth, OtherNodes, Service};

/// The node counts as unhealthy if the test read takes longer than this.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The health of this node.
#[derive(Debug, Clone)]
pub struct NodeHealth {
    pub status: StoreStatus,
    /// Whether a background job keeps failing.
    pub has_failing_jobs: bool,
    /// The latency of the test read, or `None` if it failed or timed out.
    pub probe: Option<Duration>,
    /// The states of the other nodes at their last probe.
    pub others: OtherNodes,
    /// The status of scheduled backups, if they are enabled.
    pub backup: Option<BackupHealth>,
    /// The status of the archive, if this node writes one.
    pub archive: Option<ArchiveHealth>,
}

impl NodeHealth {
    /// Returns whether the node can serve reads.
    #[must_use]
    pub fn can_serve(&self) -> bool {
        self.probe.is_some() && self.status.state.serves_reads()
    }

    /// Returns whether the node accepts all kinds of writes.
    #[must_use]
    pub fn can_accept_writes(&self) -> bool {
        self.can_serve() && self.status.state == StoreState::Ready
    }
}

impl Service {
    /// Checks the store and returns the node's health. This takes at most two seconds.
    pub async fn health(&self) -> NodeHealth {
        let probe = tokio::time::timeout(PROBE_TIMEOUT, self.store.probe()).await;
        let (mut status, job_problem) = (self.store.status(), job_health::problem());
        let has_failing_jobs = job_problem.is_some();
        status.problem = status.problem.or(job_problem);
        NodeHealth {
            status,
            has_failing_jobs,
            probe: probe.ok().and_then(Result::ok),
            others: self.others.clone(),
            backup: self.backup_tracker.health(),
            archive: self.archive.as_ref().and_then(|archive| archive.health()),
        }
    }
}
