//! Tests for three-node clusters in one process. Each node has its own files and uses real peer
//! connections over in-memory pipes instead of sockets.

use std::{
    collections::HashMap,
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use kvstore_cluster::{
    BoxStream, MembershipSettings, PeerAcceptor, PeerConnector, open_cluster_with_timeout,
};
use kvstore_conformance::{
    CaseError, Fixture, START,
    data_dirs::{config, copy_dir},
};
use kvstore_embedded::{
    EmbeddedConfig, open_embedded,
    replication::{AppliedPosition, HighWaterMark},
};
use kvstore_storage::{
    Checkpoint, Clock, ManualClock, MemberRole, MemoryPlan, OpenError, Store, StoreState,
    SystemClock,
};
use kvstore_testkit::until;
use kvstore_types::{
    Consistency, Item, Key, Mutation, Outcome, Projection, Timestamp, Ttl, WriteBatch,
};
use tempfile::TempDir;
use tokio::sync::Mutex as AsyncMutex;

use crate::cluster_harness::ClusterHarness;

pub(crate) const NODES: [&str; 3] = ["http://n1", "http://n2", "http://n3"];

/// No stall of a busy machine is long enough to cause an election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(4);

/// An in-memory network that connects nodes by URL.
#[derive(Clone, Default)]
pub(crate) struct PipeNetwork(Arc<Mutex<HashMap<String, PeerAcceptor>>>);

impl PipeNetwork {
    pub(crate) fn listen(&self, url: &str, accept: PeerAcceptor) {
        self.0.lock().expect("no panic").insert(url.to_owned(), accept);
    }

    pub(crate) fn connect(&self) -> PeerConnector {
        let accepts = self.clone();
        Arc::new(move |url| {
            let accept = accepts.0.lock().expect("no panic").get(&url).cloned();
            Box::pin(async move {
                let accept = accept.ok_or(io::ErrorKind::ConnectionRefused)?;
                let (near, far) = tokio::io::duplex(256 << 10);
                accept(Box::new(far));
                Ok(Box::new(near) as BoxStream)
            })
        })
    }
}

/// Returns the same clock for all three nodes.
pub(crate) fn shared_clocks(clock: &Arc<ManualClock>) -> [Arc<dyn Clock>; 3] {
    [0; 3].map(|_| Arc::clone(clock) as _)
}

pub(crate) struct InProcessCluster {
    pub(crate) nodes: Vec<Arc<dyn Store>>,
}

pub(crate) fn data_dir(root: &Path, node: usize) -> PathBuf {
    root.join(format!("node-{node}"))
}

/// Opens a node that is configured for a three-node cluster and reaches its peers through
/// `connect`.
pub(crate) fn open_node(
    config: &EmbeddedConfig,
    clock: Arc<dyn Clock>,
    pipes: &PipeNetwork,
    connect: PeerConnector,
    url: &str,
) -> Result<Arc<dyn Store>, OpenError> {
    let membership = MembershipSettings {
        nodes: NODES.map(str::to_owned).to_vec(),
        secret: "of all three".into(),
        secondary_secret: None,
        bootstrap_blocker: None,
        listener_problem: None,
        connect,
    };
    let (store, accept) = open_cluster_with_timeout(config, clock, membership, ELECTION_TIMEOUT)?;
    pipes.listen(url, accept);
    Ok(store)
}

impl InProcessCluster {
    /// Opens all nodes and waits until they serve reads.
    pub(crate) async fn open(
        root: &Path,
        clocks: [Arc<dyn Clock>; 3],
        reclaim_every: Option<Duration>,
    ) -> Result<Self, CaseError> {
        let pipes = PipeNetwork::default();
        let mut nodes = Vec::new();
        for (node, (url, clock)) in NODES.into_iter().zip(clocks).enumerate() {
            let config = EmbeddedConfig {
                memory: MemoryPlan::from_mb(64),
                ..config(&data_dir(root, node), reclaim_every)
            };
            let pipes = pipes.clone();
            let opened = tokio::time::timeout(Duration::from_secs(30), async {
                loop {
                    let (config, clock, pipes) = (config.clone(), clock.clone(), pipes.clone());
                    match tokio::task::spawn_blocking(move || {
                        open_node(&config, clock, &pipes, pipes.connect(), url)
                    })
                    .await?
                    {
                        Err(OpenError::InUse(_)) => kvstore_testkit::pause().await,
                        opened => return Ok::<_, CaseError>(opened?),
                    }
                }
            });
            nodes.push(opened.await.map_err(|_| {
                CaseError::Failed("a node's directory is still in use after 30 seconds".into())
            })??);
        }
        let cluster = Self { nodes };
        let key = Key::new("none").expect("a key");
        for node in &cluster.nodes {
            let wait_for_read = async {
                while node.read(&key, Projection::Header, Consistency::Linearizable).await.is_err()
                {
                    kvstore_testkit::pause().await;
                }
            };
            tokio::time::timeout(Duration::from_secs(30), wait_for_read)
                .await
                .map_err(|_| CaseError::Failed("a node did not start serving in time".into()))?;
        }
        Ok(cluster)
    }

    async fn shutdown(self) -> Result<(), CaseError> {
        for node in self.nodes {
            node.shutdown().await?;
        }
        Ok(())
    }
}

pub(crate) fn put(key: &str, value: &str) -> Arc<WriteBatch> {
    let mutation = Mutation::Put { value: value.as_bytes().to_vec().into(), ttl: None };
    Arc::new(WriteBatch::one(
        Item { key: Key::new(key).expect("a key"), mutation, condition: None },
        None,
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn write_to_any_node_is_readable_on_all_nodes() {
    let dir = TempDir::new().expect("a directory");
    let clock = Arc::new(ManualClock::at(START));
    let cluster =
        InProcessCluster::open(dir.path(), shared_clocks(&clock), None).await.expect("a cluster");
    for (number, node) in cluster.nodes.iter().enumerate() {
        let key = format!("k{number}");
        let outcome = node.write(put(&key, "v")).await.expect("a write");
        assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}");
        for other in &cluster.nodes {
            let entry = other
                .read(&Key::new(&key).expect("a key"), Projection::Full, Consistency::Linearizable)
                .await
                .expect("a read");
            assert_eq!(entry.and_then(|entry| entry.value).as_deref(), Some(&b"v"[..]));
        }
        assert_eq!(node.status().state, StoreState::Ready);
    }
    cluster.shutdown().await.expect("stopped");
}

/// The clock of a machine whose system time is set incorrectly.
struct WrongClock {
    ahead: i64,
    inner: SystemClock,
}

impl WrongClock {
    fn by_hours(hours: i64) -> Arc<dyn Clock> {
        let (ahead, inner) = (hours * 3_600_000_000, SystemClock::default());
        inner.correct(ahead);
        Arc::new(Self { ahead, inner })
    }
}

impl Clock for WrongClock {
    fn now(&self) -> Timestamp {
        self.inner.now()
    }

    fn wall(&self) -> Timestamp {
        Timestamp::from_micros(self.inner.wall().as_micros() + self.ahead)
    }

    fn correct(&self, micros: i64) {
        self.inner.correct(micros);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_wrong_clock_does_not_expire_entries() {
    let dir = TempDir::new().expect("a directory");
    let mut nodes =
        InProcessCluster::open(dir.path(), [0, 48, -48].map(WrongClock::by_hours), None)
            .await
            .expect("a cluster")
            .nodes;
    let key = Key::new("lease").expect("a key");
    let mutation = Mutation::Put {
        value: b"held".to_vec().into(),
        ttl: Some(Ttl::from_seconds(3_600).expect("a valid TTL")),
    };
    let lease =
        Arc::new(WriteBatch::one(Item { key: key.clone(), mutation, condition: None }, None));
    nodes.first().expect("a node").write(lease).await.expect("a write");
    let is_leader = |node: &Arc<dyn Store>| {
        node.status().cluster.is_some_and(|cluster| {
            cluster.nodes.first().is_some_and(|own| own.role == MemberRole::Leader)
        })
    };
    tokio::task::block_in_place(|| {
        kvstore_testkit::wait_until(
            "the nodes with wrong clocks report the problem",
            Duration::from_secs(30),
            || {
                let reports_problem = |node: &Arc<dyn Store>| {
                    node.status()
                        .problem
                        .is_some_and(|problem| problem.contains("the clock of this machine"))
                };
                Ok(nodes.iter().map(reports_problem).eq([false, true, true]))
            },
        )
    })
    .expect("a report of the clock problem");
    let leader = nodes.iter().position(is_leader).expect("a leader");
    nodes.remove(leader).shutdown().await.expect("stopped");
    for node in &nodes {
        let entry =
            node.read(&key, Projection::Full, Consistency::Linearizable).await.expect("a read");
        assert!(entry.is_some(), "the entry expired although its TTL is one hour");
    }
    for node in nodes {
        node.shutdown().await.expect("stopped");
    }
}

/// If the first leader set the cluster time from only its own clock, entries with a one-day TTL
/// would expire on all nodes.
#[tokio::test(flavor = "multi_thread")]
async fn wrong_clock_does_not_set_cluster_time_after_full_restart() {
    let mut harness = ClusterHarness::with_three_nodes().await;
    let (wrong, mutation) = (
        harness.leader().await,
        Mutation::Put { value: b"held".to_vec().into(), ttl: Ttl::from_seconds(86_400).ok() },
    );
    let [behind, other] = [(wrong + 1) % 3, (wrong + 2) % 3];
    harness.stop(behind).await;
    let lease = Arc::new(WriteBatch::one(
        Item { key: Key::new("lease").expect("a key"), mutation, condition: None },
        None,
    ));
    until("the entry with a TTL is written", async || {
        harness.node(wrong).write(Arc::clone(&lease)).await.is_ok()
    })
    .await;
    harness.stop(other).await;
    harness.stop(wrong).await;
    // This node has the only log that can win an election.
    harness.start_with(wrong, |launch| launch.clock = WrongClock::by_hours(72)).await;
    harness.start(behind).await;
    assert_eq!(harness.read(behind, "lease").await.as_deref(), Some("held"));
    assert!(
        harness
            .node(wrong)
            .status()
            .problem
            .is_some_and(|problem| problem.contains("the clock of this machine"))
    );
}

/// A cluster fixture for the conformance suite, which sends its requests to the first node.
pub(crate) struct ClusterFixture {
    reclaim_every: Option<Duration>,
    clock: Arc<ManualClock>,
    cluster: AsyncMutex<Option<InProcessCluster>>,
    copies: AtomicUsize,
    /// Clusters opened from copied directories. The suite only gets a handle to the first node of
    /// each, so this field keeps the remaining nodes running.
    others: AsyncMutex<Vec<InProcessCluster>>,
    dir: TempDir,
}

impl ClusterFixture {
    pub(crate) fn fixture(reclaim_every: Option<Duration>) -> Arc<dyn Fixture> {
        Arc::new(Self {
            reclaim_every,
            clock: Arc::new(ManualClock::at(START)),
            cluster: AsyncMutex::new(None),
            copies: AtomicUsize::new(0),
            others: AsyncMutex::default(),
            dir: TempDir::new().expect("a directory"),
        })
    }

    fn root(&self) -> PathBuf {
        self.dir.path().join("cluster")
    }

    async fn node(&self, number: usize) -> Result<Arc<dyn Store>, CaseError> {
        let mut slot = self.cluster.lock().await;
        if slot.is_none() {
            *slot = Some(
                InProcessCluster::open(
                    &self.root(),
                    shared_clocks(&self.clock),
                    self.reclaim_every,
                )
                .await?,
            );
        }
        Ok(slot
            .as_ref()
            .and_then(|cluster| cluster.nodes.get(number))
            .map(Arc::clone)
            .expect("it was just opened"))
    }

    async fn committed_end(&self) -> Result<u64, CaseError> {
        let (node, key) = (self.node(0).await?, Key::new("none").expect("a key"));
        node.read(&key, Projection::Header, Consistency::Linearizable).await?;
        Ok(node.changes_end().await?.record)
    }
}

#[async_trait]
impl Fixture for ClusterFixture {
    fn name(&self) -> &str {
        "a cluster"
    }

    fn clock(&self) -> &ManualClock {
        &self.clock
    }

    async fn store(&self) -> Result<Arc<dyn Store>, CaseError> {
        self.node(0).await
    }

    async fn second_node(&self) -> Result<Option<Arc<dyn Store>>, CaseError> {
        self.node(1).await.map(Some)
    }

    async fn reopen(&self) -> Result<Option<Arc<dyn Store>>, CaseError> {
        if let Some(cluster) = self.cluster.lock().await.take() {
            cluster.shutdown().await?;
        }
        self.node(0).await.map(Some)
    }

    /// A database whose directory is gone fails to flush, and each failure stops the flush thread of
    /// the whole process for a second. The nodes must therefore stop before their directory goes.
    async fn close(&self) -> Result<(), CaseError> {
        let mut clusters = std::mem::take(&mut *self.others.lock().await);
        clusters.extend(self.cluster.lock().await.take());
        for node in clusters.into_iter().flat_map(|cluster| cluster.nodes) {
            // The case is over, and it may have stopped some of the nodes.
            let _ = node.shutdown().await;
        }
        Ok(())
    }

    async fn crash(&self) -> Result<Option<Arc<dyn Store>>, CaseError> {
        let copy =
            self.dir.path().join(format!("crash-{}", self.copies.fetch_add(1, Ordering::SeqCst)));
        // If an entry, such as a clock tick, is committed between the copies of two nodes, only a
        // minority may have it. The cluster would rightly report that as a divergence.
        for _ in 0..3 {
            let _ = fs::remove_dir_all(&copy);
            let before = self.committed_end().await?;
            copy_dir(&self.root(), &copy)?;
            if self.committed_end().await? == before {
                break;
            }
        }
        // The directories are not copied atomically, so one node's `LOG_ENDS` may refer to entries
        // that are missing from another node's copy. Delete these files, because that would look
        // like a rollback.
        (0..NODES.len())
            .for_each(|node| drop(fs::remove_file(data_dir(&copy, node).join("LOG_ENDS"))));
        let cluster =
            InProcessCluster::open(&copy, shared_clocks(&self.clock), self.reclaim_every).await?;
        let store = cluster.nodes.first().map(Arc::clone);
        self.others.lock().await.push(cluster);
        Ok(store)
    }

    async fn open_checkpoint(
        &self,
        checkpoint: Checkpoint,
    ) -> Result<Option<Arc<dyn Store>>, CaseError> {
        let copy =
            self.dir.path().join(format!("copy-{}", self.copies.fetch_add(1, Ordering::SeqCst)));
        let database = copy.join("db-000001");
        fs::create_dir_all(&database)?;
        for file in checkpoint.files() {
            io::copy(
                &mut checkpoint.open(file)?,
                &mut fs::File::create(database.join(&file.name))?,
            )?;
        }
        HighWaterMark::create(&copy, "00", &database, AppliedPosition::default())?;
        fs::write(copy.join("CURRENT"), "db-000001\n")?;
        fs::write(copy.join("IDENTITY"), "kvstore format 2\nid 00\n")?;
        Ok(Some(open_embedded(&config(&copy, self.reclaim_every), self.clock.clone())?))
    }
}
