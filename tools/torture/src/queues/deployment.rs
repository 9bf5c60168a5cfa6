//! Runs a single node or a cluster with small pages and a fast collector, and injects its faults.

use std::fmt;
use std::time::Duration;

use anyhow::Context as _;
use kvstore_client::Client;
use kvstore_testkit::{LaunchConfig, Proxy, Signal, eventually};
use rand::Rng as _;

use super::connection::QueueConnection;
use crate::random;
use crate::server::{NodeClients, ServerUnderTest, wait_for_leader};
use crate::setup::TortureSetup;
use crate::workload::request;

const COLLECT_EVERY_MS: u32 = 10;

/// Dropping the deployment kills its nodes.
pub(crate) struct QueueDeployment {
    nodes: Vec<QueueNode>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum QueueFault {
    LeaderKilled,
    LeadershipTransferred,
    FollowerKilled,
    AllKilled,
}

struct QueueNode {
    launch: LaunchConfig,
    http: Client,
    redis: redis::Client,
    /// The proxy through which the other nodes reach this node.
    proxy: Proxy,
    /// `None` while the node is down.
    server: Option<ServerUnderTest>,
}

impl QueueDeployment {
    pub(crate) async fn start(
        setup: &TortureSetup,
        count: usize,
        page_bytes: u32,
        mutant: Option<&str>,
    ) -> anyhow::Result<Self> {
        let mut nodes = Vec::new();
        let name = format!("queues-of-{count}");
        for mut launch in LaunchConfig::cluster(&setup.binary, &setup.scratch, &name, count)? {
            let address = format!("127.0.0.1:{}", kvstore_testkit::free_port()?);
            let redis = redis::Client::open(format!("redis://{address}"))?;
            launch.environment.extend([
                ("KVSTORE_REDIS_LISTEN", address.into()),
                ("KVSTORE_COLLECTION_PAGE_BYTES", page_bytes.to_string().into()),
                ("KVSTORE_HASH_DOCUMENT_MAX_KB", "1".into()),
                ("KVSTORE_COLLECT_EVERY_MS", COLLECT_EVERY_MS.to_string().into()),
            ]);
            launch.environment.extend(mutant.map(|name| ("KVSTORE_MUTANT", name.into())));
            let http = Client::new(&launch.url(), None)?;
            let proxy = Proxy::start(launch.port())?;
            nodes.push(QueueNode { launch, http, redis, proxy, server: None });
        }
        if count > 1 {
            let url = |node: &QueueNode| format!("http://127.0.0.1:{}", node.proxy.port());
            let members: Vec<_> = nodes.iter().map(url).collect();
            nodes.iter_mut().for_each(|node| node.launch.set_members(&members));
        }
        let mut deployment = Self { nodes };
        deployment.start_stopped_nodes().await?;
        Ok(deployment)
    }

    pub(super) fn connection(&self) -> QueueConnection {
        QueueConnection::new(self.nodes.iter().map(|node| node.redis.clone()).collect())
    }

    pub(crate) fn node_clients(&self) -> Vec<NodeClients> {
        self.nodes.iter().map(|node| NodeClients::new(&node.http, &node.redis)).collect()
    }

    pub(super) fn launches(&self) -> impl Iterator<Item = &LaunchConfig> {
        self.nodes.iter().map(|node| &node.launch)
    }

    /// Returns an endless sequence of the faults that apply to this deployment.
    pub(crate) fn fault_plan(&self) -> impl Iterator<Item = QueueFault> + use<> {
        use QueueFault::*;
        let faults = if self.nodes.len() == 1 {
            vec![AllKilled]
        } else {
            vec![LeaderKilled, LeadershipTransferred, FollowerKilled, AllKilled]
        };
        faults.into_iter().cycle()
    }

    /// Injects a fault, and returns when the deployment can work again. If a majority survives,
    /// the killed node stays down.
    pub(crate) async fn inject(&mut self, fault: QueueFault) -> anyhow::Result<()> {
        let count = self.nodes.len();
        let other_than = |index: usize| (index + random::rng().random_range(1..count)) % count;
        match fault {
            QueueFault::LeaderKilled => {
                let leader = self.leader().await?;
                self.kill(&[leader]).await?;
                self.leader().await.map(drop)
            }
            QueueFault::LeadershipTransferred => {
                self.transfer_leadership(other_than(self.leader().await?)).await
            }
            QueueFault::FollowerKilled => {
                let follower = other_than(self.leader().await?);
                self.kill(&[follower]).await
            }
            QueueFault::AllKilled => {
                self.kill(&Vec::from_iter(0..count)).await?;
                self.start_stopped_nodes().await
            }
        }
    }

    /// Holds the leader's replies on one peer connection, and then closes that connection.
    pub(crate) async fn reset_peer_connection(&self, hold: Duration) -> anyhow::Result<()> {
        let leader = self.nodes.get(self.leader().await?).context("no such node")?;
        leader.proxy.reset_one(hold).await
    }

    /// Starts the nodes that are down, and waits until every node has caught up.
    pub(crate) async fn start_stopped_nodes(&mut self) -> anyhow::Result<()> {
        for node in &mut self.nodes {
            match &mut node.server {
                Some(server) => server.process.check_running()?,
                None => node.server = Some(ServerUnderTest::start(&node.launch).await?),
            }
        }
        for node in &self.nodes {
            eventually("the node to serve reads", async || {
                anyhow::Ok(request::get(&node.http, "probe").await?)
            })
            .await?;
        }
        Ok(())
    }

    /// Sends SIGTERM to each node and checks that it exits cleanly. Then audits the store.
    pub(crate) async fn stop(&mut self) -> anyhow::Result<()> {
        for server in self.nodes.iter_mut().filter_map(|node| node.server.take()) {
            let status = server.stop().await?;
            anyhow::ensure!(status.success(), "a node exited with {status} after SIGTERM");
        }
        crate::audit::audit(&Vec::from_iter(self.launches().cloned()))
    }

    /// Kills nodes simultaneously. It is an error if one of them has already exited.
    async fn kill(&mut self, indexes: &[usize]) -> anyhow::Result<()> {
        let mut servers = Vec::new();
        for &index in indexes {
            let node = self.nodes.get_mut(index).context("no such node")?;
            let mut server = node.server.take().context("the node is already down")?;
            server.process.check_running()?;
            server.process.signal(Signal::KILL)?;
            servers.push(server);
        }
        for server in servers {
            server.kill().await?;
        }
        Ok(())
    }

    async fn transfer_leadership(&self, target: usize) -> anyhow::Result<()> {
        let node = self.nodes.get(target).context("no such node")?;
        eventually("the leadership transfer", async || {
            // A node lists itself first.
            let members = node.http.members().await?;
            node.http.transfer_leadership(&members.first().context("no members")?.id).await?;
            anyhow::ensure!(self.leader().await? == target, "another node is the leader");
            Ok(())
        })
        .await
    }

    async fn leader(&self) -> anyhow::Result<usize> {
        let running = self.nodes.iter().enumerate().filter(|(_, node)| node.server.is_some());
        let clients: Vec<_> = running.map(|(index, node)| (index, &node.http)).collect();
        Ok(wait_for_leader(&clients).await?.index)
    }
}

impl fmt::Display for QueueFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LeaderKilled => "leader killed",
            Self::LeadershipTransferred => "leadership transferred",
            Self::FollowerKilled => "follower killed",
            Self::AllKilled => "every node killed",
        })
    }
}
