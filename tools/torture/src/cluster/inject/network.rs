//! Faults of the links that the cluster must work through while they last.

use std::time::Duration;

use kvstore_testkit::Flow;
use tokio::time::Instant;

use crate::cluster::ballast;
use crate::cluster::deployment::ClusterDeployment;
use crate::cluster::fault::ClusterFault;

/// The delay of each 16 KiB: about 20 Mb/s, so that a large value takes longer than a heartbeat may.
const SLOW_LINK: Duration = Duration::from_millis(6);

pub(super) async fn write_over_slow_links(
    deployment: &mut ClusterDeployment,
    writer: usize,
) -> anyhow::Result<()> {
    deployment.members().for_each(|node| node.proxy.set_both(Flow::Delay(SLOW_LINK)));
    let written = ballast::write(deployment, &[writer], 1).await;
    deployment.members().for_each(|node| node.proxy.heal());
    written
}

/// The leader still reaches the others, as behind a firewall or with an expired certificate.
pub(super) async fn close_port(
    deployment: &mut ClusterDeployment,
    leader: usize,
) -> anyhow::Result<()> {
    deployment.node(leader)?.proxy.refuse();
    deployment
        .wait_until_writable(
            &deployment.all_except(&[leader]),
            ClusterFault::LeaderPortClosed,
            Instant::now(),
        )
        .await?;
    deployment.node(leader)?.proxy.heal();
    Ok(())
}
