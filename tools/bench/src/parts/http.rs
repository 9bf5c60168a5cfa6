//! Compares the REST API with the equivalent commands on Valkey and Kvrocks, on a million keys.

use anyhow::{Context, Result};

use crate::{
    bench::Bench,
    comparison::{Comparison, KVROCKS, KVSTORE, VALKEY, VALUE_BYTES, rates_and_ratios},
    load::KeyWorkload::{Batch, Get, IdempotentPut, List, Put},
    report,
};

pub(super) fn measure(bench: &Bench) -> Result<()> {
    let keys = bench.scaled(1_000_000);
    let comparison = Comparison::start(bench, &[])?;
    let data = comparison.store_strings(keys)?;

    comparison.table();
    let mut latencies = Vec::new();
    for (name, workload, connections) in [
        ("GET", Get, 50),
        ("Ranges of 100 entries", List, 8),
        ("PUT", Put, 50),
        ("PUT with an idempotency key", IdempotentPut, 50),
        ("PUT, one connection", Put, 1),
        ("Items in batches of 1,000", Batch(bench.count(1_000)), 8),
    ] {
        let mut contenders = Vec::new();
        for server in &comparison.servers {
            let load = server.dialect.load(workload, keys, VALUE_BYTES)?;
            contenders.push(server.contender(load.connections(connections)));
        }

        let rounds = bench.compare(contenders).context(name)?;
        bench.data_row(name, &data, rates_and_ratios(&rounds, KVSTORE, VALKEY));
        latencies.push((name, [KVSTORE, VALKEY, KVROCKS].map(|server| rounds.p99_ms(server))));
    }

    report::table(&format!("Latency | Data | kvstore | {} | Kvrocks", comparison.valkey_name()));
    for (name, cells) in latencies {
        bench.data_row(&format!("{name}, p99 (ms)"), &data, cells);
    }
    Ok(())
}
