//! Defines `ViewSource`, which has what all views of a node share.

use std::sync::Arc;

use kvstore_storage::{Budget, Clock, SnapshotKind, Store, StoreSnapshot, TimeLimits};
use kvstore_types::{Key, Timestamp, limits::READ_KEYS_MAX};

use super::page_cache::shared_pages::SharedPages;
use crate::{Caller, CollectionSettings, ServiceError, TransactionView};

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
    /// Creates an empty view with capacity for this number of keys.
    #[must_use]
    #[inline(always)]
    pub fn view(&self, caller: &Arc<Caller>, keys: usize) -> TransactionView {
        TransactionView::new(self, caller, keys)
    }

    /// Creates a view that reads from a snapshot, if the store provides one. Acquire a thread
    /// first, because a database ends a snapshot that is idle while it waits for a thread.
    pub async fn snapshot_view(
        &self,
        caller: &Arc<Caller>,
        keys: &[Key],
    ) -> Result<Option<Box<TransactionView>>, ServiceError> {
        let Some(snapshot) = self.store.snapshot(SnapshotKind::Brief).await? else {
            return Ok(None);
        };
        let mut view = Box::new(self.view(caller, keys.len()));

        for keys in keys.chunks(READ_KEYS_MAX) {
            match snapshot.read_many(keys).await.map_err(ServiceError::from) {
                // These keys are read one at a time when they are used.
                Err(error) if error.is_too_large_to_read() => {}
                entries => view.insert_all(keys, entries?),
            }
        }

        view.use_snapshot(snapshot);
        Ok(Some(view))
    }

    /// Creates a view of a snapshot that its caller keeps. The view has the snapshot's time.
    #[must_use]
    pub fn view_of(&self, snapshot: &Arc<dyn StoreSnapshot>) -> TransactionView {
        let mut view = self.view(Caller::unrestricted(), 1);
        if let Some(time) = snapshot.time() {
            view.now = time;
        }
        view.use_snapshot(Arc::clone(snapshot));
        view
    }

    /// Returns the store clock, which determines when entries expire. If the store clock has not
    /// been read yet, returns this node's wall clock instead.
    #[must_use]
    #[inline]
    pub fn store_clock(&self) -> Timestamp {
        self.store.time().unwrap_or_else(|| self.clock.wall())
    }
}
