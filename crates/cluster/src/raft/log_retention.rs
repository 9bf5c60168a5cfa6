//! The retention policy of the Raft log. This is the only module that decides what the log is
//! retained for, and up to which limit. The log is purged one file at a time, oldest first.
//!
//! | Retained for | Entries | Limit |
//! |---|---|---|
//! | Restart | Not yet in SST files | A flush starts at `ChangeRetention` |
//! | Watchers, offline nodes | Most recent changes | `ChangeRetention` |
//! | Active follower | Not yet replicated | `ChangeRetention` plus the data size |
//! | Snapshot recipient | After the snapshot | `ChangeRetention` plus the data size |
//! | Archive (leader only) | Not yet archived | `EmbeddedConfig::archive_retention_bytes` |
//!
//! The limit for followers depends on the data size because a snapshot is cheaper to send than a
//! log that is larger than the data. Followers, snapshot recipients and the archive may use at most
//! half of the disk space above the free-space threshold. Close to the threshold, only the entries
//! needed for a restart are retained.
//!
//! `ChangeRetention` is the configured size and age of the recent log that is kept for the change
//! feed. The *threshold* is the free disk space below which the node rejects new data. Each closed
//! file is judged by `later_bytes`, the size of all newer files: with a limit of 100 MiB, a file is
//! kept until 100 MiB of log follow it.
//!
//! Every `end` in this module is exclusive. Log indexes start at 0, so an end is also a number of
//! entries. `mutant::is_enabled` switches on a deliberate bug, which lets tests prove that they
//! would detect that bug.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_embedded::{
    ChangeRetention, DiskUsage,
    replication::{Replica, RetainedLog, mutant, reserve},
};
use openraft::{LogIdOptionExt as _, async_runtime::WatchReceiver as _};

use super::{
    followers::{CatchUpMode, LogDemand},
    raft_log::LogFile,
};
use crate::member::LocalMember;

/// The retention limit for a follower is the change retention plus the data size. If the store is
/// smaller than this many bytes, this value is used in place of the data size.
const FOLLOWER_BYTES_MIN: u64 = 128 << 20;
/// No log is retained for a follower that has not accepted entries for this long.
const FOLLOWER_IDLE_MAX: Duration = Duration::from_secs(5);
/// The equivalent of `FOLLOWER_BYTES_MIN` for a node that receives a snapshot.
const SNAPSHOT_BYTES_MIN: u64 = 1 << 30;
/// The idle limit is longer after a snapshot, because purging the log would waste the whole
/// transfer.
const SNAPSHOT_IDLE_MAX: Duration = Duration::from_secs(60);
/// How long to wait for Raft to build a snapshot. After a timeout, the next round tries again.
const SNAPSHOT_WAIT_MAX: Duration = Duration::from_millis(100);

/// The current inputs to the retention policy.
struct RetentionInputs {
    /// The number of entries that have been flushed to SST files.
    persisted: u64,
    change_retention: ChangeRetention,
    /// For each follower, the first entry that it lacks and how long it has been idle.
    log_demands: Vec<LogDemand>,
    archive: Option<RetainedLog>,
    /// The size of the storage engine's files.
    data_bytes: u64,
    /// The size that the log could reach before free disk space drops to the threshold.
    capacity_bytes: u64,
    /// The amount of disk space that must be freed.
    shortfall_bytes: u64,
}

impl RetentionInputs {
    fn retains(&self, file: &LogFile) -> bool {
        let for_restart =
            file.end > self.persisted && !mutant::is_enabled("purges-what-is-in-no-table");
        if for_restart {
            return true;
        }

        // Files are purged oldest first, so this one must go if the older ones free too little.
        // `earlier_bytes` is the total size of those older files.
        let must_free = file.earlier_bytes < self.shortfall_bytes;
        if must_free {
            return false;
        }

        let for_watchers =
            file.later_bytes < self.change_retention.bytes && file.age <= self.change_retention.age;
        let for_archive = self.archive.is_some_and(|retained| {
            retained.retains(file.end, file.later_bytes, self.capacity_bytes)
        });
        let for_nodes = self.log_demands.iter().any(|demand| self.retains_for_node(demand, file));
        for_watchers || for_archive || for_nodes
    }

    fn retains_for_node(&self, demand: &LogDemand, file: &LogFile) -> bool {
        if demand.mode == CatchUpMode::Snapshot && mutant::is_enabled("purges-during-a-copy") {
            return false;
        }

        let (bytes_min, idle_max) = match demand.mode {
            CatchUpMode::Snapshot => (SNAPSHOT_BYTES_MIN, SNAPSHOT_IDLE_MAX),
            CatchUpMode::Entries => (FOLLOWER_BYTES_MIN, FOLLOWER_IDLE_MAX),
        };

        let data_bytes = self.data_bytes.max(bytes_min);
        let wanted_bytes = data_bytes.saturating_add(self.change_retention.bytes);
        let bytes_max = wanted_bytes.min(self.capacity_bytes / 2);

        let needs_file = demand.from < file.end;
        let is_active = demand.idle <= idle_max;
        needs_file && is_active && file.later_bytes < bytes_max
    }
}

impl<E: Replica> LocalMember<E> {
    /// Purges the log files that are no longer needed, and removes the leftovers of failed snapshot
    /// transfers. Stops the node if its log has failed.
    pub(crate) async fn enforce_log_retention(&self) {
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

        // Raft only purges entries that a snapshot covers. Request a snapshot even if there is
        // nothing to purge yet, so that one exists before the disk fills up. A full disk blocks the
        // state machine, which then cannot build a snapshot.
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

#[cfg(test)]
mod tests;
