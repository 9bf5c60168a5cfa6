//! The conformance suite on the specification behind a cache.

use std::sync::Arc;

use async_trait::async_trait;
use kvstore_conformance::{Fixture, Stop};
use kvstore_storage::{ManualClock, Store};

use super::{
    backing_store::MemoryBackingStore,
    node::{Node, times_of_cases},
    redis::OfOneCase,
};

/// A store with a cache of its own: cases begin with an empty one.
pub(crate) struct CachedMemory {
    backing_store: Arc<MemoryBackingStore>,
    node: tokio::sync::Mutex<Option<Node>>,
    /// Last: the next case gets it once this one's node has ended.
    redis: OfOneCase,
}

impl CachedMemory {
    pub(crate) fn fixture() -> Arc<dyn Fixture> {
        Arc::new(Self {
            backing_store: MemoryBackingStore::new(),
            redis: OfOneCase::get(),
            node: tokio::sync::Mutex::default(),
        })
    }
}

#[async_trait]
impl Fixture for CachedMemory {
    fn name(&self) -> &str {
        "memory + cache"
    }

    fn clock(&self) -> &ManualClock {
        &self.backing_store.clock
    }

    async fn store(&self) -> Result<Arc<dyn Store>, Stop> {
        let mut slot = self.node.lock().await;
        if let Some(node) = &*slot {
            return Ok(Arc::clone(&node.store));
        }
        let node = Node::with(&self.backing_store, &self.redis.url(), times_of_cases());
        node.becomes("on").await;
        Ok(Arc::clone(&slot.insert(node).store))
    }

    async fn reopen(&self) -> Result<Option<Arc<dyn Store>>, Stop> {
        Ok(None)
    }

    async fn crash(&self) -> Result<Option<Arc<dyn Store>>, Stop> {
        Ok(None)
    }
}
