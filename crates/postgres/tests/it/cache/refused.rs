//! What is given as Redis and is none, or lets nobody in: no error reaches a client.

use std::time::{Duration, Instant};

use kvstore_postgres::{CacheConfig, open_cached};
use kvstore_storage::OpenError;
use tokio::{io::AsyncReadExt, net::TcpListener};

use super::{
    backing_store::MemoryBackingStore,
    node::Node,
    redis::{ask, start},
};

/// Reads and writes while there is no cache, and none of it takes long.
async fn serves_without(url: &str) {
    let backing_store = MemoryBackingStore::new();
    let node = Node::start(&backing_store, url);
    let begun = Instant::now();
    for _ in 0..50 {
        node.put("k", "v").await;
        assert_eq!(node.value("k").await.as_deref(), Some("v"));
    }
    assert!(begun.elapsed() < Duration::from_millis(2_500), "it took {:?}", begun.elapsed());
    node.becomes("off").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_port_that_nobody_listens_on() {
    serves_without(&format!("redis://127.0.0.1:{}", kvstore_testkit::free_port().expect("a port")))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_with_another_password() {
    let redis = start(&["--requirepass", "secret"]);
    serves_without(&redis.url()).await;
    serves_without(&redis.url().replace("redis://", "redis://:wrong@")).await;
    let backing_store = MemoryBackingStore::new();
    Node::ready(&backing_store, &redis.url().replace("redis://", "redis://:secret@")).await;
}

/// Each write took a second more: its mark failed, and it waited for leases.
#[tokio::test(flavor = "multi_thread")]
async fn a_redis_in_cluster_mode() {
    // By itself it takes the port 10,000 above its own, which an outgoing connection may have.
    let cluster_port = kvstore_testkit::free_port().expect("a port").to_string();
    serves_without(&start(&["--cluster-enabled", "yes", "--cluster-port", &cluster_port]).url())
        .await;
}

/// What docs/operations/postgres.md lists is enough. A user who may use fewer keys is found out before the first write.
#[tokio::test(flavor = "multi_thread")]
async fn a_redis_user_with_the_rights_that_are_listed_and_with_fewer() {
    let redis = start(&[]);
    let page = include_str!("../../../../../docs/operations/postgres.md");
    let listed = page
        .lines()
        .find_map(|line| line.strip_prefix("ACL SETUSER kvstore "))
        .expect("the user's line");
    for (name, rights) in [("whole", listed.to_owned()), ("fewer", listed.replace("~kvm:* ", ""))] {
        assert_eq!(name == "whole", rights == listed, "the line names the keys of marks");
        let words: Vec<_> = ["ACL", "SETUSER", name].into_iter().chain(rights.split(' ')).collect();
        ask::<()>(&redis, &words).await;
    }
    let url = |name: &str| redis.url().replace("redis://", &format!("redis://{name}:secret@"));
    let backing_store = MemoryBackingStore::new();
    let node = Node::ready(&backing_store, &url("whole")).await;
    node.put("k", "v").await;
    assert_eq!(node.warm(&backing_store, "k").await.as_deref(), Some("v"));
    serves_without(&url("fewer")).await;
}

/// It takes connections, and answers everything with the same bytes, or with nothing.
async fn listen(answer: &'static [u8]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("redis://{}", listener.local_addr().expect("an address"));
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut bytes = [0; 1_024];
                while stream.read(&mut bytes).await.is_ok_and(|read| read > 0) {
                    tokio::io::AsyncWriteExt::write_all(&mut stream, answer).await.ok();
                }
            });
        }
    });
    url
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_is_not_redis() {
    serves_without(&listen(b"HTTP/1.1 400 Bad Request\r\n\r\n").await).await;
    serves_without(&listen(b"+OK\r\n").await).await;
    serves_without(&listen(b"").await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_url_that_can_not_be_used() {
    for url in
        ["", "redis", "http://127.0.0.1", "redis://127.0.0.1/x", "rediss://127.0.0.1/#insecure"]
    {
        let refused = open_cached(MemoryBackingStore::new(), &CacheConfig::new(url)).err();
        let Some(OpenError::Cache(reason)) = refused else {
            panic!("{url:?} was taken, or gave {refused:?}")
        };
        assert!(!reason.is_empty());
    }
}
