//! Disks that are rolled back to an older state, and the permanent loss of a majority. Raft cannot
//! repair these faults, so the cluster must detect them.

use anyhow::Context as _;
use bytes::Bytes;
use kvstore_client::PutOptions;
use kvstore_testkit::eventually;
use kvstore_types::Key;

use crate::cluster::deployment::ClusterDeployment;
use crate::cluster::files::NodeDataDir;
use crate::cluster::{ballast, operator};
use crate::server::probe;

/// The key for the writes that these faults are expected to lose.
const LOST_KEY: &str = "lost";

/// Text in the health response of a node that the leader has rejected.
const REJECTED_MARKER: &str = "its log was rolled back";

pub(super) async fn roll_back_directory(
    deployment: &mut ClusterDeployment,
    index: usize,
) -> anyhow::Result<()> {
    let id = operator::member_id(deployment, index).await?;
    save_copies(deployment, &[index]).await?;
    let original_leader = deployment.leader()?;
    // The leader can detect the rollback only if the node loses an entry that it has acknowledged.
    // Write twice, because by the time the node has applied the second write, the leader has
    // received the node's acknowledgment of the first.
    for _ in 0..2 {
        write(deployment, index).await?;
    }
    deployment.crash(&[index])?;
    // Wait until the other nodes have every committed entry, so that a majority still has the
    // entries that the rollback removes.
    deployment.wait_until_serving(&deployment.all_except(&[index]))?;
    restore_copies(deployment, &[index]).await?;
    let node = deployment.node(index);
    let serves = eventually("the health endpoint to report the rolled-back log", async || {
        let health = probe(node).health().await?.document.to_string();
        if health.contains(REJECTED_MARKER) {
            return Ok(node.check_serving().is_ok());
        }
        node.check_serving().map(|()| true).context(health)
    });
    // Only the leader that received the acknowledgment can detect the rollback. The node may
    // therefore serve requests if it was that leader itself, or if the leader has changed.
    let is_acceptable =
        !serves.await? || original_leader.index == index || deployment.leader()? != original_leader;
    anyhow::ensure!(
        is_acceptable,
        "{} serves requests although its log was rolled back",
        node.name
    );
    operator::replace(deployment, index, id).await
}

pub(super) async fn roll_back_database(
    deployment: &mut ClusterDeployment,
    index: usize,
) -> anyhow::Result<()> {
    let id = operator::member_id(deployment, index).await?;
    save_copies(deployment, &[index]).await?;
    write(deployment, index).await?;
    ballast::write_until_log_purged(deployment, &deployment.all()).await?;
    deployment.crash(&[index])?;
    let node = deployment.node(index);
    NodeDataDir::of(node).replace_database_from(&NodeDataDir::saved_copy(node)).await?;
    NodeDataDir::saved_copy(node).remove()?;
    let started = deployment.start_nodes(&[index]);
    let startup_error = started
        .err()
        .context("a node started despite a gap between its storage engine and its log")?;
    anyhow::ensure!(
        format!("{startup_error:#}").contains("exit status: 4"),
        "a log gap was not reported as corruption: {startup_error:#}"
    );
    operator::replace(deployment, index, id).await
}

