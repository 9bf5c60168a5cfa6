//! Retention of the cluster's log: the one place that decides what holds it, and up to which limit.
//! It goes file by file, oldest first.
//!
//! | Holder | Holds | Limit |
//! |---|---|---|
//! | a restart | what is not in tables | the write buffers |
//! | listeners, and nodes that are away | the newest changes | `ChangeRetention` |
//! | a follower | what it lacks, while it takes entries | the size of the data on top: beyond it, a copy is cheaper |
//! | a copy | what follows it, until its node has caught up | the same |
//! | the archive, at the leader | what it lacks | `EmbeddedConfig::archive_retention_bytes` |
//!
//! Followers, copies and the archive get half of the room above the free-space floor at most. Close
//! to the floor only a restart holds anything.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_embedded::{
    ChangeRetention, DiskUsage,
    replication::{Replica, RetainedLog, bytes_to_free, mutant, reserve},
};
use openraft::{LogIdOptionExt as _, async_runtime::WatchReceiver as _};

use super::{
    followers::{CatchUpMode, LogDemand},
    raft_log::LogFile,
};
use crate::member::Member;

/// What a follower may hold beyond the changes that are kept, however small the data are.
const FOLLOWER_BYTES_MIN: u64 = 128 << 20;
/// A follower that has taken no entries for so long holds nothing.
const FOLLOWER_IDLE_MAX: Duration = Duration::from_secs(5);
/// The same for a copy.
const SNAPSHOT_BYTES_MIN: u64 = 1 << 30;
/// After a copy a node is given longer: its hold is worth all that was sent.
const SNAPSHOT_IDLE_MAX: Duration = Duration::from_secs(60);
/// How long Raft may take to note a snapshot. Then it is asked again with the next round.
const SNAPSHOT_WAIT_MAX: Duration = Duration::from_millis(100);

/// All that holds the log at one moment.
struct RetentionInputs {
    /// How many entries are in tables.
    persisted: u64,
    change_retention: ChangeRetention,
    nodes: Vec<LogDemand>,
    archive: Option<RetainedLog>,
    /// The size of the tables.
    data_bytes: u64,
    /// How large the log could be before the disk is down to its floor.
    capacity_bytes: u64,
    /// What has to be freed on the disk.
    shortfall_bytes: u64,
}

impl RetentionInputs {
    fn retains(&self, file: &LogFile) -> bool {
        let for_restart = file.end > self.persisted && !mutant::is("purges-what-is-in-no-table");
        let for_watchers =
            file.later_bytes < self.change_retention.bytes && file.age <= self.change_retention.age;
        let for_archive = self.archive.is_some_and(|retained| {
            retained.retains(file.end, file.later_bytes, self.capacity_bytes)
        });
        let must_free = file.earlier_bytes < self.shortfall_bytes;
        for_restart
            || !must_free
                && (for_watchers
                    || for_archive
                    || self.nodes.iter().any(|demand| self.retains_for_node(demand, file)))
    }

    fn retains_for_node(&self, demand: &LogDemand, file: &LogFile) -> bool {
        let (bytes_min, idle_max) = match demand.mode {
            CatchUpMode::Snapshot if mutant::is("purges-during-a-copy") => return false,
            CatchUpMode::Snapshot => (SNAPSHOT_BYTES_MIN, SNAPSHOT_IDLE_MAX),
            CatchUpMode::Entries => (FOLLOWER_BYTES_MIN, FOLLOWER_IDLE_MAX),
        };
        let bytes_max = self
            .data_bytes
            .max(bytes_min)
            .saturating_add(self.change_retention.bytes)
            .min(self.capacity_bytes / 2);
        demand.from < file.end && demand.idle <= idle_max && file.later_bytes < bytes_max
    }
}

impl<E: Replica> Member<E> {
    /// Purges the files of the log that nothing holds, and removes what broken transfers left. Ends the node where its log has failed.
    pub(crate) async fn enforce_log_retention(&self) {
        let log = &self.log.raft_log;
        if let Some(failure) = log.failure() {
            return self.state.fail(failure);
        }
        let (engine, inbox) = (Arc::clone(&self.engine), Arc::clone(&self.snapshots.inbox));
        let read = tokio::task::spawn_blocking(move || {
            inbox.remove_if_idle(Instant::now());
            engine.persisted().map(|persisted| (persisted.number, engine.disk_usage()))
        });
        let inputs = match read.await {
            Ok(Ok((persisted, disk))) => self.retention_inputs(persisted, disk),
            Ok(Err(error)) => {
                return tracing::warn!(%error, "log files stay: it can't be read how much of them is in tables");
            }
            // The node is ending.
            Err(_) => return,
        };
        let purgeable_end =
            log.oldest_files_while(|file| !inputs.retains(file)).map_or(0, |file| file.end);
        // Also with nothing to purge: on a full disk the state machine waits, and notes no snapshot.
        let end = purgeable_end.min(self.snapshot_until(inputs.persisted.max(purgeable_end)).await);
        if let Some(last) =
            end.checked_sub(1).filter(|last| log.purged().is_none_or(|purged| purged.index < *last))
            && self.raft.trigger().purge_log(last).await.is_ok()
        {
            log.followers().discard_before(end);
        }
    }

    fn retention_inputs(&self, persisted: u64, disk: Option<DiskUsage>) -> RetentionInputs {
        let log = &self.log.raft_log;
        let (log_bytes, min_free_bytes) = (log.stats().bytes(), self.engine.min_free_bytes());
        let (free_bytes, used_bytes) =
            disk.map_or((u64::MAX, 0), |disk| (disk.free_bytes, disk.used_bytes));
        // A quota has no number that could be asked for.
        let after_rejection_bytes = if log.is_full() || self.engine.last_write_shortage().is_some()
        {
            reserve::RUNNING_BYTES
        } else {
            0
        };
        RetentionInputs {
            persisted,
            change_retention: self.change_retention,
            nodes: log.followers().log_demands(),
            archive: self.engine.retained_for_archive(),
            data_bytes: used_bytes.saturating_sub(log_bytes),
            capacity_bytes: free_bytes.saturating_add(log_bytes).saturating_sub(min_free_bytes),
            shortfall_bytes: bytes_to_free(min_free_bytes, free_bytes)
                .max(after_rejection_bytes)
                .max(self.snapshots.inbox.missing_bytes()),
        }
    }

    /// Raft purges only what a snapshot has. Ours is the state itself, so it costs nothing. Gives the number of entries that it is known to have.
    async fn snapshot_until(&self, end: u64) -> u64 {
        let known = || self.raft.metrics().borrow_watched().snapshot.next_index();
        if known() < end && self.raft.trigger().snapshot().await.is_ok() {
            let _ = self
                .raft
                .wait(Some(SNAPSHOT_WAIT_MAX))
                .metrics(|metrics| metrics.snapshot.next_index() >= end, "a snapshot")
                .await;
        }
        known()
    }
}

#[cfg(test)]
mod tests;
