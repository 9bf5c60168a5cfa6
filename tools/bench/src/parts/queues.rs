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
/// A member has two random numbers, so a repeated member is practically impossible.
const NEW_MEMBER: &str = " <any:2000000000> <any:2000000000:12>:<any:2000000000:12>";

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let packages = report::optional("BullMQ", installed_packages("queues-node"));
    let valkey = peers::valkey(bench, &[])?;
    let single = kvstore::single(bench, &[])?;
    let script = valkey.load_script(JOB_SCRIPT)?;
    let job = format!("EVALSHA {script} 9 {JOB_KEYS} <text:100> 1800000000000");
    let lpush = LoadSpec::redis("LPUSH queue <text:100>")?;
    let compare = |server: &BenchServer, load: LoadSpec| {
        bench.compare([server.contender(load.clone()), valkey.contender(load)])
    };
    let compare_jobs = |server: &BenchServer| {
        server.load_script(JOB_SCRIPT)?;
        server.repeat(&job, JOB_WARM_UP_CALLS)?;
        compare(server, LoadSpec::redis(&job)?.weight(0.5))
    };

    report::table(&format!("Workload | kvstore | {0} | kvstore ÷ {0}", valkey.name));
    compare(&single, lpush.clone().connections(1))?.print("LPUSH, one connection");
    compare(&single, lpush.clone())?.print("LPUSH");
    for server in [&single, &valkey] {
        server.repeat(&format!("ZADD scores{}", NEW_MEMBER.repeat(10)), bench.count(10_000))?;
    }
    compare(&single, LoadSpec::redis(format!("ZADD scores{NEW_MEMBER}"))?)?.print("ZADD");
    compare_jobs(&single)?.print("Simulated jobs");
    if let Some(packages) = packages {
        let contenders = [bullmq(bench, &single, &packages)?, bullmq(bench, &valkey, &packages)?];
        bench.compare(contenders)?.print("BullMQ jobs");
    }

    let deployment = |name: &str, server: BenchServer| -> Result<()> {
        let rows = [
            ("LPUSH", compare(&server, lpush.clone())?),
            ("Simulated jobs", compare_jobs(&server)?),
        ];
        for (load, rounds) in rows {
            report::row(&format!("{load}, {name}"), &[rounds.rate(0), f64::NAN, rounds.ratio(1)]);
        }
        Ok(())
    };
    deployment("three-node cluster", kvstore::cluster(bench)?)?;
    let postgres = kvstore::database_server()?;
    deployment("PostgreSQL", kvstore::on_postgres(bench, &postgres.create_database()?, 1, &[])?)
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
