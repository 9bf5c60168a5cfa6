//! Purges the files of the Raft log that the retention policy (`policy/mod.rs`) no longer needs.
//! The node's maintenance loop calls this once a second.
//!
//! Every `end` in this module is exclusive. Log indexes start at 0, so an end is also a number of
//! entries.

mod policy;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_embedded::{
    ChangeRetention, DiskUsage,
    replication::{Replica, reserve},
};
use openraft::{LogIdOptionExt as _, async_runtime::WatchReceiver as _};

use self::policy::RetentionInputs;
use crate::{
    raft::{
        quorum_log::QuorumLog,
        snapshot::SnapshotManager,
        state_machine::{Raft, StateMachine},
    },
    resources::Resources,
};

/// How long to wait for Raft to build a snapshot. After a timeout, the next call tries again.
const SNAPSHOT_WAIT_MAX: Duration = Duration::from_millis(100);

/// Applies the retention policy to this node's Raft log.
pub(crate) struct LogRetention<E: Replica> {
    change_retention: ChangeRetention,

    engine: Arc<E>,
    raft: Raft,
    log: Arc<QuorumLog>,
    state: StateMachine,
    snapshots: SnapshotManager,
}

impl<E: Replica> LogRetention<E> {
    pub(crate) fn new(resources: &Resources<E>, change_retention: ChangeRetention) -> Self {
        Self {
            change_retention,
            engine: Arc::clone(&resources.engine),
            raft: resources.raft.clone(),
            log: Arc::clone(&resources.log),
            state: resources.state.clone(),
            snapshots: resources.snapshots.clone(),
        }
    }

    /// Purges the log files that are no longer needed, and removes the leftovers of failed snapshot
    /// transfers. Stops the node if its log has failed.
    pub(crate) async fn enforce(&self) {
        let log = &self.log.raft_log;
        if let Some(failure) = log.failure() {
            return self.state.fail(failure);
        }

        let engine = Arc::clone(&self.engine);
        let inbox = Arc::clone(&self.snapshots.inbox);
        let read = tokio::task::spawn_blocking(move || {
            inbox.remove_if_idle(Instant::now());
            engine.persisted().map(|persisted| (persisted.number, engine.disk_usage()))
        });
        // The task only fails if the node is shutting down.
        let Ok(read) = read.await else { return };
        kvstore_storage::job_health::record("purge the Raft log", &read);
        let Ok((persisted, disk)) = read else { return };

        let inputs = self.retention_inputs(persisted, disk);
        let purgeable_end =
            log.oldest_files_while(|file| !inputs.retains(file)).map_or(0, |file| file.end);

        // Raft only purges entries that a snapshot covers. Request a snapshot of all flushed
        // entries even if there is nothing to purge yet, so that one exists before the disk fills
        // up. A full disk blocks the state machine, which then cannot build a snapshot.
        let snapshot_end = self.snapshot_until(inputs.persisted.max(purgeable_end)).await;
        self.purge_before(purgeable_end.min(snapshot_end)).await;
    }

    /// Asks Raft to purge the entries before index `end`, unless they are already purged.
    async fn purge_before(&self, end: u64) {
        let log = &self.log.raft_log;
        let Some(last) = end.checked_sub(1) else { return };
        if log.purged().is_some_and(|purged| purged.index >= last) {
            return;
        }

        let triggered = self.raft.trigger().purge_log(last).await;
        if triggered.is_ok() {
            log.followers().discard_before(end);
        }
    }

    /// `persisted` is the number of entries that the storage engine has flushed.
    fn retention_inputs(&self, persisted: u64, disk: Option<DiskUsage>) -> RetentionInputs {
        let log = &self.log.raft_log;
        let log_bytes = log.stats().bytes();
        let min_free_bytes = self.engine.min_free_bytes();
        let free_bytes = disk.map_or(u64::MAX, |disk| disk.free_bytes);
        let shortfall_bytes = disk.map_or(0, |disk| disk.shortfall_bytes);

        // A disk quota can reject writes even though the file system reports free space. The quota
        // cannot be queried, so free a fixed amount after a rejected write.
        let was_write_rejected = log.is_full() || self.engine.last_write_shortage().is_some();
        let after_rejection_bytes = if was_write_rejected { reserve::RUNNING_BYTES } else { 0 };

        RetentionInputs {
            persisted,
            change_retention: self.change_retention,
            log_demands: log.followers().log_demands(),
            archive: self.engine.retained_for_archive(),
            data_bytes: disk.map_or(0, |disk| disk.data_bytes),
            capacity_bytes: free_bytes.saturating_add(log_bytes).saturating_sub(min_free_bytes),
            shortfall_bytes: shortfall_bytes
                .max(after_rejection_bytes)
                .max(self.snapshots.inbox.shortfall_bytes()),
        }
    }

    /// Makes Raft build a snapshot that covers the first `end` entries, and returns the number of
    /// entries that its snapshot covers. Raft only purges entries that are in a snapshot. Creating
    /// one costs nothing, because the snapshot is just the live state.
    async fn snapshot_until(&self, end: u64) -> u64 {
        if self.snapshot_end() < end {
            let triggered = self.raft.trigger().snapshot().await;
            if triggered.is_ok() {
                let wait = self.raft.wait(Some(SNAPSHOT_WAIT_MAX));
                let _ = wait
                    .metrics(|metrics| metrics.snapshot.next_index() >= end, "a snapshot")
                    .await;
            }
        }
        self.snapshot_end()
    }

    /// Returns the number of entries that Raft's current snapshot covers.
    fn snapshot_end(&self) -> u64 {
        self.raft.metrics().borrow_watched().snapshot.next_index()
    }
}
