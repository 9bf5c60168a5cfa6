//! The conformance fixture for the PostgreSQL store. Each case gets an empty database on a server
//! that the tests start. If `KVSTORE_TEST_DATABASE_URL` is set, that database is used instead, and
//! its kvstore tables are dropped before each case.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use kvstore_conformance::{CaseError, EAGER_RECLAIM_INTERVAL, Fixture, START};
use kvstore_postgres::{
    CacheConfig, PoolingMode, PostgresConfig, Routing, distribute_postgres, migrate_postgres,
    open_cached, open_postgres_with_clock, switch_postgres_routing,
};
use kvstore_storage::{ManualClock, Store, TimeLimits};
use kvstore_testkit::{CitusCluster, PgBouncer, PoolMode, PostgresOptions};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio_postgres::NoTls;

use crate::cache::{
    node::{CachedTestNode, conformance_times},
    redis::PooledRedis,
};

const DATABASE_URL_VAR: &str = "KVSTORE_TEST_DATABASE_URL";
/// Drops everything that kvstore creates in a database.
const DROP_TABLES: &str = "DROP TABLE IF EXISTS kv, kv_requests, kv_meta, kv_fence, \
    kv_fence_nodes, kv_changes, kv_commits, refinery_schema_history; DROP SEQUENCE IF EXISTS \
    kv_revision, kv_change_steps; DROP FUNCTION IF EXISTS kv_capture, kv_advance, kv_enter, kv_lease";

/// Empties a test database for reuse, because creating a database and its tables takes longer than
/// most cases.
const EMPTY_TABLES: &str = "TRUNCATE kv, kv_requests, kv_meta, kv_fence_nodes, kv_commits, \
    kv_changes; ALTER SEQUENCE kv_revision RESTART; UPDATE kv_fence SET store = store + 1, epoch \
    = 1, is_open = false, instance = ''";

/// Checks for Citus. If it is installed, the fixture distributes the table.
const HAS_CITUS: &str = "SELECT count(*) FROM pg_extension WHERE extname = 'citus'";

/// Returns whether the tests use an external database, which may be any PostgreSQL-compatible
/// system.
#[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
pub(crate) fn is_external() -> bool {
    std::env::var(DATABASE_URL_VAR).is_ok()
}

pub(crate) struct PostgresFixture {
    reclaim_every: Option<Duration>,
    cache: Option<PooledRedis>,
    /// Whether the store connects through a pooler in transaction mode.
    is_pooled: bool,
    /// Whether the table is made to look distributed.
    is_distributed: bool,
    /// The routing on a real Citus cluster, if the case runs on one.
    citus_routing: Option<Routing>,
    clock: Arc<ManualClock>,
    opened: Mutex<Option<OpenedStore>>,
}

struct OpenedStore {
    database: ConformanceDatabase,
    store: Option<Arc<dyn Store>>,
}

enum ConformanceDatabase {
    /// A dedicated database on the test server.
    Dedicated { server: Arc<kvstore_testkit::PostgresServer>, url: String, looks_distributed: bool },
    /// The external database or the Citus cluster, which cases use one at a time.
    External { url: String, _lock: OwnedMutexGuard<()> },
}

static NEXT_DATABASE_NUMBER: AtomicU32 = AtomicU32::new(0);
/// The databases that are available for reuse, each with whether its table looks distributed.
static IDLE_DATABASES: std::sync::Mutex<Vec<(String, bool)>> = std::sync::Mutex::new(Vec::new());

fn idle_databases() -> std::sync::MutexGuard<'static, Vec<(String, bool)>> {
    IDLE_DATABASES.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

