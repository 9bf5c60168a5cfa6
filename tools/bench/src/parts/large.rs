//! Loads more data than fits into the caches of kvstore and Kvrocks, and then reads and writes it.

use anyhow::{Context, Result};

use crate::{
    bench::Bench,
    charts,
    load::{
        self, Dialect,
        KeyWorkload::{Batch, Get, Put},
        LoadSample, LoadSpec, RunLimit, WireProtocol,
    },
    report,
    servers::{BenchServer, kvstore, peers},
};

const STEPS: u64 = 10;
const BATCH_ITEMS: u64 = 100;
const VALUE_BYTES: u64 = 96;
/// These commands run during the load, and show what it costs other clients.
const PROBES: [&str; 2] = ["GET probe:read", "SET probe:write 1"];
const PROBE_RATE: f64 = 50.0;

struct BulkLoad<'a> {
    server: &'a BenchServer,
    load: LoadSpec,
    rates: Vec<f64>,
    probes: [LoadSample; 2],
}

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let keys = bench.scaled(10_000) * BATCH_ITEMS * STEPS;
    let mut servers = vec![kvstore::single(bench, &[("KVSTORE_MEMORY_MB", "256")])?];
    servers.extend(peers::kvrocks(bench, 128)?);
    bulk_load(bench, &servers, keys)?;

    report::paragraph("### Data larger than the cache");
    report::table("Workload | kvstore | Kvrocks | kvstore ÷ Kvrocks");
    let redis = |workload| Dialect::Redis.load(workload, keys, VALUE_BYTES);
    let compare = |name: &'static str, load: LoadSpec| {
        let contenders = servers.iter().map(|server| server.contender(load.clone()));
        bench.compare(contenders).context(name).map(|rounds| rounds.print(name))
    };
    let compare_http = |name: &'static str, workload| -> Result<()> {
        let mut contenders = Vec::new();
        for server in &servers {
            contenders.push(server.contender(server.dialect.load(workload, keys, VALUE_BYTES)?));
        }
        let rounds = bench.compare(contenders).context(name)?;
        report::row(name, &[rounds.rate(0), f64::NAN, rounds.ratio(1)]);
        Ok(())
    };
    compare("GET directly after loading", redis(Get)?)?;
    for server in &servers {
        server.wait_for_compaction(bench)?;
        server.run(&mut redis(Get)?.pipeline(16), RunLimit::Count(keys / 30))?;
    }
    let key = format!(" key:<any:{keys}:12>");
    let of_100 = |command: &str, item: &str| -> Result<LoadSpec> {
        Ok(LoadSpec::redis(format!("{command}{}", item.repeat(100)))?.connections(8).weight(100.0))
    };
    compare("GET", redis(Get)?)?;
    compare("GET, pipeline of 16", redis(Get)?.pipeline(16))?;
    compare("MGET of 100 keys", of_100("MGET", &key)?)?;
    compare_http("HTTP GET", Get)?;
    compare("SET", redis(Put)?)?;
    compare("MSET of 100 keys", of_100("MSET", &format!("{key} <text:{VALUE_BYTES}>"))?)?;
    compare_http("HTTP batch write of 100 keys", Batch(BATCH_ITEMS))?;
    report::table("Server | Disk (MiB) | Peak memory (MiB)");
    for server in &servers {
        report::row(server.name, &[server.disk_mib()?, server.peak_memory_mib()?]);
    }
    Ok(())
}

fn bulk_load(bench: &Bench, servers: &[BenchServer], keys: u64) -> Result<()> {
    let load = Dialect::Redis.load(Batch(BATCH_ITEMS), keys, VALUE_BYTES)?;
    let mut loads = Vec::new();
    for server in servers {
        let probes = [LoadSample::with_rate(PROBE_RATE)?, LoadSample::with_rate(PROBE_RATE)?];
        loads.push(BulkLoad { server, load: load.clone(), rates: Vec::new(), probes });
    }
    report::table("Keys loaded | kvstore | Kvrocks | kvstore ÷ Kvrocks");
    for step in 1..=STEPS {
        let mut rates = [f64::NAN; 2];
        for (load, rate) in loads.iter_mut().zip(&mut rates) {
            *rate = load.server.turn(|| load.step(keys / STEPS))?;
        }
        let [ours, theirs] = rates;
        report::row(&report::figure((keys / STEPS * step) as f64), &[ours, theirs, ours / theirs]);
    }
    report::table("During the load | p99 of GET (ms) | p99 of SET (ms) | Peak memory (MiB)");
    for BulkLoad { server, probes: [get, set], .. } in &loads {
        let figures = [get.latency_ms(99.0), set.latency_ms(99.0), server.peak_memory_mib()?];
        report::row(server.name, &figures);
    }
    let curves: Vec<_> = loads.into_iter().map(|load| (load.server.name, load.rates)).collect();
    bench.save_chart("load.svg", &charts::bulk_load(&curves, keys))
}

impl BulkLoad<'_> {
    /// Writes the next keys, and returns their rate.
    fn step(&mut self, keys: u64) -> Result<f64> {
        let port = self.server.port(WireProtocol::Redis)?;
        let [get, set] = PROBES.map(|command| -> Result<LoadSpec> {
            Ok(LoadSpec::redis(command)?.connections(1).fixed_rate(PROBE_RATE))
        });
        let work = || self.server.run(&mut self.load, RunLimit::Count(keys));
        let rate = load::with_probes(port, [get?, set?], &mut self.probes, work)?.rate;
        self.rates.push(rate);
        Ok(rate)
    }
}
