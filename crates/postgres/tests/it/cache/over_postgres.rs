//! Tests for the interaction of the cache with a real PostgreSQL server.

use std::{process::Command, sync::Arc};

use kvstore_postgres::{CacheConfig, PostgresConfig, open_cached, open_postgres};
use kvstore_testkit::{PostgresOptions, PostgresServer, Proxy, RedisServer, until};
use kvstore_types::Outcome;
use tokio_postgres::{Client, NoTls};

use super::{
    node::{CachedTestNode, item, times_without_audit},
    redis::{redis_command, start},
};
use crate::postgres_failures::{cluster, run};

struct CacheDeployment {
    _postgres: Arc<PostgresServer>,
    url: String,
    redis: RedisServer,
}

async fn deploy() -> CacheDeployment {
    let postgres = cluster().await;
    let url = postgres.create_database().expect("a database");
    CacheDeployment { _postgres: postgres, url, redis: start(&[]) }
}

async fn node(url: &str, redis: &RedisServer) -> CachedTestNode {
    node_with_redis_port(url, redis.port()).await
}

/// Starts a node that uses the Redis server on the given port.
async fn node_with_redis_port(url: &str, redis: u16) -> CachedTestNode {
    let backing_store =
        open_postgres(PostgresConfig::from_url(url).expect("a URL")).await.expect("a store");
    let config = CacheConfig {
        times: times_without_audit(),
        ..CacheConfig::new(format!("redis://127.0.0.1:{redis}"))
    };
    let node = CachedTestNode {
        store: open_cached(backing_store, &config).expect("a URL that can be used"),
    };
    node.wait_for_state("on").await;
    node
}

/// Starts a node without Redis.
async fn plain_node(url: &str) -> CachedTestNode {
    let backing_store =
        open_postgres(PostgresConfig::from_url(url).expect("a URL")).await.expect("a store");
    CachedTestNode {
        store: open_cached(backing_store, &CacheConfig::none())
            .expect("a configuration without a URL should be accepted"),
    }
}

/// Starts a dedicated PostgreSQL server behind a proxy that can be redirected to another server.
async fn proxied_postgres() -> (Arc<PostgresServer>, Proxy, String) {
    let postgres = Arc::new(
        blocking(|| PostgresServer::start(PostgresOptions::default()).expect("a cluster")).await,
    );
    let proxy = Proxy::start(postgres.port()).expect("a proxy");
    let url = postgres
        .create_database()
        .expect("a database")
        .replace(&format!(":{}/", postgres.port()), &format!(":{}/", proxy.port()));
    (postgres, proxy, url)
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.expect("a task")
}

/// Copies the database files and starts a separate server on them. This restarts the original
/// server.
async fn copy_server(postgres: &Arc<PostgresServer>) -> PostgresServer {
    let original = Arc::clone(postgres);
    blocking(move || original.copy().expect("a copy")).await
}

/// Retries a write until it is applied, because the database may have been restarted.
async fn put(node: &CachedTestNode, key: &str, value: &str) {
    until("a write is applied", async || {
        matches!(node.write(item(key, value)).await, Ok(Outcome::Applied(_)))
    })
    .await;
}

/// Opens a separate database session.
async fn session(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.expect("a session");
    tokio::spawn(connection);
    client
}

async fn count(session: &Client, sql: &str) -> i64 {
    session.query_one(sql, &[]).await.expect("a query result").get(0)
}

/// Reads a key repeatedly until it is cached in Redis.
async fn wait_until_cached(node: &CachedTestNode, redis: &RedisServer, key: &str) {
    until("the entry is cached", async || {
        node.value(key).await;
        redis_command::<u8>(redis, &["EXISTS", &format!("kv:{key}")]).await == 1
    })
    .await;
}

