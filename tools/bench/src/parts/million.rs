//! Compares kvstore's Redis port with Valkey and Kvrocks on a million keys, and on collections with
//! a million members.

use anyhow::Result;

use crate::{
    bench::Bench,
    comparison::{Comparison, VALUE_BYTES},
    load::LoadSpec,
    report,
    results::Cell,
};

/// A member has two random numbers, so a repeated member is practically impossible.
const NEW_MEMBER: &str = "<any:2000000000:12>:<any:2000000000:12>";

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let million = bench.scaled(1_000_000);
    measure_strings(bench, million)?;
    measure_collections(bench, million)
}

fn measure_strings(bench: &Bench, million: u64) -> Result<()> {
    let any_key = format!("key:<any:{million}:12>");
    let get = LoadSpec::redis(format!("GET {any_key}"))?;
    let mget = LoadSpec::redis(format!("MGET{}", format!(" {any_key}").repeat(10)))?;
    let set = LoadSpec::redis(format!("SET {any_key} <text:{VALUE_BYTES}>"))?;

    let comparison = Comparison::start(bench, &[])?;
    comparison.table();

    let store = comparison.store_strings(million)?;
    comparison.row("GET", &store, &get)?;
    comparison.row("GET, 64 in one pipeline", &store, &get.connections(1).pipeline(64))?;
    comparison.row("MGET of 10 keys", &store, &mget)?;
    comparison.row("SET", &store, &set)?;

    report::table(&format!("Measure | Data | kvstore | {} | Kvrocks", comparison.valkey_name()));
    bench.data_row("Peak memory (MiB)", &store, peak_memory(&comparison)?);
    Ok(())
}

fn measure_collections(bench: &Bench, million: u64) -> Result<()> {
    let each = format!("<each:{million}>");
    let any = format!("<any:{million}>");

    let comparison = Comparison::start(bench, &[])?;
    comparison.table();

    let fields = report::counted(million, "fields");
    comparison.prepare("HSET hash", &format!("f{each} {any}"), million)?;
    comparison.prepare("HMGET hash", &format!("f{each}"), million)?;
    comparison.row("HGET", &fields, &LoadSpec::redis(format!("HGET hash f{any}"))?)?;
    comparison.row("HSET", &fields, &LoadSpec::redis(format!("HSET hash f{any} {any}"))?)?;

    let members = report::counted(million, "members");
    comparison.prepare("ZADD board", &format!("{any} p{each}"), million)?;
    comparison.prepare("ZMSCORE board", &format!("p{each}"), million)?;
    for (name, command) in [
        ("ZSCORE", format!("ZSCORE board p{any}")),
        ("ZINCRBY", format!("ZINCRBY board 7 p{any}")),
        ("ZADD of new members", format!("ZADD board {any} {NEW_MEMBER}")),
    ] {
        comparison.row(name, &members, &LoadSpec::redis(command)?)?;
    }
    Ok(())
}

fn peak_memory(comparison: &Comparison) -> Result<Vec<Cell>> {
    let servers = comparison.servers.iter();
    servers.map(|server| Ok(Cell::Median(vec![server.peak_memory_mib()?]))).collect()
}
