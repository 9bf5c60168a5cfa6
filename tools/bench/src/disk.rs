//! Measures the disk's fsync latency with a simple loop that overwrites blocks of a file and syncs
//! each one.
//!
//! A server that syncs before it acknowledges a write cannot have a more stable latency than this
//! loop. Tail latencies are therefore reported together with the disk's stalls.

use std::{
    fmt,
    fs::File,
    os::unix::fs::FileExt,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use hdrhistogram::Histogram;
use tempfile::NamedTempFile;

use crate::load::RunDeadline;

/// A sync that takes longer than this counts as a stall.
const STALL_THRESHOLD: Duration = Duration::from_millis(5);
/// The disk counts as stable if it spends at most this fraction of the time in stalls. The limit is
/// well below 1%, because stalls that took up 1% of the time would determine the p99 latency.
const STALL_FRACTION_MAX: f64 = 0.001;
const BLOCK_BYTES: usize = 4096;
/// The file is small enough to fit in the page cache. It has more than one block so that no block
/// is written twice in a row.
const BLOCKS: u64 = 256;

/// The fsync latencies that a probe measured.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct FsyncStats {
    median: Duration,
    longest: Duration,
    /// The fraction of time spent in stalls. The probe's own pauses between syncs count as time
    /// without stalls.
    stall_fraction: f64,
}

impl FsyncStats {
    /// Runs the probe in `directory` until `stop`, pausing between syncs.
    ///
    /// # Errors
    /// Fails if the file cannot be created, written or synced.
    pub(crate) async fn probe(
        directory: &Path,
        pause: Duration,
        stop: RunDeadline,
    ) -> Result<Self> {
        let file =
            NamedTempFile::new_in(directory).context("creating the file of the disk probe")?;
        let _stop_guard = StopOnDrop(stop.clone());
        tokio::task::spawn_blocking(move || overwrite(file.as_file(), pause, &stop))
            .await?
            .context("the disk probe")
    }

    /// Returns whether stalls are rare enough to ignore.
    pub(crate) fn is_stable(&self) -> bool {
        self.stall_fraction <= STALL_FRACTION_MAX
    }
}

impl fmt::Display for FsyncStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |time: Duration| time.as_secs_f64() * 1e3;
        write!(
            f,
            "p50 {:.2} ms, max {:.1} ms, {:.2} % of the time in stalls",
            ms(self.median),
            ms(self.longest),
            self.stall_fraction * 100.0
        )
    }
}

/// Stops the probe's thread if its future is dropped.
struct StopOnDrop(RunDeadline);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stop_now();
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "this sleep paces the load and does not wait for a condition"
)]
fn overwrite(file: &File, pause: Duration, stop: &RunDeadline) -> Result<FsyncStats> {
    let block = [1; BLOCK_BYTES];
    let write = |index: u64| file.write_all_at(&block, index * BLOCK_BYTES as u64);
    // The first write to a block allocates it, which should not be part of the measurement.
    for index in 0..BLOCKS {
        write(index)?;
    }
    file.sync_all()?;

    let mut latencies = Histogram::<u64>::new(3)?;
    let (mut longest, mut stalled) = (Duration::ZERO, Duration::ZERO);
    let started = Instant::now();
    for index in (0..BLOCKS).cycle() {
        let before = Instant::now();
        write(index)?;
        file.sync_data()?;
        let latency = before.elapsed();
        latencies.record(u64::try_from(latency.as_micros())?)?;
        longest = longest.max(latency);
        if latency > STALL_THRESHOLD {
            stalled += latency;
        }
        if stop.is_past(Instant::now()) {
            break;
        }
        std::thread::sleep(pause);
    }
    let stall_fraction = stalled.as_secs_f64() / started.elapsed().as_secs_f64();
    // The histogram returns the upper bound of a bucket, which can exceed the longest measured
    // latency.
    let median = Duration::from_micros(latencies.value_at_quantile(0.5)).min(longest);
    Ok(FsyncStats { median, longest, stall_fraction })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn probe_measures_fsync_latency_and_cleans_up() {
        let directory = tempfile::tempdir().unwrap();
        let stalls = FsyncStats::probe(
            directory.path(),
            Duration::ZERO,
            RunDeadline::after(Duration::from_millis(20)),
        )
        .await
        .unwrap();
        assert!(
            stalls.longest >= stalls.median && (0.0..=1.0).contains(&stalls.stall_fraction),
            "{stalls:?}"
        );
        assert!(
            FsyncStats { stall_fraction: 0.0, ..stalls.clone() }.is_stable()
                && !FsyncStats { stall_fraction: 0.01, ..stalls }.is_stable()
        );
        assert_eq!(
            std::fs::read_dir(directory.path()).unwrap().count(),
            0,
            "the probe's file should be removed"
        );
        let stop = RunDeadline::after(Duration::from_secs(600));
        let dropped = tokio::time::timeout(
            Duration::from_millis(1),
            FsyncStats::probe(directory.path(), Duration::ZERO, stop.clone()),
        )
        .await;
        assert!(
            dropped.is_err() && stop.is_past(Instant::now()),
            "dropping the future should stop the probe"
        );
        assert!(
            FsyncStats::probe(
                &directory.path().join("missing"),
                Duration::ZERO,
                RunDeadline::after(Duration::ZERO)
            )
            .await
            .is_err()
        );
    }
}
