//! The schedule of faults, and the operator's response to each one.

use std::time::Duration;

use tokio::time::sleep;

use super::deployment::SoakDeployment;

/// This node leads between the faults. It never restarts, because a restart would hide a leak.
pub(super) const SURVIVOR: usize = 2;

/// HAProxy sends Redis clients to the first node that is ready. The faults alternate between the
/// first two nodes, so each one disconnects those clients.
const QUARTER: [SoakFault; 4] = [
    SoakFault { kind: FaultKind::Restart, node: 0, is_leader: true },
    SoakFault { kind: FaultKind::Kill, node: 1, is_leader: true },
    SoakFault { kind: FaultKind::Replace, node: 0, is_leader: false },
    SoakFault { kind: FaultKind::Kill, node: 1, is_leader: false },
];

/// How long a node stays down, which is the restart delay of the systemd unit.
const DOWNTIME: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
pub(super) struct SoakFault {
    kind: FaultKind,
    node: usize,
    is_leader: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FaultKind {
    Restart,
    Kill,
    Replace,
}

/// Returns evenly spaced faults, each with its time since the start.
pub(super) fn schedule(duration: Duration) -> impl Iterator<Item = (Duration, SoakFault)> {
    let faults = QUARTER.repeat(4);
    let interval = duration / faults.len() as u32;
    (0..).map(move |number| interval * number + interval / 2).zip(faults)
}

impl SoakFault {
    /// Returns once all nodes are healthy again.
    pub(super) async fn inject(self, deployment: &mut SoakDeployment) -> anyhow::Result<()> {
        if self.is_leader {
            deployment.lead(self.node).await?;
        }
        let id = deployment.member_id(self.node).await?;
        match self.kind {
            FaultKind::Restart => deployment.nodes.node_mut(self.node).stop()?,
            FaultKind::Kill => deployment.nodes.kill_nodes(&[self.node]),
            FaultKind::Replace => deployment.nodes.node_mut(self.node).wipe()?,
        }
        sleep(DOWNTIME).await;
        deployment.nodes.start_nodes(&[self.node])?;
        if self.kind == FaultKind::Replace {
            let url = &deployment.nodes.node(self.node).url;
            deployment.run(SURVIVOR, &["cluster", "replace", &id, url]).await?;
        }
        deployment.wait_until_healthy().await?;
        deployment.lead(SURVIVOR).await
    }
}
