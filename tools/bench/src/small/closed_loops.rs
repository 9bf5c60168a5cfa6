//! Measures closed-loop throughput for GET, durable PUT, batches, range queries and mixed
//! workloads, and compares it with Redis, etcd and a static HTTP route.

use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::{bench::StandardBench, servers::ComparedServers};
use crate::{
    baselines::etcd,
    figures::{self, Figure},
    load::{BatchResponseMode, KeyDistribution, LoadOperation, LoadTarget, WorkloadSpec},
    report::{BenchReport, RateUnit},
    rounds::{Contender, LoadRunner, contenders_for_servers, run_interleaved},
    workload::{BATCH_ITEMS, HOT_KEY, PAGE_ENTRIES, VALUE_BYTES, key_count},
};

const PUT: &str = "durable PUT, random keys";
const HOT_GET: &str = "GET, one hot key";
const REDIS_MSET: &str = "redis, MSET";
const RANDOM_GET: &str = "GET, random keys";
const BATCH: &str = "batch of 1,000, durable";
const BATCH_FULL_RESPONSE: &str = "batch of 1,000, durable, full response";
const PAGE: &str = "page of 100";
const ITEMS: RateUnit = RateUnit { name: "items", per_request: BATCH_ITEMS as f64 };
const ETCD_ITEMS: RateUnit = RateUnit { name: "items", per_request: etcd::BATCH_ITEMS as f64 };
/// The minimum duration of a batch measurement. With 256 batches in flight, the first responses
/// take one second.
const BATCH_TIME_MIN: Duration = Duration::from_secs(4);
const MIXED_CONNECTIONS: &[usize] = &[64];

/// A workload with half reads and half durable writes on a skewed key distribution.
pub(super) const MIX_HALF_READS: (&str, u32) = ("50 % GET, 50 % durable PUT, zipfian keys", 50);
const MIX_MOSTLY_READS: (&str, u32) = ("95 % GET, 5 % durable PUT, zipfian keys", 95);

/// Measures a group at each connection count.
pub(super) async fn measure(
    group: &str,
    bench: &StandardBench<'_>,
    servers: &mut ComparedServers,
    report: &mut BenchReport,
) -> Result<()> {
    let mut schedule = bench.schedule;
    if group == "batch" && !bench.is_quick {
        schedule.time = schedule.time.max(BATCH_TIME_MIN);
    }
    if group == "mixed" {
        schedule.connections = MIXED_CONNECTIONS;
    }
    for connections in schedule.connections {
        for mut contenders in contenders(group, servers)? {
            let measured = run_interleaved(&mut contenders, *connections, schedule, report).await;
            // On a slow machine, the server sheds some of the 256 concurrent batches with a 503, so
            // there is no rate to report.
            if let Err(error) = measured {
                servers.check().await?;
                report.record_skipped(
                    &format!("{group}, {connections} connections"),
                    format!("{error:#}"),
                );
            }
        }
    }
    servers.check().await?;
    record_figures(group, report)
}

pub(super) const fn workload_spec(operation: LoadOperation, keys: KeyDistribution) -> WorkloadSpec {
    WorkloadSpec { operation, keys, value_bytes: VALUE_BYTES }
}

pub(super) fn mix(reads_percent: u32) -> WorkloadSpec {
    workload_spec(LoadOperation::Mix { reads_percent }, KeyDistribution::Zipfian(key_count()))
}

