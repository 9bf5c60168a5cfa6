//! Measures random reads on a data set larger than memory.
//!
//! The first run uses the unthrottled disk, so it is CPU-bound if the disk is fast. The second run
//! limits the read IOPS. The headline figure is the second run's requests per second
//! divided by the IOPS limit.

use anyhow::Result;

use super::{
    bench::{LargeBench, VALUE_BYTES, finite},
    memory::MemoryRecorder,
};
use crate::{
    cgroup::Cgroup,
    figures::LARGE_READS_DISK,
    kvstore::Kvstore,
    load::{KeyDistribution, LoadOperation, LoadPacing, LoadSpec, WorkloadSpec},
    progress::progress,
    report::{BenchReport, Measurement, REQUESTS},
};

const WORKLOAD_NAME: &str = "random GET, larger than memory";

pub(super) async fn measure(
    bench: &LargeBench<'_>,
    (server, group): (&Kvstore, &Cgroup),
    memory: &mut MemoryRecorder,
    report: &mut BenchReport,
) -> Result<()> {
    let plan = WorkloadSpec {
        operation: LoadOperation::Get,
        keys: KeyDistribution::Uniform(bench.settings.entries),
        value_bytes: VALUE_BYTES,
    };
    let load = LoadSpec {
        server: server.load_target(),
        workload: plan,
        connections: bench.settings.readers,
        pace: LoadPacing::Closed,
    };
    progress!("warming up");
    load.run_for(bench.schedule.time).await?.sample()?;
    memory.begin_workload("reads");
    report.measurements.push(rounds(bench, &load, WORKLOAD_NAME, memory).await?);

    let reads = bench.settings.disk_reads;
    if let Err(reason) = group.limit_disk_reads(Some(reads)) {
        report.record_skipped(LARGE_READS_DISK.name, format!("{reason:#}"));
        return Ok(());
    }
    memory.begin_workload("reads with limited IOPS");
    let limited =
        rounds(bench, &load, &format!("{WORKLOAD_NAME}, {reads} disk reads per second"), memory)
            .await?;
    let rate = finite(limited.median, "the rate of reads")?;
    report.record(
        LARGE_READS_DISK,
        rate / reads as f64,
        format!("{rate:.0} requests per second with {reads} IOPS"),
    );
    report.measurements.push(limited);
    group.limit_disk_reads(None)
}

async fn rounds(
    bench: &LargeBench<'_>,
    load: &LoadSpec,
    name: &str,
    memory: &mut MemoryRecorder,
) -> Result<Measurement> {
    let mut samples = Vec::new();
    for round in 1..=bench.schedule.rounds {
        progress!("{name}, round {round}");
        samples.push(load.run_for(bench.schedule.time).await?.sample()?);
        memory.finish_round();
    }
    Ok(Measurement::of(name, "kvstore", bench.settings.readers, REQUESTS, &samples))
}
