//! Tracks the server's memory usage through its cgroup: OOM kills, peak anonymous memory, and
//! growth between rounds, which indicates a leak.

use std::sync::Arc;

use anyhow::Result;

use crate::{
    cgroup::{Cgroup, MemorySampler},
    figures,
    report::BenchReport,
};

/// Records the peaks of one cgroup, from loading to the last round.
pub(super) struct MemoryRecorder {
    cgroup: Arc<Cgroup>,
    sampler: MemorySampler,
    peak_outside_rounds: u64,
    /// The peak of each round, grouped by workload. Growth is measured per workload because each
    /// uses the memory budget differently.
    workload_peaks: Vec<(&'static str, Vec<u64>)>,
}

impl MemoryRecorder {
    pub(super) fn start(cgroup: Arc<Cgroup>) -> Self {
        Self {
            sampler: MemorySampler::start(Arc::clone(&cgroup)),
            cgroup,
            peak_outside_rounds: 0,
            workload_peaks: Vec::new(),
        }
    }

    /// Ends the loading phase.
    pub(super) fn finish_loading(&mut self) {
        self.peak_outside_rounds = self.sampler.take_peak();
    }

    /// Starts the rounds of a new workload. Memory usage between the previous round and this call
    /// counts toward `peak_outside_rounds`.
    pub(super) fn begin_workload(&mut self, load: &'static str) {
        self.peak_outside_rounds = self.peak_outside_rounds.max(self.sampler.take_peak());
        self.workload_peaks.push((load, Vec::new()));
    }

    /// Ends a round.
    pub(super) fn finish_round(&mut self) {
        let peak = self.sampler.take_peak();
        if let Some((_, rounds)) = self.workload_peaks.last_mut() {
            rounds.push(peak);
        }
    }

    /// Adds the peaks to the report.
    pub(super) fn report(mut self, memory_mb: u64, report: &mut BenchReport) -> Result<()> {
        self.peak_outside_rounds = self.peak_outside_rounds.max(self.sampler.take_peak());
        let budget = (memory_mb << 20) as f64;
        let mib = |bytes: u64| bytes >> 20;
        report.record(
            figures::LARGE_OOM,
            self.cgroup.oom_kills()? as f64,
            "from the cgroup's events",
        );

        let rounds = || self.workload_peaks.iter().flat_map(|(_, rounds)| rounds.iter().copied());
        let peak = rounds().fold(self.peak_outside_rounds, u64::max);
        let detail = format!(
            "peak {} MiB, {} MiB outside of the rounds",
            mib(peak),
            mib(self.peak_outside_rounds)
        );
        report.record(figures::LARGE_MEMORY, peak as f64 / budget, detail);

        let Some(growth) =
            self.workload_peaks.iter().filter_map(|(_, rounds)| growth(rounds)).max()
        else {
            report.record_skipped(figures::LARGE_GROWTH.name, "fewer than two rounds were run");
            return Ok(());
        };
        let describe = |(load, rounds): &(&str, Vec<u64>)| {
            let rounds: Vec<String> = rounds.iter().map(|bytes| mib(*bytes).to_string()).collect();
            format!("{load} {} MiB", rounds.join(", "))
        };
        let descriptions: Vec<String> = self.workload_peaks.iter().map(describe).collect();
        report.record(
            figures::LARGE_GROWTH,
            growth as f64 / budget,
            format!("peak of each round: {}", descriptions.join("; ")),
        );
        Ok(())
    }
}

/// Returns the growth from the first round to the last, or `None` if there are fewer than two
/// rounds.
fn growth(rounds: &[u64]) -> Option<u64> {
    match rounds {
        [first, .., last] => Some(last.saturating_sub(*first)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_needs_two_rounds_and_is_never_negative() {
        assert_eq!(growth(&[]), None);
        assert_eq!(growth(&[5]), None);
        assert_eq!(growth(&[5, 9, 7]), Some(2));
        assert_eq!(growth(&[7, 5]), Some(0));
    }
}
