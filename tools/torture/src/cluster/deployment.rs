//! `Deployment`: the nodes of a cluster, each with a disk of its own that can lose its power, run full, and be slow. What they say to each other
//! goes through proxies that inject network faults.

use std::path::PathBuf;

use anyhow::Context as _;
use kvstore_client::Client;
use kvstore_testkit::{Launch, Proxy, Signal};

use crate::mount::Disk;
use crate::server::Server;
use crate::setup::Setup;
use crate::shim::Shim;

/// Room for the data and the log of a node. An image takes what is written to it.
const DISK_MIB: u64 = 2_048;
/// A node that was down for longer than it takes to write this much gets a copy of the data.
const LOG_KEPT_MB: &str = "1";

/// A running cluster, stopped when it is dropped.
pub(super) struct Deployment {
    pub(super) nodes: Vec<Node>,
}

pub(super) struct Node {
    launch: Launch,
    /// `None` while the node is down.
    pub(super) server: Option<Server>,
    pub(super) client: Client,
    /// The way of the other nodes to this one.
    pub(super) links: Proxy,
    /// Each of its syncs takes long while this file is there.
    pub(super) slow_syncs: PathBuf,
    log: PathBuf,
    pub(super) disk: Disk,
}

impl Deployment {
    /// Starts a cluster. The inner error is the reason why this machine can't do that.
    pub(super) async fn start(setup: &Setup, count: usize, mutant: Option<&str>) -> anyhow::Result<Result<Self, String>> {
        let shim = Shim::compile(&setup.scratch).await?;
        let mut made = Vec::new();
        for number in 1..=count {
            let name = format!("node-{number}");
            let disk = match Disk::mounted(&setup.scratch, &name, DISK_MIB)? {
                Ok(disk) => disk,
                Err(why) => return Ok(Err(why)),
            };
            let (mut launch, slow_syncs) = shim.launch(setup, &name)?;
            launch.data_dir = disk.path.join("data");
            launch.environment.extend([("KVSTORE_FREE_SPACE_FLOOR_MB", "16".into()), ("KVSTORE_CHANGES_KEPT_MB", LOG_KEPT_MB.into())]);
            launch.environment.extend(mutant.map(|mutant| ("KVSTORE_MUTANT", mutant.into())));
            let links = Proxy::start(launch.port())?;
            made.push((launch, links, slow_syncs, disk, setup.scratch.join(format!("{name}.log"))));
        }
        let urls: Vec<_> = made.iter().map(|(_, links, ..)| format!("http://127.0.0.1:{}", links.port())).collect();
        let mut nodes = Vec::new();
        for (mut launch, links, slow_syncs, disk, log) in made {
            launch.environment.insert("REPLICA_NODES", urls.join(",").into());
            let server = Server::start(&launch).await?;
            nodes.push(Node { client: server.client.clone(), launch, server: Some(server), links, slow_syncs, log, disk });
        }
        Ok(Ok(Self { nodes }))
    }

    /// One client per node. Clients do not go through the proxies.
    pub(super) fn clients(&self) -> Vec<Client> {
        self.nodes.iter().map(|node| node.client.clone()).collect()
    }

    /// The node that leads; the first one where none says so.
    pub(super) async fn leader(&self) -> usize {
        for (at, node) in self.nodes.iter().enumerate() {
            let Ok(health) = node.client.health().await else { continue };
            if health.document.pointer("/cluster/role").is_some_and(|role| role == "leader") {
                return at;
            }
        }
        0
    }

    pub(super) fn node(&mut self, index: usize) -> anyhow::Result<&mut Node> {
        self.nodes.get_mut(index).context("no such node")
    }

    /// Stops the nodes gracefully (SIGTERM).
    pub(super) async fn stop(mut self, faults: &mut Vec<String>) -> anyhow::Result<()> {
        for node in &mut self.nodes {
            let status = node.server.take().context("a node that does not run")?.stop().await?;
            if !status.success() {
                faults.push(format!("a node ended with {status} on SIGTERM"));
            }
        }
        Ok(())
    }
}

impl Node {
    pub(super) fn running(&self) -> anyhow::Result<&Server> {
        self.server.as_ref().context("the node does not run")
    }

    /// Sends a signal. A node that lost its disk may have ended by itself.
    pub(super) fn signal(&self, signal: Signal) {
        if let Some(server) = &self.server {
            server.process.signal(signal).ok();
        }
    }

    pub(super) async fn kill(&mut self) -> anyhow::Result<()> {
        self.server.take().context("the node does not run")?.kill().await
    }

    pub(super) async fn start(&mut self) -> anyhow::Result<()> {
        self.server = Some(Server::start(&self.launch).await?);
        Ok(())
    }

    /// Whether the node applied an entry that the leader had decided on another state.
    pub(super) fn has_misplaced_an_entry(&self) -> anyhow::Result<bool> {
        Ok(std::fs::read_to_string(&self.log)?.contains("was decided on another state"))
    }
}
