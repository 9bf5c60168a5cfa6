//! Counts the requests that succeeded or were rejected while the disk was full. A run proves
//! nothing unless both happened.

use std::time::Duration;

use crate::workload::{AckCounts, WorkloadRequestKind};

#[derive(Default)]
pub(super) struct DiskPressureStats {
    pub(super) rounds: u32,
    pub(super) startups_on_full_disk: u32,
    /// Requests that were acknowledged while the disk was full.
    pub(super) acknowledged: AckCounts,
    /// Expirations that the change feed reported while the disk was full.
    pub(super) expired: u64,
    /// Requests that got a 503 or 507 response.
    pub(super) rejected: u64,
    /// How often the health endpoint correctly reported that writes are not accepted. A report
    /// counts as correct if the writes just before and after it were rejected.
    pub(super) rejections_reported: u64,
    /// The longest time from freeing space until every kind of request had succeeded.
    pub(super) slowest_recovery: Duration,
}

impl DiskPressureStats {
    /// Returns a violation for each required event that never occurred.
    pub(super) fn missing_coverage(&self) -> Vec<String> {
        let puts = [
            WorkloadRequestKind::Put,
            WorkloadRequestKind::Overwrite,
            WorkloadRequestKind::Large,
            WorkloadRequestKind::Expiring,
            WorkloadRequestKind::Batch,
        ]
        .map(|kind| self.acknowledged.get(kind));
        let required_events = [
            (puts.iter().sum(), "put was acknowledged"),
            (self.acknowledged.get(WorkloadRequestKind::Delete), "delete was acknowledged"),
            (self.expired, "entry expired"),
            (self.rejected, "write was rejected"),
            (self.rejections_reported, "rejection was reported by the health endpoint"),
        ];
        required_events
            .iter()
            .filter(|(count, _)| *count == 0)
            .map(|(_, event)| format!("no {event} on a full disk"))
            .collect()
    }

    pub(super) fn summary(&self) -> String {
        format!(
            "{} rounds, {} startups on a full disk; while the disk was full, {} requests were \
             acknowledged ({}), {} entries expired, {} requests were rejected, and the health \
             endpoint reported the rejections {} times; after space was freed, all kinds of \
             writes succeeded within {:.2?}",
            self.rounds,
            self.startups_on_full_disk,
            self.acknowledged.total(),
            self.acknowledged.summary(),
            self.expired,
            self.rejected,
            self.rejections_reported,
            self.slowest_recovery
        )
    }
}
