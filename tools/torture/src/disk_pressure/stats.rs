//! Figures of what succeeded and what was refused while the disk was full. A run in which nothing succeeded then has shown nothing.

use std::time::Duration;

use crate::workload::{AckCounts, RequestKind};

#[derive(Default)]
pub(super) struct DiskPressureStats {
    pub(super) rounds: u32,
    pub(super) startups_on_full_disk: u32,
    /// Requests that were acknowledged while the disk was full.
    pub(super) acknowledged: AckCounts,
    /// Entries whose expiry the change feed told of meanwhile.
    pub(super) expired: u64,
    /// Requests that were answered 503 or 507.
    pub(super) rejected: u64,
    /// Times that health said so between two writes that were refused.
    pub(super) rejections_reported: u64,
    /// The longest time from room on the disk to a success of each kind of request.
    pub(super) slowest_recovery: Duration,
}

impl DiskPressureStats {
    /// What must have happened and did not.
    pub(super) fn missing_coverage(&self) -> Vec<String> {
        let puts = [
            RequestKind::Put,
            RequestKind::Overwrite,
            RequestKind::Large,
            RequestKind::Expiring,
            RequestKind::Batch,
        ]
        .map(|kind| self.acknowledged.get(kind));
        let required_events = [
            (puts.iter().sum(), "put was acknowledged"),
            (self.acknowledged.get(RequestKind::Delete), "delete was acknowledged"),
            (self.expired, "entry expired"),
            (self.rejected, "write was refused"),
            (self.rejections_reported, "refusal was told by health"),
        ];
        required_events
            .iter()
            .filter(|(count, _)| *count == 0)
            .map(|(_, event)| format!("no {event} on a full disk"))
            .collect()
    }

    pub(super) fn summary(&self) -> String {
        format!(
            "{} rounds, {} starts on the full disk; while it was full {} acknowledged ({}), {} entries expired, {} refused, health told of it {} times; with room again all kinds of writes succeeded within {:.2?}",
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
