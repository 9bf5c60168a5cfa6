//! Faults of a single node's disk: a full disk, a failed sync, a stalled sync, and a flipped byte
//! in the log.

use anyhow::Context as _;
use kvstore_testkit::eventually;
use tokio::time::Instant;

use crate::cluster::deployment::ClusterDeployment;
use crate::cluster::fault::ClusterFault;
use crate::cluster::files::NodeDataDir;
use crate::cluster::limits::MEMORY_MIB;
use crate::cluster::plan::FaultParams;
use crate::cluster::{ballast, operator};
use crate::filler::{DiskFiller, FreeSpace};

/// The amount of ballast to write so that a node with a full disk uses up the space that it has
/// preallocated or reserved.
const EXHAUST_RESERVE_MIB: usize = 24;

/// The amount of ballast to write while the leader's sync is stalled. It exceeds a node's memory
/// limit.
const STALL_BALLAST_MIB: usize = MEMORY_MIB as usize + 128;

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
        eventually("a leader", async || deployment.find_leader(&others))
            .await
            .context("a leader with a full disk did not transfer leadership")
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
        ballast::write(deployment, &others, EXHAUST_RESERVE_MIB).await?;
        ballast::write_until_log_purged(deployment, &others)
            .await
            .context("the log is retained for a follower with a full disk")
    };
    while_full(&filler, purged).await?;
    filler.release().await?;
    deployment
        .wait_until_serving(&[follower])
        .context("the follower did not recover after disk space was freed")
}

pub(super) async fn fail_sync(
    deployment: &mut ClusterDeployment,
    index: usize,
) -> anyhow::Result<()> {
    let node = deployment.node_mut(index);
    node.faults.break_disk("sync EIO");
    let status = node
        .server
        .take()
        .context("the node is not running")?
        .process
        .wait()
        .await
        .context("the node kept running after a failed sync")?;
    anyhow::ensure!(
        status.code() == Some(5),
        "{} exited with {status} after a failed sync, but exit code 5 was expected",
        node.name
    );
    node.faults.heal_disk();
    deployment.start_nodes(&[index])
}

pub(super) async fn stall_leader(
    deployment: &mut ClusterDeployment,
    leader: usize,
) -> anyhow::Result<()> {
    let (faults, others) =
        (deployment.node(leader).faults.clone(), deployment.all_except(&[leader]));
    faults.break_disk("stall");
    ballast::write(deployment, &others, STALL_BALLAST_MIB)
        .await
        .context("while the leader's sync is stalled")?;
    faults.heal_disk();
    deployment.wait_until_serving(&[leader])
}

/// Flips a byte in a node's log. The node may fail to start or be rejected by the leader. If it
/// does serve requests, the clients check that its responses are correct.
pub(super) async fn corrupt_log(
    deployment: &mut ClusterDeployment,
    index: usize,
    params: &FaultParams,
) -> anyhow::Result<()> {
    let id = operator::member_id(deployment, index).await?;
    deployment.crash(&[index])?;
    // If the byte is in the last record, that record is dropped as a torn write. Wait until the
    // other nodes have every committed entry, so that a majority still has the dropped one.
    deployment.wait_until_serving(&deployment.all_except(&[index]))?;
    NodeDataDir::of(deployment.node(index)).flip_log_byte(params.selector)?;
    match deployment.start_nodes(&[index]) {
        Ok(()) => tokio::time::sleep(params.duration).await,
        Err(error) => anyhow::ensure!(
            format!("{error:#}").contains("exit status: 4"),
            "the corrupt log was not reported as corruption: {error:#}"
        ),
    }
    operator::replace(deployment, index, id).await
}

async fn fill_disk(deployment: &mut ClusterDeployment, node: usize) -> anyhow::Result<DiskFiller> {
    let filler = DiskFiller::new(&deployment.disk(node)?.path)?;
    filler.fill(FreeSpace::Bytes(0)).await?;
    Ok(filler)
}

/// Runs `work` while repeatedly filling any disk space that the node frees.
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
