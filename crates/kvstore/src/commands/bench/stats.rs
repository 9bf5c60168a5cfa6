//! Collects latency histograms and error counts for each type of operation.

use std::{collections::BTreeMap, time::Duration};

use anyhow::Context;
use hdrhistogram::Histogram;

use super::{
    operation::{OperationCounts, OperationFailure},
    workload::OperationKind,
};

/// The highest latency that the histograms can record, in microseconds. Higher values are clamped.
const LATENCY_US_MAX: u64 = 600_000_000;
const SIGNIFICANT_DIGITS: u8 = 3;

#[derive(Debug, Clone)]
pub(super) struct BenchStats {
    kinds: BTreeMap<OperationKind, OperationStats>,
    /// The latencies recorded since the last call to `take_recent`.
    recent: Histogram<u64>,
}

#[derive(Debug, Clone)]
pub(super) struct OperationStats {
    /// The latencies of successful operations, in microseconds.
    pub(super) latencies: Histogram<u64>,
    pub(super) errors: BTreeMap<String, ErrorSummary>,
    /// The number of read-modify-write retries caused by conflicting writes.
    pub(super) retries: u64,
    /// The number of entries that scans returned.
    pub(super) entries: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ErrorSummary {
    pub(super) count: u64,
    /// The message of the first error of this kind.
    pub(super) first: String,
}

#[derive(Debug)]
pub(super) struct BenchOutcome {
    pub(super) stats: BenchStats,
    pub(super) elapsed: Duration,
    /// The number of operations that were due but never sent, in an open loop.
    pub(super) unsent: u64,
}

impl BenchStats {
    pub(super) fn new(mix: &[(OperationKind, u32)]) -> anyhow::Result<Self> {
        let empty = Histogram::new_with_bounds(1, LATENCY_US_MAX, SIGNIFICANT_DIGITS)
            .context("failed to create the latency histogram")?;
        let kind_stats = OperationStats {
            latencies: empty.clone(),
            errors: BTreeMap::new(),
            retries: 0,
            entries: 0,
        };

        Ok(Self {
            kinds: mix.iter().map(|(kind, _)| (*kind, kind_stats.clone())).collect(),
            recent: empty,
        })
    }

    pub(super) fn add(
        &mut self,
        kind: OperationKind,
        elapsed: Duration,
        result: Result<OperationCounts, OperationFailure>,
    ) {
        // `new` creates an entry for every kind that the workload can draw.
        let Some(kind_stats) = self.kinds.get_mut(&kind) else { return };

        match result {
            Ok(counts) => {
                let micros = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
                kind_stats.latencies.saturating_record(micros);
                self.recent.saturating_record(micros);
                kind_stats.retries += counts.retries;
                kind_stats.entries += counts.entries;
            }
            Err(failure) => {
                kind_stats.retries += failure.retries;
                let summary = kind_stats
                    .errors
                    .entry(failure.kind)
                    .or_insert(ErrorSummary { count: 0, first: failure.text });
                summary.count += 1;
            }
        }
    }

    pub(super) fn by_kind(&self) -> impl Iterator<Item = (OperationKind, &OperationStats)> {
        self.kinds.iter().map(|(kind, kind_stats)| (*kind, kind_stats))
    }

    pub(super) fn succeeded(&self) -> u64 {
        self.kinds.values().map(|kind_stats| kind_stats.latencies.len()).sum()
    }

    pub(super) fn failed(&self) -> u64 {
        self.kinds.values().map(OperationStats::failed).sum()
    }

    /// Returns the number of successful operations since the last call, and their p99 latency in
    /// microseconds.
    pub(super) fn take_recent(&mut self) -> (u64, u64) {
        let recent = (self.recent.len(), self.recent.value_at_quantile(0.99));
        self.recent.reset();
        recent
    }
}

impl OperationStats {
    /// Groups the latencies into power-of-two buckets. Returns the lower bound in microseconds and
    /// the count of each bucket, in ascending order.
    pub(super) fn log2_buckets(&self) -> Vec<(u64, u64)> {
        let mut counts = BTreeMap::new();
        for value in self.latencies.iter_recorded() {
            // Zero has no logarithm, so it counts as one microsecond.
            let exponent = value.value_iterated_to().max(1).ilog2();
            *counts.entry(exponent).or_insert(0) += value.count_at_value();
        }

        let Some(lowest) = counts.keys().min() else { return Vec::new() };
        let Some(highest) = counts.keys().max() else { return Vec::new() };

        // Include the empty buckets between the lowest and the highest bucket.
        (*lowest..=*highest)
            .map(|exponent| (1 << exponent, counts.get(&exponent).copied().unwrap_or_default()))
            .collect()
    }

    pub(super) fn failed(&self) -> u64 {
        self.errors.values().map(|errors| errors.count).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_counted_by_kind_and_have_no_latency() {
        let mut stats = BenchStats::new(&[(OperationKind::Read, 100)]).expect("room");
        let failure = |text: &str| OperationFailure {
            kind: "HTTP 503".into(),
            text: text.into(),
            retries: 2,
        };
        stats.add(
            OperationKind::Read,
            Duration::from_micros(100),
            Ok(OperationCounts { retries: 1, entries: 0 }),
        );
        stats.add(OperationKind::Read, Duration::from_micros(300), Ok(OperationCounts::default()));
        stats.add(OperationKind::Read, Duration::from_secs(9), Err(failure("first")));
        stats.add(OperationKind::Read, Duration::from_secs(9), Err(failure("second")));
        assert_eq!((stats.succeeded(), stats.failed()), (2, 2));
        let (_, kind_stats) = stats.by_kind().next().expect("statistics for reads");
        assert_eq!(kind_stats.errors["HTTP 503"], ErrorSummary { count: 2, first: "first".into() });
        assert_eq!((kind_stats.latencies.max(), kind_stats.retries), (300, 5));
        assert_eq!(kind_stats.log2_buckets(), [(64, 1), (128, 0), (256, 1)]);
        assert_eq!(stats.take_recent(), (2, 300));
        assert_eq!(stats.take_recent(), (0, 0));
    }
}
