//! Measures latency percentiles in an open loop at fixed percentages of each server's peak
//! throughput. The peak is measured just beforehand with the same workload, so that all servers
//! have the same utilization and none is overloaded.

use anyhow::{Context, Result};

use super::{
    bench::StandardBench,
    closed_loops::{MIX_HALF_READS, mix, workload_spec},
    servers::ComparedServers,
};
use crate::{
    load::{
        KeyDistribution, Latencies, LoadOperation, LoadPacing, LoadSample, LoadSpec, LoadTarget,
        WorkloadSpec,
    },
    progress::progress,
    report::{BenchReport, LatencyMeasurement},
    workload::key_count,
};

const CONNECTIONS: usize = 64;
const PERCENT_OF_PEAK: &[u32] = &[10, 50, 80];
const QUICK_PERCENT_OF_PEAK: &[u32] = &[50];
/// Latency runs last this many times as long as throughput runs, because high percentiles need many
/// requests.
const TIME_FACTOR: u32 = 2;

pub(super) async fn measure(
    bench: &StandardBench<'_>,
    servers: &mut ComparedServers,
    report: &mut BenchReport,
) -> Result<()> {
    let loads = [
        (
            "GET, random keys",
            workload_spec(LoadOperation::Get, KeyDistribution::Uniform(key_count())),
            servers.readers(),
        ),
        (
            "durable PUT, random keys",
            workload_spec(LoadOperation::Put, KeyDistribution::Uniform(key_count())),
            servers.writers(),
        ),
        (MIX_HALF_READS.0, mix(MIX_HALF_READS.1), servers.writers()),
    ];
    for (name, plan, participants) in loads {
        let mut peaks = Vec::new();
        for (peer, server) in participants {
            progress!("{name} on {peer}: measuring the peak");
            let load = LoadSpec {
                server,
                workload: plan,
                connections: CONNECTIONS,
                pace: LoadPacing::Closed,
            };
            let latencies = load
                .run_for(bench.schedule.time)
                .await
                .with_context(|| format!("{name} on {peer}"))?;
            peaks.push((peer, server, latencies.sample()?.per_second));
        }
        let percentages = if bench.is_quick { QUICK_PERCENT_OF_PEAK } else { PERCENT_OF_PEAK };
        for percent in percentages {
            for (peer, server, peak) in &peaks {
                let per_second = peak * f64::from(*percent) / 100.0;
                progress!("{name} on {peer} at {per_second:.0} per second");
                let latencies = run(bench, *server, plan, per_second).await;
                let latencies = latencies
                    .with_context(|| format!("{name} on {peer} at {per_second:.0} per second"))?;
                let row = |load: String, sample| LatencyMeasurement {
                    load,
                    peer,
                    connections: CONNECTIONS,
                    percent_of_peak: *percent,
                    per_second,
                    sample,
                };
                report.latencies.extend(
                    rows(name, &latencies)?.into_iter().map(|(load, sample)| row(load, sample)),
                );
            }
        }
    }
    servers.check().await
}

async fn run(
    bench: &StandardBench<'_>,
    server: LoadTarget,
    plan: WorkloadSpec,
    per_second: f64,
) -> Result<Latencies> {
    let load = LoadSpec {
        server,
        workload: plan,
        connections: CONNECTIONS,
        pace: LoadPacing::Open(per_second),
    };
    let time = if bench.is_quick { bench.schedule.time } else { bench.schedule.time * TIME_FACTOR };
    load.run_for(time).await
}

/// Returns the report rows for a run. A mixed workload gets separate rows for reads and writes
/// because their latencies differ.
fn rows(name: &str, latencies: &Latencies) -> Result<Vec<(String, LoadSample)>> {
    if latencies.reads.is_empty() || latencies.writes.is_empty() {
        return Ok(vec![(name.to_owned(), latencies.sample()?)]);
    }
    let part =
        |histogram| LoadSample::from_latencies(histogram, latencies.seconds, latencies.usage);
    Ok(vec![
        (format!("GETs in {name}"), part(&latencies.reads)),
        (format!("PUTs in {name}"), part(&latencies.writes)),
    ])
}
