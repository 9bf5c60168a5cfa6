//! Compares kvstore on PostgreSQL against pgbench running equivalent prepared statements, and
//! against Redis. kvstore is measured with and without a Redis cache.
//!
//! kvstore and pgbench use the same PostgreSQL server over TCP on loopback. It has its default
//! durability, so each commit waits for the WAL to be synced.

mod deployment;

use anyhow::{Context, Result};

use self::deployment::{BenchDeployment, cache_hits_and_reads, metric};
use super::{bench::StandardBench, closed_loops::workload_spec};
use crate::{
    figures,
    load::{BatchResponseMode, KeyDistribution, LoadOperation, LoadPacing, LoadSpec},
    progress::progress,
    report::{BenchReport, RateUnit},
    rounds::{Contender, LoadRunner, contenders_for_servers, run_interleaved},
    workload::{BATCH_ITEMS, HOT_KEY, PAGE_ENTRIES, key_count},
};

const CONNECTIONS: usize = 64;
/// The cached GET workload uses only a tenth of the keys, so that the cache warms up quickly.
const CACHED_ONE_IN: u64 = 10;
/// The minimum hit rate for the cached GET workload.
const HIT_RATE_MIN: f64 = 0.95;

const UNCACHED: &str = "kvstore";
const CACHED: &str = "kvstore, cache";
const PGBENCH: &str = "pgbench";
const REDIS: &str = "redis";

const GET: &str = "PostgreSQL: GET, random keys";
const CACHED_GET: &str = "PostgreSQL: GET, cached keys";
const PUT: &str = "PostgreSQL: PUT, random keys";
const HOT_PUT: &str = "PostgreSQL: PUT, one hot key";
const BATCH: &str = "PostgreSQL: batch of 1,000";
const PAGE: &str = "PostgreSQL: page of 100";
const MIX_HALF_READS: &str = "PostgreSQL: 50 % GET, 50 % PUT, zipfian keys";
const MIX_MOSTLY_READS: &str = "PostgreSQL: 95 % GET, 5 % PUT, zipfian keys";

const ITEMS: RateUnit = RateUnit { name: "items", per_request: BATCH_ITEMS as f64 };

const SELECT: &str = "\\set n random(0, :keys - 1)\nSELECT value FROM plain WHERE key = 'key:' || \
    lpad(:n::text, 12, '0');\n";
const SELECT_PAGE: &str = "\\set n random(0, :keys - 101)\nSELECT key, value, version, updated_at \
    FROM plain WHERE key >= 'key:' || lpad(:n::text, 12, '0') ORDER BY key LIMIT 100;\n";

/// Builds the upsert that an application would use to store its values in PostgreSQL without
/// kvstore.
macro_rules! upsert {
    ($choose:literal) => {
        concat!(
            $choose,
            "INSERT INTO plain (key, value, version, updated_at) VALUES ('key:' || lpad(:n::text, \
             12, '0'), :value, 1, now())\n",
            "ON CONFLICT (key) DO UPDATE SET value = excluded.value, version = plain.version + 1, \
             updated_at = excluded.updated_at;\n"
        )
    };
}
const UPSERT: &str = upsert!("\\set n random(0, :keys - 1)\n");
const UPSERT_HOT: &str = upsert!("\\set n :hot\n");

pub(super) async fn measure(bench: &StandardBench<'_>, report: &mut BenchReport) -> Result<()> {
    let deployment = BenchDeployment::start(bench).await?;
    let hits = measure_cached(bench, &deployment, report).await?;
    for mut contenders in contenders(&deployment) {
        run_interleaved(&mut contenders, CONNECTIONS, bench.schedule, report).await?;
    }
    deployment.check().await?;
    record_figures(&hits, report)?;
    deployment.stop().await
}

fn pgbench(load: &str, deployment: &BenchDeployment, script: &'static str) -> Contender {
    Contender::new(PGBENCH, load, LoadRunner::Pgbench(deployment.pgbench(script)))
}

