//! Lets an operator reclaim the disk space of deleted data on this node.

use std::sync::PoisonError;

use kvstore_storage::{CompactionProgress, CompactionReporter, StoreError};
use tokio::sync::watch;

use crate::{Permission, Service, ServiceError, Session};

impl Session<'_> {
    /// Starts a compaction in the background, unless one is running, and returns its progress.
    ///
    /// # Errors
    /// Fails like [`Self::compaction`].
    pub fn start_compaction(&self) -> Result<Option<CompactionProgress>, ServiceError> {
        self.compaction()?;

        let mut last = self.last_compaction.lock().unwrap_or_else(PoisonError::into_inner);
        if last.as_ref().is_none_or(|progress| progress.borrow().result.is_some()) {
            tracing::info!(by = self.caller.name(), "compaction requested");
            *last = Some(self.spawn_compaction());
        }
        drop(last);

        self.compaction()
    }

    /// Returns the progress of the last compaction that was requested since this node started.
    ///
    /// # Errors
    /// Fails if the caller is not an administrator, or if this node has no data directory.
    pub fn compaction(&self) -> Result<Option<CompactionProgress>, ServiceError> {
        self.caller.check(Permission::Admin)?;
        if self.store.status().disk_free_bytes.is_none() {
            let reason = "this node has no data directory to compact. PostgreSQL reclaims space \
                with VACUUM";
            return Err(StoreError::NotSupported(reason).into());
        }

        let last = self.last_compaction.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(last.as_ref().map(|progress| progress.borrow().clone()))
    }

    /// Starts a compaction that ends at shutdown, and returns the receiver of its progress.
    fn spawn_compaction(&self) -> watch::Receiver<CompactionProgress> {
        let (reporter, progress) = CompactionReporter::channel();
        let service = Service::clone(self);
        tokio::spawn(self.stopping.clone().run_until_cancelled_owned(async move {
            // The elements of deleted collections are live data until they are collected.
            service.collect_garbage_or_warn().await;
            if let Some(maintenance) = service.store.maintenance() {
                maintenance.compact(reporter).await;
            }
        }));
        progress
    }
}
