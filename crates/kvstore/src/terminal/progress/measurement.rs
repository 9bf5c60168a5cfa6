//! The progress of a command at one moment, from which the rates and the remaining time follow.

use std::time::Duration;

use kvstore_transfer::{ProgressAmount, ProgressTotal, ProgressUnit};

pub(super) struct Measurement<'a> {
    pub(super) unit: ProgressUnit,
    pub(super) total: &'a ProgressTotal,
    /// The work that is done. Its field `entries` counts items of `unit`.
    pub(super) done: ProgressAmount,
    /// The part of `done` that an earlier run did, which does not count toward the rates.
    pub(super) done_before_start: ProgressAmount,
    pub(super) elapsed: Duration,
}

/// How much of a known total is done, in the bytes, items or keys that the total counts.
#[derive(Clone, Copy, Default)]
pub(super) struct Completion {
    pub(super) done: u64,
    pub(super) total: u64,
}

impl Measurement<'_> {
    /// Returns `None` if the total is unknown.
    pub(super) fn completion(&self) -> Option<Completion> {
        let (done, total) = self.total.completed_and_total(self.done)?;
        Some(Completion { done, total })
    }

    pub(super) fn items_per_second(&self) -> u64 {
        self.per_second(self.done.entries.saturating_sub(self.done_before_start.entries))
    }

    pub(super) fn bytes_per_second(&self) -> u64 {
        self.per_second(self.done.bytes.saturating_sub(self.done_before_start.bytes))
    }

    /// Estimates the remaining time from the average rate. Returns `None` if the total is unknown
    /// or there is no progress yet.
    pub(super) fn seconds_left(&self) -> Option<u64> {
        let Completion { done, total } = self.completion()?;
        let rate = match self.total {
            ProgressTotal::Bytes(_) => self.bytes_per_second(),
            ProgressTotal::Items(_) => self.items_per_second(),
            ProgressTotal::Keys { .. } | ProgressTotal::Unknown => self.per_second(done),
        };
        if rate == 0 {
            return None;
        }

        let remaining = total.saturating_sub(done);
        Some(remaining.div_ceil(rate))
    }

    fn per_second(&self, amount: u64) -> u64 {
        // The minimum prevents a division by zero.
        let seconds = self.elapsed.as_secs_f64().max(0.001);
        (amount as f64 / seconds) as u64
    }
}
