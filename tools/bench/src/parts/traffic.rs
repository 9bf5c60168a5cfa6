//! Compares kvstore with Valkey under the traffic of applications that use the Redis protocol. The
//! workloads include those in which kvstore is furthest behind.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::{
    bench::{Bench, output_of},
    load::{LoadSpec, RunLimit, WireProtocol},
    report,
    servers::{
        BenchServer,
        kvstore::{self, ServerVariables},
        peers,
    },
};

const SYNC_DELAY_US: u64 = 2_000;
/// There is one large value for this many keys.
const KEYS_PER_LARGE_VALUE: u64 = 20;
/// A member has two random numbers, so a repeated member is practically impossible.
const NEW_MEMBER: &str = " <any:2000000000> <any:2000000000:12>:<any:2000000000:12>";

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let keys = bench.count(20_000);
    let key = format!("<same:{keys}>");
    let mut cache = vec![format!("GET c:{key}"); 9];
    cache.push(format!("SET c:{key} <text:100> EX 600"));
    let cache = LoadSpec::new(WireProtocol::Redis, &cache)?;
    // Clients for Node.js, .NET and Java send all concurrent operations over one connection.
    let shared = cache.clone().connections(1).pipeline(64);
    let counter = LoadSpec::redis(format!("MULTI; INCR n:{key}; EXPIRE n:{key} 60; EXEC"))?;
    let publish = LoadSpec::redis("PUBLISH news:<any:10> <text:100>")?;
    let expire = format!("EXPIRE large:<any:{}> 600", keys / KEYS_PER_LARGE_VALUE);
    let compare = |servers: &[BenchServer; 2], name: &str, load: LoadSpec| {
        bench.compare_and_print(name, servers.iter().map(|server| server.contender(load.clone())))
    };

    let fast = start(bench, keys, &[])?;
    let [_, BenchServer { name: peer, .. }] = &fast;
    report::table(&format!("Workload | kvstore | {peer} | kvstore ÷ {peer}"));
    compare(&fast, "90% GET, 10% SET", cache.clone())?;
    compare(&fast, "90% GET, 10% SET, one shared connection", shared)?;
    compare(&fast, "INCR and EXPIRE in MULTI", counter)?;
    compare(&fast, "PUBLISH", publish.clone())?;
    compare(&fast, "ZADD to one large set", LoadSpec::redis(format!("ZADD scores{NEW_MEMBER}"))?)?;
    compare(&fast, "EXPIRE of a 20 KB value", LoadSpec::redis(expire)?)?;
    drop(fast);

    let slow = start(bench, keys, &[("LD_PRELOAD", &compile_slow_sync(bench)?)])?;
    for server in &slow {
        let mut write = LoadSpec::redis("INCR probe")?.connections(1);
        let fastest = server.run(&mut write, RunLimit::Count(10))?.latencies_us.min();
        ensure!(fastest >= SYNC_DELAY_US, "{} does not wait for the delayed sync", server.name);
    }
    compare(&slow, "Slow syncs: 90% GET, 10% SET", cache)?;
    compare(&slow, "Slow syncs: PUBLISH", publish)
}

fn start(bench: &Bench, keys: u64, environment: ServerVariables) -> Result<[BenchServer; 2]> {
    let servers = [kvstore::single(bench, environment)?, peers::valkey(bench, environment)?];
    let few = keys / KEYS_PER_LARGE_VALUE;
    for server in &servers {
        server.repeat(&format!("SET c:<each:{keys}> <text:100>"), keys)?;
        server.repeat(&format!("ZADD scores{}", NEW_MEMBER.repeat(10)), keys / 2)?;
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
