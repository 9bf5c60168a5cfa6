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

use std::time::Duration;

use kvstore_embedded::{
    ChangeRetention,
    replication::{RetainedLog, deliberate_bug},
};

use crate::raft::{
    followers::{CatchUpMode, LogDemand},
    raft_log::LogFile,
};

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

/// The current inputs to the retention policy.
pub(super) struct RetentionInputs {
    /// The number of entries that have been flushed to SST files.
    pub(super) persisted: u64,
    pub(super) change_retention: ChangeRetention,
    /// For each follower, the first entry that it lacks and how long it has been idle.
    pub(super) log_demands: Vec<LogDemand>,
    pub(super) archive: Option<RetainedLog>,
    /// The size of the storage engine's files.
    pub(super) data_bytes: u64,
    /// The size that the log could reach before free disk space drops to the threshold.
    pub(super) capacity_bytes: u64,
    /// The amount of disk space that must be freed.
    pub(super) shortfall_bytes: u64,
}

impl RetentionInputs {
    pub(super) fn retains(&self, file: &LogFile) -> bool {
        let for_restart =
            file.end > self.persisted && !deliberate_bug::is_enabled("purges-what-is-in-no-table");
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
        if demand.mode == CatchUpMode::Snapshot
            && deliberate_bug::is_enabled("purges-during-a-copy")
        {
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

#[cfg(test)]
mod tests;