/// Rolls back all nodes except `survivor`, so that they elect a leader that is missing a write. The
/// survivor must raise the divergence alarm, which means that it reports the missing write and
/// stops serving requests. It is then replaced.
pub(super) async fn roll_back_majority(
    deployment: &mut ClusterDeployment,
    survivor: usize,
) -> anyhow::Result<()> {
    let (id, others) =
        (operator::member_id(deployment, survivor).await?, deployment.all_except(&[survivor]));
    save_copies(deployment, &others).await?;
    // Write twice, because the survivor must still know after a restart that the first write is
    // committed. A node persists the fact that an entry is committed only when it appends a later
    // log entry.
    for _ in 0..2 {
        write(deployment, survivor).await?;
    }
    deployment.node_mut(survivor).stop()?;
    deployment.crash(&others)?;
    restore_copies(deployment, &others).await?;
    deployment.put(&others, LOST_KEY, &Bytes::from_static(b"without the survivor")).await?;
    deployment.wait_until_serving(&others)?;
    deployment.start_nodes(&[survivor])?;
    let node = deployment.node(survivor);
    eventually("the node that is ahead of its leader to raise the divergence alarm", async || {
        let health = probe(node).health().await?.document.to_string();
        anyhow::ensure!(health.contains("the leader lacks acknowledged writes"), "{health}");
        Ok(())
    })
    .await?;
    anyhow::ensure!(
        node.check_serving().is_err(),
        "{} serves requests although it has diverged",
        node.name
    );
    operator::replace(deployment, survivor, id).await
}

pub(super) async fn recover(
    deployment: &mut ClusterDeployment,
    survivor: usize,
) -> anyhow::Result<()> {
    let others = deployment.all_except(&[survivor]);
    deployment.wait_until_serving(&[survivor])?;
    deployment.crash(&[survivor])?;
    let lost = write(deployment, *others.first().context("no other node")?).await?;
    for other in &others {
        deployment.node_mut(*other).wipe()?;
    }
    let node = deployment.node(survivor);
    let command = || {
        let mut command = node.launch.command();
        command
            .envs(&node.launch.environment)
            .args(["cluster", "recover", "--node-url", &node.url, "--data-dir"])
            .arg(&NodeDataDir::of(node).0);
        operator::run(command)
    };
    // The command's last step writes a file with this name, so a directory here makes it fail.
    let obstacle = NodeDataDir::of(node).0.join("IDENTITY.new");
    std::fs::create_dir(&obstacle)?;
    anyhow::ensure!(
        command().await.is_err(),
        "`cluster recover` succeeded although it could not write the identity file"
    );
    std::fs::remove_dir(&obstacle)?;
    command().await.context("a failed `cluster recover` cannot be retried")?;
    std::fs::remove_dir_all(NodeDataDir::of(node).quarantine_dir())?;
    deployment.start_nodes(&[survivor])?;
    let next = write(deployment, survivor).await?;
    anyhow::ensure!(
        next > lost,
        "a revision was reused: {lost} was acknowledged before `cluster recover`, and {next} \
         after it"
    );
    deployment.start_nodes(&others)?;
    deployment.wait_until_serving(&deployment.all())?;
    operator::wait_until_healthy(deployment, survivor).await
}

/// Waits until all nodes have every acknowledged write, then stops the given nodes, copies their
/// directories and restarts them.
async fn save_copies(deployment: &mut ClusterDeployment, nodes: &[usize]) -> anyhow::Result<()> {
    deployment.wait_until_serving(&deployment.all())?;
    deployment.crash(nodes)?;
    for index in nodes {
        let node = deployment.node(*index);
        NodeDataDir::of(node).copy_to(&NodeDataDir::saved_copy(node)).await?;
    }
    deployment.start_nodes(nodes)?;
    deployment.wait_until_serving(&deployment.all())
}

async fn restore_copies(deployment: &mut ClusterDeployment, nodes: &[usize]) -> anyhow::Result<()> {
    for index in nodes {
        let node = deployment.node(*index);
        NodeDataDir::saved_copy(node).copy_to(&NodeDataDir::of(node)).await?;
        NodeDataDir::saved_copy(node).remove()?;
    }
    deployment.start_nodes(nodes)
}

/// Writes through a node and returns the revision. The node has applied the write by the time it
/// responds.
async fn write(deployment: &ClusterDeployment, through: usize) -> anyhow::Result<u64> {
    let (node, key) = (deployment.node(through), Key::new(LOST_KEY)?);
    let put = async || {
        Ok(probe(node)
            .put(&key, Bytes::from_static(b"written"), &PutOptions::default())
            .await?
            .entry
            .revision
            .0)
    };
    eventually("a write", put).await
}
