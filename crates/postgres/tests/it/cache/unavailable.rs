//! Tests that clients see no errors if the configured server is not Redis or rejects connections.

use std::time::{Duration, Instant};

use kvstore_postgres::{CacheConfig, open_cached};
use kvstore_storage::OpenError;
use tokio::{io::AsyncReadExt, net::TcpListener};

use super::{
    backing_store::MemoryBackingStore,
    node::CachedTestNode,
    redis::{redis_command, start},
};

/// Checks that reads and writes succeed quickly while the cache is unavailable.
async fn assert_serves_without_cache(url: &str) {
    let backing_store = MemoryBackingStore::new();
    let node = CachedTestNode::start(&backing_store, url);
    let started = Instant::now();
    for _ in 0..50 {
        node.put("k", "v").await;
        assert_eq!(node.value("k").await.as_deref(), Some("v"));
    }
    // If each write waited for a reply or for leases, this would take more than 12 seconds.
    assert!(started.elapsed() < Duration::from_secs(12), "it took {:?}", started.elapsed());
    node.wait_for_state("off").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn serves_without_cache_if_redis_port_is_closed() {
    assert_serves_without_cache(&format!(
        "redis://127.0.0.1:{}",
        kvstore_testkit::free_port().expect("a port")
    ))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn serves_without_cache_if_password_is_wrong() {
    let redis = start(&["--requirepass", "secret"]);
    assert_serves_without_cache(&redis.url()).await;
    assert_serves_without_cache(&redis.url().replace("redis://", "redis://:wrong@")).await;
    let backing_store = MemoryBackingStore::new();
    CachedTestNode::start_and_wait(
        &backing_store,
        &redis.url().replace("redis://", "redis://:secret@"),
    )
    .await;
}

/// If the cache were used, every write would fail to set its marker and wait a second for leases to
/// expire.
#[tokio::test(flavor = "multi_thread")]
async fn serves_without_cache_if_redis_is_in_cluster_mode() {
    // The default cluster port is 10,000 above the server's port, and an outgoing connection may be
    // using it.
    let cluster_port = kvstore_testkit::free_port().expect("a port").to_string();
    assert_serves_without_cache(
        &start(&["--cluster-enabled", "yes", "--cluster-port", &cluster_port]).url(),
    )
    .await;
}

/// The ACL rule in the manual must be sufficient. If the Redis user has access to fewer keys, the
/// node must notice that when it connects, and must run without the cache.
#[tokio::test(flavor = "multi_thread")]
async fn documented_acl_is_sufficient_and_narrower_acl_disables_cache() {
    let redis = start(&[]);
    let page = include_str!("../../../../../docs/operations/postgres.md");
    let documented = page
        .lines()
        .find_map(|line| line.strip_prefix("ACL SETUSER kvstore "))
        .expect("the manual should contain the ACL rule");
    let narrower = documented.replace("~kvm:* ", "");
    assert_ne!(narrower, documented, "the rule should include the marker keys");
    for (name, rules) in [("documented", documented), ("narrower", narrower.as_str())] {
        let arguments: Vec<_> =
            ["ACL", "SETUSER", name].into_iter().chain(rules.split(' ')).collect();
        redis_command::<()>(&redis, &arguments).await;
    }
    let url = |name: &str| redis.url().replace("redis://", &format!("redis://{name}:secret@"));
    let backing_store = MemoryBackingStore::new();
    let node = CachedTestNode::start_and_wait(&backing_store, &url("documented")).await;
    node.put("k", "v").await;
    assert_eq!(node.warm(&backing_store, "k").await.as_deref(), Some("v"));
    assert_serves_without_cache(&url("narrower")).await;
}

/// Starts a server that replies to everything with `reply`, which may be empty, and returns its
/// URL.
async fn listen(reply: &'static [u8]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("redis://{}", listener.local_addr().expect("an address"));
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut bytes = [0; 1_024];
                while stream.read(&mut bytes).await.is_ok_and(|read| read > 0) {
                    tokio::io::AsyncWriteExt::write_all(&mut stream, reply).await.ok();
                }
            });
        }
    });
    url
}

#[tokio::test(flavor = "multi_thread")]
async fn serves_without_cache_if_server_is_not_redis() {
    assert_serves_without_cache(&listen(b"HTTP/1.1 400 Bad Request\r\n\r\n").await).await;
    assert_serves_without_cache(&listen(b"+OK\r\n").await).await;
    assert_serves_without_cache(&listen(b"").await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_redis_url_is_rejected() {
    for url in
        ["", "redis", "http://127.0.0.1", "redis://127.0.0.1/x", "rediss://127.0.0.1/#insecure"]
    {
        let error = open_cached(MemoryBackingStore::new(), &CacheConfig::new(url)).err();
        let Some(OpenError::Cache(reason)) = error else {
            panic!("{url:?} was accepted or failed with {error:?}")
        };
        assert!(!reason.is_empty());
    }
}
