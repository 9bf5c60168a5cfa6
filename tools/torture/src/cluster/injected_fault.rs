//! `InjectedFault`: what happens to the nodes of a cluster, to their disks, and to the links between them.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use kvstore_client::Client;
use kvstore_testkit::{Direction, Flow, Signal};
use rand::Rng as _;
use rand::seq::SliceRandom as _;
use tokio::time::Instant;

use super::deployment::Deployment;
use crate::filler::{Filler, Left};
use crate::histories::random;
use crate::round::ALL_KINDS_MAX;
use crate::workload::request;

/// The length of a fault.
const LENGTH_MS: std::ops::Range<u64> = 100..2_500;

/// A process that was stopped has no sync under way any more after so long.
const STILL: Duration = Duration::from_millis(100);

/// A node falls behind by some groups of writes in so long.
const BEHIND: Duration = Duration::from_millis(600);

/// More than a node keeps of its log, in values of 8 MiB.
const LEFT_BEHIND_VALUES: usize = 18;
const VALUE_BYTES: usize = 8 << 20;

const AFTER_ERROR: Duration = Duration::from_millis(100);

/// 16 KiB in so long are about 100 Mb/s.
const SLOW_LINK: Duration = Duration::from_micros(1_300);

/// A fault, which ends after a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum InjectedFault {
    LeaderKilled,
    NodeKilled,
    /// All at once, while the disk of one is slow: the others have what it has not.
    AllKilled,
    /// A majority at once.
    MajorityKilled,
    /// A majority, or all, lose their power at once, and all that was not synced.
    PowerCut,
    /// SIGSTOP, then SIGCONT.
    LeaderPaused,
    NodePaused,
    /// SIGTERM, and a start.
    LeaderRestarted,
    /// Nothing that the others send reaches the node, and what it sends reaches them.
    NodeDeaf,
    /// The node gets what the others send, and its answers are lost.
    AnswersLost,
    /// The others can't connect to the node.
    LinksRefused,
    /// The links to the leader are cut, and made again at once.
    LinksCut,
    /// Large values are written while all links are slow.
    LinksSlow,
    DiskSlow,
    DiskFull,
    /// A node is down until the others have deleted the log that it needs.
    LeftBehind,
}

impl InjectedFault {
    const ALL: [Self; 16] = [
        Self::LeaderKilled,
        Self::NodeKilled,
        Self::AllKilled,
        Self::MajorityKilled,
        Self::PowerCut,
        Self::LeaderPaused,
        Self::NodePaused,
        Self::LeaderRestarted,
        Self::NodeDeaf,
        Self::AnswersLost,
        Self::LinksRefused,
        Self::LinksCut,
        Self::LinksSlow,
        Self::DiskSlow,
        Self::DiskFull,
        Self::LeftBehind,
    ];

    /// All of them in a random order, and again.
    pub(super) fn deal() -> impl Iterator<Item = Self> {
        std::iter::repeat_with(|| {
            let mut all = Self::ALL;
            all.shuffle(&mut rand::rng());
            all
        })
        .flatten()
    }

    /// Injects the fault, waits, and ends it.
    pub(super) async fn inject(self, deployment: &mut Deployment) -> anyhow::Result<()> {
        let count = deployment.nodes.len();
        let (leader, any) = (deployment.leader().await, rand::rng().random_range(0..count));
        let majority = || (0..=count / 2).map(|next| (leader + next) % count).collect();
        match self {
            Self::LeaderKilled => kill(deployment, vec![leader]).await,
            Self::NodeKilled => kill(deployment, vec![any]).await,
            Self::AllKilled => {
                let slow = slow_down(deployment, if rand::random() { leader } else { any }).await?;
                kill(deployment, (0..count).collect()).await?;
                Ok(std::fs::remove_file(slow)?)
            }
            Self::MajorityKilled => kill(deployment, majority()).await,
            Self::PowerCut => {
                let slow = slow_down(deployment, any).await?;
                cut_power(deployment, if rand::random() { (0..count).collect() } else { majority() }).await?;
                Ok(std::fs::remove_file(slow)?)
            }
            Self::LeaderPaused => pause(deployment, leader).await,
            Self::NodePaused => pause(deployment, any).await,
            Self::LeaderRestarted => {
                let node = deployment.node(leader)?;
                let status = node.server.take().context("the node does not run")?.stop().await?;
                anyhow::ensure!(status.success(), "a node ended with {status} on SIGTERM");
                node.start().await
            }
            Self::NodeDeaf | Self::AnswersLost | Self::LinksRefused | Self::LinksCut => self.break_links(deployment, leader, any).await,
            Self::LinksSlow => write_over_slow_links(deployment, any).await,
            Self::DiskSlow => {
                let trigger = &deployment.node(any)?.slow_syncs;
                std::fs::write(trigger, "slow")?;
                tokio::time::sleep(random(LENGTH_MS)).await;
                Ok(std::fs::remove_file(trigger)?)
            }
            Self::DiskFull => {
                let filler = Filler::on(&deployment.node(any)?.disk.path)?;
                filler.take(Left::Bytes(0)).await?;
                tokio::time::sleep(random(LENGTH_MS)).await;
                filler.give_back().await
            }
            Self::LeftBehind => leave_behind(deployment, any).await,
        }
    }

