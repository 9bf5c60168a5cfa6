//! What lies in Redis and is not this store's, or not any more: none of it is believed.

use super::{
    backing_store::MemoryBackingStore,
    node::{Node, item_for},
    redis::{ask, start},
};

#[tokio::test(flavor = "multi_thread")]
async fn what_others_left_in_redis_is_not_believed() {
    let (backing_store, redis) = (MemoryBackingStore::new(), start(&[]));
    let node = Node::ready(&backing_store, &redis.url()).await;
    node.put("k", "v").await;
    node.warm(&backing_store, "k").await;
    for foreign in
        [&["SET", "kv:k", ""][..], &["SET", "kv:k", "\u{1}garbage"], &["SET", "kv:k", "9"]]
    {
        ask::<()>(&redis, foreign).await;
        assert_eq!(node.value("k").await.as_deref(), Some("v"), "with {foreign:?}");
    }
    // At once: a read that is just ending may cache the entry anew in between.
    ask::<()>(
        &redis,
        &["EVAL", "redis.call('DEL', KEYS[1]) redis.call('LPUSH', KEYS[1], 'a list')", "1", "kv:k"],
    )
    .await;
    assert_eq!(node.value("k").await.as_deref(), Some("v"), "with a list under the key");
    assert_eq!(node.warm(&backing_store, "k").await.as_deref(), Some("v"), "it is cached anew");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_entry_of_another_key_counts_for_nothing() {
    let (backing_store, redis) = (MemoryBackingStore::new(), start(&[]));
    let node = Node::ready(&backing_store, &redis.url()).await;
    node.put("a", "1").await;
    node.put("b", "2").await;
    node.warm(&backing_store, "a").await;
    // The checksum covers the key.
    ask::<()>(&redis, &["COPY", "kv:a", "kv:b", "REPLACE"]).await;
    assert_eq!(node.value("b").await.as_deref(), Some("2"));
}

#[tokio::test(flavor = "multi_thread")]
async fn absence_is_cached_and_ends_with_a_write_elsewhere() {
    let (backing_store, redis) = (MemoryBackingStore::new(), start(&[]));
    let (one, other) = (
        Node::ready(&backing_store, &redis.url()).await,
        Node::ready(&backing_store, &redis.url()).await,
    );
    assert_eq!(one.warm(&backing_store, "k").await, None);
    other.put("k", "new").await;
    assert_eq!(one.value("k").await.as_deref(), Some("new"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_entry_is_absent_though_it_is_cached() {
    let (backing_store, redis) = (MemoryBackingStore::new(), start(&[]));
    let node = Node::ready(&backing_store, &redis.url()).await;
    node.write(item_for("k", "v", 60)).await.expect("a put");
    node.warm(&backing_store, "k").await;
    backing_store.clock.advance(std::time::Duration::from_secs(60));
    // A hit may be as old as the lease: the clock of a database does not jump.
    super::node::eventually("the entry has expired", async || node.value("k").await.is_none())
        .await;
}
