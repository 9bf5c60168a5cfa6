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
    kvstore::Kvstore,
    load::{KeyDistribution, Load, Operation, Pace, Sample, WorkloadSpec},
    progress::progress,
    report::{Measurement, REQUESTS, Report},
    targets,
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
    report: &mut Report,
) -> Result<()> {
    let cgroup = bench.cgroup("few-keys")?;
    let few =
        bench.start_loaded_server(&cgroup, BASELINE_KEY_COUNT.min(bench.settings.entries)).await?;
    memory.begin_workload("writes");
    let mut samples = [const { (Vec::new(), Vec::new()) }; 2];
    for round in 1..=bench.schedule.rounds {
        progress!("{LARGE_WORKLOAD_NAME}, round {round}");
        for ((server, keys), (puts, hot)) in
            [(server, bench.settings.entries), (&few, BASELINE_KEY_COUNT)]
                .into_iter()
                .zip(&mut samples)
        {
            let (put, hot_put) = load(bench, server, keys.min(bench.settings.entries)).await?;
            puts.push(put);
            hot.push(hot_put);
        }
        memory.finish_round();
    }
    few.stop().await?;

    let [(many, hot_many), (few, hot_few)] = &samples;
    let many = Measurement::of(LARGE_WORKLOAD_NAME, "kvstore", CONNECTIONS, REQUESTS, many);
    let few = Measurement::of(BASELINE_WORKLOAD_NAME, "kvstore", CONNECTIONS, REQUESTS, few);
    let hot_many =
        Measurement::of(HOT_LARGE_WORKLOAD_NAME, "kvstore", HOT_CONNECTIONS, REQUESTS, hot_many);
    let hot_few =
        Measurement::of(HOT_BASELINE_WORKLOAD_NAME, "kvstore", HOT_CONNECTIONS, REQUESTS, hot_few);

    let ratio = many.ratio_to(&few);
    let rate = finite(ratio.median(), "the rate of PUT")?;
    report.evaluate(targets::LARGE_PUT, rate, ratio.to_string());
    let p99 = finite(hot_many.p99_us / hot_few.p99_us, "p99 of PUT to hot keys")?;
    let detail = format!(
        "{:.2} ms compared with {:.2} ms, measured from the intended send times",
        hot_many.p99_us / 1e3,
        hot_few.p99_us / 1e3
    );
    report.evaluate(targets::LARGE_HOT_PUT, p99, detail);
    report.measurements.extend([many, few, hot_many, hot_few]);
    Ok(())
}

/// Runs the random load and the hot-key load concurrently on one server.
async fn load(bench: &LargeBench<'_>, server: &Kvstore, keys: u64) -> Result<(Sample, Sample)> {
    let load = |keys, connections, pace| {
        let plan = WorkloadSpec { operation: Operation::Put, keys, value_bytes: VALUE_BYTES };
        Load { server: server.load_target(), workload: plan, connections, pace }
    };
    let puts = load(KeyDistribution::Uniform(keys), CONNECTIONS, Pace::Closed);
    let hot = load(KeyDistribution::Cycle(HOT_KEYS), HOT_CONNECTIONS, Pace::Open(HOT_PER_SECOND));
    let (puts, hot) =
        tokio::join!(puts.run_for(bench.schedule.time), hot.run_for(bench.schedule.time));
    Ok((puts?.sample()?, hot.context("PUT to hot keys")?.sample()?))
}
