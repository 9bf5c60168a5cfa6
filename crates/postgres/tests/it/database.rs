//! A test database, with helpers to open nodes on it and to run SQL next to them.

use std::{sync::Arc, time::Duration};

use kvstore_conformance::START;
use kvstore_postgres::{PoolingMode, PostgresConfig, open_postgres_with_clock};
use kvstore_storage::{ManualClock, Store};
use kvstore_testkit::{PostgresOptions, PostgresServer};
use kvstore_types::{Item, Mutation, Outcome, Revision, Ttl, WriteBatch};
use tokio::{task::block_in_place, time::timeout};
use tokio_postgres::{Client, NoTls};

use crate::{
    postgres::pooler,
    postgres_failures::{DEADLINE, cluster, key},
};

/// An interval so long that only the round at startup runs.
pub(crate) const ONLY_AT_STARTUP: Duration = Duration::from_secs(3_600);

pub(crate) struct Database {
    pub(crate) server: Arc<PostgresServer>,
    pub(crate) name: String,
    pub(crate) clock: Arc<ManualClock>,
}

impl Database {
    /// Creates a database on the server that all tests share.
    pub(crate) async fn new() -> Self {
        Self::on(cluster().await)
    }

    /// Creates a database on a new server, which the test may reconfigure or stop.
    pub(crate) fn on_new_server() -> Self {
        let server = block_in_place(|| PostgresServer::start(PostgresOptions::default()));
        Self::on(Arc::new(server.expect("a server")))
    }

    fn on(server: Arc<PostgresServer>) -> Self {
        let url = server.create_database().expect("a database");
        let name = url.rsplit('/').next().expect("a name").to_owned();
        Self { server, name, clock: Arc::new(ManualClock::at(START)) }
    }

    pub(crate) fn url(&self) -> String {
        self.server.url(&self.name)
    }

    /// Returns the configuration of a node without background maintenance.
    pub(crate) fn config(&self) -> PostgresConfig {
        config_for(&self.url())
    }

    /// Like `config`, but through the shared PgBouncer in transaction mode.
    pub(crate) fn pooled_config(&self) -> PostgresConfig {
        let mut config = config_for(&block_in_place(pooler).expect("a pooler").url(&self.name));
        config.pooling = Some(PoolingMode::Transaction);
        config
    }

    pub(crate) async fn node(&self) -> Arc<dyn Store> {
        self.node_with(self.config()).await
    }

    pub(crate) async fn node_with(&self, config: PostgresConfig) -> Arc<dyn Store> {
        open_postgres_with_clock(config, self.clock.clone()).await.expect("a store")
    }

    /// Opens a node that runs its background maintenance at this interval.
    pub(crate) async fn maintaining_node(&self, every: Duration) -> Arc<dyn Store> {
        let mut config = self.config();
        config.reclaim_every = Some(every);
        self.node_with(config).await
    }

    pub(crate) fn sql(&self, sql: &str) -> String {
        block_in_place(|| self.server.sql(&self.name, sql)).expect("the SQL succeeds")
    }

    pub(crate) async fn session(&self) -> Client {
        session(&self.url()).await
    }

    /// Waits until a query returns true.
    pub(crate) async fn wait_until(&self, condition: &str) {
        let session = self.session().await;
        let holds = async {
            while !session.query_one(condition, &[]).await.expect(condition).get::<_, bool>(0) {
                kvstore_testkit::pause().await;
            }
        };
        assert!(timeout(DEADLINE, holds).await.is_ok(), "timed out: {condition}");
    }
}

pub(crate) fn config_for(url: &str) -> PostgresConfig {
    let mut config = PostgresConfig::from_url(url).expect("a URL");
    config.reclaim_every = None;
    config
}

pub(crate) async fn session(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.expect("a session");
    tokio::spawn(connection);
    client
}

/// Returns a put whose TTL is `seconds`, or that never expires if `seconds` is 0.
pub(crate) fn put_item(name: &str, value: &str, seconds: u64) -> Item {
    let value = bytes::Bytes::copy_from_slice(value.as_bytes()).into();
    let mutation = Mutation::Put { value, ttl: Ttl::from_seconds(seconds).ok() };
    Item { key: key(name), mutation, condition: None }
}

pub(crate) fn delete_item(name: &str) -> Item {
    Item { key: key(name), mutation: Mutation::Delete, condition: None }
}

/// Writes a batch and returns its revision, or `None` if it changed nothing.
pub(crate) async fn write(
    node: &dyn Store,
    items: impl IntoIterator<Item = Item>,
) -> Option<Revision> {
    let batch = WriteBatch::new(items.into_iter().collect(), None).expect("a batch");
    match node.write(Arc::new(batch)).await.expect("the write succeeds") {
        Outcome::Applied(applied) => Some(applied.revision),
        _ => None,
    }
}

/// Writes `count` keys that start with `prefix` in one batch.
pub(crate) async fn write_many(node: &dyn Store, prefix: &str, count: usize, seconds: u64) {
    let items = (0..count).map(|number| put_item(&format!("{prefix}{number:05}"), "v", seconds));
    write(node, items).await.expect("the batch is applied");
}
