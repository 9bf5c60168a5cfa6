//! Runs a Citus coordinator with its workers. Citus is not packaged, so the developer must install
//! it.

use anyhow::{Context, Result};

use crate::{
    postgres::{PostgresOptions, PostgresServer},
    proxy::Proxy,
};

/// The database that has the extension on every server.
const DATABASE: &str = "postgres";

/// A running Citus cluster, in which the ordinary role `kv` may create tables.
#[derive(Debug)]
pub struct CitusCluster {
    /// The server to which kvstore's nodes connect.
    pub coordinator: PostgresServer,
    /// The servers that store the shards.
    pub workers: Vec<PostgresServer>,
    /// One proxy for each worker, through which everything reaches it, or none.
    pub proxies: Vec<Proxy>,
}

impl CitusCluster {
    /// Starts the servers, each with these options. A library that the options preload is loaded
    /// after Citus.
    ///
    /// # Errors
    /// Returns an error if Citus is not installed, or if a server fails to start.
    pub fn start(workers: usize, options: &PostgresOptions) -> Result<Self> {
        let workers = (0..workers).map(|_| start_server(options)).collect::<Result<_>>()?;
        Self::join(workers, Vec::new(), options)
    }

    /// Like [`Self::start`], but Citus knows each worker only by the address of its proxy.
    ///
    /// # Errors
    /// The same as for `start`.
    pub fn start_with_proxies(workers: usize, options: &PostgresOptions) -> Result<Self> {
        let workers = (0..workers).map(|_| start_server(options)).collect::<Result<Vec<_>>>()?;
        let proxies = workers.iter().map(|it| Proxy::start(it.port())).collect::<Result<_>>()?;
        Self::join(workers, proxies, options)
    }

    fn join(
        workers: Vec<PostgresServer>,
        proxies: Vec<Proxy>,
        options: &PostgresOptions,
    ) -> Result<Self> {
        let coordinator = start_server(options)?;
        let port = coordinator.port();
        coordinator
            .sql(DATABASE, &format!("SELECT citus_set_coordinator_host('127.0.0.1', {port})"))?;

        let citus = Self { coordinator, workers, proxies };
        for worker in &citus.workers {
            citus.sql(&format!("SELECT citus_add_node('127.0.0.1', {})", citus.port_of(worker)))?;
        }
        Ok(citus)
    }

    /// Starts a server that has the extension, but is not yet a worker.
    ///
    /// # Errors
    /// The same as for `start`.
    pub fn start_spare_server(options: &PostgresOptions) -> Result<PostgresServer> {
        start_server(options)
    }

    /// Returns the port under which Citus knows a worker.
    #[must_use]
    pub fn port_of(&self, worker: &PostgresServer) -> u16 {
        let mut pairs = self.workers.iter().zip(&self.proxies);
        let proxy = pairs.find(|(candidate, _)| candidate.port() == worker.port());
        proxy.map_or_else(|| worker.port(), |(_, proxy)| proxy.port())
    }

    /// Returns the URL with which the role `kv` connects to the coordinator.
    #[must_use]
    pub fn url(&self) -> String {
        self.coordinator.url(DATABASE).replace("postgres@", "kv@")
    }

    /// Returns the coordinator, followed by the workers.
    pub fn servers(&self) -> impl Iterator<Item = &PostgresServer> {
        std::iter::once(&self.coordinator).chain(&self.workers)
    }

    /// Runs SQL as the superuser on the coordinator.
    ///
    /// # Errors
    /// Returns an error if the SQL fails.
    pub fn sql(&self, sql: &str) -> Result<String> {
        self.coordinator.sql(DATABASE, sql)
    }

    /// Returns keys that a worker stores, once the table is distributed.
    ///
    /// # Errors
    /// Returns an error if the query fails.
    pub fn keys_on(&self, worker: &PostgresServer, count: usize) -> Result<Vec<String>> {
        let keys = self.sql(&format!(
            "SELECT 'k' || n FROM generate_series(1, 2000) AS n JOIN pg_dist_shard_placement \
             ON shardid = get_shard_id_for_distribution_column('kv', 'k' || n) \
             WHERE nodeport = {} ORDER BY n LIMIT {count}",
            self.port_of(worker)
        ))?;
        Ok(keys.lines().map(String::from).collect())
    }
}

fn start_server(options: &PostgresOptions) -> Result<PostgresServer> {
    let mut options = options.clone();
    let mut libraries = vec!["citus".to_owned()];
    let preloaded = options.settings.extract_if(.., |(name, _)| name == "shared_preload_libraries");
    libraries.extend(preloaded.map(|(_, library)| library));
    options.settings.push(("shared_preload_libraries".into(), libraries.join(",")));
    options.settings.push(("citus.node_conninfo".into(), "sslmode=disable".into()));

    let server = PostgresServer::start(options)
        .context("Citus must be installed; see docs/operations/citus.md")?;
    server.sql(
        DATABASE,
        "CREATE ROLE kv LOGIN; GRANT ALL ON SCHEMA public TO kv; CREATE EXTENSION citus",
    )?;
    Ok(server)
}
