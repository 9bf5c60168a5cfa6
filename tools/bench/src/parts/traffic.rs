//! Compares kvstore with Valkey under the mixed traffic that applications send.

use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::commands::RATE_LIMITER;
use crate::{
    bench::{Bench, output_of},
    charts,
    load::{LoadSpec, RunLimit, WireProtocol},
    report,
    rounds::geometric_mean,
    servers::{
        BenchServer,
        kvstore::{self, ServerVariables},
        peers,
    },
};

const SYNC_DELAY_US: u64 = 2_000;
/// There is one hash and one large value for this many keys.
const KEYS_PER_HASH: u64 = 20;

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let keys = bench.count(20_000);
    report::paragraph("### Fast syncs");
    let fast = compare(bench, &start(bench, keys, &[])?, keys)?;

    report::paragraph("### Slow syncs");
    let servers = start(bench, keys, &[("LD_PRELOAD", &compile_slow_sync(bench)?)])?;
    for server in &servers {
        let mut write = LoadSpec::redis("INCR probe")?.connections(1);
        let fastest = server.run(&mut write, RunLimit::Count(10))?.latencies_us.min();
        ensure!(fastest >= SYNC_DELAY_US, "{} does not wait for the delayed sync", server.name);
    }
    let slow = compare(bench, &servers, keys)?;

    let pairs = fast.into_iter().zip(slow);
    let rows: Vec<_> = pairs.map(|((name, fast), (_, slow))| (name, [fast, slow])).collect();
    let [_, peer] = &servers;
    bench.save_chart("peers.svg", &charts::traffic(peer.name, &rows))
}

/// Prints a table, and returns the ratio of the rates in each row.
fn compare(
    bench: &Bench,
    servers: &[BenchServer; 2],
    keys: u64,
) -> Result<Vec<(&'static str, f64)>> {
    let [_, BenchServer { name: peer, .. }] = servers;
    report::table(&format!("Workload | kvstore | {peer} | kvstore ÷ {peer} | Ratio of p99"));
    let mut ratios = Vec::new();
    let mut p99_ratios = Vec::new();
    for (name, load) in loads(keys)? {
        let contenders = servers.iter().map(|server| server.contender(load.clone()));
        let rounds = bench.compare(contenders).context(name)?;
        let p99_ratio = rounds.ratio_of(1, |sample| sample.latency_ms(99.0));
        report::row(name, &[rounds.rate(0), rounds.rate(1), rounds.ratio(1), p99_ratio]);
        ratios.push((name, rounds.ratio(1)));
        p99_ratios.push(p99_ratio);
    }
    let mean = geometric_mean(ratios.iter().map(|(_, ratio)| *ratio));
    let p99_mean = geometric_mean(p99_ratios.into_iter());
    report::row("**Geometric mean**", &[f64::NAN, f64::NAN, mean, p99_mean]);
    ratios.push(("Geometric mean", mean));
    Ok(ratios)
}

fn loads(keys: u64) -> Result<[(&'static str, LoadSpec); 18]> {
    let key = format!("<same:{keys}>");
    let few = format!("<any:{}>", keys / KEYS_PER_HASH);
    let one = |template: &str| LoadSpec::redis(template);
    let mix = |shares: &[(usize, &str)]| {
        let templates: Vec<_> =
            shares.iter().flat_map(|(share, text)| vec![text; *share]).collect();
        LoadSpec::new(WireProtocol::Redis, &templates)
    };
    // Clients for Node.js, .NET and Java send all concurrent operations over one connection.
    let shared = |load: LoadSpec| load.connections(1).pipeline(64);

    let get = format!("GET c:{key}");
    let set = format!("SET c:{key} <text:100>");
    let cache = mix(&[(9, &get), (1, &format!("{set} EX 600"))])?;
    let counter = one(&format!("MULTI; INCR n:{key}; EXPIRE n:{key} 60; EXEC"))?;
    let script = format!("EVALSHA {} 1 n:{key} 60000", redis::Script::new(RATE_LIMITER).get_hash());
    let mget = format!("MGET{}", format!(" c:<any:{keys}>").repeat(10));
    let window = "MULTI; ZREMRANGEBYRANK w:<same:500> 0 -60; \
        ZADD w:<same:500> <same:1000000000000> <same:1000000000000>; ZCARD w:<same:500>; \
        EXPIRE w:<same:500> 60; EXEC";
    let zincrby = format!("ZINCRBY board 7 p:{key}");
    let rank = format!("ZREVRANK board p:{key}");
    let board = mix(&[(8, &rank), (1, "ZREVRANGE board 0 9 WITHSCORES"), (1, &zincrby)])?;
    Ok([
        ("Shared: 90% GET, 10% SET", shared(cache.clone())),
        ("Shared: GET and EXPIRE", shared(one(&format!("{get}; EXPIRE c:{key} 600"))?)),
        ("Shared: INCR and EXPIRE in MULTI", shared(counter.clone())),
        ("Shared: script and GET", shared(one(&format!("{script}; {get}"))?)),
        ("90% GET, 10% SET", cache),
        ("90% MGET of 10 keys, 10% SET", mix(&[(9, &mget), (1, &set)])?),
        ("INCR and EXPIRE in MULTI", counter),
        ("Sliding window in a sorted set", one(window)?),
        ("SADD and LPUSH in MULTI", one("MULTI; SADD queues a; LPUSH queue <text:300>; EXEC")?),
        ("Leaderboard, 90% reads", board),
        ("ZSCORE", one(&format!("ZSCORE board p:{key}"))?),
        ("ZINCRBY", one(&zincrby)?),
        ("SISMEMBER in a set of 100", one("SISMEMBER s:<any:100> m:<any:200>")?),
        ("LRANGE of 100 elements", one("LRANGE list 0 99")?),
        ("HINCRBY in a hash of 50", one(&format!("HINCRBY h:{few} f:<any:50> 1"))?),
        ("EXPIRE of a 20 KB value", one(&format!("EXPIRE large:{few} 600"))?),
        ("PUBLISH", one("PUBLISH news:<any:10> <text:100>")?),
        ("SET, one connection", one(&set)?.connections(1)),
    ])
}

fn start(bench: &Bench, keys: u64, environment: ServerVariables) -> Result<[BenchServer; 2]> {
    let servers = [kvstore::single(bench, environment)?, peers::valkey(bench, environment)?];
    let few = keys / KEYS_PER_HASH;
    for server in &servers {
        server.load_script(RATE_LIMITER)?;
        server.repeat(&format!("RPUSH list{}", " <text:100>".repeat(1_000)), 1)?;
        server.repeat(&format!("SET c:<each:{keys}> <text:100>"), keys)?;
        server.repeat(&format!("ZADD board <any:1000000> p:<each:{keys}>"), keys)?;
        let members: String = (0..100).map(|number| format!(" m:{number}")).collect();
        server.repeat(&format!("SADD s:<each:100>{members}"), 100)?;
        let fields: String = (0..50).map(|number| format!(" f:{number} {number}")).collect();
        server.repeat(&format!("HSET h:<each:{few}>{fields}"), few)?;
        server.repeat(&format!("SET large:<each:{few}> <text:20000>"), few)?;
    }
    Ok(servers)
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
