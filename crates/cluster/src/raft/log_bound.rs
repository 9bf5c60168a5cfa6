//! Retention of the cluster's log: the one place that decides what holds it, and up to which limit. It goes file by file, oldest first.
//!
//! | Holder | Holds | Limit |
//! |---|---|---|
//! | a restart | what is not in tables | the write buffers |
//! | listeners, and nodes that are away | the newest changes | `ChangesKept` |
//! | a follower | what it lacks, while it takes entries | the size of the data on top: beyond it, a copy is cheaper |
//! | a copy | what follows it, until its node has caught up | the same |
//! | the archive, at the leader | what it lacks | `EmbeddedConfig::archive_hold_bytes` |
//!
//! Followers, copies and the archive get half of the room above the free-space floor at most. Close to the floor only a restart holds anything.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_embedded::{
    ChangesKept, Disk,
    replication::{HeldLog, Replica, bytes_to_free, mutant, reserve},
};
use openraft::{LogIdOptionExt as _, async_runtime::WatchReceiver as _};

use super::{
    followers::{Need, Transfer},
    raft_log::LogFile,
};
use crate::member::Member;

/// What a follower may hold beyond the changes that are kept, however small the data are.
const FOLLOWER_BYTES_MIN: u64 = 128 << 20;
/// A follower that has taken no entries for so long holds nothing.
const FOLLOWER_IDLE_MAX: Duration = Duration::from_secs(5);
/// The same for a copy.
const COPY_BYTES_MIN: u64 = 1 << 30;
/// After a copy a node is given longer: its hold is worth all that was sent.
const COPY_IDLE_MAX: Duration = Duration::from_secs(60);
/// How long Raft may take to note a snapshot. Then it is asked again with the next round.
const SNAPSHOT_WAIT_MAX: Duration = Duration::from_millis(100);

/// All that holds the log at one moment.
struct Holders {
    /// How many entries are in tables.
    persisted: u64,
    kept: ChangesKept,
    nodes: Vec<Need>,
    archive: Option<HeldLog>,
    /// The size of the tables.
    data_bytes: u64,
    /// How large the log could be before the disk is down to its floor.
    room_bytes: u64,
    /// What has to be freed on the disk.
    missing_bytes: u64,
}

impl Holders {
    fn hold(&self, file: &LogFile) -> bool {
        let for_restart = file.end > self.persisted && !mutant::is("purges-what-is-in-no-table");
        let for_listeners = file.later_bytes < self.kept.bytes && file.age <= self.kept.age;
        let for_archive = self
            .archive
            .is_some_and(|held| held.holds(file.end, file.later_bytes, self.room_bytes));
        let gives_way = file.earlier_bytes < self.missing_bytes;
        for_restart
            || !gives_way
                && (for_listeners
                    || for_archive
                    || self.nodes.iter().any(|need| self.node_holds(need, file)))
    }

    fn node_holds(&self, need: &Need, file: &LogFile) -> bool {
        let (bytes_min, idle_max) = match need.transfer {
            Transfer::Copy if mutant::is("purges-during-a-copy") => return false,
            Transfer::Copy => (COPY_BYTES_MIN, COPY_IDLE_MAX),
            Transfer::Entries => (FOLLOWER_BYTES_MIN, FOLLOWER_IDLE_MAX),
        };
        let bytes_max =
            self.data_bytes.max(bytes_min).saturating_add(self.kept.bytes).min(self.room_bytes / 2);
        need.from < file.end && need.idle <= idle_max && file.later_bytes < bytes_max
    }
}

impl<E: Replica> Member<E> {
    /// Purges the files of the log that nothing holds, and removes what broken transfers left. Ends the node where its log has failed.
    pub(crate) async fn bound_log(&self) {
        let log = &self.log.raft_log;
        if let Some(failure) = log.failure() {
            return self.state.fail(failure);
        }
        let (engine, inbox) = (Arc::clone(&self.engine), Arc::clone(&self.snapshots.inbox));
        let read = tokio::task::spawn_blocking(move || {
            inbox.remove_if_idle(Instant::now());
            engine.persisted().map(|persisted| (persisted.number, engine.disk()))
        });
        let holders = match read.await {
            Ok(Ok((persisted, disk))) => self.holders(persisted, disk),
            Ok(Err(error)) => {
                return tracing::warn!(%error, "log files stay: it can't be read how much of them is in tables");
            }
            // The node is ending.
            Err(_) => return,
        };
        let needless =
            log.oldest_files_while(|file| !holders.hold(file)).map_or(0, |file| file.end);
        // Also with nothing to purge: on a full disk the state machine waits, and notes no snapshot.
        let end = needless.min(self.snapshot_until(holders.persisted.max(needless)).await);
        if let Some(last) =
            end.checked_sub(1).filter(|last| log.purged().is_none_or(|purged| purged.index < *last))
            && self.raft.trigger().purge_log(last).await.is_ok()
        {
            log.followers().give_up_before(end);
        }
    }

    fn holders(&self, persisted: u64, disk: Option<Disk>) -> Holders {
        let log = &self.log.raft_log;
        let (log_bytes, floor_bytes) = (log.figures().bytes(), self.engine.floor_bytes());
        let (free_bytes, used_bytes) =
            disk.map_or((u64::MAX, 0), |disk| (disk.free_bytes, disk.used_bytes));
        // A quota has no number that could be asked for.
        let refused_bytes = if log.is_full() || self.engine.refusal().is_some() {
            reserve::RUNNING_BYTES
        } else {
            0
        };
        Holders {
            persisted,
            kept: self.changes_kept,
            nodes: log.followers().needs(),
            archive: self.engine.held_for_archive(),
            data_bytes: used_bytes.saturating_sub(log_bytes),
            room_bytes: free_bytes.saturating_add(log_bytes).saturating_sub(floor_bytes),
            missing_bytes: bytes_to_free(floor_bytes, free_bytes)
                .max(refused_bytes)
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
                .metrics(|now| now.snapshot.next_index() >= end, "a snapshot")
                .await;
        }
        known()
    }
}

#[cfg(test)]
mod tests;
