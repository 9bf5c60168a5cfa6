//! Faults of one node's disk: it is full, fails a sync, hangs, or flips a byte of the log.

use anyhow::Context as _;
use tokio::time::Instant;

use crate::cluster::deployment::Deployment;
use crate::cluster::fault::Fault;
use crate::cluster::node::MEMORY_MIB;
use crate::cluster::plan::Draw;
use crate::cluster::{ballast, operator};
use crate::filler::{Filler, Left};

/// More than the room that a node has preallocated or reserved.
const RESERVE_MIB: usize = 24;

/// More than the limit on a node's memory.
const STALLED_MIB: usize = MEMORY_MIB as usize + 128;

pub(super) async fn fill(
    deployment: &mut Deployment,
    node: usize,
    draw: &Draw,
) -> anyhow::Result<()> {
    let filler = full(deployment, node).await?;
    tokio::time::sleep(draw.length).await;
    filler.give_back().await
}

pub(super) async fn fill_leader(deployment: &mut Deployment, leader: usize) -> anyhow::Result<()> {
    let filler = full(deployment, leader).await?;
    let (since, others) = (Instant::now(), deployment.all_but(&[leader]));
    let moved = async {
        deployment.leader_among(&others).await.context("a leader without room keeps the lead")
    };
    while_full(&filler, moved).await?;
    deployment.writes_go_on(&others, Fault::LeaderDiskFull, since).await?;
    filler.give_back().await
}

pub(super) async fn keep_full(deployment: &mut Deployment, follower: usize) -> anyhow::Result<()> {
    let (filler, others) = (full(deployment, follower).await?, deployment.all_but(&[follower]));
    let outrun = async {
        ballast::write(deployment, &others, RESERVE_MIB).await?;
        ballast::outrun_log(deployment, &others)
            .await
            .context("the log is kept for a full follower")
    };
    while_full(&filler, outrun).await?;
    filler.give_back().await?;
    deployment.until_serving(follower).await.context("a follower that has room again")
}

pub(super) async fn fail_sync(deployment: &mut Deployment, index: usize) -> anyhow::Result<()> {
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

pub(super) async fn stall_leader(deployment: &mut Deployment, leader: usize) -> anyhow::Result<()> {
    let (syncs, others) = (deployment.node(leader)?.syncs.clone(), deployment.all_but(&[leader]));
    syncs.stall()?;
    ballast::write(deployment, &others, STALLED_MIB)
        .await
        .context("while the leader's sync hangs")?;
    syncs.heal();
    deployment.until_serving(leader).await
}

/// The node may refuse to start, or be refused. If it serves, the clients find out whether its answers are right.
pub(super) async fn flip_in_log(
    deployment: &mut Deployment,
    index: usize,
    draw: &Draw,
) -> anyhow::Result<()> {
    let id = operator::id_of(deployment, index).await?;
    deployment.kill_nodes(&[index]).await?;
    // The byte may hit the last record, which is then dropped as a torn write. It must not be the deciding copy of an entry.
    for other in deployment.all_but(&[index]) {
        deployment.until_serving(other).await?;
    }
    deployment.node(index)?.files.flip_in_log(draw.pick)?;
    match deployment.start_node(index).await {
        Ok(()) => tokio::time::sleep(draw.length).await,
        Err(error) => anyhow::ensure!(
            format!("{error:#}").contains("exit status: 4"),
            "a damaged log is not reported as such: {error:#}"
        ),
    }
    operator::replace(deployment, index, id).await
}

async fn full(deployment: &Deployment, node: usize) -> anyhow::Result<Filler> {
    let filler = Filler::on(&deployment.node(node)?.disk.path)?;
    filler.take(Left::Bytes(0)).await?;
    Ok(filler)
}

/// Runs `work`, and takes the room that the node frees meanwhile.
async fn while_full<T>(
    filler: &Filler,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let mut work = std::pin::pin!(work);
    loop {
        match tokio::time::timeout(std::time::Duration::from_millis(200), &mut work).await {
            Ok(done) => return done,
            Err(_) => filler.take(Left::Bytes(0)).await?,
        }
    }
}
