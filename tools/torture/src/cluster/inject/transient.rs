//! Transient faults: pauses, broken links, a slow disk, a wrong clock. They hold handles to the nodes and not the deployment, so that they can overlap
//! any other fault.

use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kvstore_testkit::{Direction, Flow, Proxy, Signal};
use rustix::process::{Pid, PidfdFlags, pidfd_open, pidfd_send_signal};

use crate::cluster::deployment::Deployment;
use crate::cluster::fault::Fault;
use crate::cluster::node::{Node, Syncs, WallClock};
use crate::cluster::plan::Draw;

pub(super) const SLOW_SYNC: Duration = Duration::from_millis(150);
/// The latency in each direction.
pub(super) const LATENCY: Duration = Duration::from_millis(75);

/// The members at the beginning of a step.
pub(super) struct Targets {
    nodes: Vec<Target>,
    leader: usize,
}

struct Target {
    links: Arc<Proxy>,
    source: IpAddr,
    syncs: Syncs,
    clock: WallClock,
    /// A pidfd: the other fault may end the process, and its id may be reused.
    process: OwnedFd,
}

impl Targets {
    pub(super) fn of(deployment: &Deployment, leader: usize) -> anyhow::Result<Self> {
        let target = |node: &Node| {
            let pid = node
                .server
                .as_ref()
                .and_then(|server| Pid::from_raw(server.process.pid().cast_signed()));
            let process = pidfd_open(pid.context("a member does not run")?, PidfdFlags::empty())?;
            anyhow::Ok(Target {
                links: Arc::clone(&node.links),
                source: node.source,
                syncs: node.syncs.clone(),
                clock: node.clock.clone(),
                process,
            })
        };
        Ok(Self { nodes: deployment.members().map(target).collect::<Result<_, _>>()?, leader })
    }

    /// Begins the fault, waits, and ends it.
    pub(super) async fn disturb(&self, draw: &Draw) -> anyhow::Result<()> {
        let node = |index: usize| self.nodes.get(index).context("no such node");
        let count = self.nodes.len();
        let (leader, any, follower) =
            (node(self.leader)?, node(draw.node(count))?, node(draw.node_but(self.leader, count))?);
        match draw.fault {
            Fault::LeaderPaused => leader.pause(draw.length).await,
            Fault::NodePaused => any.pause(draw.length).await,
            Fault::LinksCut => leader.links.cut(),
            Fault::DiskSlow => {
                any.syncs.delay(SLOW_SYNC)?;
                tokio::time::sleep(draw.length).await;
                any.syncs.heal();
            }
            Fault::NetworkLatency => {
                self.nodes.iter().for_each(|node| node.links.set_both(Flow::Latency(LATENCY)));
                heal_after(draw, &self.nodes.iter().collect::<Vec<_>>()).await;
            }
            Fault::WrongClock => {
                any.clock.shift(draw.clock_error_seconds())?;
                tokio::time::sleep(draw.length).await;
                any.clock.shift(0)?;
            }
            Fault::NodeDeaf | Fault::AnswersLost | Fault::LinksRefused => {
                match draw.fault {
                    Fault::NodeDeaf => any.links.set(Direction::ToServer, Flow::Hold),
                    Fault::AnswersLost => any.links.set(Direction::ToClient, Flow::Hold),
                    _ => any.links.refuse(),
                }
                heal_after(draw, &[any]).await;
            }
            Fault::PartialPartition => {
                leader.part_from(follower);
                heal_after(draw, &[leader, follower]).await;
            }
            Fault::LeaderIsolated => {
                self.nodes.iter().for_each(|other| leader.part_from(other));
                heal_after(draw, &self.nodes.iter().collect::<Vec<_>>()).await;
            }
            other => anyhow::bail!("{other} is not transient"),
        }
        Ok(())
    }
}

impl Target {
    async fn pause(&self, length: Duration) {
        pidfd_send_signal(&self.process, Signal::STOP).ok();
        tokio::time::sleep(length).await;
        pidfd_send_signal(&self.process, Signal::CONT).ok();
    }

    fn part_from(&self, other: &Self) {
        self.links.hold_client(other.source);
        other.links.hold_client(self.source);
    }
}

/// What the links held is lost, or arrives late.
async fn heal_after(draw: &Draw, nodes: &[&Target]) {
    tokio::time::sleep(draw.length).await;
    for node in nodes {
        if draw.coin {
            node.links.cut();
        }
        node.links.heal();
    }
}
