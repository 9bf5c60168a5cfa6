//! Network faults during which the cluster must keep working.

use std::time::Duration;

use kvstore_testkit::TrafficFlow;
use tokio::time::Instant;

use crate::cluster::ballast;
use crate::cluster::deployment::ClusterDeployment;
use crate::cluster::fault::ClusterFault;

/// The delay per 16 KiB. It limits the bandwidth to about 20 Mb/s, so that sending a large value
/// takes longer than the heartbeat timeout.
const SLOW_LINK: Duration = Duration::from_millis(6);

pub(super) async fn write_over_slow_links(
    deployment: &mut ClusterDeployment,
    writer: usize,
) -> anyhow::Result<()> {
    deployment.set_network(TrafficFlow::Delay(SLOW_LINK));
    let written = ballast::write(deployment, &[writer], 1).await;
    deployment.heal_network();
    written
}

/// Blocks incoming peer connections to the leader while its outgoing connections still work, as a
/// firewall or an expired certificate would.
pub(super) async fn close_port(
    deployment: &mut ClusterDeployment,
    leader: usize,
) -> anyhow::Result<()> {
    deployment.node(leader).proxy.refuse();
    deployment
        .wait_until_writable(
            &deployment.all_except(&[leader]),
            ClusterFault::LeaderPortClosed,
            Instant::now(),
        )
        .await?;
    deployment.node(leader).proxy.heal();
    Ok(())
}