/// Measures GET with a warm cache and returns the hit rate as text for the report.
async fn measure_cached(
    bench: &StandardBench<'_>,
    deployment: &BenchDeployment,
    report: &mut BenchReport,
) -> Result<String> {
    progress!("{CACHED}: warming up the cache");
    let working_set = key_count() / CACHED_ONE_IN;
    let fill = workload_spec(LoadOperation::Get, KeyDistribution::Cycle(working_set));
    let load = LoadSpec {
        server: deployment.cached.load_target(),
        workload: fill,
        connections: CONNECTIONS,
        pace: LoadPacing::Closed,
    };
    let (mut filled, mut tries) = (0.0, 0);
    while filled < working_set as f64 * HIT_RATE_MIN && tries < 20 {
        load.run_for(bench.schedule.time).await?;
        filled = metric(&deployment.cached, "kvstore_cache_fills_total").await?;
        tries += 1;
    }
    let get = workload_spec(LoadOperation::Get, KeyDistribution::Uniform(working_set));
    let servers =
        [(CACHED, deployment.cached.load_target()), (REDIS, deployment.redis.load_target())];
    let mut contenders = contenders_for_servers(CACHED_GET, get, &servers);
    let before = cache_hits_and_reads(&deployment.cached).await?;
    run_interleaved(&mut contenders, CONNECTIONS, bench.schedule, report).await?;
    let after = cache_hits_and_reads(&deployment.cached).await?;
    let hit_rate = (after.0 - before.0) / (after.1 - before.1).max(1.0);
    // A smoke test only checks that there are some hits.
    if hit_rate < if bench.is_quick { 0.01 } else { HIT_RATE_MIN } {
        report.record_skipped(
            CACHED_GET,
            format!("{:.0} % of the reads were hits", hit_rate * 100.0),
        );
    }
    Ok(format!("; {:.1} % of all reads were hits", hit_rate * 100.0))
}

/// Returns this group's workloads, each with the servers that run it.
fn contenders(deployment: &BenchDeployment) -> Vec<Vec<Contender>> {
    let plain = (UNCACHED, deployment.uncached.load_target());
    let both = [plain, (CACHED, deployment.cached.load_target())];
    let with = |mut contenders: Vec<Contender>, other: Contender| {
        contenders.push(other);
        contenders
    };
    let random = KeyDistribution::Uniform(key_count());
    let page = workload_spec(
        LoadOperation::Page { entries: PAGE_ENTRIES },
        KeyDistribution::Uniform(key_count() - PAGE_ENTRIES as u64),
    );
    let batch = workload_spec(
        LoadOperation::Batch { items: BATCH_ITEMS, response: BatchResponseMode::Entries },
        random,
    );
    let batches = Contender {
        peer: UNCACHED,
        load: BATCH.to_owned(),
        unit: ITEMS,
        runner: LoadRunner::BuiltIn(plain.1, batch),
    };
    let mix = |reads_percent| {
        workload_spec(LoadOperation::Mix { reads_percent }, KeyDistribution::Zipfian(key_count()))
    };
    vec![
        with(
            contenders_for_servers(GET, workload_spec(LoadOperation::Get, random), &[plain]),
            pgbench(GET, deployment, SELECT),
        ),
        with(
            contenders_for_servers(PUT, workload_spec(LoadOperation::Put, random), &both),
            pgbench(PUT, deployment, UPSERT),
        ),
        with(
            contenders_for_servers(
                HOT_PUT,
                workload_spec(LoadOperation::Put, KeyDistribution::One(HOT_KEY)),
                &[plain],
            ),
            pgbench(HOT_PUT, deployment, UPSERT_HOT),
        ),
        vec![batches, pgbench(BATCH, deployment, UPSERT)],
        with(contenders_for_servers(PAGE, page, &[plain]), pgbench(PAGE, deployment, SELECT_PAGE)),
        contenders_for_servers(MIX_HALF_READS, mix(50), &both),
        contenders_for_servers(MIX_MOSTLY_READS, mix(95), &both),
    ]
}

fn record_figures(hits: &str, report: &mut BenchReport) -> Result<()> {
    let ratios = [
        (figures::POSTGRES_GET, GET, UNCACHED, PGBENCH),
        (figures::POSTGRES_CACHED_GET, CACHED_GET, CACHED, REDIS),
        (figures::POSTGRES_PUT, PUT, UNCACHED, PGBENCH),
        (figures::POSTGRES_BATCH, BATCH, UNCACHED, PGBENCH),
        (figures::POSTGRES_HOT_PUT, HOT_PUT, UNCACHED, PGBENCH),
    ];
    for (figure, load, ours, theirs) in ratios {
        let ratio_for = |ours: &str| {
            let ratio = report.ratio(load, [ours, theirs], CONNECTIONS);
            ratio.with_context(|| format!("{load} was not measured on both {ours} and {theirs}"))
        };
        let ratio = ratio_for(ours)?;
        let note = match load {
            CACHED_GET => hits.to_owned(),
            PUT => format!("; {:.3} x with a cache", ratio_for(CACHED)?.median()),
            _ => String::new(),
        };
        report.record(figure, ratio.median(), format!("{ratio}{note}"));
    }
    Ok(())
}
