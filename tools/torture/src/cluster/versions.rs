//! Runs some nodes on an earlier binary, as during a rolling upgrade.
//!
//! The first node always runs the earlier binary, and the second one the current binary. They start
//! the rounds as the leader in turn. The other nodes change their version after every second round,
//! so each leader meets both majorities, and each binary opens the other's data.
//!
//! Some member runs the earlier binary at all times, so that every fault meets both versions.

use std::path::PathBuf;

use super::deployment::ClusterDeployment;
use super::fault::ClusterFault;
use super::operator;
use super::plan::FaultStep;

const EARLIER_NODE: usize = 0;
const CURRENT_NODE: usize = 1;

pub(super) struct MixedVersions {
    pub(super) earlier: PathBuf,
    pub(super) current: PathBuf,
}

impl MixedVersions {
    /// Returns whether the earlier binary keeps a member during a step of this round.
    pub(super) fn allows(step: &FaultStep, round: u32, count: usize) -> bool {
        match step.first.fault {
            ClusterFault::MajorityLost => step.first.node(count) == EARLIER_NODE,
            fault => has_earlier_majority(round) || !fault.may_remove_member(),
        }
    }

    /// Restarts the nodes whose version changes in this round, and chooses the leader.
    pub(super) async fn prepare_round(
        &self,
        deployment: &mut ClusterDeployment,
        round: u32,
    ) -> anyhow::Result<()> {
        // The last machine is the spare, which is not running.
        for index in 0..=deployment.count() {
            let is_earlier =
                index == EARLIER_NODE || index != CURRENT_NODE && has_earlier_majority(round);
            let binary = if is_earlier { &self.earlier } else { &self.current };
            let node = deployment.node_mut(index);
            let previous = std::mem::replace(&mut node.launch.binary, binary.clone());
            if previous != *binary && node.server.is_some() {
                node.stop()?;
                deployment.start_nodes(&[index])?;
                operator::wait_until_healthy(deployment, index).await?;
            }
        }
        let leader = if round % 2 == 1 { EARLIER_NODE } else { CURRENT_NODE };
        operator::transfer_leadership(deployment, leader, leader).await
    }
}

const fn has_earlier_majority(round: u32) -> bool {
    matches!(round % 4, 1 | 2)
}
