//! Compares kvstore with Valkey and Kvrocks under the traffic of applications that use the Redis
//! protocol. The workloads include those in which kvstore is furthest behind.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::{
    bench::{Bench, output_of},
    comparison::{Comparison, VALUE_BYTES},
    load::{LoadSpec, RunLimit, WireProtocol},
    report,
};

const SYNC_DELAY_US: u64 = 2_000;
const LARGE_VALUE_BYTES: u64 = 20_000;
const CHANNELS: u64 = 10;

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let keys = bench.scaled(1_000_000);
    measure_fast_syncs(bench, keys)?;
    measure_slow_syncs(bench, keys)
}

fn measure_fast_syncs(bench: &Bench, keys: u64) -> Result<()> {
    let comparison = Comparison::start(bench, &[])?;
    comparison.table();

    let strings = comparison.store_strings(keys)?;
    let cache = cache_traffic(keys)?;
    comparison.row("90% GET, 10% SET", &strings, &cache)?;
    // Clients for Node.js, .NET and Java send all concurrent operations over one connection.
    let shared = cache.connections(1).pipeline(64);
    comparison.row("90% GET, 10% SET, one shared connection", &strings, &shared)?;

    comparison.prepare("MSET", &format!("n:<each:{keys}> 0"), keys)?;
    let counter = format!("n:<same:{keys}>");
    let count = LoadSpec::redis(format!("MULTI; INCR {counter}; EXPIRE {counter} 600; EXEC"))?;
    comparison.row("INCR and EXPIRE in MULTI", &report::counted(keys, "counters"), &count)?;

    comparison.row("PUBLISH", &report::counted(CHANNELS, "channels"), &publish()?)?;

    let large = bench.count(1_000);
    for server in &comparison.servers {
        server.repeat(&format!("SET large:<each:{large}> <text:{LARGE_VALUE_BYTES}>"), large)?;
    }
    let expire = LoadSpec::redis(format!("EXPIRE large:<any:{large}> 600"))?;
    comparison.row("EXPIRE of a large value", &report::values(large, LARGE_VALUE_BYTES), &expire)
}

fn measure_slow_syncs(bench: &Bench, keys: u64) -> Result<()> {
    let comparison = Comparison::start(bench, &[("LD_PRELOAD", &compile_slow_sync(bench)?)])?;
    for server in &comparison.servers {
        let mut write = LoadSpec::redis("INCR probe")?.connections(1);
        let fastest = server.run(&mut write, RunLimit::Count(10))?.latencies_us.min();
        ensure!(fastest >= SYNC_DELAY_US, "{} does not wait for the delayed sync", server.name);
    }

    comparison.table();
    let strings = comparison.store_strings(keys)?;
    comparison.row("Slow syncs: 90% GET, 10% SET", &strings, &cache_traffic(keys)?)?;
    comparison.row("Slow syncs: PUBLISH", &report::counted(CHANNELS, "channels"), &publish()?)
}

fn cache_traffic(keys: u64) -> Result<LoadSpec> {
    let key = format!("key:<any:{keys}:12>");
    let mut commands = vec![format!("GET {key}"); 9];
    commands.push(format!("SET {key} <text:{VALUE_BYTES}> EX 600"));
    LoadSpec::new(WireProtocol::Redis, &commands)
}

fn publish() -> Result<LoadSpec> {
    LoadSpec::redis(format!("PUBLISH news:<any:{CHANNELS}> <text:100>"))
}

/// Returns the path of a library that delays each sync of the process that preloads it.
fn compile_slow_sync(bench: &Bench) -> Result<String> {
    let source = bench.new_dir()?.join("slow_sync.c");
    std::fs::write(&source, include_str!("../../assets/slow_sync.c"))?;
    let library = source.with_extension("so");
    let options = ["-shared", "-fPIC", &format!("-DDELAY_US={SYNC_DELAY_US}"), "-o"];
    output_of(Command::new("cc").args(options).arg(&library).arg(source))?;
    Ok(library.display().to_string())
}
