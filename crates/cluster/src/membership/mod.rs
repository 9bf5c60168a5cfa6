//! Cluster membership: forming a cluster, changing its members, enabling features once all members
//! are upgraded, and detecting a node whose log has diverged.

pub(crate) mod changes;
mod divergence;
mod formation;
pub(crate) mod upgrade_gate;

use std::sync::Arc;

use kvstore_embedded::replication::Replica;

use self::{
    changes::{MembershipChanges, reconfiguration::Reconfiguration},
    divergence::{RollbackChecks, fork::ForkCheck},
    formation::Formation,
    upgrade_gate::UpgradeGate,
};
use crate::{
    elections::transfer::LeaderTransfer,
    health::HealthComponents,
    read_barrier::ReadBarrier,
    resources::Resources,
    role::{leadership::Leadership, lifecycle::Lifecycle},
};

/// The components that decide which nodes belong to the cluster.
pub(crate) struct MembershipComponents<E: Replica> {
    pub(crate) reconfiguration: Arc<Reconfiguration<E>>,
    pub(crate) upgrade_gate: Arc<UpgradeGate<E>>,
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
        read_barrier: &Arc<ReadBarrier<E>>,
        transfer: &Arc<LeaderTransfer<E>>,
        configured_urls: Vec<String>,
    ) -> Self {
        let reconfiguration =
            Arc::new(Reconfiguration::new(resources, lifecycle, leadership, &health.poller));
        let upgrade_gate = Arc::new(UpgradeGate::new(
            resources,
            leadership,
            &health.poll_replies,
            &health.poller,
            read_barrier,
        ));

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
            upgrade_gate,
        }
    }
}