impl ConformanceDatabase {
    async fn acquire(is_dedicated: bool, looks_distributed: bool) -> Result<Self, CaseError> {
        static EXTERNAL_LOCK: std::sync::LazyLock<Arc<Mutex<()>>> =
            std::sync::LazyLock::new(Arc::default);

        #[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
        if let Some(url) = std::env::var(DATABASE_URL_VAR).ok().filter(|_| !is_dedicated) {
            let lock = Arc::clone(&EXTERNAL_LOCK).lock_owned().await;
            let status = kvstore_testkit::program("psql")
                .args(["-X", "-q", "-v", "ON_ERROR_STOP=1", "-c", DROP_TABLES, &url])
                .status()?;
            if !status.success() {
                return Err(CaseError::Failed(format!("psql failed on {DATABASE_URL_VAR}")));
            }
            let counted = kvstore_testkit::program("psql")
                .args(["-X", "-q", "-A", "-t", "-c", HAS_CITUS, &url])
                .output()?;
            if counted.stdout.starts_with(b"1") {
                distribute_postgres(PostgresConfig::from_url(&url)?).await?;
            }
            return Ok(Self::External { url, _lock: lock });
        }
        let server = blocking(kvstore_testkit::PostgresServer::shared).await?;
        let found = {
            let mut idle = idle_databases();
            idle.iter()
                .position(|(_, distributed)| *distributed == looks_distributed)
                .map(|at| idle.swap_remove(at).0)
        };
        if let Some(name) = found {
            return Ok(Self::Dedicated { url: server.url(&name), server, looks_distributed });
        }
        let creator = Arc::clone(&server);
        let database = Self::Dedicated {
            url: blocking(move || creator.create_database()).await?,
            server,
            looks_distributed,
        };
        if looks_distributed {
            database.fake_citus_catalog().await?;
        }
        Ok(database)
    }

    /// Gives the case new tables on the Citus cluster that all cases share.
    async fn acquire_citus(routing: Routing) -> Result<Self, CaseError> {
        const END_SESSIONS: &str = "SELECT count(pg_terminate_backend(pid, 10000)) \
            FROM pg_stat_activity WHERE application_name = 'kvstore'";
        static CITUS: std::sync::LazyLock<(CitusCluster, Arc<Mutex<()>>)> =
            std::sync::LazyLock::new(|| {
                let options = PostgresOptions::with_settings(&[("citus.shard_count", "4")]);
                (CitusCluster::start(2, &options).expect("a cluster"), Arc::default())
            });

        let (citus, lock) = blocking(|| Ok(&*CITUS)).await?;
        let lock = Arc::clone(lock).lock_owned().await;
        for server in citus.servers() {
            execute(&server.url("postgres"), &[END_SESSIONS]).await?;
        }
        let url = citus.url();
        execute(&url, &["SET citus.multi_shard_modify_mode = 'sequential'", DROP_TABLES]).await?;

        let mut config = PostgresConfig::from_url(&url)?;
        config.routing = routing;
        distribute_postgres(config.clone()).await?;
        switch_postgres_routing(config).await?;
        Ok(Self::External { url, _lock: lock })
    }

    fn url(&self) -> &str {
        match self {
            Self::Dedicated { url, .. } | Self::External { url, .. } => url,
        }
    }

    /// Creates the tables and the fake Citus catalog entries that make the entries table look
    /// distributed.
    async fn fake_citus_catalog(&self) -> Result<(), CaseError> {
        let Self::Dedicated { server, url, .. } = self else { return Ok(()) };
        migrate_postgres(PostgresConfig::from_url(url)?).await?;
        let (server, name) = (Arc::clone(server), self.name().to_owned());
        blocking(move || server.sql(&name, kvstore_testkit::FAKE_CITUS_CATALOG)).await.map(drop)
    }

    fn name(&self) -> &str {
        self.url().rsplit('/').next().expect("a name")
    }

    async fn remove(self) -> Result<(), CaseError> {
        let name = self.name().to_owned();
        let Self::Dedicated { server, .. } = self else { return Ok(()) };
        blocking(move || server.sql("postgres", &format!("DROP DATABASE {name} WITH (FORCE)")))
            .await
            .map(drop)
    }

