//! Measures closed-loop throughput for GET, durable PUT, batches, range queries and mixed
//! workloads, and compares it with Redis, etcd and a static HTTP route.

use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::{bench::StandardBench, servers::ComparedServers};
use crate::{
    baselines::etcd,
    load::{
        BatchResponseMode, KeyDistribution, LoadOperation, LoadTarget, WorkloadSpec,
        redis_benchmark::{RedisBenchmark, RedisBenchmarkTest},
    },
    report::{BenchReport, RateUnit},
    rounds::{Contender, LoadRunner, contenders_for_servers, run_interleaved},
    targets::{self, PerformanceTarget},
    workload::{BATCH_ITEMS, HOT_KEY, PAGE_ENTRIES, VALUE_BYTES, key_count},
};

const PUT: &str = "durable PUT, random keys";
const HOT_GET: &str = "GET, one hot key";
/// The name under which Redis is reported when redis-benchmark generates the load.
const REDIS_BENCHMARK: &str = "redis (redis-benchmark)";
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

/// Measures a group at each connection count and compares the results with its targets.
pub(super) async fn measure(
    group: &str,
    bench: &StandardBench<'_>,
    servers: &mut ComparedServers,
    report: &mut BenchReport,
) -> Result<()> {
    let mut schedule = bench.schedule;
    if group == "batch" && !bench.is_quick() {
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
    evaluate_targets(group, report)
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
        "hot-get" => {
            vec![with_redis_benchmark(
                contenders_for_servers(
                    HOT_GET,
                    workload_spec(LoadOperation::Get, KeyDistribution::One(HOT_KEY)),
                    &servers.readers(),
                ),
                RedisBenchmarkTest::HotGet,
                servers,
            )]
        }
        "random-get" => {
            let get = contenders_for_servers(
                RANDOM_GET,
                workload_spec(LoadOperation::Get, KeyDistribution::Uniform(key_count())),
                &servers.readers(),
            );
            vec![with_redis_benchmark(get, RedisBenchmarkTest::RandomGet, servers)]
        }
        "put" => {
            let put = contenders_for_servers(
                PUT,
                workload_spec(LoadOperation::Put, KeyDistribution::Uniform(key_count())),
                &servers.writers(),
            );
            vec![with_redis_benchmark(put, RedisBenchmarkTest::Set, servers)]
        }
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

/// Adds a contender that measures Redis with redis-benchmark, the tool that Redis users know.
fn with_redis_benchmark(
    mut contenders: Vec<Contender>,
    test: RedisBenchmarkTest,
    servers: &ComparedServers,
) -> Vec<Contender> {
    if let Some(at) = contenders.iter().position(|contender| contender.peer == "redis") {
        let load = contenders.get(at).map_or_else(String::new, |contender| contender.load.clone());
        contenders.insert(at + 1, redis_benchmark(&load, test, servers));
    }
    contenders
}

fn redis_benchmark(load: &str, test: RedisBenchmarkTest, servers: &ComparedServers) -> Contender {
    Contender::new(
        REDIS_BENCHMARK,
        load,
        LoadRunner::Redis(RedisBenchmark::new(servers.redis.load_target(), test)),
    )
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
        redis_benchmark(BATCH, RedisBenchmarkTest::Set, servers),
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

/// Evaluates the group's targets. For comparisons with Redis, both servers are measured with the
/// built-in load generator. The results of redis-benchmark are not used, because its single thread
/// becomes the bottleneck before Redis does.
fn evaluate_targets(group: &str, report: &mut BenchReport) -> Result<()> {
    let ratios: &[(PerformanceTarget, &str, &str, usize)] = match group {
        "hot-get" => &[
            (targets::HOT_GET_BARE, HOT_GET, "bare route", 64),
            (targets::HOT_GET_REDIS, HOT_GET, "redis", 64),
        ],
        "put" => &[(targets::PUT_64, PUT, "redis", 64), (targets::PUT_1, PUT, "redis", 1)],
        // MSET returns only OK, so it is compared with the minimal batch response.
        "batch" => &[(targets::BATCH, BATCH, REDIS_MSET, 64)],
        "pages" => &[(targets::PAGES, PAGE, "bare route", 64)],
        _ => &[],
    };
    for (target, load, peer, connections) in ratios {
        // A smoke test skips some connection counts.
        if report.measurements.iter().all(|found| found.connections != *connections) {
            continue;
        }
        let ratio = report.ratio(load, ["kvstore", peer], *connections);
        let ratio =
            ratio.with_context(|| format!("{load} was not measured on both kvstore and {peer}"))?;
        let note = redis_benchmark_note(load, peer, *connections, report);
        report.evaluate(*target, ratio.median(), format!("{ratio}{note}"));
    }
    Ok(())
}

/// Formats kvstore's speedup over Redis as measured by redis-benchmark, for the details of a
/// target. Returns an empty string if there is no such comparison.
fn redis_benchmark_note(
    load: &str,
    peer: &str,
    connections: usize,
    report: &BenchReport,
) -> String {
    let ratio_to =
        |other| report.ratio(load, ["kvstore", other], connections).map(|ratio| ratio.median());
    match (load, peer) {
        (BATCH, _) => ratio_to(REDIS_BENCHMARK)
            .map_or(String::new(), |set| format!("; {set:.1} x compared with individual SETs")),
        (_, "redis") => ratio_to(REDIS_BENCHMARK)
            .map_or(String::new(), |redis| format!("; {redis:.2} x compared with redis-benchmark")),
        _ => String::new(),
    }
}
