//! Manages the nodes of a running cluster plus one spare machine, and queries their state as a
//! client would. Nodes are identified by index, and the spare machine has the last index.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use kvstore_client::Client;
use kvstore_testkit::eventually;
use tokio::time::Instant;

use super::fault::ClusterFault;
use super::limits::PeakUsage;
use super::node::ClusterNode;
use crate::server::{NodeClients, ObservedLeader, wait_for_leader};
use crate::setup::TortureSetup;
use crate::shim::Shim;
use crate::workload::request;

/// A running cluster. Dropping it stops the nodes.
pub(super) struct ClusterDeployment {
    machines: Vec<ClusterNode>,
    pub(super) peaks: PeakUsage,
    /// For each fault from which the cluster must recover automatically, the duration of each write
    /// outage that the fault caused.
    pub(super) outages: BTreeMap<ClusterFault, Vec<Duration>>,
    /// Whether the cold values exist only in SST files and no longer in the log, so that a new node
    /// needs a Raft snapshot.
    pub(super) has_cold_values: bool,
}

impl ClusterDeployment {
    /// Starts a cluster. `variable` is added to each node's environment, either to set the election
    /// timeout or to select a mutant. The inner error explains why the test cannot run on this
    /// machine.
    pub(super) async fn start(
        setup: &TortureSetup,
        count: u8,
        variable: (&'static str, &str),
    ) -> anyhow::Result<Result<Self, String>> {
        let shim = Shim::compile(&setup.scratch).await?;
        let mut machines = Vec::new();
        for number in 1..=count + 1 {
            match ClusterNode::new(setup, &shim, number, variable)? {
                Ok(node) => machines.push(node),
                Err(reason) => return Ok(Err(reason)),
            }
        }
        let mut deployment = Self {
            machines,
            peaks: PeakUsage::default(),
            outages: BTreeMap::new(),
            has_cold_values: false,
        };
        deployment.start_nodes(&deployment.all()).await?;
        deployment.wait_until_all_serving().await?;
        Ok(Ok(deployment))
    }

    /// Returns the number of members, which is also the index of the spare machine.
    pub(super) fn count(&self) -> usize {
        self.machines.len() - 1
    }

    pub(super) fn all(&self) -> Vec<usize> {
        (0..self.count()).collect()
    }

    pub(super) fn all_except(&self, excluded: &[usize]) -> Vec<usize> {
        (0..self.count()).filter(|index| !excluded.contains(index)).collect()
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &ClusterNode> {
        self.machines.iter().take(self.count())
    }

    /// Returns one client per member.
    pub(super) fn clients(&self) -> Vec<Client> {
        self.members().map(|node| node.client.clone()).collect()
    }

    pub(super) fn node_clients(&self) -> Vec<NodeClients> {
        self.members().map(|node| NodeClients::new(&node.client, &node.redis)).collect()
    }

    pub(super) fn node(&self, index: usize) -> anyhow::Result<&ClusterNode> {
        self.machines.get(index).context("no such node")
    }

    pub(super) fn node_mut(&mut self, index: usize) -> anyhow::Result<&mut ClusterNode> {
        self.machines.get_mut(index).context("no such node")
    }

    /// Starts a node and passes it the list of current member addresses. That list must have three
    /// or five entries. The spare machine's own address would make the list too long, so its list
    /// omits the first member.
    pub(super) async fn start_node(&mut self, index: usize) -> anyhow::Result<()> {
        let urls: Vec<_> = self
            .machines
            .iter()
            .skip(usize::from(index == self.count()))
            .take(self.count())
            .map(ClusterNode::url)
            .collect();
        self.node_mut(index)?.start(&urls).await
    }

    pub(super) async fn start_nodes(&mut self, indexes: &[usize]) -> anyhow::Result<()> {
        for index in indexes {
            self.start_node(*index).await?;
        }
        Ok(())
    }

    /// Kills the given nodes simultaneously.
    pub(super) async fn kill_nodes(&mut self, indexes: &[usize]) -> anyhow::Result<()> {
        self.check_resource_usage()?;
        for index in indexes {
            self.node(*index)?.signal(kvstore_testkit::Signal::KILL);
        }
        for index in indexes {
            self.node_mut(*index)?.kill().await?;
        }
        Ok(())
    }

    /// Records the resource usage of all nodes, and fails if a node exceeds a limit.
    pub(super) fn check_resource_usage(&mut self) -> anyhow::Result<()> {
        self.machines.iter().try_for_each(|node| self.peaks.measure(node))
    }

    pub(super) async fn leader(&self) -> anyhow::Result<ObservedLeader> {
        self.leader_among(&self.all()).await
    }

    pub(super) async fn leader_among(&self, indexes: &[usize]) -> anyhow::Result<ObservedLeader> {
        let probes = indexes.iter().map(|&index| Ok((index, &self.node(index)?.probe)));
        wait_for_leader(&probes.collect::<anyhow::Result<Vec<_>>>()?).await
    }

    pub(super) async fn wait_until_serving(&self, index: usize) -> anyhow::Result<()> {
        eventually("the node to serve reads", async || self.node(index)?.check_serving().await)
            .await
    }

    pub(super) async fn wait_until_all_serving(&self) -> anyhow::Result<()> {
        for index in self.all() {
            self.wait_until_serving(index).await?;
        }
        Ok(())
    }

    /// Writes a value that the journal does not track, trying the given nodes in turn until one
    /// acknowledges it.
    pub(super) async fn put(
        &self,
        through: &[usize],
        key: &str,
        value: &Bytes,
    ) -> anyhow::Result<()> {
        let mut nodes = through.iter().cycle();
        eventually(&format!("a write of {} bytes to {key}", value.len()), async || {
            let node = self.node(*nodes.next().context("no nodes")?)?;
            request::put(&node.probe, key, value.clone()).await.with_context(|| node.name.clone())
        })
        .await
    }

    /// Waits until each of the given nodes accepts a write, and records how long the fault blocked
    /// writes.
    pub(super) async fn wait_until_writable(
        &mut self,
        nodes: &[usize],
        fault: ClusterFault,
        since: Instant,
    ) -> anyhow::Result<()> {
        for index in nodes {
            self.put(&[*index], "probe", &Bytes::from_static(b"on"))
                .await
                .context("writes did not resume")?;
        }
        self.outages.entry(fault).or_default().push(since.elapsed());
        Ok(())
    }

    /// Stops the members gracefully (SIGTERM).
    pub(super) async fn stop(&mut self) -> anyhow::Result<()> {
        for index in self.all() {
            self.node_mut(index)?.stop().await?;
        }
        Ok(())
    }
}
