//! Loads three times as much data as the memory limit of kvstore and Kvrocks allows, and then reads
//! and overwrites it.

use anyhow::{Context, Result};

use crate::{
    bench::Bench,
    load::{
        KeyWorkload::{self, Batch, Get, Put},
        RunLimit,
    },
    report,
    results::Cell,
    rounds::{Contender, Rounds},
    servers::{BenchServer, Cgroup, kvstore, peers},
};

const VALUE_BYTES: u64 = 250;
const BATCH_ITEMS: u64 = 100;
/// The servers take turns for this many equal steps of the load.
const LOAD_STEPS: u8 = 5;
const LIMIT_MIB: u64 = 384;
/// Rounds of writes are this many times as long as others, so that they include compactions.
const SUSTAINED_FACTOR: u32 = 2;

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let limit = |name| Cgroup::create(name, LIMIT_MIB << 20);
    let created = limit("kvstore").and_then(|ours| Ok([ours, limit("kvrocks")?]));
    let Some(cgroups) = report::optional("data larger than memory", created) else { return Ok(()) };
    measure_in(bench, &cgroups).with_context(|| {
        if cgroups.iter().any(|cgroup| cgroup.oom_kills().is_ok_and(|kills| kills > 0)) {
            "the kernel killed a server at its memory limit"
        } else {
            "measuring under a memory limit"
        }
    })
}

fn measure_in(bench: &Bench, [ours, theirs]: &[Cgroup; 2]) -> Result<()> {
    let step_keys = bench.scaled(10_000) * BATCH_ITEMS;
    let keys = step_keys * u64::from(LOAD_STEPS);
    let mut launch = kvstore::configure(bench, &[("KVSTORE_MEMORY_MB", "256")])?;
    launch.wrapper = ours.wrapper().into();
    let mut servers = vec![kvstore::start([launch])?.paused()?];
    servers.extend(peers::kvrocks(bench, Some(theirs), &[])?);
    let contenders = |workload: KeyWorkload| -> Result<Vec<Contender>> {
        let load = |server: &BenchServer| server.dialect.load(workload, keys, VALUE_BYTES);
        servers.iter().map(|server| Ok(server.contender(load(server)?))).collect()
    };

    let data = report::values(keys, VALUE_BYTES);
    report::table("Workload | Data | kvstore | Kvrocks | kvstore ÷ Kvrocks");
    let mut loaders: Vec<Contender> = Vec::new();
    for server in &servers {
        let mut load = server.dialect.load(Batch(BATCH_ITEMS), keys, VALUE_BYTES)?;
        loaders.push(Box::new(move |_| server.run(&mut load, RunLimit::Count(step_keys))));
    }
    let steps = Rounds::without_warm_up(loaders, LOAD_STEPS, bench.round_time)?;
    bench.data_row("Loading new keys in batches of 100", &data, steps.comparison(0, 1));
    for server in &servers {
        server.wait_for_compaction(bench)?;
    }
    bench.compare_and_print("GET", &data, contenders(Get)?)?;
    for (name, workload) in
        [("PUT", Put), ("Overwriting keys in batches of 100", Batch(BATCH_ITEMS))]
    {
        let time = bench.round_time * SUSTAINED_FACTOR;
        let rounds = Rounds::run(contenders(workload)?, bench.rounds, time).context(name)?;
        bench.data_row(name, &data, rounds.comparison(0, 1));
    }

    report::table("Server | Data | Disk (MiB) | Peak memory (MiB)");
    for server in &servers {
        let sizes = [server.disk_mib()?, server.peak_memory_mib()?];
        bench.data_row(server.name, &data, sizes.map(|size| Cell::Median(vec![size])));
    }
    Ok(())
}
