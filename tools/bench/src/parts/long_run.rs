//! Loads ten million keys into kvstore and Kvrocks, and follows both until their compactions have
//! ended. The load rate does not show the work that a server leaves for later.

use anyhow::{Context, Result};

use crate::{
    bench::Bench,
    comparison::VALUE_BYTES,
    load::{LoadSpec, RunLimit},
    report,
    results::Cell,
    rounds::{Contender, Rounds},
    servers::{BenchServer, kvstore, peers},
};

const KEYS_PER_COMMAND: u64 = 100;
/// The servers take turns for this many equal steps of the load.
const LOAD_STEPS: u8 = 5;

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let step_keys = bench.scaled(20_000) * KEYS_PER_COMMAND;
    let keys = step_keys * u64::from(LOAD_STEPS);
    let data = report::values(keys, VALUE_BYTES);
    let get = LoadSpec::redis(format!("GET key:<any:{keys}:12>"))?;
    let set = LoadSpec::redis(format!("SET key:<any:{keys}:12> <text:{VALUE_BYTES}>"))?;

    let mut servers = vec![kvstore::single(bench, &[])?];
    servers.extend(peers::kvrocks_with_small_cache(bench)?);
    let contenders = |load: &LoadSpec| -> Vec<Contender> {
        servers.iter().map(|server| server.contender(load.clone())).collect()
    };
    report::table("Phase | Data | kvstore | Kvrocks | kvstore ÷ Kvrocks");

    let steps =
        Rounds::without_warm_up(loaders(&servers, keys, step_keys)?, LOAD_STEPS, bench.round_time);
    bench.data_row(
        "Loading with MSET of 100 keys",
        &data,
        steps.context("the load")?.comparison(0, 1),
    );

    let reads = Rounds::without_warm_up(contenders(&get), 1, bench.round_time)?;
    bench.data_row("GET directly after the load", &data, reads.comparison(0, 1));

    for server in &servers {
        server.wait_for_compaction(bench)?;
    }
    let seconds = compare(&servers, |server| Ok(server.turn_time().as_secs_f64()))?;
    bench.data_row("Time from the start until idle (s)", &data, seconds);

    bench.compare_and_print("GET once idle", &data, contenders(&get))?;
    bench.compare_and_print("SET", &data, contenders(&set))?;
    bench.data_row("Peak memory (MiB)", &data, compare(&servers, BenchServer::peak_memory_mib)?);
    Ok(())
}

/// Returns contenders that each store the next `step_keys` keys in a round.
fn loaders(servers: &[BenchServer], keys: u64, step_keys: u64) -> Result<Vec<Contender<'_>>> {
    let pair = format!(" key:<each:{keys}:12> <text:{VALUE_BYTES}>");
    let command = format!("MSET{}", pair.repeat(KEYS_PER_COMMAND as usize));
    let load = LoadSpec::redis(command)?.connections(8).weight(KEYS_PER_COMMAND as f64);

    let loaders = servers.iter().map(|server| -> Contender {
        let mut load = load.clone();
        Box::new(move |_| server.run(&mut load, RunLimit::Count(step_keys)))
    });
    Ok(loaders.collect())
}

/// Returns one figure of each server, and the ratio of the two.
fn compare(
    servers: &[BenchServer],
    figure: impl Fn(&BenchServer) -> Result<f64>,
) -> Result<[Cell; 3]> {
    let figures = servers.iter().map(figure).collect::<Result<Vec<_>>>()?;
    let ours = figures.first();
    let theirs = figures.get(1);
    let ratio = ours.zip(theirs).map(|(ours, theirs)| ours / theirs);

    Ok([
        Cell::Median(Vec::from_iter(ours.copied())),
        Cell::Median(Vec::from_iter(theirs.copied())),
        Cell::Ratio(Vec::from_iter(ratio)),
    ])
}
