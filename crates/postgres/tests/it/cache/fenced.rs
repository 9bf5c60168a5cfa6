//! Tests that cache hits do not query the backing store and are never stale, whatever happens to
//! Redis.

use std::{sync::Arc, time::Duration};

use kvstore_postgres::CacheTimes;
use kvstore_storage::Clock;
use kvstore_testkit::{RedisServer, Signal, until};
use kvstore_types::{Consistency, Projection};

use super::{
    backing_store::MemoryBackingStore,
    node::{CachedTestNode, item, item_with_ttl, key, only_if_absent, times_without_audit},
    redis::{redis_command, start},
};

/// Starts two nodes that do not mistake a stalled machine for an unresponsive Redis.
async fn two_nodes(
    redis: &RedisServer,
) -> (Arc<MemoryBackingStore>, CachedTestNode, CachedTestNode) {
    let times = CacheTimes { reply_timeout: Duration::from_secs(20), ..times_without_audit() };
    two_nodes_with_times(redis, times).await
}

async fn two_nodes_with_times(
    redis: &RedisServer,
    times: CacheTimes,
) -> (Arc<MemoryBackingStore>, CachedTestNode, CachedTestNode) {
    let backing_store = MemoryBackingStore::new();
    let (one, other) = (
        CachedTestNode::start_with_times(&backing_store, &redis.url(), times),
        CachedTestNode::start_with_times(&backing_store, &redis.url(), times),
    );
    one.wait_for_state("on").await;
    other.wait_for_state("on").await;
    (backing_store, one, other)
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_hit_does_not_query_backing_store() {
    let (backing_store, redis) = (MemoryBackingStore::new(), start(&[]));
    let node = CachedTestNode::start_and_wait(&backing_store, &redis.url()).await;
    node.put("k", "v").await;
    assert_eq!(node.warm(&backing_store, "k").await.as_deref(), Some("v"));
    // A node bypasses the cache if a stalled machine has let its lease expire.
    until("two hits do not query the backing store", async || {
        let (reads, key) = (backing_store.reads(), key("k"));
        assert_eq!(node.value("k").await.as_deref(), Some("v"));
        let header = node.store.read(&key, Projection::Header, Consistency::Linearizable).await;
        let header = header.expect("a read").expect("an entry");
        assert_eq!((header.value, header.header.value_len), (None, 1), "a header from the cache");
        backing_store.reads() == reads
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn write_on_one_node_is_visible_on_the_other() {
    let redis = start(&[]);
    let (backing_store, one, other) = two_nodes(&redis).await;
    for round in 0..50 {
        let value = format!("v{round}");
        one.put("k", &value).await;
        assert_eq!(other.value("k").await, Some(value.clone()), "right after the write");
        assert_eq!(other.warm(&backing_store, "k").await, Some(value), "from the cache");
    }
    assert_eq!(
        backing_store.epoch_and_is_open(),
        (2, true),
        "markers should have been enough, without closing the fence"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn fill_overtaken_by_a_write_is_rejected() {
    let redis = start(&[]);
    let (backing_store, one, other) = two_nodes(&redis).await;
    one.put("k", "old").await;
    until("the marker is removed", async || {
        redis_command::<u8>(&redis, &["EXISTS", "kvm:k"]).await == 0
    })
    .await;
    backing_store.block_reads.send_replace(true);
    let reads = backing_store.reads();
    let reader = tokio::spawn({
        let other = other.clone();
        async move { other.value("k").await }
    });
    until("the reader has read the old value", async || backing_store.reads() > reads).await;
    one.put("k", "new").await;
    backing_store.block_reads.send_replace(false);
    assert_eq!(
        reader.await.expect("a reader").as_deref(),
        Some("old"),
        "the read started before the write"
    );
    assert_eq!(other.value("k").await.as_deref(), Some("new"));
    assert_eq!(other.warm(&backing_store, "k").await.as_deref(), Some("new"));
}

#[tokio::test(flavor = "multi_thread")]
async fn key_is_not_cached_while_a_write_is_in_flight() {
    let redis = start(&[]);
    let (backing_store, one, other) = two_nodes(&redis).await;
    one.put("k", "old").await;
    other.warm(&backing_store, "k").await;
    backing_store.block_writes.send_replace(true);
    let writer = tokio::spawn({
        let one = one.clone();
        async move { one.put("k", "new").await }
    });
    until("the marker is set", async || {
        redis_command::<u8>(&redis, &["EXISTS", "kvm:k"]).await == 1
    })
    .await;
    for _ in 0..20 {
        assert_eq!(other.value("k").await.as_deref(), Some("old"));
    }
    assert_eq!(
        redis_command::<u8>(&redis, &["EXISTS", "kv:k"]).await,
        0,
        "a marked key must not be cached"
    );
    backing_store.block_writes.send_replace(false);
    writer.await.expect("a writer");
    assert_eq!(other.value("k").await.as_deref(), Some("new"));
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_write_keeps_its_key_from_being_cached() {
    let redis = start(&[]);
    let (backing_store, one, other) = two_nodes(&redis).await;
    one.put("k", "old").await;
    other.warm(&backing_store, "k").await;
    backing_store.block_writes.send_replace(true);
    let writer = tokio::spawn({
        let one = one.clone();
        async move { one.put("k", "new").await }
    });
    until("the write has set its marker and started", async || {
        backing_store.block_writes.receiver_count() == 1
    })
    .await;
    assert_eq!(redis_command::<u8>(&redis, &["EXISTS", "kvm:k"]).await, 1);
    writer.abort();
    assert!(writer.await.expect_err("the task was aborted").is_cancelled());
    backing_store.block_writes.send_replace(false);
    for _ in 0..20 {
        other.value("k").await;
    }
    assert_eq!(
        redis_command::<u8>(&redis, &["EXISTS", "kvm:k"]).await,
        1,
        "the marker must stay because the outcome is unknown"
    );
    assert_eq!(
        redis_command::<u8>(&redis, &["EXISTS", "kv:k"]).await,
        0,
        "the marked key must not be cached"
    );
    one.put("other", "v").await;
    assert_eq!(
        other.warm(&backing_store, "other").await.as_deref(),
        Some("v"),
        "other keys are still cached"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn write_with_failed_condition_evicts_cached_entry() {
    let redis = start(&[]);
    let (backing_store, one, _) = two_nodes(&redis).await;
    one.put("k", "v").await;
    one.warm(&backing_store, "k").await;
    one.write(only_if_absent(item("k", "w"))).await.expect("an outcome");
    until("nothing is cached", async || {
        redis_command::<u8>(&redis, &["EXISTS", "kv:k"]).await == 0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn entry_near_expiry_is_read_from_backing_store() {
    let backing_store = MemoryBackingStore::new();
    let redis = start(&[]);
    let margin = Duration::from_secs(30);
    let node = CachedTestNode::start_with_times(
        &backing_store,
        &redis.url(),
        CacheTimes { clock_margin: margin, ..times_without_audit() },
    );
    node.wait_for_state("on").await;
    node.write(item_with_ttl("k", "v", 3_600)).await.expect("a put");
    assert_eq!(
        node.warm(&backing_store, "k").await.as_deref(),
        Some("v"),
        "an expiry in an hour is beyond the margin"
    );
    node.write(item_with_ttl("k", "v", 20)).await.expect("a put");
    let now = backing_store.clock.now();
    for _ in 0..20 {
        let reads = backing_store.reads();
        assert_eq!(node.value("k").await.as_deref(), Some("v"));
        assert_eq!(
            backing_store.reads(),
            reads + 1,
            "an expiry in 20 seconds is within the margin"
        );
    }
    assert_eq!(backing_store.clock.now(), now, "the test clock should not have moved");
    backing_store.clock.advance(Duration::from_secs(21));
    assert_eq!(node.value("k").await, None);
}

/// If an expired entry stayed in Redis and the backing store's clock was then set back, the cache
/// could serve an entry that other clients had seen as expired.
#[tokio::test(flavor = "multi_thread")]
async fn entry_leaves_the_cache_when_it_expires() {
    let (backing_store, redis) = (MemoryBackingStore::new(), start(&[]));
    let node = CachedTestNode::start_and_wait(&backing_store, &redis.url()).await;
    node.write(item_with_ttl("k", "v", 3)).await.expect("a put");
    assert_eq!(node.warm(&backing_store, "k").await.as_deref(), Some("v"));
    // The test clock does not move, so only the TTL in Redis can remove the entry.
    until("the entry has expired in Redis", async || {
        redis_command::<u8>(&redis, &["EXISTS", "kv:k"]).await == 0
    })
    .await;
}

/// Writes through each node and checks that the other node sees the write. Returns the longest time
/// that a write and its read took.
async fn write_and_verify(
    one: &CachedTestNode,
    other: &CachedTestNode,
    rounds: usize,
    phase: &str,
) -> Duration {
    let mut longest = Duration::ZERO;
    for round in 0..rounds {
        let value = format!("{phase} {round}");
        for (writer, reader) in [(one, other), (other, one)] {
            let started = std::time::Instant::now();
            writer.put("k", &value).await;
            assert_eq!(reader.value("k").await.as_deref(), Some(&*value), "{phase}");
            longest = longest.max(started.elapsed());
        }
    }
    longest
}

/// The longest time that a write and its read may take. A write waits only about a second for
/// leases to expire, but the limit is higher in case the test machine stalls.
const STALL: Duration = Duration::from_secs(15);

#[tokio::test(flavor = "multi_thread")]
async fn stays_consistent_when_redis_restarts_empty() {
    let redis = start(&[]);
    let (backing_store, one, other) = two_nodes(&redis).await;
    write_and_verify(&one, &other, 5, "before").await;
    redis.kill().expect("Redis should stop");
    let stalled = write_and_verify(&one, &other, 20, "without Redis").await;
    assert!(stalled < STALL, "the longest stall was {stalled:?}");
    assert_eq!(one.state(), "off");
    redis.restart().expect("Redis starts");
    write_and_verify(&one, &other, 20, "while the nodes reconnect to Redis").await;
    one.wait_for_state("on").await;
    other.wait_for_state("on").await;
    write_and_verify(&one, &other, 5, "after").await;
    let value = one.value("k").await;
    assert_eq!(one.warm(&backing_store, "k").await, value);
}

#[tokio::test(flavor = "multi_thread")]
async fn stays_consistent_when_redis_restarts_with_old_data() {
    let redis = start(&[]);
    let (backing_store, one, other) = two_nodes(&redis).await;
    one.put("k", "old").await;
    assert_eq!(other.warm(&backing_store, "k").await.as_deref(), Some("old"));
    // The cached entry must not expire while Redis is down.
    redis_command::<()>(&redis, &["PERSIST", "kv:k"]).await;
    redis_command::<()>(&redis, &["SAVE"]).await;
    let saved: Option<Vec<u8>> = redis_command(&redis, &["GET", "kv:k"]).await;
    assert!(saved.is_some(), "Redis should have saved the old entry");
    one.put("k", "new").await;
    redis.kill().expect("Redis should stop");
    redis.restart().expect("Redis starts");
    // A node may delete the old entry as soon as it reconnects, so a GET would race with it.
    let info: String = redis_command(&redis, &["INFO", "persistence"]).await;
    let loaded = info.lines().find_map(|line| line.strip_prefix("rdb_last_load_keys_loaded:"));
    assert!(loaded.is_some_and(|keys| keys != "0"), "Redis should have loaded its file: {info}");
    for _ in 0..20 {
        assert_eq!(other.value("k").await.as_deref(), Some("new"));
        assert_eq!(one.value("k").await.as_deref(), Some("new"));
    }
    one.wait_for_state("on").await;
    other.wait_for_state("on").await;
    assert_eq!(other.warm(&backing_store, "k").await.as_deref(), Some("new"));
}

#[tokio::test(flavor = "multi_thread")]
async fn stays_consistent_when_redis_is_flushed() {
    let redis = start(&[]);
    let (backing_store, one, other) = two_nodes(&redis).await;
    for round in 0..5 {
        write_and_verify(&one, &other, 3, "before a flush").await;
        redis_command::<()>(&redis, &["FLUSHALL"]).await;
        let stalled = write_and_verify(&one, &other, 3, &format!("after flush {round}")).await;
        assert!(stalled < STALL, "the longest stall was {stalled:?}");
        one.wait_for_state("on").await;
        other.wait_for_state("on").await;
    }
    let value = one.value("k").await;
    assert_eq!(one.warm(&backing_store, "k").await, value);
}

#[tokio::test(flavor = "multi_thread")]
async fn flush_is_detected_without_further_writes() {
    let redis = start(&[]);
    let (backing_store, one, other) = two_nodes(&redis).await;
    one.put("k", "v").await;
    one.warm(&backing_store, "k").await;
    redis_command::<()>(&redis, &["FLUSHALL"]).await;
    until("the flush is detected", async || backing_store.epoch_and_is_open().0 > 2).await;
    for node in [&one, &other] {
        node.wait_for_state("on").await;
        assert_eq!(node.warm(&backing_store, "k").await.as_deref(), Some("v"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stays_consistent_when_redis_is_suspended() {
    let redis = start(&[]);
    let (_backing_store, one, other) = two_nodes_with_times(&redis, times_without_audit()).await;
    write_and_verify(&one, &other, 5, "before").await;
    redis.signal(Signal::STOP).expect("a signal");
    let stalled = write_and_verify(&one, &other, 20, "while Redis hangs").await;
    assert!(stalled < STALL, "the longest stall was {stalled:?}");
    redis.signal(Signal::CONT).expect("a signal");
    write_and_verify(&one, &other, 20, "while Redis wakes").await;
    one.wait_for_state("on").await;
    other.wait_for_state("on").await;
    write_and_verify(&one, &other, 5, "after").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stays_consistent_when_redis_is_out_of_memory() {
    let redis = start(&["--maxmemory", "100mb"]);
    let (backing_store, one, other) = two_nodes(&redis).await;
    write_and_verify(&one, &other, 5, "before").await;
    one.put("cached", "v").await;
    one.warm(&backing_store, "cached").await;
    redis_command::<()>(&redis, &["CONFIG", "SET", "maxmemory", "1"]).await;
    let stalled = write_and_verify(&one, &other, 20, "without memory").await;
    assert!(stalled < STALL, "the longest stall was {stalled:?}");
    // Markers must work even when Redis is out of memory, and cached entries must still be served.
    one.wait_for_state("on").await;
    assert_eq!(other.warm(&backing_store, "cached").await.as_deref(), Some("v"));
    assert_eq!(
        redis_command::<u8>(&redis, &["EXISTS", "kv:k"]).await,
        0,
        "nothing new may be cached"
    );
    redis_command::<()>(&redis, &["CONFIG", "SET", "maxmemory", "100mb"]).await;
    let value = one.value("k").await;
    assert_eq!(one.warm(&backing_store, "k").await, value);
    assert_eq!(backing_store.epoch_and_is_open(), (2, true), "the fence was never closed");
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_with_eviction_policy_is_not_used() {
    let backing_store = MemoryBackingStore::new();
    let redis = start(&["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"]);
    let node = CachedTestNode::start(&backing_store, &redis.url());
    node.put("k", "v").await;
    assert_eq!(node.value("k").await.as_deref(), Some("v"));
    assert_eq!(node.state(), "off");
    redis_command::<()>(&redis, &["CONFIG", "SET", "maxmemory-policy", "noeviction"]).await;
    node.wait_for_state("on").await;
    redis_command::<()>(&redis, &["CONFIG", "SET", "maxmemory-policy", "volatile-ttl"]).await;
    node.wait_for_state("off").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_shuts_down_leaves_the_fence() {
    let redis = start(&[]);
    let (backing_store, one, other) = two_nodes(&redis).await;
    one.put("k", "v").await;
    assert_eq!(backing_store.nodes(), 2);
    other.store.shutdown().await.expect("a shutdown");
    assert_eq!(backing_store.nodes(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn crashed_node_is_removed_from_the_fence() {
    let backing_store = MemoryBackingStore::new();
    let redis = start(&[]);
    let short_times = CacheTimes {
        heartbeat_age_max: Duration::from_secs(1),
        node_removal: Duration::from_secs(2),
        ..times_without_audit()
    };
    let one = CachedTestNode::start_with_times(&backing_store, &redis.url(), short_times);
    one.wait_for_state("on").await;
    let other = CachedTestNode::start_with_times(&backing_store, &redis.url(), short_times);
    other.wait_for_state("on").await;
    drop(other);
    redis_command::<()>(&redis, &["FLUSHALL"]).await;
    one.put("k", "v").await;
    assert_eq!(one.warm(&backing_store, "k").await.as_deref(), Some("v"));
    assert_eq!(backing_store.nodes(), 1, "the other node should have been removed");
}

/// Until the node has rejoined, the others can move the fence to another Redis server without it.
#[tokio::test]
async fn node_serves_no_hits_until_it_rejoins_after_a_failover() {
    let (backing_store, redis) = (MemoryBackingStore::new(), start(&[]));
    let node = CachedTestNode::start_and_wait(&backing_store, &redis.url()).await;
    node.put("k", "v").await;
    node.warm(&backing_store, "k").await;
    backing_store.block_rejoining.send_replace(true);
    backing_store.fail_over();
    until("the node tries to rejoin", async || backing_store.block_rejoining.receiver_count() > 0)
        .await;

    let before = backing_store.reads();
    assert_eq!(node.value("k").await.as_deref(), Some("v"));
    assert_eq!(backing_store.reads(), before + 1, "the read should bypass the cache");

    backing_store.block_rejoining.send_replace(false);
    assert_eq!(node.warm(&backing_store, "k").await.as_deref(), Some("v"));
}
