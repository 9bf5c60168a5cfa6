//! Generates unique IDs for invalidation markers, fill tokens and instances.

use std::sync::atomic::{AtomicU64, Ordering};

use kvstore_storage::NodeId;

#[derive(Debug)]
pub(super) struct IdGenerator {
    pub(super) node: NodeId,
    last: AtomicU64,
}

impl IdGenerator {
    /// Creates a generator with a random node ID.
    pub(super) fn new() -> Result<Self, getrandom::Error> {
        Ok(Self { node: NodeId(getrandom::u64()?), last: AtomicU64::new(0) })
    }

    /// Returns a new unique ID.
    pub(super) fn next(&self) -> String {
        format!("{:016x}-{:x}", self.node.0, self.last.fetch_add(1, Ordering::Relaxed))
    }
}
