//! Measures tail latency during compaction. PUTs run in an open loop at half the peak rate, while a
//! background stream of larger values keeps compaction busy. A disk probe shows how much of the
//! latency is caused by the disk's own stalls.

use std::{
    fmt,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use hdrhistogram::Histogram;

use super::{bench::StandardBench, closed_loops::workload_spec, servers::start_loaded};
use crate::{
    disk::FsyncStats,
    figures,
    kvstore::Kvstore,
    load::{
        BatchResponseMode, KeyDistribution, LoadOperation, LoadPacing, LoadSpec, RunDeadline,
        WorkloadSpec, loader::BulkLoader,
    },
    progress::progress,
    report::{BenchReport, median},
    workload::key_count,
};

/// The metric that counts the bytes written by compaction.
const COMPACTION_BYTES_METRIC: &str = "kvstore_engine_compaction_bytes_total";
/// The metric that counts the flushes in progress. When it reaches 0 after the preload, the
/// preloaded data is in SST files.
const RUNNING_FLUSHES_METRIC: &str = "kvstore_engine_running_flushes";
const RUNNING_COMPACTIONS_METRIC: &str = "kvstore_engine_running_compactions";
const GIB: f64 = (1_u64 << 30) as f64;
const CONNECTIONS: usize = 64;
const PEAK_TIME: Duration = Duration::from_secs(3);
const WARM_UP: Duration = Duration::from_secs(10);
const TIME_MIN: Duration = Duration::from_secs(10);
const TIME_MAX: Duration = Duration::from_secs(120);
const METRICS_LAG_MAX: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The duration of each disk probe before a round.
const DISK_PROBE_TIME: Duration = Duration::from_secs(10);
const DISK_PROBE_ATTEMPTS: usize = 6;
/// The pause between two syncs of the disk probe that runs during the load.
const PROBE_PAUSE: Duration = Duration::from_millis(10);

/// The number of keys that the background stream writes in batches.
const STREAM_KEYS: u64 = 150_000;
/// This is below the size at which values go to blob files, so the stream's values are stored in
/// the same SST files as those of the measured PUTs.
const STREAM_VALUE_BYTES: usize = 4_000;
const STREAM_ITEMS: usize = 16;
const STREAM_PER_SECOND: f64 = 128.0;

/// The results of one round, which sends PUTs until enough data has been compacted.
struct CompactionRound {
    /// Half of the peak rate, which is measured just before the round.
    rate: f64,
    /// Measured from the intended send times.
    p99_ms: f64,
    /// This field and the next are measured from the actual send times.
    service_p50_ms: f64,
    service_p99_ms: f64,
    compacted: f64,
    seconds: f64,
    /// The disk probes before the round. `during` is the probe that ran during the round.
    before: Vec<FsyncStats>,
    during: FsyncStats,
}

pub(super) async fn measure(bench: &StandardBench<'_>, report: &mut BenchReport) -> Result<()> {
    let mut server = start_loaded(bench.setup()).await?;
    progress!(
        "loading {STREAM_KEYS} values of {STREAM_VALUE_BYTES} bytes, so that there is something \
         to compact"
    );
    let preload = BulkLoader {
        port: server.port,
        entries: STREAM_KEYS,
        value_bytes: STREAM_VALUE_BYTES,
        batch_size: 500,
        connections: 2,
        timeout: TIME_MAX,
    };
    preload.run().await?;
    wait_until_idle(&server, &[RUNNING_FLUSHES_METRIC]).await?;

    // The preload has evicted the small values from the caches.
    progress!("warming up");
    small_puts(&server, LoadPacing::Closed).run_for(WARM_UP).await.context("warming up")?;

    let mut rounds = Vec::new();
    for index in 1..=bench.schedule.rounds {
        match round(bench, &mut server, index).await {
            Ok(round) => rounds.push(round),
            // Keep the results of the earlier rounds.
            Err(error) => {
                server.process.check_running()?;
                report.record_skipped(&format!("compaction, round {index}"), format!("{error:#}"));
            }
        }
    }
    report_rounds(report, &rounds);
    server.stop().await
}

async fn round(
    bench: &StandardBench<'_>,
    server: &mut Kvstore,
    index: usize,
) -> Result<CompactionRound> {
    progress!("measuring peak PUT throughput, round {index}");
    wait_until_idle(server, &[RUNNING_FLUSHES_METRIC, RUNNING_COMPACTIONS_METRIC]).await?;
    // Measure the peak before each round, because it changes when other tenants use the machine.
    let rate =
        small_puts(server, LoadPacing::Closed).run_for(PEAK_TIME).await?.sample()?.per_second / 2.0;
    wait_until_idle(server, &[RUNNING_FLUSHES_METRIC, RUNNING_COMPACTIONS_METRIC]).await?;
    let before = wait_for_stable_disk(bench).await?;
    progress!("PUT at {rate:.0} per second while 1 GiB is compacted, round {index}");
    let (stop, started) = (RunDeadline::after(TIME_MAX), Instant::now());
    let puts = small_puts(server, LoadPacing::Open(rate));
    let stream = large_batches(server);
    let (latencies, _, during, compacted) = tokio::try_join!(
        async { puts.run(stop.clone()).await.context("PUT") },
        async { stream.run(stop.clone()).await.context("the background stream") },
        FsyncStats::probe(bench.work_dir, PROBE_PAUSE, stop.clone()),
        stop_after_compaction(server, &stop)
    )?;
    server.process.check_running()?;
    let ms =
        |histogram: &Histogram<u64>, quantile| histogram.value_at_quantile(quantile) as f64 / 1e3;
    Ok(CompactionRound {
        rate,
        p99_ms: ms(&latencies.writes, 0.99),
        service_p50_ms: ms(&latencies.service_time, 0.5),
        service_p99_ms: ms(&latencies.service_time, 0.99),
        compacted,
        seconds: started.elapsed().as_secs_f64(),
        before,
        during,
    })
}

/// Waits until the idle disk shows no stalls, because other tenants may share it and only the
/// effect of compaction should be measured. If the stalls persist, the round runs anyway and the
/// report shows the probe results.
async fn wait_for_stable_disk(bench: &StandardBench<'_>) -> Result<Vec<FsyncStats>> {
    let (time, tries) = if bench.is_quick {
        (bench.schedule.time, 1)
    } else {
        (DISK_PROBE_TIME, DISK_PROBE_ATTEMPTS)
    };
    let mut probes = Vec::new();
    for _ in 0..tries {
        progress!("probing the idle disk");
        let stalls =
            FsyncStats::probe(bench.work_dir, Duration::ZERO, RunDeadline::after(time)).await?;
        let is_stable = stalls.is_stable();
        probes.push(stalls);
        if is_stable {
            break;
        }
    }
    Ok(probes)
}

/// Reports the median of the rounds. The details include the disk probes, which show the rounds
/// in which the disk itself stalled.
fn report_rounds(report: &mut BenchReport, rounds: &[CompactionRound]) {
    let each: Vec<String> = rounds.iter().map(CompactionRound::to_string).collect();
    let detail = each.join("; ");
    if rounds.is_empty() {
        report.record_skipped(figures::COMPACTION.name, "no round was completed");
    } else if rounds.iter().any(|round| round.compacted < GIB) {
        report.record_skipped(
            figures::COMPACTION.name,
            format!("less than 1 GiB was compacted: {detail}"),
        );
    } else {
        let ratios: Vec<f64> = rounds.iter().map(CompactionRound::ratio).collect();
        report.record(figures::COMPACTION, median(&ratios), detail);
    }
}

impl CompactionRound {
    /// Returns the p99 latency from the intended send times divided by the median service time.
    ///
    /// The median is measured from the actual send times. Otherwise, an overloaded server with a
    /// growing queue would have a large median and therefore a good ratio.
    fn ratio(&self) -> f64 {
        self.p99_ms / self.service_p50_ms
    }
}

impl fmt::Display for CompactionRound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            rate,
            p99_ms,
            service_p50_ms,
            service_p99_ms,
            compacted,
            seconds,
            before,
            during,
        } = self;
        let (ratio, compacted) = (self.ratio(), compacted / GIB);
        write!(
            f,
            "{ratio:.1}: {rate:.0} per second, p99 {p99_ms:.2} ms from the intended send times \
             ({service_p99_ms:.2} from the actual ones), "
        )?;
        write!(
            f,
            "p50 {service_p50_ms:.2}, {compacted:.2} GiB compacted in {seconds:.0} s; disk probe \
             before: "
        )?;
        for stalls in before {
            write!(f, "{stalls}; ")?;
        }
        write!(f, "during: {during}")
    }
}

