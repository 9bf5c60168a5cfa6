//! Measures how Citus spreads the work, as the CPU time of each server per request. On one machine the
//! servers compete for its cores, so their rates would say nothing about separate machines.

use std::fs;

use anyhow::{Context, Result};
use kvstore_testkit::{CitusCluster, PostgresServer};

use crate::{
    bench::Bench,
    load::{Dialect, KeyWorkload, LoadSpec, RunLimit},
    report,
    results::Cell,
    servers::{BenchServer, kvstore},
};

const CLIENTS_PER_WORKER: usize = 64;

/// A node with the servers of its database, of which the first is the coordinator.
struct MeasuredStore<'a> {
    node: BenchServer,
    servers: Vec<&'a PostgresServer>,
}

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let keys = bench.count(100_000);
    let postgres = kvstore::database_server()?;
    let url = postgres.url("postgres");
    kvstore::migrate(bench, &url, &["--changes", "off"])?;
    let plain = MeasuredStore::start(bench, &url, vec![&postgres], "coordinator", keys)?;

    for workers in [2, 4] {
        let mut options = kvstore::database_options();
        options.settings.push(("citus.shard_count".into(), workers.to_string()));
        let Some(citus) = report::optional("Citus", CitusCluster::start(workers, &options)) else {
            return Ok(());
        };

        report::table(
            "Workload | Routing | Coordinator ÷ PostgreSQL | Busiest worker ÷ PostgreSQL",
        );
        for routing in ["coordinator", "workers"] {
            let url = citus.url();
            kvstore::migrate(bench, &url, &["--distribute", "--database-routing", routing])?;
            let sharded =
                MeasuredStore::start(bench, &url, citus.servers().collect(), routing, keys)?;

            for (name, load) in loads(keys)? {
                let load = load.connections(CLIENTS_PER_WORKER * workers);
                let cells = compare(bench, &sharded, &plain, load).context(name)?;
                bench.data_row(&format!("{name}, {workers} workers"), routing, cells);
            }
            sharded.node.stop()?;
        }
    }
    Ok(())
}

fn loads(keys: u64) -> Result<[(&'static str, LoadSpec); 3]> {
    Ok([
        ("GET", Dialect::Rest.load(KeyWorkload::Get, keys, 100)?),
        ("PUT", Dialect::Rest.load(KeyWorkload::Put, keys, 100)?),
        ("PUT with an idempotency key", Dialect::Rest.load(KeyWorkload::IdempotentPut, keys, 100)?),
    ])
}

/// Returns the ratios of the coordinator and of the busiest worker, from alternating rounds.
fn compare(
    bench: &Bench,
    sharded: &MeasuredStore<'_>,
    plain: &MeasuredStore<'_>,
    mut load: LoadSpec,
) -> Result<[Cell; 2]> {
    for store in [sharded, plain] {
        store.node.run(&mut load, RunLimit::Time(bench.round_time / 4))?;
    }

    let (mut coordinator, mut busiest) = (Vec::new(), Vec::new());
    for _ in 0..bench.rounds {
        let reference: f64 = plain.cpu_per_request(bench, &mut load)?.iter().sum();
        let costs = sharded.cpu_per_request(bench, &mut load)?;
        let mut ratios = costs.iter().map(|cost| cost / reference);
        coordinator.extend(ratios.next());
        busiest.extend(ratios.reduce(f64::max));
    }
    Ok([Cell::Ratio(coordinator), Cell::Ratio(busiest)])
}

impl<'a> MeasuredStore<'a> {
    fn start(
        bench: &Bench,
        url: &str,
        servers: Vec<&'a PostgresServer>,
        routing: &str,
        keys: u64,
    ) -> Result<Self> {
        let node = kvstore::on_postgres(bench, url, 1, &[("KVSTORE_DATABASE_ROUTING", routing)])?;
        node.fill(keys, 100)?;
        servers.first().context("no server")?.sql("postgres", "VACUUM ANALYZE kv")?;
        Ok(Self { node, servers })
    }

    /// Runs one round, and returns the CPU time per request of each server, in clock ticks.
    fn cpu_per_request(&self, bench: &Bench, load: &mut LoadSpec) -> Result<Vec<f64>> {
        let ticks = || self.servers.iter().map(|it| cpu_ticks(it)).collect::<Result<Vec<_>>>();
        let before = ticks()?;
        let sample = self.node.run(load, RunLimit::Time(bench.round_time))?;

        let requests = sample.latencies_us.len() as f64;
        Ok(ticks()?.iter().zip(before).map(|(after, before)| (after - before) / requests).collect())
    }
}

/// Returns the CPU time of all processes of a server, including those that have exited.
fn cpu_ticks(server: &PostgresServer) -> Result<f64> {
    let postmaster = server.pid()?.to_string();
    let mut total = 0.0;
    for entry in fs::read_dir("/proc")? {
        let entry = entry?;
        let Ok(stat) = fs::read_to_string(entry.path().join("stat")) else { continue };

        // After the name, the second field is the parent, and the twelfth begins the four times.
        let fields = Vec::from_iter(stat.rsplit(')').next().unwrap_or_default().split_whitespace());
        if entry.file_name() == *postmaster || fields.get(1) == Some(&&*postmaster) {
            let times = fields.iter().skip(11).take(4).map(|field| field.parse::<f64>());
            total += times.sum::<Result<f64, _>>()?;
        }
    }
    Ok(total)
}
