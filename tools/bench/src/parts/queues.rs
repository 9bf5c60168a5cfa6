//! Compares job queues in each deployment with one Valkey server.

use std::{path::Path, time::Instant};

use anyhow::{Context, Result};
use kvstore_testkit::{ChildProcess, WAIT_TIMEOUT, installed_packages, wait_until};

use crate::{
    bench::Bench,
    interrupt,
    load::{LoadSample, LoadSpec, WireProtocol},
    report,
    rounds::Contender,
    servers::{BenchServer, kvstore, peers},
};

const JOB_SCRIPT: &str = include_str!("../../assets/queue_job.lua");
const JOB_KEYS: &str = "wait active completed delayed stalled marker events meta counter";
/// After this many calls, the script's queues are full, and every second call finishes a job.
const JOB_WARM_UP_CALLS: u64 = 300;

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let packages = report::optional("BullMQ", installed_packages("queues-node"));
    let valkey = peers::valkey(bench, &[])?;
    let single = kvstore::single(bench, &[])?;
    report::table(&format!("Workload | kvstore | {0} | kvstore ÷ {0}", valkey.name));
    if let Some(packages) = packages {
        let contenders = [bullmq(bench, &single, &packages)?, bullmq(bench, &valkey, &packages)?];
        bench.compare_and_print("BullMQ jobs, single node", contenders)?;
    }

    let cluster = kvstore::cluster(bench)?;
    let postgres = kvstore::database_server()?;
    let node = kvstore::on_postgres(bench, &postgres.create_database()?, 1, &[])?;
    let servers = [&valkey, &single, &cluster, &node];
    let script = valkey.load_script(JOB_SCRIPT)?;
    let job = format!("EVALSHA {script} 9 {JOB_KEYS} <text:100> 1800000000000");
    for server in servers {
        server.load_script(JOB_SCRIPT)?;
        server.repeat(&job, JOB_WARM_UP_CALLS)?;
    }
    for (name, load) in [
        ("LPUSH", LoadSpec::redis("LPUSH queue <text:100>")?),
        ("Simulated jobs", LoadSpec::redis(&job)?.weight(0.5)),
    ] {
        let rounds = bench.compare(servers.map(|server| server.contender(load.clone())))?;
        for (ours, deployment) in (1..).zip(["single node", "cluster", "PostgreSQL"]) {
            bench.row(&format!("{name}, {deployment}"), rounds.comparison(ours, 0));
        }
    }
    Ok(())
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
