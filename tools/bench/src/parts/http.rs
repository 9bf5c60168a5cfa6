//! Compares the REST API with the equivalent commands on Valkey. The plain reads and writes also run
//! over kvstore's Redis port, in the same rounds, so that Valkey's rate for them is measured once.

use anyhow::{Context, Result};

use crate::{
    bench::Bench,
    load::{
        Dialect::{Redis, Rest},
        KeyWorkload::{Batch, Get, List, Put},
    },
    report,
    servers::{kvstore, peers},
};

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let keys = bench.count(100_000);
    let (ours, valkey) = (kvstore::single(bench, &[])?, peers::valkey(bench, &[])?);
    ours.fill(keys, 100)?;
    valkey.fill(keys, 100)?;
    let contenders = |workload, connections| -> Result<_> {
        let [rest, redis] = [Rest, Redis].map(|dialect| dialect.load(workload, keys, 100));
        let (rest, redis) = (rest?.connections(connections), redis?.connections(connections));
        Ok([ours.contender(rest), valkey.contender(redis.clone()), ours.contender(redis)])
    };
    report::table(&format!(
        "Workload | kvstore | {0} | kvstore ÷ {0} | kvstore's p99 (ms) | {0}'s p99 (ms)",
        valkey.name
    ));
    for (names, workload, connections) in [
        (&["GET", "GET, Redis protocol"][..], Get, 50),
        (&["PUT", "SET, Redis protocol"], Put, 50),
        (&["PUT, one connection"], Put, 1),
        (&["Ranges of 100 entries"], List, 8),
        (&["Items in batches of 1,000"], Batch(bench.count(1_000)), 8),
    ] {
        let contenders = contenders(workload, connections)?.into_iter().take(names.len() + 1);
        let rounds = bench.compare(contenders).with_context(|| names.join(" and "))?;
        for (name, ours) in names.iter().zip([0, 2]) {
            let latencies = [rounds.p99_ms(ours), rounds.p99_ms(1)];
            bench.row(name, [&rounds.comparison(ours, 1)[..], &latencies].concat());
        }
    }
    Ok(())
}
