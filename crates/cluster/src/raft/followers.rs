//! `Followers`: what a leader knows of the nodes that it sends its log to: from which entry each
//! needs it.
//!
//! It keeps facts. How much log they may hold is decided in `log_retention.rs`.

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

/// How a node is brought up to date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CatchUpMode {
    Entries,
    /// By a copy, and the entries after it until it has caught up.
    Snapshot,
}

/// A node's need of the log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogDemand {
    pub(crate) mode: CatchUpMode,
    /// The index of the first entry that it lacks.
    pub(crate) from: u64,
    /// The time since it last took entries. Zero while a copy is under way, whose calls have time limits of their own.
    pub(crate) idle: Duration,
}

#[derive(Default)]
pub(crate) struct Followers {
    /// By id: how it is brought up to date, the first entry that it lacks, and since when.
    progress: Mutex<BTreeMap<u64, (CatchUpMode, u64, Instant)>>,
    /// The first entries after the copies that are under way.
    snapshots: Mutex<Vec<Weak<u64>>>,
    /// The index before which no entry is sent any more.
    retained_from: watch::Sender<u64>,
}

/// A copy that is under way. The entries after it are needed until this is dropped.
pub(crate) struct SnapshotTransferGuard(Arc<u64>);

impl Followers {
    /// Notes that a node has accepted an append request.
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

    /// Notes that a node is sent a copy that ends with this entry, or a later one.
    pub(crate) fn begin_snapshot_transfer(&self, last: Option<LogId>) -> SnapshotTransferGuard {
        let (from, mut snapshots) = (Arc::new(last.next_index()), self.snapshots.lock());
        snapshots.retain(|snapshot| snapshot.strong_count() > 0);
        snapshots.push(Arc::downgrade(&from));
        SnapshotTransferGuard(from)
    }

    /// Notes that a node has installed its copy.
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

    /// Ends the transfers that need entries before this index.
    pub(crate) fn discard_before(&self, index: u64) {
        self.retained_from.send_if_modified(|retained_from| {
            std::mem::replace(retained_from, index.max(*retained_from)) < index
        });
    }

    /// Waits until the entry after this one is given up.
    pub(crate) async fn wait_until_discarded(&self, previous: Option<LogId>) {
        let is_discarded = |retained_from: &u64| {
            previous.next_index() < *retained_from && !mutant::is("waits-for-a-full-follower")
        };
        // The sender is a part of this, so it is never closed.
        let _ = self.retained_from.subscribe().wait_for(is_discarded).await;
    }
}
