//! Runs two kvstore nodes that share one PostgreSQL server and one Redis server. Each node connects
//! to them through proxies that can inject network faults.

use anyhow::Context as _;
use kvstore_testkit::{Deployment, PostgresOptions, PostgresServer, Proxy, RedisServer, SyncMode};

use crate::audit::stop_and_audit;
use crate::server::probe;
use crate::setup::TortureSetup;
use crate::summary::TestReport;

/// Whether the nodes use Redis as a cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum CacheMode {
    Off,
    On,
}

/// A running deployment. Dropping it stops all processes.
pub(crate) struct PostgresDeployment {
    pub(crate) nodes: Deployment,
    /// The server and the URL that bypasses the proxies. It is `None` if the user has supplied a
    /// database, into which no faults are injected.
    managed: Option<(PostgresServer, String)>,
    pub(crate) redis: RedisServer,
    /// Each node's proxy to PostgreSQL, unless the database is external.
    pub(super) postgres_proxies: Vec<Proxy>,
    pub(super) redis_proxies: Vec<Proxy>,
}

impl PostgresDeployment {
    /// Starts the deployment. If `external_url` is set, that database is used instead of a new
    /// PostgreSQL server.
    pub(crate) fn start(
        setup: &TortureSetup,
        name: &str,
        cache: CacheMode,
        external_url: Option<&str>,
    ) -> anyhow::Result<Self> {
        let (mut nodes, redis) = (setup.deployment(name, 2, 0)?, RedisServer::start(&[])?);
        let (mut managed, mut postgres_proxies, mut redis_proxies) = (None, Vec::new(), Vec::new());
        nodes.use_postgres(external_url.unwrap_or_default());
        if external_url.is_none() {
            let options = PostgresOptions { sync_mode: SyncMode::On, ..PostgresOptions::default() };
            let postgres = PostgresServer::start(options)?;
            let url = postgres.create_database()?;
            for node in &mut nodes.nodes {
                let proxy = Proxy::start(postgres.port())?;
                let url =
                    url.replace(&format!(":{}/", postgres.port()), &format!(":{}/", proxy.port()));
                node.launch.environment.insert("KVSTORE_DATABASE_URL", url.into());
                postgres_proxies.push(proxy);
            }
            managed = Some((postgres, url));
        }
        for node in &mut nodes.nodes {
            let proxy = Proxy::start(redis.port())?;
            let url = format!("redis://127.0.0.1:{}", proxy.port());
            node.launch
                .environment
                .extend((cache == CacheMode::On).then(|| ("REDIS_URL", url.into())));
            redis_proxies.push(proxy);
        }
        nodes.start_nodes(&nodes.all())?;
        Ok(Self { nodes, managed, redis, postgres_proxies, redis_proxies })
    }

    /// Returns the server and the URL of the database, unless the database is external.
    pub(super) fn managed_database(&self) -> Option<(&PostgresServer, &str)> {
        self.managed.as_ref().map(|(postgres, url)| (postgres, url.as_str()))
    }

    pub(super) const fn is_external(&self) -> bool {
        self.managed.is_none()
    }

    /// Returns the server's explanation if an external database has no change feed. A managed
    /// database must have one.
    pub(super) async fn missing_feed(&self) -> anyhow::Result<Option<String>> {
        match probe(self.nodes.node(0)).changes(None, true, None).next().await {
            Err(error) if self.is_external() && error.status() == Some(501) => {
                Ok(Some(format!("the external database has no change feed: {error}")))
            }
            page => page.map(|_| None).context("reading the change feed"),
        }
    }

    /// Stops the nodes and audits the store. A failure of either step counts as a violation.
    pub(crate) fn finish(mut self, report: TestReport) -> TestReport {
        let failure = stop_and_audit(&mut self.nodes).err();
        report.with_violations(Vec::from_iter(failure.map(|error| format!("{error:#}"))))
    }
}
