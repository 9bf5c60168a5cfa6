//! Compares the throughput and latency of the REST API with those of Valkey and etcd.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::{
    bench::Bench,
    interrupt,
    load::{
        Dialect,
        KeyWorkload::{Batch, Get, List, Mix, Put},
        LoadSample, RunLimit,
    },
    report,
    rounds::Contender,
    servers::{BenchServer, kvstore, peers},
};

const KEYS: u64 = 100_000;
const VALUE_BYTES: u64 = 100;
/// High percentiles need many requests, so a run at a fixed rate lasts this many rounds.
const LATENCY_ROUNDS: f64 = 4.0;
/// The keys and values of this many entries add up to 64 MiB.
const ENTRIES_BEFORE_CRASH: u64 = (64 << 20) / (16 + VALUE_BYTES);

pub(super) fn throughput(bench: &Bench) -> Result<()> {
    let keys = bench.count(KEYS);
    let servers = start(bench, keys)?;
    let peer = servers.get(1).map_or("", |server| server.name);
    report::table(&format!("Workload | kvstore | etcd | kvstore ÷ etcd | kvstore ÷ {peer}"));
    // Batches are last, because they slow down etcd's later reads.
    for (name, workload, keys, connections) in [
        ("GET, one hot key", Get, 1, 50),
        ("GET, random keys", Get, keys, 50),
        ("GET, one connection", Get, keys, 1),
        ("Listing of 100 entries, one connection", List, keys, 1),
        ("PUT, random keys", Put, keys, 50),
        ("PUT, one connection", Put, keys, 1),
        ("50% GET, 50% PUT", Mix(1), keys, 50),
        ("95% GET, 5% PUT", Mix(19), keys, 50),
        ("Items in batch writes", Batch(bench.count(1_000)), keys, 8),
    ] {
        let mut contenders: Vec<Contender> = Vec::new();
        for server in &servers {
            contenders.push(if workload == List && server.dialect == Dialect::Redis {
                Box::new(|_| LoadSample::with_rate(f64::NAN))
            } else {
                let load = server.dialect.load(workload, keys, VALUE_BYTES)?;
                server.contender(load.connections(connections))
            });
        }
        let rounds = bench.compare(contenders).context(name)?;
        report::row(name, &[rounds.rate(0), rounds.rate(2), rounds.ratio(2), rounds.ratio(1)]);
    }
    Ok(())
}

pub(super) fn latency(bench: &Bench) -> Result<()> {
    let keys = bench.count(KEYS);
    let servers = start(bench, keys)?;
    report::table(
        "Request | Share of peak | Requests/s | p50 (ms) | p99 (ms) | p99.9 (ms) | Memory (MiB)",
    );
    for (name, workload) in [("read", Get), ("write", Put)] {
        for server in &servers {
            let load = || server.dialect.load(workload, keys, VALUE_BYTES);
            let peak = bench.compare([server.contender(load()?)])?.rate(0);
            for percent in [50.0, 80.0] {
                let rate = peak * percent / 100.0;
                let count = rate * bench.round_time.as_secs_f64() * LATENCY_ROUNDS;
                let sample =
                    server.run(&mut load()?.fixed_rate(rate), RunLimit::Count(count as u64))?;
                let [p50, p99, p999] = [50.0, 99.0, 99.9].map(|share| sample.latency_ms(share));
                let label = format!("{} {name} | {percent}%", server.name);
                report::row(&label, &[rate, p50, p99, p999, server.memory_mib()?]);
            }
        }
    }
    idle_memory_and_restarts(bench)
}

fn idle_memory_and_restarts(bench: &Bench) -> Result<()> {
    let launch = kvstore::configure(bench, &[])?;
    let mut server = kvstore::start([launch.clone()])?;
    interrupt::sleep(bench.round_time * 4)?;
    report::paragraph(format!("- An idle kvstore server uses {:.0} MiB.", server.memory_mib()?));
    let mut slowest = Duration::ZERO;
    for _ in 0..bench.rounds {
        server.fill(bench.count(ENTRIES_BEFORE_CRASH), VALUE_BYTES)?;
        let last: u64 = server.call("INCR last")?;
        drop(server);
        let started = Instant::now();
        server = kvstore::start([launch.clone()])?;
        ensure!(server.call::<u64>("GET last")? == last, "the restart lost the last write");
        slowest = slowest.max(started.elapsed());
    }
    report::line(format!(
        "- After 64 MiB of writes and `kill -9`, the slowest of {} restarts takes {:.1} s.",
        bench.rounds,
        slowest.as_secs_f64()
    ));
    Ok(())
}

fn start(bench: &Bench, keys: u64) -> Result<Vec<BenchServer>> {
    let mut servers = vec![kvstore::single(bench, &[])?, peers::valkey(bench, &[])?];
    for server in &servers {
        server.fill(keys, VALUE_BYTES)?;
    }
    servers.extend(peers::etcd(bench, 1, keys)?.map(BenchServer::paused).transpose()?);
    Ok(servers)
}
