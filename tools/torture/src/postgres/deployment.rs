//! Runs two kvstore nodes that share one PostgreSQL server and one Redis server. Each node connects
//! to them through proxies that can inject network faults.

use anyhow::Context as _;
use kvstore_client::Client;
use kvstore_testkit::{
    LaunchConfig, PostgresOptions, PostgresServer, Proxy, RedisServer, SyncMode,
};
use tokio::task::block_in_place;

use crate::audit::audit;
use crate::server::{NodeClients, ServerUnderTest};
use crate::setup::TortureSetup;

/// Whether the nodes use Redis as a cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum CacheMode {
    Off,
    On,
}

/// A running deployment. Dropping it stops all processes.
pub(crate) struct PostgresDeployment {
    pub(crate) database: DatabaseUnderTest,
    /// The URL of the managed database, which bypasses the proxies.
    managed_url: Option<String>,
    pub(crate) redis: RedisServer,
    pub(super) nodes: Vec<PostgresNode>,
}

pub(crate) enum DatabaseUnderTest {
    /// A server that the test started and may kill.
    Managed(PostgresServer),
    /// A database that the user supplied with `--database-url`. No faults are injected into it.
    External,
}

/// A kvstore node and its proxies.
pub(super) struct PostgresNode {
    launch: LaunchConfig,
    /// `None` while the node is down.
    pub(super) server: Option<ServerUnderTest>,
    pub(super) client: Client,
    /// A client for the node's own Redis port.
    redis_client: redis::Client,
    /// The proxy to PostgreSQL, or `None` if the database is external.
    pub(super) postgres_proxy: Option<Proxy>,
    pub(super) redis_proxy: Proxy,
}

const NODES: usize = 2;

impl PostgresDeployment {
    /// Starts the deployment. If `external_url` is set, that database is used instead of a new
    /// PostgreSQL server.
    pub(crate) async fn start(
        setup: &TortureSetup,
        name: &str,
        cache: CacheMode,
        external_url: Option<&str>,
    ) -> anyhow::Result<PostgresDeployment> {
        let (database, managed_url) = match external_url {
            Some(_) => (DatabaseUnderTest::External, None),
            None => {
                let postgres = block_in_place(|| {
                    PostgresServer::start(PostgresOptions {
                        sync_mode: SyncMode::On,
                        ..PostgresOptions::default()
                    })
                })?;
                let url = block_in_place(|| postgres.create_database())?;
                (DatabaseUnderTest::Managed(postgres), Some(url))
            }
        };
        let redis = block_in_place(|| RedisServer::start(&[]))?;
        let mut deployment = PostgresDeployment {
            database,
            managed_url: managed_url.clone(),
            redis,
            nodes: Vec::new(),
        };
        for number in 1..=NODES {
            let (postgres_proxy, url) = match (&deployment.database, &managed_url, external_url) {
                (DatabaseUnderTest::Managed(postgres), Some(url), _) => {
                    let proxy = Proxy::start(postgres.port())?;
                    let url = url
                        .replace(&format!(":{}/", postgres.port()), &format!(":{}/", proxy.port()));
                    (Some(proxy), url)
                }
                (_, _, external_url) => (None, external_url.context("no database URL")?.to_owned()),
            };
            let redis_proxy = Proxy::start(deployment.redis.port())?;
            let mut launch = setup.launch(&format!("{name}-node-{number}"))?;
            let address = format!("127.0.0.1:{}", kvstore_testkit::free_port()?);
            let redis_client = redis::Client::open(format!("redis://{address}"))?;
            launch.environment.extend([
                ("KVSTORE_REDIS_LISTEN", address.into()),
                ("KVSTORE_STORAGE", "postgres".into()),
                ("KVSTORE_DATABASE_URL", url.into()),
            ]);
            if cache == CacheMode::On {
                launch.environment.insert(
                    "REDIS_URL",
                    format!("redis://127.0.0.1:{}", redis_proxy.port()).into(),
                );
            }
            let server = ServerUnderTest::start(&launch).await?;
            let client = server.client.clone();
            deployment.nodes.push(PostgresNode {
                launch,
                server: Some(server),
                client,
                redis_client,
                postgres_proxy,
                redis_proxy,
            });
        }
        Ok(deployment)
    }

    /// Returns one client per node.
    pub(crate) fn clients(&self) -> Vec<Client> {
        self.nodes.iter().map(|node| node.client.clone()).collect()
    }

    pub(crate) fn node_clients(&self) -> Vec<NodeClients> {
        self.nodes.iter().map(|node| NodeClients::new(&node.client, &node.redis_client)).collect()
    }

    /// Returns the server and the URL of the database, unless the database is external.
    pub(super) fn managed_database(&self) -> Option<(&PostgresServer, &str)> {
        match &self.database {
            DatabaseUnderTest::Managed(postgres) => Some((postgres, self.managed_url.as_deref()?)),
            DatabaseUnderTest::External => None,
        }
    }

    /// Returns the server's explanation if an external database has no change feed. A managed
    /// database must have one.
    pub(super) async fn missing_feed(&self) -> anyhow::Result<Option<String>> {
        let client = &self.nodes.first().context("no nodes")?.client;
        match (client.changes(None, true, None).next().await, &self.database) {
            (Err(error), DatabaseUnderTest::External) if error.status() == Some(501) => {
                Ok(Some(format!("the external database has no change feed: {error}")))
            }
            (page, _) => page.map(|_| None).context("reading the change feed"),
        }
    }

    pub(super) fn node(&mut self, index: usize) -> anyhow::Result<&mut PostgresNode> {
        self.nodes.get_mut(index).context("no such node")
    }

    /// Stops the nodes gracefully (SIGTERM), and audits the store.
    pub(crate) async fn stop(mut self, violations: &mut Vec<String>) -> anyhow::Result<()> {
        for node in &mut self.nodes {
            let status = node.server.take().context("the node is not running")?.stop().await?;
            if !status.success() {
                violations.push(format!("a node exited with {status} after SIGTERM"));
            }
        }
        let launches = Vec::from_iter(self.nodes.iter().map(|node| node.launch.clone()));
        violations.extend(
            audit(&launches).err().map(|error| format!("the final audit failed: {error:#}")),
        );
        Ok(())
    }
}

impl PostgresNode {
    pub(super) fn running(&self) -> anyhow::Result<&ServerUnderTest> {
        self.server.as_ref().context("the node is not running")
    }

    pub(super) async fn kill(&mut self) -> anyhow::Result<()> {
        self.server.take().context("the node is not running")?.kill().await
    }

    pub(super) async fn start(&mut self) -> anyhow::Result<()> {
        self.server = Some(ServerUnderTest::start(&self.launch).await?);
        Ok(())
    }
}
