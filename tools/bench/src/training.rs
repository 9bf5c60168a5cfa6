//! The loads from which the packaged binary's profile-guided optimization learns.
//!
//! Each load has a fixed number of operations, so that the profile does not depend on the machine's
//! speed. They are plain uses of each data type, and deliberately not the loads of the benchmarks.

use std::path::Path;

use anyhow::{Context, Result};

use crate::{
    bench::Bench,
    load::{Dialect, KeyWorkload, LoadSpec, RunLimit},
    servers::{BenchServer, kvstore},
};

/// The keys outgrow the cache of this budget, so that the profile covers misses too.
const MEMORY_MB: &str = "128";
const KEYS: u64 = 300_000;
const VALUE_BYTES: u64 = 150;
const OPERATIONS: u64 = 30_000;
const SCRIPT: &str = "redis.call('set', KEYS[1], ARGV[1]) return redis.call('get', KEYS[1])";

/// Each of these runs on many connections, and then in a pipeline.
const REDIS_LOADS: [&str; 16] = [
    "SET string:<any:5000> <text:60> EX 900",
    "GET string:<any:6000>",
    "MGET string:<any:5000> string:<any:5000> key:<any:300000:12>",
    "INCRBY counter:<any:5000> 3",
    "MULTI; GET counter:<same:5000>; DEL counter:<same:5000>; EXEC",
    "HSET small:<any:2000> field:<any:10> <text:20>",
    "HGETALL small:<any:2000>",
    "HSET large field:<any:30000> <text:30>",
    "HGET large field:<any:30000>",
    "RPUSH list:<same:4> <text:80>; RPUSH list:<same:4> <text:80>; LPOP list:<same:4>",
    "LINDEX list:<any:4> <any:1000>",
    "SADD set:<any:200> member:<any:300>",
    "ZADD sorted <any:100000> member:<any:10000>",
    "ZRANGEBYSCORE sorted <any:100000> +inf LIMIT 0 5",
    "XADD stream * field <text:40>",
    "TTL string:<any:5000>",
];

/// Runs the loads on an instrumented binary, which writes its counters to a file in `dir`.
pub(crate) fn train(bench: &Bench, dir: &Path) -> Result<()> {
    // With `%c`, the counters are mapped into the file, so they need no exit handler.
    let file = std::path::absolute(dir)?.join("kvstore%c.profraw");
    let file = file.to_str().context("the directory's name is not valid UTF-8")?;
    let settings = [("LLVM_PROFILE_FILE", file), ("KVSTORE_MEMORY_MB", MEMORY_MB)];
    let server = kvstore::single(bench, &settings)?;

    train_http(bench, &server)?;
    train_redis(bench, &server)
}

fn train_http(bench: &Bench, server: &BenchServer) -> Result<()> {
    let keys = bench.count(KEYS);
    server.fill(keys, VALUE_BYTES)?;

    for (workload, keys, operations) in [
        (KeyWorkload::Get, keys, OPERATIONS),
        (KeyWorkload::Put, keys, OPERATIONS),
        (KeyWorkload::Get, 1_000, OPERATIONS),
        (KeyWorkload::Put, 1_000, OPERATIONS),
        (KeyWorkload::IdempotentPut, 1_000, OPERATIONS),
        (KeyWorkload::List, keys, OPERATIONS / 10),
    ] {
        let mut load = Dialect::Rest.load(workload, keys, VALUE_BYTES)?;
        server.run(&mut load, RunLimit::Count(bench.count(operations)))?;
    }
    Ok(())
}

fn train_redis(bench: &Bench, server: &BenchServer) -> Result<()> {
    let script = format!("EVALSHA {} 1 string:<any:5000> <text:60>", server.load_script(SCRIPT)?);

    for template in REDIS_LOADS.into_iter().chain([script.as_str()]) {
        let pool = LoadSpec::redis(template)?;
        let pipeline = LoadSpec::redis(template)?.connections(2).pipeline(16);
        for mut load in [pool, pipeline] {
            let limit = RunLimit::Count(bench.count(OPERATIONS));
            server.run(&mut load, limit).context(template.to_owned())?;
        }
    }
    Ok(())
}
