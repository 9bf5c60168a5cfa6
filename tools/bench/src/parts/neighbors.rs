//! Measures the latency of small requests while a bulk job runs, in each deployment.

use anyhow::{Context, Result};

use super::cluster::find_port;
use crate::{
    bench::Bench,
    load::{self, BASE, Dialect, KeyWorkload, LoadSample, LoadSpec, RunLimit, WireProtocol},
    report,
    servers::{BenchServer, kvstore, peers},
};

const COLUMNS: &str = "Bulk requests/s | p99 of GET (ms) | p99 of PUT (ms)";
/// Each probe has enough connections to keep its rate while replies take a second.
const PROBE_RATE: u8 = 100;
/// A p99 needs more requests than one round has, so a job runs this many times as long as all rounds.
const DURATION_FACTOR: u32 = 2;

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let (keys, items) = (bench.count(300_000), bench.count(10_000));
    let batches = |dialect: Dialect| -> Result<LoadSpec> {
        Ok(dialect.load(KeyWorkload::Batch(items), keys, 100)?.weight(1.0))
    };
    let http = |template: String| LoadSpec::new(WireProtocol::Http, &[template]);
    let range = format!("GET {BASE}/kv/?start=key:<any:{}:12>&limit={items}", keys - items);
    let value = format!("<text:{}>", bench.count(800_000)).repeat(5);
    let upload =
        format!(r#"PUT {BASE}/kv/file:<any:20>/ {{"value":"{value}"}} Prefer: return=minimal"#);
    let jobs = [
        ("batches", batches(Dialect::Rest)?),
        ("ranges", http(range)?.connections(8)),
        ("4 MB values", http(upload)?.connections(4)),
    ];
    let measure_all = |name: &str, server: &BenchServer, port| -> Result<()> {
        server.fill(keys, 100)?;
        for (job, load) in &jobs {
            measure_job(bench, &format!("{name}, {job}"), server, port, load.clone())?;
        }
        Ok(())
    };
    report::table(&format!("Deployment and bulk job | {COLUMNS}"));
    let single = kvstore::single(bench, &[])?;
    measure_all("Single node", &single, single.port(WireProtocol::Http)?)?;
    let cluster = kvstore::cluster(bench)?;
    measure_all("Follower", &cluster, find_port(&cluster, false)?)?;
    drop(cluster);
    let postgres = kvstore::database_server()?;
    let node = kvstore::on_postgres(bench, &postgres.create_database()?, 1, &[])?;
    measure_all("PostgreSQL", &node, node.port(WireProtocol::Http)?)?;
    drop((node, postgres));

    let mut servers = vec![kvstore::single(bench, &[])?, peers::valkey(bench, &[])?];
    servers.extend(peers::kvrocks(bench, 128)?);
    report::table(&format!("Server under MSET | {}", COLUMNS.replace("PUT", "SET")));
    for server in &servers {
        server.fill(keys, 100)?;
        let port = server.port(WireProtocol::Redis)?;
        measure_job(bench, server.name, server, port, batches(Dialect::Redis)?)?;
    }
    Ok(())
}

fn measure_job(
    bench: &Bench,
    name: &str,
    server: &BenchServer,
    port: u16,
    mut job: LoadSpec,
) -> Result<()> {
    let dialect = match job.protocol {
        WireProtocol::Http => Dialect::Rest,
        WireProtocol::Redis => Dialect::Redis,
    };
    // No bulk job writes this key.
    let [get, put] = dialect.small_requests("probe").map(|template| -> Result<LoadSpec> {
        let load = LoadSpec::new(job.protocol, &[template])?;
        Ok(load.connections(PROBE_RATE.into()).fixed_rate(PROBE_RATE.into()))
    });
    let time = RunLimit::Time(bench.round_time * u32::from(bench.rounds) * DURATION_FACTOR);
    let mut probes = [LoadSample::with_rate(0.0)?, LoadSample::with_rate(0.0)?];
    let (get, mut put) = (get?, put?);
    let sample = server.turn(|| {
        load::run(&mut put, &[port], RunLimit::Count(1))?;
        load::with_probes(port, [get, put], &mut probes, || load::run(&mut job, &[port], time))
    });
    let [get, put] = probes.map(|probe| probe.latency_ms(99.0));
    report::row(name, &[sample.context(name.to_owned())?.rate, get, put]);
    Ok(())
}
