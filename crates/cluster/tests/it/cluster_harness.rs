//! Defines `ClusterHarness`, which lets a test start, stop and configure individual cluster nodes
//! in one process.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_cluster::{MembershipSettings, open_cluster};
use kvstore_conformance::data_dirs::config;
use kvstore_embedded::{EmbeddedConfig, identify};
use kvstore_storage::{
    Clock, ClusterNode, ClusterStatus, OpenError, Store, SystemClock, TimeLimits,
};
use kvstore_testkit::until;
use kvstore_types::{Consistency, Key, Projection};
use tempfile::TempDir;

use crate::cluster::{NODES, PipeNetwork, data_dir, put};

const WAIT_MAX: Duration = Duration::from_secs(60);

/// The options for starting a node.
pub(crate) struct NodeOptions {
    pub(crate) config: EmbeddedConfig,
    pub(crate) membership: MembershipSettings,
    pub(crate) clock: Arc<dyn Clock>,
    /// The URL at which the node accepts connections.
    pub(crate) url: String,
}

pub(crate) struct ClusterHarness {
    running: BTreeMap<usize, Arc<dyn Store>>,
    pipes: PipeNetwork,
    dir: TempDir,
}

/// Retries `open` while the threads of a previous instance still have the directory locked.
pub(crate) async fn retry_while_in_use<T>(
    open: impl Fn() -> Result<T, OpenError>,
) -> Result<T, OpenError> {
    let started = Instant::now();
    loop {
        match tokio::task::block_in_place(&open) {
            Err(OpenError::InUse(_)) if started.elapsed() < WAIT_MAX => {
                kvstore_testkit::pause().await
            }
            opened => return opened,
        }
    }
}

pub(crate) fn url(node: usize) -> String {
    format!("http://n{}", node + 1)
}

impl ClusterHarness {
    pub(crate) fn empty() -> Self {
        Self {
            running: BTreeMap::new(),
            pipes: PipeNetwork::default(),
            dir: TempDir::new().expect("a directory"),
        }
    }

    /// Starts three nodes and waits until each has accepted a write.
    pub(crate) async fn with_three_nodes() -> Self {
        let mut harness = Self::empty();
        for node in 0..3 {
            harness.start(node).await;
        }
        for node in 0..3 {
            harness.write(node, "first", "1").await;
        }
        harness
    }

    pub(crate) fn data(&self, node: usize) -> PathBuf {
        data_dir(self.dir.path(), node)
    }

    pub(crate) fn config(&self, node: usize) -> EmbeddedConfig {
        // The tests lose their quorum, and wait for the requests to time out.
        EmbeddedConfig { time_limits: TimeLimits::PRODUCTION, ..config(&self.data(node), None) }
    }

    pub(crate) async fn start(&mut self, node: usize) {
        self.start_with(node, |_| {}).await;
    }

    pub(crate) async fn start_with(&mut self, node: usize, change: impl FnOnce(&mut NodeOptions)) {
        self.try_start(node, change).await.expect("a node");
    }

    pub(crate) async fn try_start(
        &mut self,
        node: usize,
        change: impl FnOnce(&mut NodeOptions),
    ) -> Result<(), OpenError> {
        let (nodes, connect) = (NODES.map(str::to_owned).to_vec(), self.pipes.connect());
        let membership = MembershipSettings {
            nodes,
            secret: "of all three".into(),
            secondary_secret: None,
            bootstrap_blocker: None,
            listener_problem: None,
            connect,
        };
        let mut launch = NodeOptions {
            config: self.config(node),
            membership,
            clock: Arc::new(SystemClock::default()),
            url: url(node),
        };
        change(&mut launch);
        let (store, accept) = retry_while_in_use(|| {
            open_cluster(&launch.config, Arc::clone(&launch.clock), launch.membership.clone())
        })
        .await?;
        self.pipes.listen(&launch.url, accept);
        self.running.insert(node, store);
        Ok(())
    }

    pub(crate) async fn stop(&mut self, node: usize) {
        self.running
            .remove(&node)
            .expect("the node should be running")
            .shutdown()
            .await
            .expect("stopped");
    }

    /// Waits until the threads of a stopped node have released its directory.
    pub(crate) async fn wait_until_free(&self, node: usize) {
        retry_while_in_use(|| identify(&self.data(node))).await.expect("a data directory");
    }

    pub(crate) async fn empty_directory(&self, node: usize) {
        self.wait_until_free(node).await;
        std::fs::remove_dir_all(self.data(node)).expect("removed");
    }

    pub(crate) fn node(&self, node: usize) -> &Arc<dyn Store> {
        self.running.get(&node).expect("the node should be running")
    }

    pub(crate) fn member(&self, node: usize) -> &dyn ClusterNode {
        self.node(node).cluster().expect("a cluster")
    }

    pub(crate) fn cluster(&self, node: usize) -> ClusterStatus {
        self.node(node).status().cluster.expect("a cluster")
    }

    pub(crate) fn id(&self, node: usize) -> u64 {
        let identity =
            self.node(node).maintenance().and_then(|it| it.identity()).expect("an identity");
        u64::from_str_radix(identity.get(..16).expect("32 digits"), 16).expect("a number")
    }

    /// Waits until one of the running nodes is the leader, and returns its index.
    pub(crate) async fn leader(&self) -> usize {
        let is_leader = |node: &usize| {
            self.cluster(*node).leader().is_some_and(|leader| leader.id == self.id(*node))
        };
        let mut leader = None;
        until("a leader is elected", async || {
            leader = self.running.keys().copied().find(is_leader);
            leader.is_some()
        })
        .await;
        leader.expect("just found")
    }

    /// Writes through a node, retrying until the write succeeds.
    pub(crate) async fn write(&self, node: usize, key: &str, value: &str) {
        until(&format!("node {node} accepts a write of {key}"), async || {
            self.node(node).write(put(key, value)).await.is_ok()
        })
        .await;
    }

    /// Reads from a node, retrying until the read succeeds.
    pub(crate) async fn read(&self, node: usize, key: &str) -> Option<String> {
        let (key, mut entry) = (Key::new(key).expect("a key"), None);
        until(&format!("node {node} serves a read"), async || {
            self.node(node)
                .read(&key, Projection::Full, Consistency::Linearizable)
                .await
                .map(|read| entry = read)
                .is_ok()
        })
        .await;
        entry
            .and_then(|entry| entry.value)
            .map(|value| String::from_utf8_lossy(&value).into_owned())
    }
}
