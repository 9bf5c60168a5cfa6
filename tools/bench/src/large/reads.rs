//! Random reads of a data set larger than memory. They run twice: on the disk as it is, where a fast one makes the load CPU-bound, and
//! with limited read IOPS, where the target is the share of them that become answers.

use anyhow::Result;

use super::{
    bench::{Bench, VALUE_BYTES, finite},
    memory::MemoryRecorder,
};
use crate::{
    cgroup::Cgroup,
    kvstore::Kvstore,
    load::{Keys, Load, Operation, Pace, Plan},
    progress::progress,
    report::{Measurement, REQUESTS, Report},
    targets::LARGE_READS_DISK,
};

const LOAD: &str = "random GET under the cap";

pub(super) async fn measure(
    bench: &Bench<'_>,
    (server, group): (&Kvstore, &Cgroup),
    memory: &mut MemoryRecorder,
    report: &mut Report,
) -> Result<()> {
    let plan = Plan {
        operation: Operation::Get,
        keys: Keys::Uniform(bench.settings.entries),
        value_bytes: VALUE_BYTES,
    };
    let load = Load {
        server: server.server(),
        plan,
        connections: bench.settings.readers,
        pace: Pace::Closed,
    };
    progress!("warming up");
    load.run_for(bench.schedule.time).await?.sample()?;
    memory.begin("reads");
    report.measurements.push(rounds(bench, &load, LOAD, memory).await?);

    let reads = bench.settings.disk_reads;
    if let Err(why) = group.limit_disk_reads(Some(reads)) {
        report.not_run(LARGE_READS_DISK, format!("{why:#}"));
        return Ok(());
    }
    memory.begin("reads of the slower disk");
    let limited =
        rounds(bench, &load, &format!("{LOAD}, {reads} disk reads a second"), memory).await?;
    let rate = finite(limited.median, "the rate of reads")?;
    report.judge(LARGE_READS_DISK, rate / reads as f64, format!("{rate:.0} a second of {reads}"));
    report.measurements.push(limited);
    group.limit_disk_reads(None)
}

async fn rounds(
    bench: &Bench<'_>,
    load: &Load,
    name: &str,
    memory: &mut MemoryRecorder,
) -> Result<Measurement> {
    let mut samples = Vec::new();
    for round in 1..=bench.schedule.rounds {
        progress!("{name}, round {round}");
        samples.push(load.run_for(bench.schedule.time).await?.sample()?);
        memory.round();
    }
    Ok(Measurement::of(name, "kvstore", bench.settings.readers, REQUESTS, &samples))
}
