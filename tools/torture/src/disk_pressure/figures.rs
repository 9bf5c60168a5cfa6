//! Figures of what succeeded and what was refused while the disk was full. A run in which nothing succeeded then has shown nothing.

use std::time::Duration;

use crate::workload::{Counts, Kind};

#[derive(Default)]
pub(super) struct Figures {
    pub(super) rounds: u32,
    pub(super) starts_full: u32,
    /// Requests that were acknowledged while the disk was full.
    pub(super) acknowledged: Counts,
    /// Entries whose expiry the change feed told of meanwhile.
    pub(super) expired: u64,
    /// Requests that were answered 503 or 507.
    pub(super) refused: u64,
    /// Times that health said so between two writes that were refused.
    pub(super) refusals_told: u64,
    /// The longest time from room on the disk to a success of each kind of request.
    pub(super) slowest_return: Duration,
}

impl Figures {
    /// What must have happened and did not.
    pub(super) fn missing(&self) -> Vec<String> {
        let puts = [Kind::Put, Kind::Overwrite, Kind::Large, Kind::Expiring, Kind::Batch]
            .map(|kind| self.acknowledged.of(kind));
        let happened = [
            (puts.iter().sum(), "put was acknowledged"),
            (self.acknowledged.of(Kind::Delete), "delete was acknowledged"),
            (self.expired, "entry expired"),
            (self.refused, "write was refused"),
            (self.refusals_told, "refusal was told by health"),
        ];
        happened
            .iter()
            .filter(|(count, _)| *count == 0)
            .map(|(_, what)| format!("no {what} on a full disk"))
            .collect()
    }

    pub(super) fn text(&self) -> String {
        format!(
            "{} rounds, {} starts on the full disk; while it was full {} acknowledged ({}), {} entries expired, {} refused, health told of it {} times; with room again all kinds of writes succeeded within {:.2?}",
            self.rounds,
            self.starts_full,
            self.acknowledged.total(),
            self.acknowledged.text(),
            self.expired,
            self.refused,
            self.refusals_told,
            self.slowest_return
        )
    }
}