/// Waits until the metrics in `running` show no background work. Otherwise, the round would include
/// write stalls caused by the preload and not by the compaction that it measures.
async fn wait_until_idle(server: &Kvstore, running: &[&str]) -> Result<()> {
    let started = Instant::now();
    loop {
        // The server updates its metrics periodically.
        tokio::time::sleep(METRICS_LAG_MAX).await;
        let mut busy = 0.0;
        for name in running {
            busy += server
                .metric(name)
                .await?
                .with_context(|| format!("the server has no metric {name}"))?;
        }
        if busy == 0.0 {
            return Ok(());
        }
        ensure!(
            started.elapsed() < TIME_MAX,
            "{} did not reach 0 within {TIME_MAX:?}",
            running.join(" and ")
        );
    }
}

/// Stops the loads once enough data has been compacted, and returns the number of compacted bytes.
async fn stop_after_compaction(server: &Kvstore, stop: &RunDeadline) -> Result<f64> {
    let volume = wait_for_compacted_bytes(server).await;
    stop.stop_now();
    volume
}

async fn wait_for_compacted_bytes(server: &Kvstore) -> Result<f64> {
    let started = Instant::now();
    // The server updates its metrics periodically, so wait for an update before reading the
    // starting value.
    tokio::time::sleep(METRICS_LAG_MAX).await;
    let before = compacted_bytes(server).await?;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let volume = compacted_bytes(server).await? - before;
        if (volume >= GIB && started.elapsed() >= TIME_MIN) || started.elapsed() >= TIME_MAX {
            return Ok(volume);
        }
    }
}

async fn compacted_bytes(server: &Kvstore) -> Result<f64> {
    server
        .metric(COMPACTION_BYTES_METRIC)
        .await?
        .with_context(|| format!("the server has no metric {COMPACTION_BYTES_METRIC}"))
}

fn small_puts(server: &Kvstore, pace: LoadPacing) -> LoadSpec {
    let plan = workload_spec(LoadOperation::Put, KeyDistribution::Uniform(key_count()));
    LoadSpec { server: server.load_target(), workload: plan, connections: CONNECTIONS, pace }
}

fn large_batches(server: &Kvstore) -> LoadSpec {
    let operation =
        LoadOperation::Batch { items: STREAM_ITEMS, response: BatchResponseMode::Entries };
    let plan = WorkloadSpec {
        operation,
        keys: KeyDistribution::Scattered(STREAM_KEYS),
        value_bytes: STREAM_VALUE_BYTES,
    };
    LoadSpec {
        server: server.load_target(),
        workload: plan,
        connections: 2,
        pace: LoadPacing::Open(STREAM_PER_SECOND),
    }
}