/// Returns the workloads of a group, each with the servers that run it.
fn contenders(group: &str, servers: &ComparedServers) -> Result<Vec<Vec<Contender>>> {
    Ok(match group {
        "hot-get" => vec![contenders_for_servers(
            HOT_GET,
            workload_spec(LoadOperation::Get, KeyDistribution::One(HOT_KEY)),
            &servers.readers(),
        )],
        "random-get" => vec![contenders_for_servers(
            RANDOM_GET,
            workload_spec(LoadOperation::Get, KeyDistribution::Uniform(key_count())),
            &servers.readers(),
        )],
        "put" => vec![contenders_for_servers(
            PUT,
            workload_spec(LoadOperation::Put, KeyDistribution::Uniform(key_count())),
            &servers.writers(),
        )],
        "batch" => vec![batches(servers)],
        "pages" => {
            let mut pages = contenders_for_servers(
                PAGE,
                workload_spec(
                    LoadOperation::Page { entries: PAGE_ENTRIES },
                    KeyDistribution::Uniform(key_count() - PAGE_ENTRIES as u64),
                ),
                &range_query_servers(servers),
            );
            pages.extend(contenders_for_servers(
                PAGE,
                workload_spec(LoadOperation::Get, KeyDistribution::One(HOT_KEY)),
                &[("bare route", servers.bare.load_target())],
            ));
            vec![pages]
        }
        "mixed" => [MIX_HALF_READS, MIX_MOSTLY_READS]
            .map(|(load, reads_percent)| {
                contenders_for_servers(load, mix(reads_percent), &servers.writers())
            })
            .into(),
        _ => bail!("unknown group {group}"),
    })
}

/// Returns the servers that support range queries.
fn range_query_servers(servers: &ComparedServers) -> Vec<(&'static str, LoadTarget)> {
    servers.writers().into_iter().filter(|(name, _)| *name != "redis").collect()
}

fn batches(servers: &ComparedServers) -> Vec<Contender> {
    let contender = |peer, load: &str, server, unit, items, response| {
        let runner = LoadRunner::BuiltIn(
            server,
            workload_spec(
                LoadOperation::Batch { items, response },
                KeyDistribution::Uniform(key_count()),
            ),
        );
        Contender { peer, load: load.to_owned(), unit, runner }
    };
    let (ours, redis_server) = (servers.kvstore.load_target(), servers.redis.load_target());
    let mut all = vec![
        contender("kvstore", BATCH, ours, ITEMS, BATCH_ITEMS, BatchResponseMode::Minimal),
        contender(REDIS_MSET, BATCH, redis_server, ITEMS, BATCH_ITEMS, BatchResponseMode::Minimal),
    ];
    if let Some(etcd) = &servers.etcd {
        all.push(contender(
            "etcd, txn of 128",
            BATCH,
            etcd.load_target(),
            ETCD_ITEMS,
            etcd::BATCH_ITEMS,
            BatchResponseMode::Minimal,
        ));
    }
    all.push(contender(
        "kvstore",
        BATCH_FULL_RESPONSE,
        ours,
        ITEMS,
        BATCH_ITEMS,
        BatchResponseMode::Entries,
    ));
    all
}

/// Records the group's headline figures. Redis is measured with the built-in load generator too,
/// because redis-benchmark becomes the bottleneck before Redis does.
fn record_figures(group: &str, report: &mut BenchReport) -> Result<()> {
    let ratios: &[(Figure, &str, &str, usize)] = match group {
        "hot-get" => &[
            (figures::HOT_GET_BARE, HOT_GET, "bare route", 64),
            (figures::HOT_GET_REDIS, HOT_GET, "redis", 64),
        ],
        "put" => &[(figures::PUT_64, PUT, "redis", 64), (figures::PUT_1, PUT, "redis", 1)],
        // MSET returns only OK, so it is compared with the minimal batch response.
        "batch" => &[(figures::BATCH, BATCH, REDIS_MSET, 64)],
        "pages" => &[(figures::PAGES, PAGE, "bare route", 64)],
        _ => &[],
    };
    for (figure, load, peer, connections) in ratios {
        // A smoke test skips some connection counts.
        if report.measurements.iter().all(|found| found.connections != *connections) {
            continue;
        }
        let ratio = report.ratio(load, ["kvstore", peer], *connections);
        let ratio =
            ratio.with_context(|| format!("{load} was not measured on both kvstore and {peer}"))?;
        report.record(*figure, ratio.median(), ratio.to_string());
    }
    Ok(())
}
