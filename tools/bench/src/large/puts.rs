//! Measures random durable PUTs on cold data, where each write must first read the key's record
//! from disk. The baseline is the same load on a data set that fits in memory.
//!
//! In both cases, an open-loop load on a few hot keys runs concurrently to detect head-of-line
//! blocking by cold writes.

use anyhow::{Context, Result};

use super::{
    bench::{BASELINE_KEY_COUNT, LargeBench, VALUE_BYTES, finite},
    memory::MemoryRecorder,
};
use crate::{
    figures,
    kvstore::Kvstore,
    load::{KeyDistribution, LoadOperation, LoadPacing, LoadSample, LoadSpec, WorkloadSpec},
    progress::progress,
    report::{BenchReport, Measurement, REQUESTS},
};

const CONNECTIONS: usize = 64;
const HOT_KEYS: u64 = 16;
const HOT_CONNECTIONS: usize = 4;
const HOT_PER_SECOND: f64 = 200.0;
const LARGE_WORKLOAD_NAME: &str = "random durable PUT, larger than memory";
const BASELINE_WORKLOAD_NAME: &str = "random durable PUT, 100,000 keys";
const HOT_LARGE_WORKLOAD_NAME: &str = "PUT to 16 hot keys, larger than memory";
const HOT_BASELINE_WORKLOAD_NAME: &str = "PUT to 16 hot keys, 100,000 keys";

pub(super) async fn measure(
    bench: &LargeBench<'_>,
    server: &Kvstore,
    memory: &mut MemoryRecorder,
    report: &mut BenchReport,
) -> Result<()> {
    let cgroup = bench.cgroup("few-keys")?;
    let baseline =
        bench.start_loaded_server(&cgroup, BASELINE_KEY_COUNT.min(bench.settings.entries)).await?;
    memory.begin_workload("writes");
    let mut samples = [const { (Vec::new(), Vec::new()) }; 2];
    for round in 1..=bench.schedule.rounds {
        progress!("{LARGE_WORKLOAD_NAME}, round {round}");
        for ((server, keys), (puts, hot)) in
            [(server, bench.settings.entries), (&baseline, BASELINE_KEY_COUNT)]
                .into_iter()
                .zip(&mut samples)
        {
            let (put, hot_put) = load(bench, server, keys.min(bench.settings.entries)).await?;
            puts.push(put);
            hot.push(hot_put);
        }
        memory.finish_round();
    }
    baseline.stop().await?;

    let [(large, hot_large), (baseline, hot_baseline)] = &samples;
    let large = Measurement::of(LARGE_WORKLOAD_NAME, "kvstore", CONNECTIONS, REQUESTS, large);
    let baseline =
        Measurement::of(BASELINE_WORKLOAD_NAME, "kvstore", CONNECTIONS, REQUESTS, baseline);
    let hot_large =
        Measurement::of(HOT_LARGE_WORKLOAD_NAME, "kvstore", HOT_CONNECTIONS, REQUESTS, hot_large);
    let hot_baseline = Measurement::of(
        HOT_BASELINE_WORKLOAD_NAME,
        "kvstore",
        HOT_CONNECTIONS,
        REQUESTS,
        hot_baseline,
    );

    let ratio = large.ratio_to(&baseline);
    let rate = finite(ratio.median(), "the rate of PUT")?;
    report.record(figures::LARGE_PUT, rate, ratio.to_string());
    let p99 = finite(hot_large.p99_us / hot_baseline.p99_us, "p99 of PUT to hot keys")?;
    let detail = format!(
        "{:.2} ms compared with {:.2} ms, measured from the intended send times",
        hot_large.p99_us / 1e3,
        hot_baseline.p99_us / 1e3
    );
    report.record(figures::LARGE_HOT_PUT, p99, detail);
    report.measurements.extend([large, baseline, hot_large, hot_baseline]);
    Ok(())
}

/// Runs the random load and the hot-key load concurrently on one server.
async fn load(
    bench: &LargeBench<'_>,
    server: &Kvstore,
    keys: u64,
) -> Result<(LoadSample, LoadSample)> {
    let load = |keys, connections, pace| {
        let plan = WorkloadSpec { operation: LoadOperation::Put, keys, value_bytes: VALUE_BYTES };
        LoadSpec { server: server.load_target(), workload: plan, connections, pace }
    };
    let puts = load(KeyDistribution::Uniform(keys), CONNECTIONS, LoadPacing::Closed);
    let hot =
        load(KeyDistribution::Cycle(HOT_KEYS), HOT_CONNECTIONS, LoadPacing::Open(HOT_PER_SECOND));
    let (puts, hot) =
        tokio::join!(puts.run_for(bench.schedule.time), hot.run_for(bench.schedule.time));
    Ok((puts?.sample()?, hot.context("PUT to hot keys")?.sample()?))
}
