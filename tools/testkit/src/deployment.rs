//! Starts, kills, pauses and partitions the nodes of a deployment, for the integration tests and
//! the tortures. Nodes are identified by their index. The members come first, and any further nodes
//! are spare machines.
//!
//! The methods block. They return an error if a node misbehaves, and panic if an index is invalid.

use std::{ffi::OsString, ops::DerefMut, path::Path};

use anyhow::{Result, bail};

use crate::{
    launch::LaunchConfig,
    node::{Node, Server},
    proxy::TrafficFlow,
    supervisor::Signal,
    wait::retry_blocking,
};

/// Dropping a deployment kills its nodes.
#[derive(Debug)]
pub struct Deployment<S = Box<Server>> {
    pub nodes: Vec<Node<S>>,
    members: usize,
    is_cluster: bool,
}

/// A node that reports that it leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leader {
    pub index: usize,
    pub term: u64,
}

impl<S: From<Server> + DerefMut<Target = Server>> Deployment<S> {
    /// Configures a single node, or a cluster if there are several members. The nodes keep their
    /// files in `dir`, and are not started yet.
    pub fn new(
        binary: &Path,
        dir: &Path,
        name: &str,
        members: usize,
        spares: usize,
    ) -> Result<Self> {
        let nodes = (0..).take(members + spares).map(|index| Node::new(binary, dir, name, index));
        Ok(Self { nodes: nodes.collect::<Result<_>>()?, members, is_cluster: members > 1 })
    }

    /// Sets an environment variable for the next start of each node.
    pub fn set(&mut self, variable: &'static str, value: impl Into<OsString>) {
        let value = value.into();
        for node in &mut self.nodes {
            node.launch.environment.insert(variable, value.clone());
        }
    }

    /// Makes the nodes share a database instead of forming a cluster.
    pub fn use_postgres(&mut self, url: &str) {
        self.is_cluster = false;
        self.set("KVSTORE_STORAGE", "postgres");
        self.set("KVSTORE_DATABASE_URL", url);
    }

    /// Opens a Redis port on each node, which stays the same across restarts.
    #[must_use]
    pub fn with_redis(mut self) -> Self {
        for node in &mut self.nodes {
            node.launch.environment.insert("KVSTORE_REDIS_LISTEN", (&node.redis_address).into());
        }
        self
    }

    /// Puts each node's `proxy` and `faults` into effect.
    pub fn with_faults(mut self) -> Result<Self> {
        for node in &mut self.nodes {
            node.move_to_new_proxy()?;
            node.launch.environment.extend(node.faults.environment()?);
            node.launch.environment.insert("TORTURE_SOURCE", node.source.to_string().into());
        }
        Ok(self)
    }

    /// Returns the number of members, which is also the index of the first spare machine.
    pub const fn count(&self) -> usize {
        self.members
    }

    pub fn all(&self) -> Vec<usize> {
        self.all_except(&[])
    }

    pub fn all_except(&self, excluded: &[usize]) -> Vec<usize> {
        (0..self.members).filter(|index| !excluded.contains(index)).collect()
    }

    pub fn members(&self) -> impl Iterator<Item = &Node<S>> {
        self.nodes.iter().take(self.members)
    }

    pub fn launches(&self) -> Vec<LaunchConfig> {
        self.members().map(|node| node.launch.clone()).collect()
    }

    #[track_caller]
    pub fn node(&self, index: usize) -> &Node<S> {
        self.nodes.get(index).expect("a valid node index")
    }

    #[track_caller]
    pub fn node_mut(&mut self, index: usize) -> &mut Node<S> {
        self.nodes.get_mut(index).expect("a valid node index")
    }

    /// Starts a node with additional flags. The list of members must not grow, so a spare machine
    /// lists itself instead of the last one.
    pub fn start_node_with(&mut self, index: usize, arguments: &[&str]) -> Result<()> {
        if self.is_cluster {
            let listed = (0..self.members - 1).chain([index.max(self.members - 1)]);
            let urls = Vec::from_iter(listed.map(|listed| self.node(listed).url.clone()));
            self.node_mut(index).launch.set_members(&urls);
        }
        self.node_mut(index).start(arguments)
    }

    pub fn start_nodes(&mut self, indexes: &[usize]) -> Result<()> {
        indexes.iter().try_for_each(|index| self.start_node_with(*index, &[]))
    }

    /// Starts the members that are down, and waits until every member has caught up.
    pub fn start_all(&mut self) -> Result<()> {
        for index in self.all() {
            match self.node(index).server {
                Some(_) => self.node_mut(index).check_running()?,
                None => self.start_nodes(&[index])?,
            }
        }
        self.wait_until_serving(&self.all())
    }

    /// Sends SIGKILL to the nodes simultaneously, and waits until they have exited.
    pub fn kill_nodes(&mut self, indexes: &[usize]) {
        indexes.iter().for_each(|index| self.node(*index).signal(Signal::KILL));
        indexes.iter().for_each(|index| self.node_mut(*index).server = None);
    }

    /// Sends SIGTERM to each running node in turn, and checks that it exits cleanly.
    pub fn stop_all(&mut self) -> Result<()> {
        self.nodes.iter_mut().filter(|node| node.server.is_some()).try_for_each(Node::stop)
    }

    /// Silently holds all traffic between a node and its peers.
    pub fn isolate(&self, index: usize) {
        self.node(index).proxy.set_both(TrafficFlow::Hold);
        self.nodes.iter().for_each(|node| node.proxy.hold_client(self.node(index).source));
    }

    /// Sets how the traffic between all nodes is handled.
    pub fn set_network(&self, flow: TrafficFlow) {
        self.nodes.iter().for_each(|node| node.proxy.set_both(flow));
    }

    /// Ends all faults of the network.
    pub fn heal_network(&self) {
        self.nodes.iter().for_each(|node| node.proxy.heal());
    }

    pub fn wait_until_serving(&self, indexes: &[usize]) -> Result<()> {
        indexes.iter().try_for_each(|index| {
            retry_blocking("the node to serve reads", || self.node(*index).check_serving())
        })
    }

    /// Waits until a member leads.
    pub fn leader(&self) -> Result<Leader> {
        retry_blocking("a leader", || self.find_leader(&self.all()))
    }

    /// Succeeds if one of the nodes reports that it leads, and none of them knows a later term.
    pub fn find_leader(&self, among: &[usize]) -> Result<Leader> {
        let view = |&index: &usize| {
            let response = self.node(index).get("/kv-store/v1/health/").ok()?;
            let health: serde_json::Value =
                serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()?;
            let cluster = health.get("cluster")?;
            Some((cluster.get("term")?.as_u64()?, cluster.get("role")? == "leader", index))
        };
        let views = Vec::from_iter(among.iter().filter_map(view));
        match views.iter().max() {
            Some(&(term, true, index)) => Ok(Leader { index, term }),
            _ => bail!("(term, is leader, index) of each node: {views:?}"),
        }
    }
}
