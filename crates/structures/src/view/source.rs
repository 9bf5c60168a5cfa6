//! Defines `ViewSource`, which has what all views of a node share.

use std::sync::Arc;

use kvstore_storage::{Budget, Clock, Store, TimeLimits};
use kvstore_types::Timestamp;

use super::page_cache::shared_pages::SharedPages;
use crate::CollectionSettings;

/// The store that views read, and the memory and the limits with which they work.
#[derive(Clone)]
pub struct ViewSource {
    pub store: Arc<dyn Store>,
    pub budget: Budget,
    /// The node's own clock.
    pub clock: Arc<dyn Clock>,
    pub value_bytes_max: usize,
    /// The maximum total size of the values in one commit.
    pub written_bytes_max: usize,
    pub time_limits: &'static TimeLimits,
    pub collections: CollectionSettings,
    pub shared_pages: Arc<SharedPages>,
}

impl ViewSource {
    /// Returns the store clock, which determines when entries expire. If the store clock has not
    /// been read yet, returns this node's wall clock instead.
    #[must_use]
    #[inline]
    pub fn store_clock(&self) -> Timestamp {
        self.store.time().unwrap_or_else(|| self.clock.wall())
    }
}
