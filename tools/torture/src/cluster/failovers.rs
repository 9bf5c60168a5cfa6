//! Tests leader changes under load. The leader is either killed or shut down gracefully, and the
//! test measures how long no write is acknowledged.

use std::time::{Duration, Instant};

use anyhow::Context as _;

use super::counters::CounterLoad;
use super::deployment::ClusterDeployment;
use super::rate::RequestRate;
use crate::histories::random_duration;
use crate::journal::longest_write_outage;
use crate::observe;
use crate::round::{ALL_KINDS_TIMEOUT, RoundRunner};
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
) -> anyhow::Result<TestReport> {
    let (mut rounds, mut gaps) = (RoundRunner::with_load_config(rate.load()), Vec::new());
    let (clients, mut increments) = (deployment.clients(), 0);
    observe::clear(clients.first().context("no nodes")?).await?;
    for failover in 1..=times {
        let load = rounds.start_load(&clients);
        RoundRunner::wait_for_all_kinds(&load, random_duration(LOAD_MS)).await?;
        let leader = deployment.leader().await?.index;
        let counters = CounterLoad::start(deployment, Some(leader)).await?;
        let node = deployment.node_mut(leader)?;
        let (before, terminated_at) = (load.shared.counts.snapshot(), Instant::now());
        match exit {
            LeaderExit::Killed => node.kill().await?,
            LeaderExit::Stopped => node.stop().await?,
        }
        RoundRunner::wait_for_all_kinds_since(&load, &before, ALL_KINDS_TIMEOUT).await?;
        tokio::time::sleep(random_duration(LOAD_MS)).await;
        let ops = rounds.drain_load(load).await?;
        gaps.push(longest_write_outage(&ops, terminated_at));
        deployment.start_node(leader).await?;
        deployment.wait_until_all_serving().await?;
        increments += counters.verify(deployment).await?;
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
        "{} times; write outage: median {median:.2?}, maximum {longest:.2?}; {increments} increments on \
         the other nodes without an error; {}",
        gaps.len(),
        rounds.summary()
    );
    Ok(TestReport::new(rounds.violations, summary))
}
