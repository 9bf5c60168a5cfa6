//! Conformance fixtures for this crate's backends: the in-memory store and the embedded store.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use kvstore_conformance::{
    CaseError, Fixture, START,
    data_dirs::{config, copy_dir},
    engine::EngineFixture,
};
use kvstore_embedded::{
    EmbeddedConfig, Engine, open_embedded, open_engine, open_memory, open_memory_engine,
    open_memory_with_budget,
    replication::{AppliedPosition, HighWaterMark},
};
use kvstore_storage::{Budget, Checkpoint, Clock, ManualClock, MemoryPlan, OpenError, Store};
use tempfile::TempDir;
use tokio::sync::Mutex;

/// The fixture for the in-memory reference store.
pub(crate) struct MemoryFixture {
    name: &'static str,
    clock: Arc<ManualClock>,
    store: Arc<dyn Store>,
}

impl MemoryFixture {
    pub(crate) fn fixture(reclaim_interval: Option<Duration>) -> Arc<dyn Fixture> {
        let clock = Arc::new(ManualClock::at(START));
        let store = match reclaim_interval {
            Some(_) => open_memory(clock.clone(), reclaim_interval),
            None => open_memory_with_budget(
                Budget::new(MemoryPlan::from_mb(512).in_flight),
                clock.clone(),
            ),
        };
        let store = store.expect("a thread for the committer");
        let name = if reclaim_interval.is_some() { "memory, reclaiming eagerly" } else { "memory" };
        Arc::new(Self { name, clock, store })
    }
}

#[async_trait]
impl Fixture for MemoryFixture {
    fn name(&self) -> &str {
        self.name
    }

    fn clock(&self) -> &ManualClock {
        &self.clock
    }

    async fn store(&self) -> Result<Arc<dyn Store>, CaseError> {
        Ok(Arc::clone(&self.store))
    }

    async fn reopen(&self) -> Result<Option<Arc<dyn Store>>, CaseError> {
        Ok(None)
    }

    async fn crash(&self) -> Result<Option<Arc<dyn Store>>, CaseError> {
        Ok(None)
    }
}

type OpenFn = fn(&EmbeddedConfig, Arc<dyn Clock>) -> Result<Arc<dyn Store>, OpenError>;

/// The fixture for an embedded store in a temporary directory.
pub(crate) struct EmbeddedFixture {
    name: &'static str,
    open: OpenFn,
    copy_count: AtomicUsize,
    reclaim_interval: Option<Duration>,
    clock: Arc<ManualClock>,
    store: Mutex<Option<Arc<dyn Store>>>,
    /// Must be dropped last, because a store takes a second to close if its directory has already
    /// been deleted.
    dir: TempDir,
}

impl EmbeddedFixture {
    pub(crate) fn fixture(reclaim_interval: Option<Duration>) -> Arc<dyn Fixture> {
        Self::fixture_on(
            if reclaim_interval.is_some() { "embedded, reclaiming eagerly" } else { "embedded" },
            open_embedded,
            reclaim_interval,
        )
    }

    /// Like [`Self::fixture`], but with a custom storage engine.
    pub(crate) fn fixture_on(
        name: &'static str,
        open: OpenFn,
        reclaim_interval: Option<Duration>,
    ) -> Arc<dyn Fixture> {
        Arc::new(Self {
            name,
            open,
            dir: TempDir::new().expect("a temporary directory"),
            copy_count: AtomicUsize::new(0),
            reclaim_interval,
            clock: Arc::new(ManualClock::at(START)),
            store: Mutex::new(None),
        })
    }

    fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    async fn open(&self, dir: PathBuf) -> Result<Arc<dyn Store>, CaseError> {
        let (config, clock) = (config(&dir, self.reclaim_interval), self.clock.clone());
        // After shutdown, the store's threads may briefly keep its directory locked.
        let opened = tokio::time::timeout(Duration::from_secs(30), async {
            loop {
                let (open, config, clock) = (self.open, config.clone(), clock.clone());
                match tokio::task::spawn_blocking(move || open(&config, clock)).await? {
                    Err(OpenError::InUse(_)) => kvstore_testkit::pause().await,
                    opened => return Ok(opened?),
                }
            }
        });
        opened.await.map_err(|_| {
            CaseError::Failed("the data directory is still in use after 30 seconds".into())
        })?
    }
}

#[async_trait]
impl Fixture for EmbeddedFixture {
    fn name(&self) -> &str {
        self.name
    }

