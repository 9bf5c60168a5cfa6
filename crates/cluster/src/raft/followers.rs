//! Tracks the first log entry that each follower still needs from the leader.
//!
//! This module only records progress. `log_retention/mod.rs` decides how much log is retained for
//! followers.
//!
//! 1. Replication reports progress through `record_accepted` and the snapshot transfer methods.
//! 2. Retention reads `log_demands`. It may purge entries although a follower still needs them, and
//!    announces each purge with `discard_before`.
//! 3. Each transfer in progress races against `wait_until_discarded`, so the purge cancels the
//!    transfers that need those entries.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use kvstore_embedded::replication::deliberate_bug;
use openraft::{LogIdOptionExt as _, raft::AppendEntriesRequest};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::raft_types::{LogId, Types};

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

/// How far a follower has come.
#[derive(Clone, Copy)]
struct FollowerProgress {
    mode: CatchUpMode,
    /// The index of the first entry that the follower lacks.
    from: u64,
    /// The time of the last progress.
    at: Instant,
}

impl FollowerProgress {
    fn now(mode: CatchUpMode, from: u64) -> Self {
        Self { mode, from, at: Instant::now() }
    }
}

#[derive(Default)]
pub(crate) struct FollowerTracker {
    /// The progress of each follower, by node ID.
    progress: Mutex<BTreeMap<u64, FollowerProgress>>,
    /// The index of the first entry after each snapshot that is being transferred. An element is
    /// dead once its [`SnapshotTransferGuard`] has been dropped.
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
        let Some(last) = request.entries.last() else { return };
        let is_behind = request.leader_commit.is_some_and(|committed| last.log_id < committed);

        // A follower that has received a snapshot stays in that mode until it has caught up.
        let mut progress = self.progress.lock();
        let mode = match progress.get(&id) {
            Some(previous) if is_behind => previous.mode,
            _ => CatchUpMode::Entries,
        };
        progress.insert(id, FollowerProgress::now(mode, last.log_id.index + 1));
    }

    /// Records the start of a transfer of a snapshot that ends at `last` or later.
    pub(crate) fn begin_snapshot_transfer(&self, last: Option<LogId>) -> SnapshotTransferGuard {
        let from = Arc::new(last.next_index());
        let mut snapshots = self.snapshots.lock();
        snapshots.retain(|snapshot| snapshot.strong_count() > 0);
        snapshots.push(Arc::downgrade(&from));
        SnapshotTransferGuard(from)
    }

    /// Records that a follower has installed its snapshot.
    pub(crate) fn finish_snapshot_transfer(&self, id: u64, snapshot: SnapshotTransferGuard) {
        self.progress.lock().insert(id, FollowerProgress::now(CatchUpMode::Snapshot, *snapshot.0));
    }

    pub(crate) fn log_demands(&self) -> Vec<LogDemand> {
        let snapshots = self.snapshots.lock();
        let progress = self.progress.lock();

        let transfers = snapshots
            .iter()
            .filter_map(Weak::upgrade)
            .map(|from| FollowerProgress::now(CatchUpMode::Snapshot, *from));
        let all = progress.values().copied().chain(transfers);
        all.map(|FollowerProgress { mode, from, at }| LogDemand { mode, from, idle: at.elapsed() })
            .collect()
    }

    /// Aborts the transfers that need entries before `index`.
    pub(crate) fn discard_before(&self, index: u64) {
        self.retained_from.send_if_modified(|retained_from| {
            let is_later = index > *retained_from;
            if is_later {
                *retained_from = index;
            }
            is_later
        });
    }

    /// Waits until the entry after `previous` is no longer retained.
    pub(crate) async fn wait_until_discarded(&self, previous: Option<LogId>) {
        let mut retained_from = self.retained_from.subscribe();
        // The sender is a field of `self`, so the channel stays open.
        let _ = retained_from
            .wait_for(|retained_from| {
                previous.next_index() < *retained_from
                    && !deliberate_bug::is_enabled("waits-for-a-full-follower")
            })
            .await;
    }
}
