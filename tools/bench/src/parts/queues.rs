//! Compares job queues in each deployment with one server of Valkey and of Kvrocks.

use std::{path::Path, time::Instant};

use anyhow::{Context, Result};
use kvstore_testkit::{ChildProcess, WAIT_TIMEOUT, installed_packages, wait_until};

use crate::{
    bench::Bench,
    comparison::{Comparison, KVROCKS, KVSTORE, VALKEY, rates_and_ratios},
    interrupt,
    load::{LoadSample, LoadSpec, WireProtocol},
    report,
    rounds::Contender,
    servers::{BenchServer, kvstore, peers},
};

const DEPLOYMENTS: [&str; 3] = ["cluster", "PostgreSQL", "single node"];
const JOB_SCRIPT: &str = include_str!("../../assets/queue_job.lua");
const JOB_KEYS: &str = "wait active completed delayed stalled marker events meta counter";
/// After this many calls, the script's queues are full, and every second call finishes a job.
const JOB_WARM_UP_CALLS: u64 = 300;
/// Both job loads keep about this many jobs waiting or active, and retain the finished ones.
const OPEN_JOBS: &str = "200 open jobs";

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let packages = report::optional("BullMQ", installed_packages("queues-node"));
    let comparison = Comparison::start(bench, &[])?;
    comparison.table();

    // Kvrocks runs no job loads. BullMQ rejects its version number, and it lacks `XADD MAXLEN ~`.
    let job_servers = || comparison.servers.iter().take(KVROCKS);

    if let Some(packages) = packages {
        let contenders = job_servers().map(|server| bullmq(bench, server, &packages));
        let rounds = bench.compare(contenders.collect::<Result<Vec<_>>>()?).context("BullMQ")?;
        let cells = rates_and_ratios(&rounds, KVSTORE, VALKEY);
        bench.data_row("BullMQ jobs, single node", OPEN_JOBS, cells);
    }

    let cluster = kvstore::cluster(bench)?;
    let postgres = kvstore::database_server()?;
    let node = kvstore::on_postgres(bench, &postgres.create_database()?, 1, &[])?;

    let servers: Vec<_> = [&cluster, &node].into_iter().chain(&comparison.servers).collect();
    let push = LoadSpec::redis("LPUSH queue <text:100>")?;
    compare_deployments(bench, "LPUSH", "A growing list", &servers, &push)?;

    let servers: Vec<_> = [&cluster, &node].into_iter().chain(job_servers()).collect();
    let jobs = prepare_simulated_jobs(&servers)?;
    compare_deployments(bench, "Simulated jobs", OPEN_JOBS, &servers, &jobs)
}

/// Prints a row for each deployment. `servers` has the [`DEPLOYMENTS`], followed by the peers.
fn compare_deployments(
    bench: &Bench,
    name: &str,
    data: &str,
    servers: &[&BenchServer],
    load: &LoadSpec,
) -> Result<()> {
    let rounds = bench.compare(servers.iter().map(|server| server.contender(load.clone())))?;

    for (ours, deployment) in DEPLOYMENTS.into_iter().enumerate() {
        let cells = rates_and_ratios(&rounds, ours, DEPLOYMENTS.len());
        bench.data_row(&format!("{name}, {deployment}"), data, cells);
    }
    Ok(())
}

/// Loads the script and fills its queues on each server, and returns the load that calls it.
fn prepare_simulated_jobs(servers: &[&BenchServer]) -> Result<LoadSpec> {
    let script = redis::Script::new(JOB_SCRIPT);
    let call = format!("EVALSHA {} 9 {JOB_KEYS} <text:100> 1800000000000", script.get_hash());

    for server in servers {
        server.load_script(JOB_SCRIPT)?;
        server.repeat(&call, JOB_WARM_UP_CALLS)?;
    }
    Ok(LoadSpec::redis(&call)?.weight(0.5))
}

/// Starts a queue and a worker in Node.js. They wait while their server is paused.
fn bullmq<'a>(bench: &Bench, server: &'a BenchServer, packages: &Path) -> Result<Contender<'a>> {
    let script = bench.new_dir()?.join("bullmq_load.mjs");
    std::fs::write(&script, include_str!("../../assets/bullmq_load.mjs"))?;
    let port = server.port(WireProtocol::Redis)?.to_string();
    let mut node = peers::command("node")?;
    node.current_dir(packages).arg(script).args(["127.0.0.1", &port, "50"]);
    let mut process = ChildProcess::start("BullMQ", node, None)?;
    let mut completed = move || -> Result<u64> {
        process.check_running()?;
        server.call("ZCARD bull:bench:completed").context("counting the completed jobs")
    };
    // Node.js needs these jobs to compile its code.
    let warm_up = bench.count(3_000);
    server.turn(|| wait_until("the first jobs", WAIT_TIMEOUT, || Ok(completed()? > warm_up)))?;
    Ok(Box::new(move |time| {
        server.turn(|| {
            let before = completed()?;
            let started = Instant::now();
            interrupt::sleep(time)?;
            LoadSample::with_rate((completed()? - before) as f64 / started.elapsed().as_secs_f64())
        })
    }))
}
