//! Measures the latency of small requests while a bulk job runs, in each deployment.

use anyhow::{Context, Result};

use super::cluster::find_port;
use crate::{
    bench::Bench,
    load::{self, BASE, Dialect, KeyWorkload, LoadSample, LoadSpec, RunLimit, WireProtocol},
    report,
    results::Cell,
    servers::{BenchServer, kvstore, peers},
};

/// Each probe has enough connections to keep its rate while replies take a second.
const PROBE_RATE: u8 = 100;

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
    let rest_batches = batches(Dialect::Rest)?;
    let filled = |server: BenchServer| server.fill(keys, 100).map(|_| server);
    let data = report::values(keys, 100);
    let on_first_node = |name: &str, server: &BenchServer, job: LoadSpec| {
        measure_job(bench, name, &data, server, server.port(job.protocol)?, job)
    };

    report::table(
        "Server and bulk job | Data | Bulk requests/s | p99 of reads (ms) | p99 of writes (ms)",
    );
    let single = filled(kvstore::single(bench, &[])?)?;
    on_first_node("Single node, ranges", &single, http(range)?.connections(8))?;
    on_first_node("Single node, batches", &single, rest_batches.clone())?;
    on_first_node("Single node, 4 MB values", &single, http(upload)?.connections(4))?;

    let valkey = filled(peers::valkey(bench, &[])?)?;
    on_first_node(&format!("{}, batches", valkey.name), &valkey, batches(Dialect::Redis)?)?;
    if let Some(kvrocks) = peers::kvrocks(bench, None, &[])? {
        on_first_node("Kvrocks, batches", &filled(kvrocks)?, batches(Dialect::Redis)?)?;
    }

    let cluster = filled(kvstore::cluster(bench)?)?;
    let follower = find_port(&cluster, false)?;
    measure_job(
        bench,
        "Cluster follower, batches",
        &data,
        &cluster,
        follower,
        rest_batches.clone(),
    )?;
    drop(cluster);

    let postgres = kvstore::database_server()?;
    let node = filled(kvstore::on_postgres(bench, &postgres.create_database()?, 1, &[])?)?;
    on_first_node("PostgreSQL node, batches", &node, rest_batches)
}

fn measure_job(
    bench: &Bench,
    name: &str,
    data: &str,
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
    let (get, mut put) = (get?, put?);
    // The job runs without a break for the time of all rounds, because a p99 needs many requests.
    let time = RunLimit::Time(bench.round_time * u32::from(bench.rounds));
    let mut probes = [LoadSample::with_rate(0.0)?, LoadSample::with_rate(0.0)?];
    let sample = server.turn(|| {
        load::run(&mut put, &[port], RunLimit::Count(1))?;
        load::with_probes(port, [get, put], &mut probes, || load::run(&mut job, &[port], time))
    });
    let [get, put] = probes.map(|probe| Cell::Range(vec![probe.latency_ms(99.0)]));
    bench.data_row(
        name,
        data,
        [Cell::Median(vec![sample.context(name.to_owned())?.rate]), get, put],
    );
    Ok(())
}
