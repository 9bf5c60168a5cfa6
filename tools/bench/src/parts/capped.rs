//! Measures a data set that is three times as large as the memory limit of the server's cgroup.

use std::time::Instant;

use anyhow::{Context, Result};

use crate::{
    bench::Bench,
    load::{
        Dialect,
        KeyWorkload::{self, Get, Put},
    },
    report::{self, figure},
    rounds::Rounds,
    servers::{BenchServer, Cgroup, kvstore},
};

const ENTRIES: u64 = 5_000_000;
const VALUE_BYTES: u64 = 200;
const LIMIT_MIB: u64 = 320;
const DISK_READS_PER_SECOND: u64 = 18_000;

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let limit_mib = bench.scaled(LIMIT_MIB).max(LIMIT_MIB);
    let created = Cgroup::create("kvstore", limit_mib << 20, &bench.new_dir()?);
    let Some(cgroup) = report::optional("data larger than memory", created) else { return Ok(()) };
    measure_in(bench, &cgroup, limit_mib).with_context(|| match cgroup.oom_kills() {
        Ok(1..) => "the kernel killed the server at its memory limit",
        _ => "measuring under a memory limit",
    })
}

fn measure_in(bench: &Bench, cgroup: &Cgroup, limit_mib: u64) -> Result<()> {
    let entries = bench.scaled(ENTRIES);
    let budget = (limit_mib * 5 / 8).to_string();
    let settings = [("KVSTORE_MEMORY_MB", budget.as_str())];
    let mut launch = kvstore::configure(bench, &settings)?;
    launch.wrapper = cgroup.wrapper().into();
    let server = kvstore::start([launch])?.paused()?;
    let rate = server.fill(entries, VALUE_BYTES)?.rate;
    let loaded = Instant::now();
    server.wait_for_compaction(bench)?;
    report::paragraph(format!(
        "The data set has {} entries, the limit is {limit_mib} MiB, and the memory budget is \
         {budget} MiB. Loading averages {} entries per second, and compaction then needs {} s.",
        figure(entries as f64),
        figure(rate),
        loaded.elapsed().as_secs()
    ));
    let throttle = report::optional("a limited disk", cgroup.limit_disk_reads(None));
    report::table("Workload on random keys | Requests/s | p50 (ms) | p99 (ms)");
    report::row("GET", &figures(bench, &server, Get, entries)?);
    if throttle.is_some() {
        cgroup.limit_disk_reads(Some(DISK_READS_PER_SECOND))?;
        let name = "GET, with the disk limited to 18,000 reads per second";
        report::row(name, &figures(bench, &server, Get, entries)?);
        cgroup.limit_disk_reads(None)?;
    }
    report::row("PUT", &figures(bench, &server, Put, entries)?);
    let small = kvstore::single(bench, &settings)?;
    let few = bench.count(100_000);
    small.fill(few, VALUE_BYTES)?;
    report::row("PUT on only 100,000 keys, for comparison", &figures(bench, &small, Put, few)?);
    report::paragraph(format!(
        "The server's memory peaks at {:.0} MiB.",
        server.peak_memory_mib()?
    ));
    Ok(())
}

fn figures(
    bench: &Bench,
    server: &BenchServer,
    workload: KeyWorkload,
    keys: u64,
) -> Result<[f64; 3]> {
    let contender = server.contender(Dialect::Rest.load(workload, keys, VALUE_BYTES)?);
    // The rounds are longer, so that the page cache turns over.
    let rounds = Rounds::run(vec![contender], bench.rounds, bench.round_time * 3)?;
    let p50 = rounds.median(0, |sample| sample.latency_ms(50.0));
    let p99 = rounds.median(0, |sample| sample.latency_ms(99.0));
    Ok([rounds.rate(0), p50, p99])
}
