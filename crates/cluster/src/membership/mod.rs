//! Cluster membership: forming a cluster, changing its members, and detecting a node whose log has
//! diverged.

pub(crate) mod changes;
mod divergence;
mod formation;

use std::sync::Arc;

use kvstore_embedded::replication::Replica;

use self::{
    changes::{MembershipChanges, reconfiguration::Reconfiguration},
    divergence::{RollbackChecks, fork::ForkCheck},
    formation::Formation,
};
use crate::{
    elections::transfer::LeaderTransfer,
    health::HealthComponents,
    resources::Resources,
    role::{leadership::Leadership, lifecycle::Lifecycle},
};

/// The components that decide which nodes belong to the cluster.
pub(crate) struct MembershipComponents<E: Replica> {
    pub(crate) reconfiguration: Arc<Reconfiguration<E>>,
    pub(crate) changes: MembershipChanges<E>,
    pub(crate) formation: Formation<E>,
    pub(crate) rollback_checks: RollbackChecks<E>,
    pub(crate) fork_check: ForkCheck<E>,
}

impl<E: Replica> MembershipComponents<E> {
    pub(crate) fn new(
        resources: &Resources<E>,
        lifecycle: &Arc<Lifecycle>,
        leadership: &Arc<Leadership<E>>,
        health: &HealthComponents<E>,
        transfer: &Arc<LeaderTransfer<E>>,
        configured_urls: Vec<String>,
    ) -> Self {
        let reconfiguration =
            Arc::new(Reconfiguration::new(resources, lifecycle, leadership, &health.poller));

        Self {
            changes: MembershipChanges::new(
                resources,
                leadership,
                &health.availability,
                transfer,
                &reconfiguration,
            ),
            formation: Formation::new(
                resources,
                leadership,
                &health.node_health,
                &reconfiguration,
                configured_urls,
            ),
            rollback_checks: RollbackChecks::new(resources, lifecycle),
            fork_check: ForkCheck::new(resources, lifecycle, leadership),
            reconfiguration,
        }
    }
}
