//! The conformance fixture for the in-memory reference store behind a cache.

use std::sync::Arc;

use async_trait::async_trait;
use kvstore_conformance::{CaseError, Fixture};
use kvstore_storage::{ManualClock, Store};

use super::{
    backing_store::MemoryBackingStore,
    node::{CachedTestNode, conformance_times},
    redis::PooledRedis,
};

/// A store with a dedicated cache, so that each case starts with an empty cache.
pub(crate) struct CachedMemory {
    backing_store: Arc<MemoryBackingStore>,
    node: tokio::sync::Mutex<Option<CachedTestNode>>,
    /// Dropped last, so that the next case gets the server only after this case's node has stopped.
    redis: PooledRedis,
}

impl CachedMemory {
    pub(crate) fn fixture() -> Arc<dyn Fixture> {
        Arc::new(Self {
            backing_store: MemoryBackingStore::new(),
            redis: PooledRedis::get(),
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

    async fn store(&self) -> Result<Arc<dyn Store>, CaseError> {
        let mut slot = self.node.lock().await;
        if let Some(node) = &*slot {
            return Ok(Arc::clone(&node.store));
        }
        let node = CachedTestNode::start_with_times(
            &self.backing_store,
            &self.redis.url(),
            conformance_times(),
        );
        node.wait_for_state("on").await;
        Ok(Arc::clone(&slot.insert(node).store))
    }

    async fn reopen(&self) -> Result<Option<Arc<dyn Store>>, CaseError> {
        Ok(None)
    }

    async fn crash(&self) -> Result<Option<Arc<dyn Store>>, CaseError> {
        Ok(None)
    }
}
