//! The standard benchmark (`make bench`), which uses 100,000 keys with 100-byte values. It compares
//! kvstore with Redis, etcd and a static HTTP route, and it compares kvstore on PostgreSQL with
//! pgbench.

mod bench;
mod changes;
mod closed_loops;
mod cluster;
mod compaction;
mod idle;
mod latency;
mod postgres;
mod reopen;
mod servers;
mod transfers;

use anyhow::Result;

use self::{bench::StandardBench, servers::ComparedServers};
use crate::{
    kvstore,
    machine::Machine,
    progress::progress,
    report::BenchReport,
    settings::{BenchSettings, RoundDefaults},
    workload,
};

/// A shared machine can be slow for several seconds at a time. With five rounds, one such period
/// does not affect the median.
const DEFAULTS: RoundDefaults = RoundDefaults { rounds: 5, seconds: 2 };

/// The benchmark groups in execution order.
const GROUPS: &[&str] = &[
    "idle",
    "hot-get",
    "random-get",
    "put",
    "batch",
    "pages",
    "mixed",
    "latency",
    "compaction",
    "reopen",
    "changes",
    "transfers",
    "postgres",
    "cluster",
];

/// Runs the benchmark. If a group fails, it is reported as not run and the remaining groups
/// continue.
pub(crate) async fn run(settings: &BenchSettings) -> Result<BenchReport> {
    settings.check_only(GROUPS)?;
    let binary = kvstore::binary(settings.server.as_deref())?;
    let work_dir = settings.work_dir()?;
    if settings.quick {
        workload::use_few_keys();
    }
    let bench = StandardBench {
        binary: &binary,
        work_dir: work_dir.path(),
        schedule: settings.schedule(DEFAULTS),
        is_quick: settings.quick,
    };
    let parameters = [settings.describe(DEFAULTS), servers::versions(&binary).await].concat();
    let mut report = BenchReport::new("bench", Machine::detect(), parameters);
    let mut servers = None;

    for name in GROUPS.iter().filter(|name| settings.is_selected(name)) {
        progress!("{name}");
        if let Err(error) = run_group(name, &bench, &mut servers, &mut report).await {
            report.record_skipped(name, format!("{error:#}"));
        }
    }
    if let Some(servers) = servers {
        servers.stop().await?;
    }
    Ok(report)
}

async fn run_group(
    name: &str,
    bench: &StandardBench<'_>,
    reusable: &mut Option<ComparedServers>,
    report: &mut BenchReport,
) -> Result<()> {
    match name {
        "idle" => idle::measure(bench, report).await,
        "compaction" => compaction::measure(bench, report).await,
        "reopen" => reopen::measure(bench, report).await,
        "changes" => changes::measure(bench, report).await,
        "transfers" => transfers::measure(bench, report).await,
        "postgres" => postgres::measure(bench, report).await,
        "cluster" => cluster::measure(bench, report).await,
        _ => {
            let mut servers = match reusable.take() {
                Some(servers) => servers,
                None => ComparedServers::start(bench, report).await?,
            };
            if name == "latency" {
                latency::measure(bench, &mut servers, report).await?;
            } else {
                closed_loops::measure(name, bench, &mut servers, report).await?;
            }
            // Each group starts with new servers so that its writes do not slow down the next
            // group. A smoke test reuses the servers to save time.
            if bench.is_quick {
                *reusable = Some(servers);
                return Ok(());
            }
            servers.stop().await
        }
    }
}
