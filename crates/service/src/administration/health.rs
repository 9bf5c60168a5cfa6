//! Checks the health of this node, including a read from the store.

use std::time::Duration;

use kvstore_storage::{
    ArchiveHealth, ClusterStatus, StoreState, StoreStatus, job_health,
    limits::CLOCK_TOLERANCE_MICROS,
};

use crate::{BackupHealth, OtherNodes, Service, admission::cache::CacheGate};

/// The node counts as unhealthy if the test read takes longer than this.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The health of this node.
#[derive(Debug, Clone)]
pub struct NodeHealth {
    pub status: StoreStatus,
    /// Whether something needs attention although the store may accept writes. `status.problem`
    /// describes it.
    pub has_warning: bool,
    /// How far the store clock is ahead of the system clock, if the two disagree.
    pub clock_ahead_seconds: Option<i64>,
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

/// How well this node keeps its data. Unlike [`NodeHealth`], this needs no read from the store.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct PersistenceStatus {
    pub accepts_writes: bool,
    /// Whether the last scheduled backup has failed, or the archive has a problem.
    pub has_backup_problem: bool,
    /// Whether a background job keeps failing, or has found corrupt data.
    pub has_maintenance_problem: bool,
    pub disk_used_bytes: Option<u64>,
}

impl Service {
    /// Returns what the node already knows about its storage. This never waits.
    #[must_use]
    pub fn persistence_status(&self) -> PersistenceStatus {
        let status = self.store.status();
        let has_backup_failed =
            self.backup_tracker.health().is_some_and(|backup| backup.has_failed);
        let archive = self.archive.as_ref().and_then(|archive| archive.health());

        PersistenceStatus {
            accepts_writes: status.state == StoreState::Ready,
            has_backup_problem: has_backup_failed
                || archive.is_some_and(|archive| archive.problem.is_some()),
            has_maintenance_problem: status.damage.is_some() || job_health::problem().is_some(),
            disk_used_bytes: status.disk_used_bytes,
        }
    }

    /// Checks the store and returns the node's health. This takes at most two seconds.
    pub async fn health(&self) -> NodeHealth {
        let probe = tokio::time::timeout(PROBE_TIMEOUT, self.store.probe()).await;
        let mut status = self.store.status();

        let is_clock_wrong = status.clock_ahead_micros.abs() > CLOCK_TOLERANCE_MICROS;
        let clock_ahead_seconds = is_clock_wrong.then_some(status.clock_ahead_micros / 1_000_000);

        let damage = status.damage.clone().or_else(|| self.backup_tracker.damage());
        let warnings = [
            damage,
            clock_ahead_seconds.map(describe_clock_difference),
            job_health::problem(),
            self.scheduler.state.cache().and_then(CacheGate::problem),
            status.cluster.as_mut().and_then(report_other_cache_settings),
        ];
        let has_warning = warnings.iter().any(Option::is_some);

        let problems = status.problem.into_iter().chain(warnings.into_iter().flatten());
        status.problem = problems.reduce(|all, next| format!("{all}; {next}"));

        NodeHealth {
            status,
            has_warning,
            clock_ahead_seconds,
            probe: probe.ok().and_then(Result::ok),
            others: self.others.clone(),
            backup: self.backup_tracker.health(),
            archive: self.archive.as_ref().and_then(|archive| archive.health()),
        }
    }
}

/// Adds a problem to each node whose cache settings differ from the leader's, and describes those nodes.
/// A failover to such a node would change which keys are evicted.
fn report_other_cache_settings(cluster: &mut ClusterStatus) -> Option<String> {
    let expected = cluster.leader()?.cache_settings.clone();
    let describe = |settings: &Option<String>| settings.clone().unwrap_or("no cache".into());

    let mut differences = Vec::new();
    for node in &mut cluster.nodes {
        if node.state.is_none() || node.cache_settings == expected {
            continue;
        }

        let difference = format!(
            "node {:016x} has {}, but the leader has {}; give all nodes the same cache settings",
            node.id,
            describe(&node.cache_settings),
            describe(&expected)
        );
        node.problem = Some(match node.problem.take() {
            Some(problem) => format!("{problem}; {difference}"),
            None => difference.clone(),
        });
        differences.push(difference);
    }
    (!differences.is_empty()).then(|| differences.join("; "))
}

fn describe_clock_difference(ahead_seconds: i64) -> String {
    let direction = if ahead_seconds > 0 { "ahead of" } else { "behind" };
    format!(
        "the store clock is {} seconds {direction} this machine's system clock, so expiry times \
         and the timestamps of writes may be wrong. Check the time synchronization",
        ahead_seconds.abs()
    )
}
