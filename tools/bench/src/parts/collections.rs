//! Compares large lists, sorted sets and consumer groups with small ones.

use anyhow::{Context, Result, ensure};

use crate::{
    bench::Bench,
    load::{LoadSpec, RunLimit, WireProtocol},
    report::{self, figure},
    rounds::Contender,
    servers::{BenchServer, kvstore, peers},
};

const SMALL: u64 = 10_000;
const LARGE: u64 = 1_000_000;
/// The commands repeat at this many evenly spread positions, so that their pages are cached.
const POSITIONS: u64 = 500;
const FILL_BATCH: u64 = 1_000;

pub(super) fn measure(bench: &Bench) -> Result<()> {
    single_commands(bench)?;
    long_queue(bench)?;
    consumer_group(bench)
}

fn single_commands(bench: &Bench) -> Result<()> {
    let sizes = [bench.scaled(LARGE), bench.count(SMALL)];
    let servers = [kvstore::single(bench, &[])?, kvstore::single(bench, &[])?];
    for (server, size) in servers.iter().zip(sizes) {
        for first in (0..size).step_by(FILL_BATCH.try_into()?) {
            let numbers = first..size.min(first + FILL_BATCH);
            let elements: String = numbers.clone().map(|n| format!(" member:{n:012}")).collect();
            server.call::<()>(&format!("RPUSH list{elements}"))?;
            let members: String = numbers.map(|n| format!(" {n} member:{n:012}")).collect();
            server.call::<()>(&format!("ZADD zset{members}"))?;
        }
        server.wait_for_compaction(bench)?;
    }
    let [large, small] = sizes.map(|size| figure(size as f64));
    report::table(&format!("Workload | {large} elements | {small} elements | Large ÷ small"));
    for (name, template) in [
        ("LINDEX", "LINDEX list $first"),
        ("LRANGE of 10", "LRANGE list $first $last"),
        ("LSET", "LSET list $first <text:19>"),
        ("LPUSH and LPOP", "LPUSH list $member; LPOP list"),
        ("ZSCORE", "ZSCORE zset $member"),
        ("ZRANK", "ZRANK zset $member"),
        ("ZRANGEBYSCORE of 10", "ZRANGEBYSCORE zset $first $last"),
        ("ZREM and ZADD", "ZREM zset $member; ZADD zset $first $member"),
    ] {
        let at = |position: u64| {
            template
                .replace("$first", &position.to_string())
                .replace("$last", &(position + 9).to_string())
                .replace("$member", &format!("member:{position:012}"))
        };
        let mut contenders = Vec::new();
        for (server, size) in servers.iter().zip(sizes) {
            let templates: Vec<_> = (0..POSITIONS).map(|n| at(n * size / POSITIONS)).collect();
            let load = LoadSpec::new(WireProtocol::Redis, &templates)?;
            contenders.push(server.contender(load.connections(1)));
        }
        bench.compare(contenders).context(name)?.print(name);
    }
    Ok(())
}

fn long_queue(bench: &Bench) -> Result<()> {
    let budget = [("KVSTORE_MEMORY_MB", "256")];
    let long = kvstore::single(bench, &budget)?;
    let short = kvstore::single(bench, &budget)?;
    let push = &format!("LPUSH queue{}", " <text:1000>".repeat(100));
    let backlog = bench.scaled(LARGE);
    long.repeat(push, backlog / 100)?;
    let jobs = bench.count(SMALL);
    let rounds = bench.compare([&long, &short].map(|server| -> Contender {
        Box::new(move |_| {
            server.repeat(push, jobs / 100)?;
            server.run(&mut LoadSpec::redis("RPOP queue")?, RunLimit::Count(jobs))
        })
    }))?;
    report::table("Jobs in the queue | RPOP | Peak memory (MiB)");
    report::row(&figure(jobs as f64), &[rounds.rate(1), short.peak_memory_mib()?]);
    report::row(&figure(backlog as f64), &[rounds.rate(0), long.peak_memory_mib()?]);
    Ok(())
}

fn consumer_group(bench: &Bench) -> Result<()> {
    let ours = kvstore::single(bench, &[])?;
    let valkey = peers::valkey(bench, &[])?;
    report::table(&format!(
        "Pending entries | kvstore | {0} | kvstore ÷ {0} | kvstore's peak memory (MiB)",
        valkey.name
    ));
    for pending in [FILL_BATCH, bench.scaled(LARGE)] {
        let rounds = bench
            .compare([consumers(bench, &ours, pending)?, consumers(bench, &valkey, pending)?])?;
        let figures = [rounds.rate(0), rounds.rate(1), rounds.ratio(1), ours.peak_memory_mib()?];
        report::row(&figure(pending as f64), &figures);
    }
    Ok(())
}

fn consumers<'a>(bench: &Bench, server: &'a BenchServer, pending: u64) -> Result<Contender<'a>> {
    let read = |count: u64| {
        LoadSpec::redis(format!("XREADGROUP GROUP g <each:50> COUNT {count} STREAMS stream >"))
    };
    server.call::<()>("DEL stream")?;
    server.call::<()>("XGROUP CREATE stream g 0 MKSTREAM")?;
    let messages = bench.count(5_000);
    let unread = messages * (u64::from(bench.rounds) + 1);
    let script = "for i = 1, 100 do redis.call('XADD', KEYS[1], '*', 'f', ARGV[1]) end";
    let add = format!("EVALSHA {} 1 stream <text:100>", server.load_script(script)?);
    server.repeat(&add, (pending + unread).div_ceil(100))?;
    server.run(&mut read(FILL_BATCH)?.connections(1), RunLimit::Count(pending / FILL_BATCH))?;
    let mut load = read(1)?.follow_up(acknowledge);
    Ok(Box::new(move |_| server.run(&mut load, RunLimit::Count(messages))))
}

fn acknowledge(reply: &[u8]) -> Result<Option<Vec<u8>>> {
    /// The line of an `XREADGROUP` reply that has the ID of the first message.
    const ID_LINE: usize = 7;
    if reply.starts_with(b":") {
        ensure!(reply == b":1\r\n", "a message was not pending");
        return Ok(None);
    }
    let id = std::str::from_utf8(reply)?.lines().nth(ID_LINE).context("the stream is empty")?;
    Ok(Some(redis::cmd("XACK").arg("stream").arg("g").arg(id).get_packed_command()))
}
