//! Health of this node, checked through the whole data tier.

use std::time::Duration;

use kvstore_storage::{ArchiveHealth, Status, StoreState};

use crate::{BackupHealth, OtherNodes, Service};

/// How long the probe of the data tier may take before the node counts as unhealthy.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// What a node says of itself.
#[derive(Debug, Clone)]
pub struct Health {
    pub status: Status,
    /// How long a read through the data tier took; `None` if it failed or took too long.
    pub probe: Option<Duration>,
    /// The other nodes, as they were when they were last asked.
    pub others: OtherNodes,
    /// How scheduled backups go on, where the server makes any.
    pub backup: Option<BackupHealth>,
    /// The state of the archive, where this node writes one.
    pub archive: Option<ArchiveHealth>,
}

impl Health {
    /// Whether the node can serve reads.
    #[must_use]
    pub fn can_serve(&self) -> bool {
        self.probe.is_some() && self.status.state.serves_reads()
    }

    /// Whether the node takes every kind of write.
    #[must_use]
    pub fn can_accept_writes(&self) -> bool {
        self.can_serve() && self.status.state == StoreState::Ready
    }
}

impl Service {
    /// Asks the data tier how it is. Never waits longer than two seconds.
    pub async fn health(&self) -> Health {
        let probe = tokio::time::timeout(PROBE_TIMEOUT, self.store.probe()).await;
        Health {
            status: self.store.status(),
            probe: probe.ok().and_then(Result::ok),
            others: self.others.clone(),
            backup: self.backup_tracker.health(),
            archive: self.archive.as_ref().and_then(|archive| archive.health()),
        }
    }
}
