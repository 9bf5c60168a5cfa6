//! Crashes and restarts. Nodes are killed, shut down or powered off, and then restart with their
//! existing data.

use std::time::Duration;

use kvstore_testkit::{Faults, Signal};
use tokio::time::Instant;

use super::transient::SLOW_SYNC;
use crate::cluster::ballast;
use crate::cluster::deployment::ClusterDeployment;
use crate::cluster::files::NodeDataDir;
use crate::cluster::plan::FaultParams;

/// How long to wait after SIGSTOP so that any sync that the process had already started can finish.
const SETTLE_TIME: Duration = Duration::from_millis(100);

/// Long enough for a slow node to fall behind by several commit groups.
const LAG_TIME: Duration = Duration::from_millis(600);

/// How long to wait for a node to delete a full log file. A node must keep the file until its
/// entries are flushed to SST files, which may take longer. In that case, the test kills the nodes
/// without waiting for the purge.
const PURGE_WAIT: Duration = Duration::from_secs(3);

/// Longer than the heartbeat timeout, and close to the longest sync that the default election
/// timeout supports.
const VERY_SLOW_SYNC: Duration = Duration::from_millis(400);

pub(super) async fn kill(
    deployment: &mut ClusterDeployment,
    nodes: &[usize],
    params: &FaultParams,
) -> anyhow::Result<()> {
    deployment.crash(nodes)?;
    tokio::time::sleep(params.duration / 2).await;
    deployment.start_nodes(nodes)
}

pub(super) async fn kill_minority(
    deployment: &mut ClusterDeployment,
    nodes: &[usize],
    params: &FaultParams,
) -> anyhow::Result<()> {
    deployment.crash(nodes)?;
    deployment
        .wait_until_writable(&deployment.all_except(nodes), params.fault, Instant::now())
        .await?;
    deployment.start_nodes(nodes)
}

pub(super) async fn kill_all(
    deployment: &mut ClusterDeployment,
    slow: usize,
    params: &FaultParams,
) -> anyhow::Result<()> {
    let faults = slow_down(deployment, slow).await?;
    kill(deployment, &deployment.all(), params).await?;
    faults.heal_disk();
    Ok(())
}

pub(super) async fn fail_over_with_slow_disk(
    deployment: &mut ClusterDeployment,
    leader: usize,
    slow: usize,
    params: &FaultParams,
) -> anyhow::Result<()> {
    deployment.node(slow).faults.slow_syncs(VERY_SLOW_SYNC);
    tokio::time::sleep(LAG_TIME).await;
    kill_minority(deployment, &[leader], params).await?;
    deployment.node(slow).faults.heal_disk();
    Ok(())
}

/// Kills all nodes right after a log file is purged. The entries of that file must already be in
/// SST files.
pub(super) async fn kill_after_purge(
    deployment: &mut ClusterDeployment,
    node: usize,
) -> anyhow::Result<()> {
    let all = deployment.all();
    let mut closed = ballast::fill_log_file(deployment, &all, &[node]).await?;
    // Kill the nodes twice, because only the second kill can expose a premature purge. The first
    // log file ends with ballast, which is flushed to SST files immediately, so purging it too
    // early would lose nothing. The second log file ends with small writes, such as the probe
    // below, which are not flushed yet. The restart after the first kill closes the second file. A
    // faulty node then purges that file too early, and the second kill loses the small writes.
    for _ in 0..2 {
        let deadline = Instant::now() + PURGE_WAIT;
        while closed.iter().any(|file| file.exists()) && Instant::now() < deadline {
            tokio::time::sleep(SETTLE_TIME).await;
        }
        deployment.put(&all, "probe", &"small".into()).await?;
        deployment.crash(&all)?;
        closed = NodeDataDir::of(deployment.node(node)).log_files();
        deployment.start_nodes(&all)?;
    }
    Ok(())
}

/// Simulates a power cut. The processes are paused before their disks are shut down, because a
/// machine without power cannot send responses.
pub(super) async fn cut_power(
    deployment: &mut ClusterDeployment,
    nodes: &[usize],
    slow: usize,
) -> anyhow::Result<()> {
    let faults = slow_down(deployment, slow).await?;
    for node in nodes {
        deployment.node(*node).signal(Signal::STOP);
    }
    tokio::time::sleep(SETTLE_TIME).await;
    for node in nodes {
        deployment.disk(*node)?.cut_power()?;
    }
    deployment.kill_nodes(nodes);
    for node in nodes {
        deployment.disk(*node)?.unmount()?;
        deployment.disk(*node)?.mount()?;
    }
    faults.heal_disk();
    deployment.start_nodes(nodes)
}

/// Makes a node's log fall behind the others by delaying its syncs until the caller heals them.
async fn slow_down(deployment: &ClusterDeployment, node: usize) -> anyhow::Result<Faults> {
    let faults = deployment.node(node).faults.clone();
    faults.slow_syncs(SLOW_SYNC);
    tokio::time::sleep(LAG_TIME).await;
    Ok(faults)
}