    async fn break_links(self, deployment: &mut Deployment, leader: usize, any: usize) -> anyhow::Result<()> {
        if self == Self::LinksCut {
            deployment.node(leader)?.links.cut();
            return Ok(());
        }
        let links = &deployment.node(any)?.links;
        match self {
            Self::NodeDeaf => links.set(Direction::ToServer, Flow::Hold),
            Self::AnswersLost => links.set(Direction::ToClient, Flow::Hold),
            _ => links.refuse(),
        }
        tokio::time::sleep(random(LENGTH_MS)).await;
        links.heal();
        links.cut();
        Ok(())
    }
}

async fn kill(deployment: &mut Deployment, nodes: Vec<usize>) -> anyhow::Result<()> {
    for node in &nodes {
        deployment.node(*node)?.signal(Signal::KILL);
    }
    for node in &nodes {
        deployment.node(*node)?.kill().await?;
    }
    tokio::time::sleep(random(LENGTH_MS) / 2).await;
    for node in &nodes {
        deployment.node(*node)?.start().await?;
    }
    Ok(())
}

/// Has the log of a node fall behind those of the others, until the file that this gives is removed.
async fn slow_down(deployment: &mut Deployment, node: usize) -> anyhow::Result<PathBuf> {
    let trigger = deployment.node(node)?.slow_syncs.clone();
    std::fs::write(&trigger, "slow")?;
    tokio::time::sleep(BEHIND).await;
    Ok(trigger)
}

/// A machine without power answers nothing, so the processes stand still before their disks are shut down.
async fn cut_power(deployment: &mut Deployment, nodes: Vec<usize>) -> anyhow::Result<()> {
    for node in &nodes {
        deployment.node(*node)?.signal(Signal::STOP);
    }
    tokio::time::sleep(STILL).await;
    for node in &nodes {
        deployment.node(*node)?.disk.cut_power()?;
    }
    for node in &nodes {
        let node = deployment.node(*node)?;
        node.kill().await?;
        node.disk.unmount()?;
        node.disk.mount()?;
    }
    for node in &nodes {
        deployment.node(*node)?.start().await?;
    }
    Ok(())
}

async fn pause(deployment: &mut Deployment, node: usize) -> anyhow::Result<()> {
    let process = &deployment.node(node)?.running()?.process;
    process.signal(Signal::STOP)?;
    tokio::time::sleep(random(LENGTH_MS)).await;
    process.signal(Signal::CONT)?;
    Ok(())
}

async fn write_over_slow_links(deployment: &mut Deployment, writer: usize) -> anyhow::Result<()> {
    deployment.nodes.iter().for_each(|node| node.links.set_both(Flow::Delay(SLOW_LINK)));
    let written = put_ballast(&deployment.node(writer)?.client).await;
    deployment.nodes.iter().for_each(|node| node.links.heal());
    written.context("a value of 8 MiB over links of 100 Mb/s")
}

/// Writes a large value, once an earlier fault is over.
async fn put_ballast(client: &Client) -> anyhow::Result<()> {
    let deadline = Instant::now() + ALL_KINDS_MAX;
    loop {
        match request::put(client, "ballast", "b".repeat(VALUE_BYTES).into()).await {
            Ok(()) => return Ok(()),
            Err(error) if Instant::now() > deadline => return Err(error.into()),
            Err(_) => tokio::time::sleep(AFTER_ERROR).await,
        }
    }
}

async fn leave_behind(deployment: &mut Deployment, node: usize) -> anyhow::Result<()> {
    deployment.node(node)?.kill().await?;
    let other = deployment.node((node + 1) % deployment.nodes.len())?.client.clone();
    for _ in 0..LEFT_BEHIND_VALUES {
        put_ballast(&other).await.context("a value of 8 MiB while a node is down")?;
    }
    request::delete(&other, "ballast").await?;
    deployment.node(node)?.start().await
}

impl fmt::Display for InjectedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LeaderKilled => "leader killed",
            Self::NodeKilled => "node killed",
            Self::AllKilled => "all nodes killed",
            Self::MajorityKilled => "majority killed",
            Self::PowerCut => "power cut",
            Self::LeaderPaused => "leader paused",
            Self::NodePaused => "node paused",
            Self::LeaderRestarted => "leader restarted",
            Self::NodeDeaf => "messages to a node lost",
            Self::AnswersLost => "answers of a node lost",
            Self::LinksRefused => "links refused",
            Self::LinksCut => "links cut",
            Self::LinksSlow => "links slow",
            Self::DiskSlow => "slow disk",
            Self::DiskFull => "full disk",
            Self::LeftBehind => "node left behind by the log",
        })
    }
}
