//! Compares single Redis commands with Valkey and Kvrocks.

use anyhow::{Context, Result};

use crate::{
    bench::Bench,
    load::LoadSpec,
    report,
    servers::{kvstore, peers},
};

pub(super) const RATE_LIMITER: &str = "local count = redis.call('INCR', KEYS[1]) \
    if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end return count";

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let keys = bench.count(100_000);
    let valkey = peers::valkey(bench, &[])?;
    let peer = valkey.name;
    let mut servers = vec![kvstore::single(bench, &[])?, valkey];
    servers.extend(peers::kvrocks(bench, 256)?);
    let field = format!("field {}", "x".repeat(100));
    for server in &servers {
        server.load_script(RATE_LIMITER)?;
        for item in [format!(" key:<each:{keys}:12> <text:100>"), format!(" n:<each:{keys}:12> 1")]
        {
            server.repeat(&format!("MSET{}", item.repeat(100)), keys / 100)?;
        }
        server.repeat(&format!("HSET hash:<each:{keys}:12> {field}"), keys)?;
    }
    report::table(&format!(
        "Workload | kvstore | {peer} | Kvrocks | kvstore ÷ {peer} | CPU time ÷ {peer}'s"
    ));
    let key = format!("<any:{keys}:12>");
    let script = redis::Script::new(RATE_LIMITER);
    for (name, template, pipeline) in [
        ("GET", format!("GET key:{key}"), 1),
        ("GET, pipeline of 16", format!("GET key:{key}"), 16),
        ("SET", format!("SET key:{key} <text:100>"), 1),
        ("SET, pipeline of 16", format!("SET key:{key} <text:100>"), 16),
        ("SET EX, pipeline of 16", format!("SET key:{key} <text:100> EX 600"), 16),
        ("INCR of one key", "INCR counter".to_owned(), 1),
        ("INCR, pipeline of 16", format!("INCR n:{key}"), 16),
        ("HSET of an unchanged field", format!("HSET hash:{key} {field}"), 1),
        ("HGETALL of a one-field hash, pipeline of 16", format!("HGETALL hash:{key}"), 16),
        ("EXPIRE", format!("EXPIRE key:{key} 600"), 1),
        ("Rate limiter script", format!("EVALSHA {} 1 rate:{key} 60000", script.get_hash()), 1),
        // This is last, because removing its expired keys would slow down the next workload.
        ("SET NX PX", format!("SET lock:{key} <text:100> NX PX 50"), 1),
    ] {
        let load = LoadSpec::redis(template)?.pipeline(pipeline);
        let contenders = servers.iter().map(|server| server.contender(load.clone()));
        let rounds = bench.compare(contenders).context(name)?;
        let cpu = rounds.ratio_of(1, |sample| sample.cpu);
        report::row(name, &[rounds.rate(0), rounds.rate(1), rounds.rate(2), rounds.ratio(1), cpu]);
    }
    Ok(())
}