    /// Empties the database and makes it available for reuse. It is renamed so that tasks left
    /// running by this case cannot connect to it.
    async fn release(self) -> Result<(), CaseError> {
        let name = self.name().to_owned();
        let Self::Dedicated { server, looks_distributed, .. } = self else { return Ok(()) };
        let next = format!("case_{}", NEXT_DATABASE_NUMBER.fetch_add(1, Ordering::Relaxed));
        let disallow = format!("ALTER DATABASE {name} ALLOW_CONNECTIONS false");
        let rename = format!(
            "SELECT count(pg_terminate_backend(pid, 10000)) FROM pg_stat_activity WHERE datname = \
             '{name}'; ALTER DATABASE {name} RENAME TO {next}; ALTER DATABASE {next} \
             ALLOW_CONNECTIONS true"
        );
        let url = server.url("postgres");
        if execute(&url, &[&disallow, &rename]).await.is_err() {
            // A session of this case may still block the rename, so retry once.
            execute(&url, &[&rename]).await?;
        }
        execute(&server.url(&next), &[EMPTY_TABLES]).await?;
        idle_databases().push((next, looks_distributed));
        Ok(())
    }
}

/// Runs SQL in a new session, with one transaction per step.
async fn execute(url: &str, steps: &[&str]) -> Result<(), CaseError> {
    // Use `Debug`, because the `Display` output is just "db error".
    let failed = |context: &str, error: tokio_postgres::Error| {
        CaseError::Failed(format!("{context}: {error:?}"))
    };
    let (session, connection) =
        tokio_postgres::connect(url, NoTls).await.map_err(|error| failed(url, error))?;
    let driver_task = tokio::spawn(connection);
    for step in steps {
        session.batch_execute(step).await.map_err(|error| failed(step, error))?;
    }
    drop(session);
    driver_task.await?.map_err(|error| failed("closing the session", error))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> Result<T, CaseError> {
    tokio::task::spawn_blocking(work)
        .await?
        .map_err(|error| CaseError::Failed(format!("{error:#}")))
}

/// Returns the pooler that all cases share. It has fewer server connections than clients, so that
/// connections really are reassigned.
pub(crate) fn pooler() -> anyhow::Result<Arc<PgBouncer>> {
    static SHARED: std::sync::Mutex<Option<Arc<PgBouncer>>> = std::sync::Mutex::new(None);
    let mut shared = SHARED.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    if let Some(pooler) = &*shared {
        return Ok(Arc::clone(pooler));
    }
    let postgres = kvstore_testkit::PostgresServer::shared()?;
    Ok(Arc::clone(shared.insert(Arc::new(PgBouncer::start(
        postgres.port(),
        PoolMode::Transaction,
        6,
    )?))))
}

impl PostgresFixture {
    pub(crate) fn fixture() -> Arc<dyn Fixture> {
        Arc::new(Self::new(None, None))
    }

    /// Returns a fixture that connects through PgBouncer in transaction mode and reclaims expired
    /// entries eagerly.
    pub(crate) fn pooled() -> Arc<dyn Fixture> {
        Arc::new(Self { is_pooled: true, ..Self::new(EAGER_RECLAIM_INTERVAL, None) })
    }

    /// Returns a fixture whose table looks distributed and that reclaims expired entries eagerly.
    pub(crate) fn distributed() -> Arc<dyn Fixture> {
        Arc::new(Self { is_distributed: true, ..Self::new(EAGER_RECLAIM_INTERVAL, None) })
    }

    /// Returns a fixture on a real Citus cluster that reclaims expired entries eagerly.
    pub(crate) fn on_citus(routing: Routing) -> Arc<dyn Fixture> {
        Arc::new(Self { citus_routing: Some(routing), ..Self::new(EAGER_RECLAIM_INTERVAL, None) })
    }

    fn new(reclaim_every: Option<Duration>, cache: Option<PooledRedis>) -> Self {
        let (clock, opened) = (Arc::new(ManualClock::at(START)), Mutex::new(None));
        Self {
            reclaim_every,
            cache,
            is_pooled: false,
            is_distributed: false,
            citus_routing: None,
            clock,
            opened,
        }
    }

    /// Returns a fixture with a dedicated Redis cache.
    pub(crate) fn cached() -> Arc<dyn Fixture> {
        Arc::new(Self::new(None, Some(PooledRedis::get())))
    }

    async fn open(&self, url: &str) -> Result<Arc<dyn Store>, CaseError> {
        let mut config = self.config(url)?;
        config.reclaim_every = self.reclaim_every;
        config.time_limits = TimeLimits::LONG;
        config.routing = self.citus_routing.unwrap_or_default();
        let store = open_postgres_with_clock(config, self.clock.clone()).await?;
        let Some(redis) = &self.cache else { return Ok(store) };
        let config = CacheConfig { times: conformance_times(), ..CacheConfig::new(redis.url()) };
        let node = CachedTestNode { store: open_cached(store, &config)? };
        node.wait_for_state("on").await;
        Ok(node.store)
    }

    fn config(&self, url: &str) -> Result<PostgresConfig, CaseError> {
        if !self.is_pooled {
            return Ok(PostgresConfig::from_url(url)?);
        }
        let name = url.rsplit('/').next().unwrap_or_default();
        let pooler_url =
            pooler().map_err(|error| CaseError::Failed(format!("{error:#}")))?.url(name);
        let mut config = PostgresConfig::from_url(&pooler_url)?;
        config.pooling = Some(PoolingMode::Transaction);
        Ok(config)
    }

    /// Opens another store on the same database.
    async fn open_another(&self) -> Result<Arc<dyn Store>, CaseError> {
        let opened = self.opened.lock().await;
        let database = &opened
            .as_ref()
            .ok_or_else(|| CaseError::Failed("no store has been opened yet".into()))?
            .database;
        self.open(database.url()).await
    }
}

#[async_trait]
impl Fixture for PostgresFixture {
    fn name(&self) -> &str {
        match &self.cache {
            _ if self.citus_routing == Some(Routing::Workers) => "Citus, routed to its workers",
            _ if self.citus_routing.is_some() => "Citus",
            _ if self.is_pooled => "postgres through PgBouncer",
            _ if self.is_distributed => "postgres without a common snapshot, reclaiming eagerly",
            Some(_) => "postgres + cache",
            None => "postgres",
        }
    }

    fn clock(&self) -> &ManualClock {
        &self.clock
    }

    async fn store(&self) -> Result<Arc<dyn Store>, CaseError> {
        let mut opened = self.opened.lock().await;
        if opened.is_none() {
            // The pooled and distributed fixtures never use the external database, because the
            // pooler is in front of the test server and the external database must not be modified
            // to look distributed.
            let is_dedicated = self.is_pooled || self.is_distributed;
            let database = match self.citus_routing {
                Some(routing) => ConformanceDatabase::acquire_citus(routing).await?,
                None => ConformanceDatabase::acquire(is_dedicated, self.is_distributed).await?,
            };
            *opened = Some(OpenedStore { database, store: None });
        }
        let opened = opened.as_mut().expect("the database was just created");
        if opened.store.is_none() {
            opened.store = Some(self.open(opened.database.url()).await?);
        }
        Ok(opened.store.clone().expect("the store was just opened"))
    }

    async fn reopen(&self) -> Result<Option<Arc<dyn Store>>, CaseError> {
        let mut opened = self.opened.lock().await;
        let Some(opened) = opened.as_mut() else { return Ok(None) };
        if let Some(store) = opened.store.take() {
            store.shutdown().await?;
        }
        let store = self.open(opened.database.url()).await?;
        opened.store = Some(Arc::clone(&store));
        Ok(Some(store))
    }

    async fn crash(&self) -> Result<Option<Arc<dyn Store>>, CaseError> {
        // A killed node leaves only its committed data, so opening another node simulates a crash.
        self.open_another().await.map(Some)
    }

    async fn second_node(&self) -> Result<Option<Arc<dyn Store>>, CaseError> {
        self.open_another().await.map(Some)
    }

    async fn close(&self) -> Result<(), CaseError> {
        let Some(OpenedStore { database, store }) = self.opened.lock().await.take() else {
            return Ok(());
        };
        // If no store was opened, the tables may not exist.
        if store.is_none() { database.remove().await } else { database.release().await }
    }
}
