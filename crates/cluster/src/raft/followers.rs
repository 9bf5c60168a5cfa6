//! Tracks the first log entry that each follower still needs from the leader.
//!
//! This module only records progress. `log_retention.rs` decides how much log is retained for
//! followers.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use kvstore_embedded::replication::mutant;
use openraft::{LogIdOptionExt as _, raft::AppendEntriesRequest};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::raft_types::{LogId, Types};

/// The way in which a follower is brought up to date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CatchUpMode {
    Entries,
    /// The follower receives a snapshot, followed by the later entries until it has caught up.
    Snapshot,
}

/// The part of the log that a follower still needs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogDemand {
    pub(crate) mode: CatchUpMode,
    /// The index of the first entry that the follower lacks.
    pub(crate) from: u64,
    /// The time since the follower last accepted entries. It is zero during a snapshot transfer,
    /// whose requests have their own timeouts.
    pub(crate) idle: Duration,
}

#[derive(Default)]
pub(crate) struct FollowerTracker {
    /// For each node ID, the catch-up mode, the first missing entry, and the time of the last
    /// progress.
    progress: Mutex<BTreeMap<u64, (CatchUpMode, u64, Instant)>>,
    /// The index of the first entry after each snapshot that is being transferred.
    snapshots: Mutex<Vec<Weak<u64>>>,
    /// Entries before this index are no longer sent.
    retained_from: watch::Sender<u64>,
}

/// Marks a snapshot transfer as in progress. The entries after the snapshot are needed until this
/// guard is dropped.
pub(crate) struct SnapshotTransferGuard(Arc<u64>);

impl FollowerTracker {
    /// Records that a follower has accepted an append request.
    pub(crate) fn record_accepted(&self, id: u64, request: &AppendEntriesRequest<Types>) {
        let (Some(last), mut progress) = (request.entries.last(), self.progress.lock()) else {
            return;
        };
        let is_behind = Some(last.log_id) < request.leader_commit;
        let mode = progress
            .get(&id)
            .filter(|_| is_behind)
            .map_or(CatchUpMode::Entries, |(mode, ..)| *mode);
        progress.insert(id, (mode, last.log_id.index + 1, Instant::now()));
    }

    /// Records the start of a transfer of a snapshot that ends at `last` or later.
    pub(crate) fn begin_snapshot_transfer(&self, last: Option<LogId>) -> SnapshotTransferGuard {
        let (from, mut snapshots) = (Arc::new(last.next_index()), self.snapshots.lock());
        snapshots.retain(|snapshot| snapshot.strong_count() > 0);
        snapshots.push(Arc::downgrade(&from));
        SnapshotTransferGuard(from)
    }

    /// Records that a follower has installed its snapshot.
    pub(crate) fn finish_snapshot_transfer(&self, id: u64, snapshot: SnapshotTransferGuard) {
        self.progress.lock().insert(id, (CatchUpMode::Snapshot, *snapshot.0, Instant::now()));
    }

    pub(crate) fn log_demands(&self) -> Vec<LogDemand> {
        let (snapshots, progress) = (self.snapshots.lock(), self.progress.lock());
        let snapshots = snapshots
            .iter()
            .filter_map(Weak::upgrade)
            .map(|from| (CatchUpMode::Snapshot, *from, Instant::now()));
        let all = progress.values().copied().chain(snapshots);
        all.map(|(mode, from, since)| LogDemand { mode, from, idle: since.elapsed() }).collect()
    }

    /// Aborts the transfers that need entries before `index`.
    pub(crate) fn discard_before(&self, index: u64) {
        self.retained_from.send_if_modified(|retained_from| {
            std::mem::replace(retained_from, index.max(*retained_from)) < index
        });
    }

    /// Waits until the entry after `previous` is no longer retained.
    pub(crate) async fn wait_until_discarded(&self, previous: Option<LogId>) {
        let is_discarded = |retained_from: &u64| {
            previous.next_index() < *retained_from
                && !mutant::is_enabled("waits-for-a-full-follower")
        };
        // The sender is a field of `self`, so the channel stays open.
        let _ = self.retained_from.subscribe().wait_for(is_discarded).await;
    }
}
