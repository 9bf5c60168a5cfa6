//! Compares kvstore with Valkey and Kvrocks on a million keys, and on collections with a million
//! members. All servers have their default memory settings.

use anyhow::{Context, Result};

use crate::{
    bench::Bench,
    load::LoadSpec,
    report,
    results::Cell,
    servers::{BenchServer, kvstore, peers},
};

/// The number of keys or members in each command that prepares the data.
const PREPARED_PER_COMMAND: u64 = 100;

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let count = bench.scaled(1_000_000 / PREPARED_PER_COMMAND) * PREPARED_PER_COMMAND;
    let mut servers = vec![kvstore::single(bench, &[])?, peers::valkey(bench, &[])?];
    let valkey = servers.last().map_or("", |server| server.name);
    servers.extend(peers::kvrocks(bench, None)?);
    let comparison = MillionKeys { bench, servers: &servers, count };

    let each = format!("<each:{count}>");
    let any = format!("<any:{count}>");
    let get = LoadSpec::redis(format!("GET user:{any}"))?;
    report::table(&format!("Workload | kvstore | kvstore ÷ {valkey} | kvstore ÷ Kvrocks"));

    comparison.prepare("MSET", &format!("user:{each} <text:200>"))?;
    comparison.prepare("MGET", &format!("user:{each}"))?;
    comparison.row("GET", &get)?;
    comparison.row("GET, 64 in one pipeline", &get.connections(1).pipeline(64))?;
    let mget = format!("MGET{}", format!(" user:{any}").repeat(10));
    comparison.row("MGET of 10 keys", &LoadSpec::redis(mget)?)?;
    comparison.row("SET", &LoadSpec::redis(format!("SET user:{any} <text:200>"))?)?;

    comparison.prepare("HSET hash", &format!("f{each} {any}"))?;
    comparison.prepare("HMGET hash", &format!("f{each}"))?;
    comparison.row("HGET", &LoadSpec::redis(format!("HGET hash f{any}"))?)?;
    comparison.row("HSET", &LoadSpec::redis(format!("HSET hash f{any} {any}"))?)?;

    comparison.prepare("ZADD board", &format!("{any} p{each}"))?;
    comparison.prepare("ZMSCORE board", &format!("p{each}"))?;
    comparison.row("ZSCORE", &LoadSpec::redis(format!("ZSCORE board p{any}"))?)?;
    comparison.row("ZINCRBY", &LoadSpec::redis(format!("ZINCRBY board 7 p{any}"))?)?;

    report::table("Server | Peak memory (MiB)");
    for server in &servers {
        bench.row(server.name, [Cell::Median(vec![server.peak_memory_mib()?])]);
    }
    Ok(())
}

struct MillionKeys<'a> {
    bench: &'a Bench,
    /// kvstore, Valkey and, if it is installed, Kvrocks.
    servers: &'a [BenchServer],
    count: u64,
}

impl MillionKeys<'_> {
    /// Sends commands that together repeat `arguments` once for each key or member.
    fn prepare(&self, command: &str, arguments: &str) -> Result<()> {
        let arguments = format!(" {arguments}").repeat(PREPARED_PER_COMMAND as usize);
        for server in self.servers {
            server.repeat(&format!("{command}{arguments}"), self.count / PREPARED_PER_COMMAND)?;
            server.wait_for_compaction(self.bench)?;
        }
        Ok(())
    }

    fn row(&self, name: &str, load: &LoadSpec) -> Result<()> {
        let contenders = self.servers.iter().map(|server| server.contender(load.clone()));
        let rounds = self.bench.compare(contenders).with_context(|| name.to_owned())?;
        self.bench.row(name, [rounds.rate(0), rounds.ratio(0, 1), rounds.ratio(0, 2)]);
        Ok(())
    }
}
