//! Changes of the leader under load: it is killed, or stopped as for an upgrade, and the time without an acknowledged write is measured.

use std::time::{Duration, Instant};

use anyhow::Context as _;

use super::deployment::Deployment;
use super::pace::Pace;
use crate::histories::random;
use crate::journal::longest_gap;
use crate::observe;
use crate::round::{ALL_KINDS_MAX, Rounds};
use crate::summary::Report;

const LOAD_MS: std::ops::Range<u64> = 300..900;
/// Longer than any election: the cluster waits for something else.
const GAP_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// SIGKILL.
    Killed,
    /// SIGTERM.
    Stopped,
}

/// Ends the leader so many times, and starts it again.
pub(super) async fn run(
    deployment: &mut Deployment,
    times: u32,
    end: End,
    pace: Pace,
) -> anyhow::Result<Report> {
    let (mut rounds, mut gaps) = (Rounds::with_shape(pace.load()), Vec::new());
    let clients = deployment.clients();
    observe::clear(clients.first().context("no nodes")?).await?;
    for failover in 1..=times {
        let load = rounds.load(&clients);
        Rounds::until_all_kinds(&load, random(LOAD_MS)).await?;
        let leader = deployment.leader().await?.index;
        let node = deployment.node_mut(leader)?;
        let (before, ended_at) = (load.shared.counts.copy(), Instant::now());
        match end {
            End::Killed => node.kill().await?,
            End::Stopped => node.stop().await?,
        }
        Rounds::until_all_kinds_since(&load, &before, ALL_KINDS_MAX).await?;
        tokio::time::sleep(random(LOAD_MS)).await;
        let ops = rounds.drained(load).await?;
        gaps.push(longest_gap(&ops, ended_at));
        deployment.start_node(leader).await?;
        deployment.until_all_serve().await?;
        let reader = clients.get(failover as usize % clients.len().max(1)).context("no nodes")?;
        rounds.check(reader, failover, &ops).await?;
        rounds.check_repeats(reader, failover).await?;
        if !rounds.faults.is_empty() {
            break;
        }
    }
    gaps.sort_unstable();
    let (median, longest) = (
        gaps.get(gaps.len() / 2).copied().unwrap_or_default(),
        gaps.last().copied().unwrap_or_default(),
    );
    if longest > GAP_MAX {
        rounds.faults.push(format!("no write was acknowledged for {longest:.2?}"));
    }
    let counted = format!(
        "{} times; without an acknowledged write for {median:.2?} in the median, {longest:.2?} at most; {}",
        gaps.len(),
        rounds.text()
    );
    Ok(Report::of(rounds.faults, counted))
}
