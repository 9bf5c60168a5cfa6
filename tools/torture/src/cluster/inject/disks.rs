//! Faults of one node's disk: it is full, fails a sync, hangs, or flips a byte of the log.

use anyhow::Context as _;
use tokio::time::Instant;

use crate::cluster::deployment::ClusterDeployment;
use crate::cluster::fault::ClusterFault;
use crate::cluster::node::MEMORY_MIB;
use crate::cluster::plan::FaultParams;
use crate::cluster::{ballast, operator};
use crate::filler::{DiskFiller, FreeSpace};

/// More than the room that a node has preallocated or reserved.
const RESERVE_MIB: usize = 24;

/// More than the limit on a node's memory.
const STALLED_MIB: usize = MEMORY_MIB as usize + 128;

pub(super) async fn fill(
    deployment: &mut ClusterDeployment,
    node: usize,
    params: &FaultParams,
) -> anyhow::Result<()> {
    let filler = fill_disk(deployment, node).await?;
    tokio::time::sleep(params.duration).await;
    filler.release().await
}

pub(super) async fn fill_leader(
    deployment: &mut ClusterDeployment,
    leader: usize,
) -> anyhow::Result<()> {
    let filler = fill_disk(deployment, leader).await?;
    let (since, others) = (Instant::now(), deployment.all_except(&[leader]));
    let moved = async {
        deployment.leader_among(&others).await.context("a leader without room keeps the lead")
    };
    while_full(&filler, moved).await?;
    deployment.wait_until_writable(&others, ClusterFault::LeaderDiskFull, since).await?;
    filler.release().await
}

pub(super) async fn keep_full(
    deployment: &mut ClusterDeployment,
    follower: usize,
) -> anyhow::Result<()> {
    let (filler, others) =
        (fill_disk(deployment, follower).await?, deployment.all_except(&[follower]));
    let purged = async {
        ballast::write(deployment, &others, RESERVE_MIB).await?;
        ballast::write_until_log_purged(deployment, &others)
            .await
            .context("the log is kept for a full follower")
    };
    while_full(&filler, purged).await?;
    filler.release().await?;
    deployment.wait_until_serving(follower).await.context("a follower that has room again")
}

pub(super) async fn fail_sync(
    deployment: &mut ClusterDeployment,
    index: usize,
) -> anyhow::Result<()> {
    let node = deployment.node_mut(index)?;
    node.syncs.fail()?;
    let status = node
        .server
        .take()
        .context("the node does not run")?
        .process
        .wait()
        .await
        .context("a node goes on after a failed sync")?;
    anyhow::ensure!(
        status.code() == Some(5),
        "{} ended with {status} after a failed sync, not with 5",
        node.name
    );
    node.syncs.heal();
    deployment.start_node(index).await
}

pub(super) async fn stall_leader(
    deployment: &mut ClusterDeployment,
    leader: usize,
) -> anyhow::Result<()> {
    let (syncs, others) =
        (deployment.node(leader)?.syncs.clone(), deployment.all_except(&[leader]));
    syncs.stall()?;
    ballast::write(deployment, &others, STALLED_MIB)
        .await
        .context("while the leader's sync hangs")?;
    syncs.heal();
    deployment.wait_until_serving(leader).await
}

/// The node may refuse to start, or be refused. If it serves, the clients find out whether its answers are right.
pub(super) async fn corrupt_log(
    deployment: &mut ClusterDeployment,
    index: usize,
    params: &FaultParams,
) -> anyhow::Result<()> {
    let id = operator::member_id(deployment, index).await?;
    deployment.kill_nodes(&[index]).await?;
    // The byte may hit the last record, which is then dropped as a torn write. It must not be the deciding copy of an entry.
    for other in deployment.all_except(&[index]) {
        deployment.wait_until_serving(other).await?;
    }
    deployment.node(index)?.files.flip_log_byte(params.selector)?;
    match deployment.start_node(index).await {
        Ok(()) => tokio::time::sleep(params.duration).await,
        Err(error) => anyhow::ensure!(
            format!("{error:#}").contains("exit status: 4"),
            "a damaged log is not reported as such: {error:#}"
        ),
    }
    operator::replace(deployment, index, id).await
}

async fn fill_disk(deployment: &ClusterDeployment, node: usize) -> anyhow::Result<DiskFiller> {
    let filler = DiskFiller::new(&deployment.node(node)?.disk.path)?;
    filler.fill(FreeSpace::Bytes(0)).await?;
    Ok(filler)
}

/// Runs `work`, and takes the room that the node frees meanwhile.
async fn while_full<T>(
    filler: &DiskFiller,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let mut work = std::pin::pin!(work);
    loop {
        match tokio::time::timeout(std::time::Duration::from_millis(200), &mut work).await {
            Ok(result) => return result,
            Err(_) => filler.fill(FreeSpace::Bytes(0)).await?,
        }
    }
}
