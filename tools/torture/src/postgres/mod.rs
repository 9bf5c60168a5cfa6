//! Injects faults into kvstore running on PostgreSQL. Two nodes share one database and one Redis
//! cache, and processes and network connections fail under load while watchers read the change
//! feed. If the user supplies an external database, no faults are injected into it.

mod changes;
pub(crate) mod deployment;
mod histories;
pub(crate) mod injected_fault;
mod overtaking;
mod restarts;

use clap::Args;

use crate::setup::TortureSetup;
use crate::summary::{TestReport, TortureSummary};
pub(crate) use deployment::CacheMode;
use deployment::PostgresDeployment;

/// Options for the `postgres` subcommand.
#[derive(Debug, Args)]
pub(crate) struct PostgresTortureCommand {
    /// Number of times to restart PostgreSQL.
    #[arg(long, default_value_t = 50)]
    restarts: u32,
    /// Number of 20-second histories to record and check for linearizability, for each value of
    /// `--cache`.
    #[arg(long, default_value_t = 50)]
    histories: u32,
    /// Number of changes to check in the change feed while transactions commit out of order,
    /// another program keeps a transaction open, and nodes are killed.
    #[arg(long, default_value_t = 100_000)]
    changes: u64,
    /// Whether the nodes use Redis as a cache. You can repeat this option.
    #[arg(long, default_values = ["on"])]
    cache: Vec<CacheMode>,
    /// Use this existing database instead of starting PostgreSQL. Its entries are deleted, but no
    /// faults are injected into it.
    #[arg(long, env = "KVSTORE_TEST_DATABASE_URL", hide_env_values = true)]
    database_url: Option<String>,
}

pub(crate) async fn run(
    setup: &TortureSetup,
    options: &PostgresTortureCommand,
    summary: &mut TortureSummary,
) {
    let is_external = options.database_url.is_some();
    for cache in &options.cache {
        let (restarts, histories) = match cache {
            CacheMode::Off => (("restarts, no cache", "cycles, no cache"), "histories, no cache"),
            CacheMode::On => (("restarts", "cycles"), "histories"),
        };
        if options.restarts > 0 {
            let restarts = if is_external { restarts.1 } else { restarts.0 };
            let report = run_restarts(setup, options, *cache, summary).await;
            summary.add(restarts, report);
        }
        if options.histories > 0 {
            summary.add(histories, run_histories(setup, options, *cache).await);
        }
    }
    if options.changes > 0 {
        summary.add("change feed", run_changes(setup, options).await);
    }
    if is_external {
        let reason = "an external database was used, so no faults were injected into it or its \
            connections, no commits were delayed, and no foreign transaction was kept open";
        summary.add("PostgreSQL failures", Ok(TestReport::NotRun(reason.to_owned())));
    }
}

async fn run_restarts(
    setup: &TortureSetup,
    options: &PostgresTortureCommand,
    cache: CacheMode,
    summary: &mut TortureSummary,
) -> anyhow::Result<TestReport> {
    let mut deployment = PostgresDeployment::start(
        setup,
        &format!("restarts-{cache:?}"),
        cache,
        options.database_url.as_deref(),
    )?;
    // The restarts are divided among the values of `--cache`.
    let restarts_per_mode = options.restarts.div_ceil(u32::try_from(options.cache.len().max(1))?);
    let missing_feed = deployment.missing_feed().await?;
    let has_feed = missing_feed.is_none();
    if let Some(reason) = missing_feed {
        summary.add("watchers during the cycles", Ok(TestReport::NotRun(reason)));
    }
    let report = restarts::run(&mut deployment, restarts_per_mode, has_feed).await?;
    Ok(deployment.finish(report))
}

async fn run_histories(
    setup: &TortureSetup,
    options: &PostgresTortureCommand,
    cache: CacheMode,
) -> anyhow::Result<TestReport> {
    let mut deployment = PostgresDeployment::start(
        setup,
        &format!("histories-{cache:?}"),
        cache,
        options.database_url.as_deref(),
    )?;
    let report = histories::run(&mut deployment, cache, options.histories, &setup.scratch).await?;
    Ok(deployment.finish(report))
}

async fn run_changes(
    setup: &TortureSetup,
    options: &PostgresTortureCommand,
) -> anyhow::Result<TestReport> {
    // The feed is read from the database, so a cache would only slow this test down.
    let url = options.database_url.as_deref();
    let mut deployment = PostgresDeployment::start(setup, "changes", CacheMode::Off, url)?;
    let report = match deployment.missing_feed().await? {
        Some(reason) => TestReport::NotRun(reason),
        None => changes::run(&mut deployment, options.changes).await?,
    };
    Ok(deployment.finish(report))
}
