//! Lets an operator reclaim the disk space of deleted data on this node.

use std::sync::PoisonError;

use kvstore_storage::{CompactionProgress, CompactionReporter, StoreError};
use kvstore_structures::{Permission, ServiceError};
use tokio::sync::watch;

use crate::{Service, Session};

impl Session<'_> {
    /// Starts a compaction in the background, unless one is running, and returns its progress.
    ///
    /// # Errors
    /// Fails like [`Self::compaction`].
    pub fn start_compaction(&self) -> Result<Option<CompactionProgress>, ServiceError> {
        self.check_may_compact()?;

        let mut last = self.last_compaction.lock().unwrap_or_else(PoisonError::into_inner);
        let is_running = last.as_ref().is_some_and(|progress| progress.borrow().result.is_none());
        if !is_running {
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
        self.check_may_compact()?;

        let last = self.last_compaction.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(last.as_ref().map(|progress| progress.borrow().clone()))
    }

    fn check_may_compact(&self) -> Result<(), ServiceError> {
        self.caller.check(Permission::Admin)?;

        let has_data_directory = self.store.status().disk_free_bytes.is_some();
        if !has_data_directory {
            let reason = "this node has no data directory to compact. PostgreSQL reclaims space \
                with VACUUM";
            return Err(StoreError::NotSupported(reason).into());
        }
        Ok(())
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
