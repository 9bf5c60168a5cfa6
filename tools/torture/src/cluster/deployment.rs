//! Runs a cluster with one spare machine, in which each node has a disk that can lose power.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use kvstore_testkit::{Deployment, eventually};
use tokio::time::Instant;

use super::fault::ClusterFault;
use super::limits::{MEMORY_MIB, PeakUsage};
use crate::mount::LoopDisk;
use crate::server::probe;
use crate::setup::TortureSetup;
use crate::workload::request;

/// The disk size for a node's data and log. The disk image is sparse, so it uses only the space
/// that is written.
const DISK_MIB: u64 = 1_024;

pub(super) struct ClusterDeployment {
    deployment: Deployment,
    disks: Vec<LoopDisk>,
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
    pub(super) fn start(
        setup: &TortureSetup,
        count: u8,
        variable: (&'static str, &str),
    ) -> anyhow::Result<Result<Self, String>> {
        let mut deployment = setup.deployment("node", count.into(), 1)?.with_faults()?;
        deployment.set("KVSTORE_MEMORY_MB", MEMORY_MIB.to_string());
        deployment.set("KVSTORE_FREE_SPACE_FLOOR_MB", "16");
        // Delete each log file as soon as its entries are in SST files, so that a lagging node
        // needs a Raft snapshot after only a few writes.
        deployment.set("KVSTORE_CHANGES_KEPT_MB", "0");
        deployment.set("KVSTORE_CHANGES_KEPT_HOURS", "0");
        deployment.set(variable.0, variable.1);
        let disks = match LoopDisk::for_each_node(&setup.scratch, &mut deployment, DISK_MIB)? {
            Ok(disks) => disks,
            Err(reason) => return Ok(Err(reason)),
        };
        let (peaks, outages, has_cold_values) = Default::default();
        let mut cluster = Self { deployment, disks, peaks, outages, has_cold_values };
        cluster.start_all()?;
        Ok(Ok(cluster))
    }

    pub(super) fn disk(&mut self, index: usize) -> anyhow::Result<&mut LoopDisk> {
        self.disks.get_mut(index).context("no such node")
    }

    /// Kills nodes simultaneously, after measuring their peak memory.
    pub(super) fn crash(&mut self, indexes: &[usize]) -> anyhow::Result<()> {
        self.check_resource_usage()?;
        self.kill_nodes(indexes);
        Ok(())
    }

    /// Records the resource usage of all nodes, and fails if a node exceeds a limit.
    pub(super) fn check_resource_usage(&mut self) -> anyhow::Result<()> {
        self.deployment.nodes.iter().try_for_each(|node| self.peaks.measure(node))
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
            let node = self.node(*nodes.next().context("no nodes")?);
            request::put(&probe(node), key, value.clone()).await.with_context(|| node.name.clone())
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
}

impl Deref for ClusterDeployment {
    type Target = Deployment;

    fn deref(&self) -> &Deployment {
        &self.deployment
    }
}

impl DerefMut for ClusterDeployment {
    fn deref_mut(&mut self) -> &mut Deployment {
        &mut self.deployment
    }
}
