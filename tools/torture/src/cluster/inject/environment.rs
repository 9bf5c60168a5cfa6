//! Conditions in which the cluster must keep working: network latency, slow syncs on all nodes, and
//! one wrong clock.

use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use kvstore_client::PutOptions;
use kvstore_testkit::{TrafficFlow, eventually};
use kvstore_types::{Key, Ttl};
use tokio::time::Instant;

use super::transient::LATENCY;
use crate::cluster::deployment::ClusterDeployment;
use crate::cluster::plan::FaultParams;
use crate::server::probe;
use crate::workload::request;

const LEASE: &str = "clock-lease";
const LEASE_SECONDS: u64 = 300;

pub(super) async fn add_latency(
    deployment: &mut ClusterDeployment,
    params: &FaultParams,
) -> anyhow::Result<()> {
    deployment.set_network(TrafficFlow::Latency(LATENCY));
    tokio::time::sleep(params.duration).await;
    deployment.wait_until_writable(&deployment.all(), params.fault, Instant::now()).await?;
    deployment.wait_until_serving(&deployment.all())?;
    deployment.heal_network();
    Ok(())
}

/// Makes each node's syncs take 0.5 to 1.5 s, as on a busy shared volume. The delays change before
/// each write.
pub(super) async fn slow_all_disks(
    deployment: &mut ClusterDeployment,
    params: &FaultParams,
) -> anyhow::Result<()> {
    for writer in deployment.all().into_iter().take(3) {
        for (index, node) in deployment.members().enumerate() {
            let millis = 500 + (params.selector >> (3 * index + writer)) % 1_001;
            node.faults.slow_syncs(Duration::from_millis(millis as u64));
        }
        deployment.wait_until_writable(&[writer], params.fault, Instant::now()).await?;
    }
    deployment.members().for_each(|node| node.faults.heal_disk());
    Ok(())
}

/// Shifts the clock of one node, which may be a follower or the leader, and then restarts the node.
/// Both before and after the restart, a lease must survive and the health endpoint must report the
/// wrong clock.
pub(super) async fn shift_clock(
    deployment: &mut ClusterDeployment,
    index: usize,
    params: &FaultParams,
) -> anyhow::Result<()> {
    let (key, options) = (
        Key::new(LEASE)?,
        PutOptions { ttl: Some(Ttl::from_seconds(LEASE_SECONDS)?), ..PutOptions::default() },
    );
    let node = deployment.node(index);
    eventually("a lease to be written", async || {
        Ok(probe(node).put(&key, Bytes::from_static(b"held"), &options).await?)
    })
    .await?;
    node.faults.shift_clock(params.clock_offset_seconds());
    check_lease(deployment, index).await?;
    deployment.crash(&[index])?;
    deployment.start_nodes(&[index])?;
    check_lease(deployment, index).await?;
    let node = deployment.node(index);
    node.faults.shift_clock(0);
    eventually("the lease to be deleted", async || Ok(request::delete(&probe(node), LEASE).await?))
        .await
        .map(drop)
}

async fn check_lease(deployment: &ClusterDeployment, index: usize) -> anyhow::Result<()> {
    let node = deployment.node(index);
    eventually("the health endpoint to report the wrong clock", async || {
        let health = probe(node).health().await?.document.to_string();
        anyhow::ensure!(health.contains("the clock of this machine"), "{health}");
        Ok(())
    })
    .await?;
    let lease =
        eventually("a read of the lease", async || request::get(&probe(node), LEASE).await).await?;
    lease.map(drop).context("one wrong clock expired a lease early")
}