/// If the abandoned write were still tracked as having an unknown outcome, no node could cache the
/// key for ten minutes, and the node's row would remain in the fence after shutdown.
#[test]
fn abandoned_put_leaves_no_marker_or_fence_row() {
    run(async {
        let CacheDeployment { _postgres, url, redis } = deploy().await;
        let (one, other) = (node(&url, &redis).await, node(&url, &redis).await);
        one.put("k", "old").await;
        let (mut holder, watcher) = (session(&url).await, session(&url).await);
        let held = holder.transaction().await.expect("a transaction");
        held.execute("SELECT key FROM kv WHERE key = 'k' FOR UPDATE", &[]).await.expect("the row");
        let writer = tokio::spawn({
            let one = one.clone();
            async move { one.write(item("k", "new")).await }
        });
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() \
            AND wait_event_type = 'Lock'";
        until("the write is waiting for its row lock", async || count(&watcher, waiting).await > 0)
            .await;
        writer.abort();
        assert!(writer.await.expect_err("the task was aborted").is_cancelled());
        held.rollback().await.expect("a rollback");
        until("the write's marker is removed", async || {
            redis_command::<u8>(&redis, &["EXISTS", "kvm:k"]).await == 0
        })
        .await;
        wait_until_cached(&other, &redis, "k").await;
        one.store.shutdown().await.expect("a shutdown");
        assert_eq!(
            count(&watcher, "SELECT count(*) FROM kv_fence_nodes").await,
            1,
            "only the other node's row should remain in the fence"
        );
    });
}

/// If cached entries stayed valid after a failover, the cache would serve the lost writes for up to
/// five minutes.
#[test]
fn cache_does_not_serve_writes_lost_in_failover() {
    run(async {
        let ((postgres, proxy, url), redis) = (proxied_postgres().await, start(&[]));
        let (one, other) = (node(&url, &redis).await, node(&url, &redis).await);
        one.put("k", "kept").await;
        let standby = copy_server(&postgres).await;
        put(&one, "k", "lost").await;
        wait_until_cached(&other, &redis, "k").await;
        assert_eq!(other.value("k").await.as_deref(), Some("lost"));
        proxy.fail_over_to(standby.port());
        for node in [&one, &other] {
            // A lease that was granted before the failover stays valid until it expires.
            until("the lost write is gone", async || {
                node.try_value("k").await == Some(Some("kept".into()))
            })
            .await;
        }
        wait_until_cached(&one, &redis, "k").await;
        for _ in 0..20 {
            assert_eq!(
                (one.value("k").await.as_deref(), other.value("k").await.as_deref()),
                (Some("kept"), Some("kept"))
            );
        }
        put(&one, "k", "new").await;
        assert_eq!(other.value("k").await.as_deref(), Some("new"));
    });
}

/// A node that cannot reach Redis has closed the fence, but the new primary does not have that
/// change.
#[test]
fn fence_is_closed_again_after_failover_reverts_it() {
    run(async {
        let ((postgres, proxy, url), redis) = (proxied_postgres().await, start(&[]));
        let to_redis = Proxy::start(redis.port()).expect("a proxy");
        let (one, cut_off) =
            (node(&url, &redis).await, node_with_redis_port(&url, to_redis.port()).await);
        one.put("k", "0").await;
        let standby = copy_server(&postgres).await;
        to_redis.refuse();
        // Wait for the cache to be off. Until then, this node's marker could still arrive and
        // prevent the key from being cached.
        cut_off.wait_for_state("off").await;
        put(&cut_off, "k", "1").await;
        one.wait_for_state("closed").await;
        proxy.fail_over_to(standby.port());
        until("the node reads from the new primary", async || {
            one.try_value("k").await == Some(Some("0".into()))
        })
        .await;
        // The fence is open on the new primary.
        one.wait_for_state("on").await;
        wait_until_cached(&one, &redis, "k").await;
        for round in 2..10 {
            let value = round.to_string();
            put(&cut_off, "k", &value).await;
            for _ in 0..5 {
                assert_eq!(
                    one.value("k").await.as_deref(),
                    Some(&*value),
                    "right after the write, and from the cache"
                );
            }
        }
    });
}

