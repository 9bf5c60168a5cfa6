//! Faults of the links that the cluster must work through while they last.

use std::time::Duration;

use kvstore_testkit::Flow;
use tokio::time::Instant;

use crate::cluster::ballast;
use crate::cluster::deployment::Deployment;
use crate::cluster::fault::Fault;

/// The delay of each 16 KiB: about 20 Mb/s, so that a large value takes longer than a heartbeat may.
const SLOW_LINK: Duration = Duration::from_millis(6);

pub(super) async fn write_over_slow_links(
    deployment: &mut Deployment,
    writer: usize,
) -> anyhow::Result<()> {
    deployment.members().for_each(|node| node.links.set_both(Flow::Delay(SLOW_LINK)));
    let written = ballast::write(deployment, &[writer], 1).await;
    deployment.members().for_each(|node| node.links.heal());
    written
}

/// The leader still reaches the others, as behind a firewall or with an expired certificate.
pub(super) async fn close_port(deployment: &mut Deployment, leader: usize) -> anyhow::Result<()> {
    deployment.node(leader)?.links.refuse();
    deployment
        .writes_go_on(&deployment.all_but(&[leader]), Fault::LeaderPortClosed, Instant::now())
        .await?;
    deployment.node(leader)?.links.heal();
    Ok(())
}
