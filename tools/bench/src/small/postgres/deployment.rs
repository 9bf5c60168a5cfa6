//! Starts the servers for the PostgreSQL benchmark. One PostgreSQL server has a database for each
//! kvstore node and one for pgbench. One Redis server is the cache for one of the nodes, and
//! another is measured for comparison.

use std::{path::PathBuf, process::Command};

use anyhow::{Context, Result, ensure};
use kvstore_testkit::{PostgresOptions, PostgresServer, RedisServer, SyncMode};
use tokio::task::block_in_place;

use super::super::{bench::StandardBench, servers};
use crate::{
    baselines,
    kvstore::{Kvstore, KvstoreConfig},
    load::pgbench::Pgbench,
    settings::is_in_memory,
    workload::{BATCH_ITEMS, HOT_KEY, PAGE_ENTRIES, VALUE_BYTES, key_count},
};

/// Enough connections for pgbench and the connection pools of two nodes.
const CONNECTIONS_MAX: &str = "200";
const PLAIN_TABLE: &str = "CREATE TABLE plain (key text COLLATE \"C\" PRIMARY KEY, value bytea \
    NOT NULL, version bigint NOT NULL, updated_at timestamptz NOT NULL)";

/// The measured servers and their databases. They are stopped on drop.
pub(super) struct BenchDeployment {
    /// The node without a cache.
    pub(super) uncached: Kvstore,
    pub(super) cached: Kvstore,
    /// The server to compare with, with all keys loaded.
    pub(super) redis: baselines::redis::RedisPeer,
    cache: RedisServer,
    postgres: PostgresServer,
    /// The name of pgbench's database.
    database: String,
    work_dir: PathBuf,
}

impl BenchDeployment {
    pub(super) async fn start(bench: &StandardBench<'_>) -> Result<Self> {
        let postgres = block_in_place(start_postgres)?;
        let cache = block_in_place(|| RedisServer::start(&[]))?;
        let database = block_in_place(|| create_pgbench_database(&postgres))?;
        let uncached = node(bench, &postgres, None).await?;
        let cached = node(bench, &postgres, Some(&cache)).await?;
        let redis = baselines::redis::RedisPeer::start(bench.work_dir).await?;
        Ok(Self {
            uncached,
            cached,
            redis,
            cache,
            postgres,
            database,
            work_dir: bench.work_dir.to_owned(),
        })
    }

    /// Returns a pgbench runner for `script`. It connects over TCP, as kvstore does.
    pub(super) fn pgbench(&self, script: &'static str) -> Pgbench {
        let program = self
            .postgres
            .tool("pgbench")
            .map_or_else(|_| "pgbench".into(), |tool: Command| tool.get_program().into());
        Pgbench {
            program,
            port: self.postgres.port(),
            database: self.database.clone(),
            script,
            keys: key_count(),
            work_dir: self.work_dir.clone(),
        }
    }

    /// Checks that the measured data is intact, and that the cache never returned a wrong entry.
    pub(super) async fn check(&self) -> Result<()> {
        for server in [&self.uncached, &self.cached] {
            for number in [0, HOT_KEY, key_count() - 1] {
                server.check_entry(number, VALUE_BYTES).await?;
            }
        }
        let wrong = metric(&self.cached, "kvstore_cache_mismatches_total").await?;
        ensure!(wrong == 0.0, "{wrong} cache hits returned a wrong entry");
        Ok(())
    }

    pub(super) async fn stop(self) -> Result<()> {
        for server in [self.uncached, self.cached] {
            server.stop().await?;
        }
        self.redis.stop().await?;
        block_in_place(|| self.cache.stop().and_then(|()| self.postgres.stop()))
    }
}

fn start_postgres() -> Result<PostgresServer> {
    let directory = std::env::temp_dir();
    ensure!(
        !is_in_memory(&directory)?,
        "{} is on an in-memory file system; set TMPDIR to a directory on a disk",
        directory.display()
    );
    let settings = vec![("max_connections".into(), CONNECTIONS_MAX.into())];
    let postgres = PostgresServer::start(PostgresOptions {
        sync_mode: SyncMode::On,
        settings,
        ..PostgresOptions::default()
    })?;
    for setting in ["fsync", "synchronous_commit", "full_page_writes"] {
        let value = postgres.sql("postgres", &format!("SHOW {setting}"))?;
        ensure!(value == "on", "PostgreSQL runs with {setting} = {value}");
    }
    Ok(postgres)
}

/// Starts a kvstore node with a dedicated database and loads the keys.
async fn node(
    bench: &StandardBench<'_>,
    postgres: &PostgresServer,
    cache: Option<&RedisServer>,
) -> Result<Kvstore> {
    let url = block_in_place(|| postgres.create_database())?;
    let name = url.rsplit('/').next().unwrap_or_default().to_owned();
    let mut settings =
        vec![("KVSTORE_STORAGE", "postgres".to_owned()), ("KVSTORE_DATABASE_URL", url)];
    settings.extend(cache.map(|cache| ("REDIS_URL", cache.url())));
    let server = servers::start_loaded(KvstoreConfig { settings, ..bench.setup() }).await?;
    server.check_operations(key_count(), VALUE_BYTES, PAGE_ENTRIES, BATCH_ITEMS).await?;
    block_in_place(|| vacuum(postgres, &name, "kv"))?;
    Ok(server)
}

fn create_pgbench_database(postgres: &PostgresServer) -> Result<String> {
    let url = postgres.create_database()?;
    let database =
        url.rsplit('/').next().context("the database URL has no database name")?.to_owned();
    postgres.sql(&database, PLAIN_TABLE)?;
    let rows = format!(
        "INSERT INTO plain SELECT 'key:' || lpad(n::text, 12, '0'), convert_to('{}', 'UTF8'), 1, \
         now() FROM generate_series(0, {}) n",
        crate::workload::value(0, VALUE_BYTES),
        key_count() - 1
    );
    postgres.sql(&database, &rows)?;
    vacuum(postgres, &database, "plain")?;
    Ok(database)
}

/// Vacuums a table, so that autovacuum does not run during a round.
fn vacuum(postgres: &PostgresServer, database: &str, table: &str) -> Result<()> {
    postgres.sql(database, &format!("VACUUM ANALYZE {table}")).map(drop)
}

/// Returns a metric, or fails if it does not exist.
pub(super) async fn metric(server: &Kvstore, name: &str) -> Result<f64> {
    server.metric(name).await?.with_context(|| format!("the server has no metric {name}"))
}

/// Returns the number of cache hits and the total number of reads that could have been hits.
pub(super) async fn cache_hits_and_reads(server: &Kvstore) -> Result<(f64, f64)> {
    let hits = metric(server, "kvstore_cache_hits_total").await?;
    let others = metric(server, "kvstore_cache_misses_total").await?
        + metric(server, "kvstore_cache_bypassed_total").await?;
    Ok((hits, hits + others))
}