fn assert_succeeds(command: &mut Command) {
    let output = command.output().expect("the command should run");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// For example, a staging copy of the database that shares a Redis server with production must not
/// serve production's values.
#[test]
fn database_copy_does_not_serve_cached_values_of_original() {
    run(async {
        let ((postgres, _proxy, url), redis) = (proxied_postgres().await, start(&[]));
        let original = url.rsplit('/').next().expect("a name").to_owned();
        let node_before = node(&url, &redis).await;
        node_before.put("k", "old").await;
        node_before.store.shutdown().await.expect("a shutdown");
        drop(node_before);
        let sessions =
            format!("SELECT count(*) FROM pg_stat_activity WHERE datname = '{original}'");
        until("the node's connections are closed", async || {
            postgres.sql("postgres", &sessions).expect("a query result") == "0"
        })
        .await;
        let (dumped, cloned) =
            (postgres.create_database().expect("a database"), postgres.url("cloned"));
        let dump = tempfile::NamedTempFile::new().expect("a file");
        assert_succeeds(
            postgres.tool("pg_dump").expect("pg_dump").arg("-f").arg(dump.path()).arg(&original),
        );
        assert_succeeds(
            postgres
                .tool("psql")
                .expect("psql")
                .args(["-q", "-v", "ON_ERROR_STOP=1", "-f"])
                .arg(dump.path())
                .arg(&dumped),
        );
        postgres
            .sql("postgres", &format!("CREATE DATABASE cloned TEMPLATE {original}"))
            .expect("a clone");
        let files = copy_server(&postgres).await;
        let production = node(&url, &redis).await;
        production.put("k", "new").await;
        for (method, url) in [
            ("a dump", dumped),
            ("a clone within the server", cloned),
            ("a copy of the files", files.url(&original)),
        ] {
            wait_until_cached(&production, &redis, "k").await;
            let staging = node(&url, &redis).await;
            for _ in 0..20 {
                assert_eq!(staging.value("k").await.as_deref(), Some("old"), "{method}");
                assert_eq!(
                    production.value("k").await.as_deref(),
                    Some("new"),
                    "alongside {method}"
                );
            }
        }
    });
}

/// A node without Redis cannot invalidate cached entries. If the other nodes kept using their
/// cache, they would serve the values that it replaced for up to five minutes.
#[test]
fn node_without_redis_disables_cache_of_other_nodes() {
    run(async {
        let CacheDeployment { _postgres, url, redis } = deploy().await;
        let cached = node(&url, &redis).await;
        for round in 0..2 {
            put(&cached, "k", "old").await;
            wait_until_cached(&cached, &redis, "k").await;
            let plain = plain_node(&url).await;
            assert!(
                plain.store.status().cache.is_none(),
                "a node without Redis must not report a cache"
            );
            for number in 0..20 {
                let value = format!("{round}, {number}");
                put(&plain, "k", &value).await;
                assert_eq!(cached.value("k").await, Some(value));
            }
            cached.wait_for_state("closed").await;
            plain.store.shutdown().await.expect("a shutdown");
            cached.wait_for_state("on").await;
        }
    });
}

#[test]
fn cache_stays_closed_if_node_without_redis_started_first() {
    run(async {
        let CacheDeployment { _postgres, url, redis } = deploy().await;
        let plain = plain_node(&url).await;
        put(&plain, "k", "old").await;
        let backing_store =
            open_postgres(PostgresConfig::from_url(&url).expect("a URL")).await.expect("a store");
        let config = CacheConfig { times: times_without_audit(), ..CacheConfig::new(redis.url()) };
        let cached = CachedTestNode {
            store: open_cached(backing_store, &config).expect("a URL that can be used"),
        };
        cached.wait_for_state("closed").await;
        let observer = session(&url).await;
        until("only the node with Redis has agreed", async || {
            count(&observer, "SELECT count(*) FROM kv_fence_nodes WHERE agreed_epoch IS NOT NULL")
                .await
                == 1
        })
        .await;
        for number in 0..20 {
            let value = number.to_string();
            put(&plain, "k", &value).await;
            assert_eq!(cached.value("k").await, Some(value));
        }
        cached.wait_for_state("closed").await;
    });
}