    fn clock(&self) -> &ManualClock {
        &self.clock
    }

    async fn store(&self) -> Result<Arc<dyn Store>, CaseError> {
        let mut slot = self.store.lock().await;
        if slot.is_none() {
            *slot = Some(self.open(self.data_dir()).await?);
        }
        Ok(slot.clone().expect("the store was just opened"))
    }

    async fn reopen(&self) -> Result<Option<Arc<dyn Store>>, CaseError> {
        let mut slot = self.store.lock().await;
        if let Some(store) = slot.take() {
            store.shutdown().await?;
            wait_until_released(store).await?;
        }
        let store = self.open(self.data_dir()).await?;
        *slot = Some(Arc::clone(&store));
        Ok(Some(store))
    }

    async fn open_checkpoint(
        &self,
        checkpoint: Checkpoint,
    ) -> Result<Option<Arc<dyn Store>>, CaseError> {
        let copy = self
            .dir
            .path()
            .join(format!("copy-{}", self.copy_count.fetch_add(1, Ordering::SeqCst)));
        let database = copy.join("db-000001");
        fs::create_dir_all(&database)?;
        for file in checkpoint.files() {
            std::io::copy(
                &mut checkpoint.open(file)?,
                &mut fs::File::create(database.join(&file.name))?,
            )?;
        }
        make_data_dir(&copy)?;
        Ok(Some(self.open(copy).await?))
    }

    async fn crash(&self) -> Result<Option<Arc<dyn Store>>, CaseError> {
        // Copying the files as they are now simulates a killed process.
        let copy = self
            .dir
            .path()
            .join(format!("crash-{}", self.copy_count.fetch_add(1, Ordering::SeqCst)));
        copy_dir(&self.data_dir(), &copy)?;
        Ok(Some(self.open(copy).await?))
    }
}

/// Turns a directory that contains `db-000001` into a data directory.
fn make_data_dir(root: &Path) -> std::io::Result<()> {
    HighWaterMark::create(root, "00", &root.join("db-000001"), AppliedPosition::default())?;
    fs::write(root.join("CURRENT"), "db-000001\n")?;
    fs::write(root.join("IDENTITY"), "kvstore format 2\nid 00\n")
}

/// Waits until all other references to the store are dropped. Reads on other threads may briefly
/// keep it and its directory open.
async fn wait_until_released(store: Arc<dyn Store>) -> Result<(), CaseError> {
    let waited = tokio::time::timeout(Duration::from_secs(30), async {
        while Arc::strong_count(&store) > 1 {
            kvstore_testkit::pause().await;
        }
    });
    waited.await.map_err(|_| {
        CaseError::Failed("the test case still holds the store that it is reopening".into())
    })
}

/// The fixture for the engine conformance suite.
pub(crate) struct TestEngineFixture {
    dir: TempDir,
    paths: AtomicUsize,
    kind: EngineKind,
}

#[derive(Clone, Copy)]
pub(crate) enum EngineKind {
    InMemory,
    Rocks,
}

impl TestEngineFixture {
    pub(crate) fn fixture(kind: EngineKind) -> Arc<dyn EngineFixture> {
        Arc::new(Self {
            dir: TempDir::new().expect("a temporary directory"),
            paths: AtomicUsize::new(0),
            kind,
        })
    }
}

impl EngineFixture for TestEngineFixture {
    fn name(&self) -> &str {
        match self.kind {
            EngineKind::InMemory => "memory",
            EngineKind::Rocks => "rocks",
        }
    }

    fn open(&self) -> Result<Arc<dyn Engine>, CaseError> {
        match self.kind {
            EngineKind::InMemory => Ok(open_memory_engine()),
            EngineKind::Rocks => Ok(open_engine(&config(&self.dir.path().join("data"), None))?),
        }
    }

    fn is_persistent(&self) -> bool {
        matches!(self.kind, EngineKind::Rocks)
    }

    fn open_checkpoint(&self, path: &Path) -> Result<Arc<dyn Engine>, CaseError> {
        let root = self.new_path();
        fs::create_dir(&root)?;
        fs::rename(path, root.join("db-000001"))?;
        make_data_dir(&root)?;
        Ok(open_engine(&config(&root, None))?)
    }

    fn new_path(&self) -> PathBuf {
        self.dir.path().join(format!("path-{}", self.paths.fetch_add(1, Ordering::SeqCst)))
    }
}
