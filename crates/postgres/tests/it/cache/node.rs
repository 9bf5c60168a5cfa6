//! Defines `CachedTestNode`, a cache on a shared backing store and a shared Redis server, with
//! helper methods for tests.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kvstore_postgres::{CacheConfig, CacheTimes, open_cached};
use kvstore_storage::{Store, StoreError};
use kvstore_testkit::until;
use kvstore_types::{
    Condition, Consistency, Entry, Item, Key, Mutation, Outcome, Projection, Ttl, WriteBatch,
};

use super::backing_store::MemoryBackingStore;

/// A test fails if it has to wait longer than this.
const DEADLINE: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Clone)]
pub(crate) struct CachedTestNode {
    pub(crate) store: Arc<dyn Store>,
}

/// Disables the sampled audit, because tests count the reads of the backing store.
pub(crate) fn times_without_audit() -> CacheTimes {
    CacheTimes { audit_one_in: 0, ..CacheTimes::default() }
}

/// Returns the settings for conformance cases, which move the clock manually. The cache cannot
/// infer such jumps from elapsed time, so entries with a TTL are always read from the backing
/// store.
pub(crate) fn conformance_times() -> CacheTimes {
    CacheTimes { clock_margin: Duration::from_secs(1 << 33), ..times_without_audit() }
}

impl CachedTestNode {
    pub(crate) fn start(backing_store: &Arc<MemoryBackingStore>, url: &str) -> Self {
        Self::start_with_times(backing_store, url, times_without_audit())
    }

    pub(crate) fn start_with_times(
        backing_store: &Arc<MemoryBackingStore>,
        url: &str,
        times: CacheTimes,
    ) -> Self {
        let config = CacheConfig { times, ..CacheConfig::new(url) };
        Self { store: open_cached(backing_store.clone(), &config).expect("a URL that can be used") }
    }

    /// Starts a node and waits until its cache is on.
    pub(crate) async fn start_and_wait(backing_store: &Arc<MemoryBackingStore>, url: &str) -> Self {
        let node = Self::start(backing_store, url);
        node.wait_for_state("on").await;
        node
    }

    pub(crate) fn state(&self) -> &'static str {
        self.store.status().cache.expect("a cache").state
    }

    /// Waits until the cache is in `state`.
    pub(crate) async fn wait_for_state(&self, state: &str) {
        let waited = tokio::time::timeout(DEADLINE, async {
            let mut poll = tokio::time::interval(POLL_INTERVAL);
            while self.state() != state {
                poll.tick().await;
            }
        });
        assert!(
            waited.await.is_ok(),
            "the cache is {}, not {state}, after {DEADLINE:?}",
            self.state()
        );
    }

    pub(crate) async fn get(&self, key_name: &str) -> Option<Entry> {
        self.store
            .read(&key(key_name), Projection::Full, Consistency::Linearizable)
            .await
            .expect("a read")
    }

    /// Like `value`, but does not panic. The outer `None` means that the read failed, and the inner
    /// one that the key is missing.
    pub(crate) async fn try_value(&self, key_name: &str) -> Option<Option<String>> {
        let read = self
            .store
            .read(&key(key_name), Projection::Full, Consistency::Linearizable)
            .await
            .ok()?;
        Some(
            read.and_then(|entry| entry.value)
                .map(|value| String::from_utf8_lossy(&value).into_owned()),
        )
    }

    pub(crate) async fn value(&self, key_name: &str) -> Option<String> {
        self.get(key_name)
            .await
            .map(|entry| String::from_utf8(entry.value.expect("a value").to_vec()).expect("text"))
    }

    pub(crate) async fn put(&self, key_name: &str, value: &str) -> Outcome {
        self.write(item(key_name, value)).await.expect("a put")
    }

    pub(crate) async fn write(&self, item: Item) -> Result<Outcome, StoreError> {
        self.store.write(Arc::new(WriteBatch::one(item, None))).await
    }

    /// Reads a key repeatedly until it is served from the cache.
    pub(crate) async fn warm(
        &self,
        backing_store: &MemoryBackingStore,
        key_name: &str,
    ) -> Option<String> {
        let mut value = None;
        until("the read is served from the cache", async || {
            let before = backing_store.reads();
            value = self.value(key_name).await;
            backing_store.reads() == before
        })
        .await;
        value
    }
}

pub(crate) fn key(key_name: &str) -> Key {
    Key::new(key_name).expect("a valid key")
}

pub(crate) fn item(key_name: &str, value: &str) -> Item {
    Item {
        key: key(key_name),
        mutation: Mutation::Put {
            value: Bytes::copy_from_slice(value.as_bytes()).into(),
            ttl: None,
        },
        condition: None,
    }
}

pub(crate) fn item_with_ttl(key_name: &str, value: &str, seconds: u64) -> Item {
    let ttl = Some(Ttl::from_seconds(seconds).expect("a valid TTL"));
    Item {
        key: key(key_name),
        mutation: Mutation::Put { value: Bytes::copy_from_slice(value.as_bytes()).into(), ttl },
        condition: None,
    }
}

pub(crate) fn only_if_absent(item: Item) -> Item {
    Item { condition: Some(Condition::Absent), ..item }
}
