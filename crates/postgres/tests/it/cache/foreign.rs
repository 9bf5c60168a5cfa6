//! Tests that the cache ignores data in Redis that is foreign or out of date.

use super::{
    backing_store::MemoryBackingStore,
    node::{CachedTestNode, item_with_ttl},
    redis::{redis_command, start},
};

#[tokio::test(flavor = "multi_thread")]
async fn foreign_data_in_redis_is_ignored() {
    let (backing_store, redis) = (MemoryBackingStore::new(), start(&[]));
    let node = CachedTestNode::start_and_wait(&backing_store, &redis.url()).await;
    node.put("k", "v").await;
    node.warm(&backing_store, "k").await;
    for foreign in
        [&["SET", "kv:k", ""][..], &["SET", "kv:k", "\u{1}garbage"], &["SET", "kv:k", "9"]]
    {
        redis_command::<()>(&redis, foreign).await;
        assert_eq!(node.value("k").await.as_deref(), Some("v"), "with {foreign:?}");
    }
    // Replace the key atomically, because a pending fill could otherwise cache the entry again in
    // between.
    redis_command::<()>(
        &redis,
        &["EVAL", "redis.call('DEL', KEYS[1]) redis.call('LPUSH', KEYS[1], 'a list')", "1", "kv:k"],
    )
    .await;
    assert_eq!(node.value("k").await.as_deref(), Some("v"), "with a list under the key");
    assert_eq!(
        node.warm(&backing_store, "k").await.as_deref(),
        Some("v"),
        "the entry should be cached again"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn payload_of_another_key_is_ignored() {
    let (backing_store, redis) = (MemoryBackingStore::new(), start(&[]));
    let node = CachedTestNode::start_and_wait(&backing_store, &redis.url()).await;
    node.put("a", "1").await;
    node.put("b", "2").await;
    node.warm(&backing_store, "a").await;
    // The checksum covers the key.
    redis_command::<()>(&redis, &["COPY", "kv:a", "kv:b", "REPLACE"]).await;
    assert_eq!(node.value("b").await.as_deref(), Some("2"));
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_miss_is_invalidated_by_write_on_another_node() {
    let (backing_store, redis) = (MemoryBackingStore::new(), start(&[]));
    let (one, other) = (
        CachedTestNode::start_and_wait(&backing_store, &redis.url()).await,
        CachedTestNode::start_and_wait(&backing_store, &redis.url()).await,
    );
    assert_eq!(one.warm(&backing_store, "k").await, None);
    other.put("k", "new").await;
    assert_eq!(one.value("k").await.as_deref(), Some("new"));
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_entry_is_not_served_from_cache() {
    let (backing_store, redis) = (MemoryBackingStore::new(), start(&[]));
    let node = CachedTestNode::start_and_wait(&backing_store, &redis.url()).await;
    node.write(item_with_ttl("k", "v", 60)).await.expect("a put");
    node.warm(&backing_store, "k").await;
    backing_store.clock.advance(std::time::Duration::from_secs(60));
    // Expiry may be noticed up to one lease period late, because the cache assumes that the
    // database's clock does not jump.
    kvstore_testkit::until("the entry has expired", async || node.value("k").await.is_none()).await;
}
