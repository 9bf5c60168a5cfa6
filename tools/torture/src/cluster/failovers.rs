//! Tests leader changes under load. The leader is either killed or shut down gracefully, and the
//! test measures how long no write is acknowledged.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;

use super::deployment::ClusterDeployment;
use super::rate::RequestRate;
use crate::histories::random_duration;
use crate::journal::longest_write_outage;
use crate::model::{ModelLoad, ModelPlan, ModelStats};
use crate::observe;
use crate::round::{ALL_KINDS_TIMEOUT, RoundRunner};
use crate::server::http_clients;
use crate::summary::TestReport;

const LOAD_MS: std::ops::Range<u64> = 300..900;
/// The longest acceptable write outage. No election takes this long, so exceeding it means that the
/// cluster is waiting for something else.
const MAX_WRITE_OUTAGE: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaderExit {
    /// SIGKILL.
    Killed,
    /// SIGTERM.
    Stopped,
}

/// Terminates and restarts the leader `times` times.
pub(super) async fn run(
    deployment: &mut ClusterDeployment,
    times: u32,
    exit: LeaderExit,
    rate: RequestRate,
    plan: ModelPlan,
    scratch: &Path,
) -> anyhow::Result<TestReport> {
    let (mut rounds, mut gaps) = (RoundRunner::with_load_config(rate.load()), Vec::new());
    let (clients, mut model) = (http_clients(deployment), ModelStats::default());
    observe::clear(clients.first().context("no nodes")?).await?;
    for failover in 1..=times {
        let load = rounds.start_load(&clients);
        RoundRunner::wait_for_all_kinds(&load, random_duration(LOAD_MS)).await?;
        let leader = deployment.leader()?.index;
        let survivors = ModelLoad::start_beside(deployment, leader, plan).await?;
        let (before, terminated_at) = (load.shared.counts.snapshot(), Instant::now());
        match exit {
            LeaderExit::Killed => deployment.kill_nodes(&[leader]),
            LeaderExit::Stopped => deployment.node_mut(leader).stop()?,
        }
        RoundRunner::wait_for_all_kinds_since(&load, &before, ALL_KINDS_TIMEOUT).await?;
        tokio::time::sleep(random_duration(LOAD_MS)).await;
        let ops = rounds.drain_load(load).await?;
        gaps.push(longest_write_outage(&ops, terminated_at));
        deployment.start_nodes(&[leader])?;
        deployment.wait_until_serving(&deployment.all())?;
        rounds.violations.extend(model.verify(&survivors.finish_without_errors().await?, scratch)?);
        let reader = clients.get(failover as usize % clients.len().max(1)).context("no nodes")?;
        rounds.check(reader, failover, &ops).await?;
        rounds.check_retries(reader, failover).await?;
        if !rounds.violations.is_empty() {
            break;
        }
    }
    gaps.sort_unstable();
    let (median, longest) = (
        gaps.get(gaps.len() / 2).copied().unwrap_or_default(),
        gaps.last().copied().unwrap_or_default(),
    );
    if longest > MAX_WRITE_OUTAGE {
        rounds.violations.push(format!("no write was acknowledged for {longest:.2?}"));
    }
    let summary = format!(
        "{} times; write outage: median {median:.2?}, maximum {longest:.2?}; model on the other \
         nodes: {model}; {}",
        gaps.len(),
        rounds.summary()
    );
    Ok(TestReport::new(rounds.violations, summary))
}
