//! Transient faults: pauses, network failures, a slow disk and a wrong clock. They use handles to
//! the nodes instead of borrowing the deployment, so that they can overlap with other faults.

use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kvstore_testkit::{Faults, Node, Proxy, Signal, TrafficDirection, TrafficFlow};
use rustix::process::{Pid, PidfdFlags, pidfd_open, pidfd_send_signal};

use crate::cluster::deployment::ClusterDeployment;
use crate::cluster::fault::ClusterFault;
use crate::cluster::plan::FaultParams;
use crate::model::{RESET_HOLD, RESETS_PER_ROUND};

pub(super) const SLOW_SYNC: Duration = Duration::from_millis(150);
/// The latency in each direction.
pub(super) const LATENCY: Duration = Duration::from_millis(75);

/// Handles to the cluster members as of the start of a step.
pub(super) struct FaultTargets {
    nodes: Vec<FaultTarget>,
    leader: usize,
}

struct FaultTarget {
    proxy: Arc<Proxy>,
    source: IpAddr,
    faults: Faults,
    /// A pidfd is used because the overlapping fault may kill the process, after which its PID
    /// could be reused.
    process: OwnedFd,
}

impl FaultTargets {
    pub(super) fn new(deployment: &ClusterDeployment, leader: usize) -> anyhow::Result<Self> {
        let target = |node: &Node| {
            let pid = node
                .server
                .as_ref()
                .and_then(|server| Pid::from_raw(server.process.pid().cast_signed()));
            let process = pidfd_open(pid.context("a member is not running")?, PidfdFlags::empty())?;
            anyhow::Ok(FaultTarget {
                proxy: Arc::clone(&node.proxy),
                source: node.source,
                faults: node.faults.clone(),
                process,
            })
        };
        Ok(Self { nodes: deployment.members().map(target).collect::<Result<_, _>>()?, leader })
    }

    /// Injects the fault, waits for its duration, and then heals it.
    pub(super) async fn inject(&self, params: &FaultParams) -> anyhow::Result<()> {
        let node = |index: usize| self.nodes.get(index).context("no such node");
        let count = self.nodes.len();
        let (leader, random_node, follower) = (
            node(self.leader)?,
            node(params.node(count))?,
            node(params.node_except(self.leader, count))?,
        );
        match params.fault {
            ClusterFault::LeaderPaused => leader.pause(params.duration).await,
            ClusterFault::NodePaused => random_node.pause(params.duration).await,
            ClusterFault::LinksCut => leader.proxy.cut(),
            ClusterFault::PeerResets => {
                for _ in 0..RESETS_PER_ROUND {
                    leader.proxy.reset_one(RESET_HOLD).await?;
                    tokio::time::sleep(params.duration / RESETS_PER_ROUND).await;
                }
            }
            ClusterFault::DiskSlow => {
                random_node.faults.slow_syncs(SLOW_SYNC);
                tokio::time::sleep(params.duration).await;
                random_node.faults.heal_disk();
            }
            ClusterFault::NetworkLatency => {
                self.nodes
                    .iter()
                    .for_each(|node| node.proxy.set_both(TrafficFlow::Latency(LATENCY)));
                heal_after(params, &self.nodes.iter().collect::<Vec<_>>()).await;
            }
            ClusterFault::WrongClock => {
                random_node.faults.shift_clock(params.clock_offset_seconds());
                tokio::time::sleep(params.duration).await;
                random_node.faults.shift_clock(0);
            }
            ClusterFault::PeerRequestsBlocked
            | ClusterFault::PeerRepliesBlocked
            | ClusterFault::LinksRefused => {
                match params.fault {
                    ClusterFault::PeerRequestsBlocked => {
                        random_node.proxy.set(TrafficDirection::ToServer, TrafficFlow::Hold)
                    }
                    ClusterFault::PeerRepliesBlocked => {
                        random_node.proxy.set(TrafficDirection::ToClient, TrafficFlow::Hold)
                    }
                    _ => random_node.proxy.refuse(),
                }
                heal_after(params, &[random_node]).await;
            }
            ClusterFault::PartialPartition => {
                leader.partition_from(follower);
                heal_after(params, &[leader, follower]).await;
            }
            ClusterFault::LeaderIsolated => {
                self.nodes.iter().for_each(|other| leader.partition_from(other));
                heal_after(params, &self.nodes.iter().collect::<Vec<_>>()).await;
            }
            other => anyhow::bail!("{other} is not transient"),
        }
        Ok(())
    }
}

impl FaultTarget {
    async fn pause(&self, duration: Duration) {
        pidfd_send_signal(&self.process, Signal::STOP).ok();
        tokio::time::sleep(duration).await;
        pidfd_send_signal(&self.process, Signal::CONT).ok();
    }

    fn partition_from(&self, other: &Self) {
        self.proxy.hold_client(other.source);
        other.proxy.hold_client(self.source);
    }
}

/// Waits for the fault's duration and then heals the network. A coin flip decides whether the
/// blocked data is dropped or delivered late.
async fn heal_after(params: &FaultParams, nodes: &[&FaultTarget]) {
    tokio::time::sleep(params.duration).await;
    for node in nodes {
        if params.coin_flip {
            node.proxy.cut();
        }
        node.proxy.heal();
    }
}
