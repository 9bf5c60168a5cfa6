//! `Followers`: what a leader knows of the nodes that it sends its log to: from which entry each needs it.
//!
//! It keeps facts. How much log they may hold is decided in `log_bound.rs`.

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
pub(crate) enum Transfer {
    Entries,
    /// By a copy, and the entries after it until it has caught up.
    Copy,
}

/// A node's need of the log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Need {
    pub(crate) transfer: Transfer,
    /// The index of the first entry that it lacks.
    pub(crate) from: u64,
    /// The time since it last took entries. Zero while a copy is under way, whose calls have time limits of their own.
    pub(crate) idle: Duration,
}

#[derive(Default)]
pub(crate) struct Followers {
    /// By id: how it is brought up to date, the first entry that it lacks, and since when.
    progress: Mutex<BTreeMap<u64, (Transfer, u64, Instant)>>,
    /// The first entries after the copies that are under way.
    copies: Mutex<Vec<Weak<u64>>>,
    /// The index before which no entry is sent any more.
    kept_from: watch::Sender<u64>,
}

/// A copy that is under way. The entries after it are needed until this is dropped.
pub(crate) struct CopyUnderWay(Arc<u64>);

impl Followers {
    /// Notes that a node has accepted an append request.
    pub(crate) fn accepted(&self, id: u64, request: &AppendEntriesRequest<Types>) {
        let (Some(last), mut progress) = (request.entries.last(), self.progress.lock()) else {
            return;
        };
        let is_behind = Some(last.log_id) < request.leader_commit;
        let transfer = progress
            .get(&id)
            .filter(|_| is_behind)
            .map_or(Transfer::Entries, |(transfer, ..)| *transfer);
        progress.insert(id, (transfer, last.log_id.index + 1, Instant::now()));
    }

    /// Notes that a node is sent a copy that ends with this entry, or a later one.
    pub(crate) fn begin_copy(&self, last: Option<LogId>) -> CopyUnderWay {
        let (from, mut copies) = (Arc::new(last.next_index()), self.copies.lock());
        copies.retain(|copy| copy.strong_count() > 0);
        copies.push(Arc::downgrade(&from));
        CopyUnderWay(from)
    }

    /// Notes that a node has installed its copy.
    pub(crate) fn end_copy(&self, id: u64, copy: CopyUnderWay) {
        self.progress.lock().insert(id, (Transfer::Copy, *copy.0, Instant::now()));
    }

    pub(crate) fn needs(&self) -> Vec<Need> {
        let (copies, progress) = (self.copies.lock(), self.progress.lock());
        let copies = copies
            .iter()
            .filter_map(Weak::upgrade)
            .map(|from| (Transfer::Copy, *from, Instant::now()));
        let all = progress.values().copied().chain(copies);
        all.map(|(transfer, from, since)| Need { transfer, from, idle: since.elapsed() }).collect()
    }

    /// Ends the transfers that need entries before this index.
    pub(crate) fn give_up_before(&self, index: u64) {
        self.kept_from.send_if_modified(|kept_from| {
            std::mem::replace(kept_from, index.max(*kept_from)) < index
        });
    }

    /// Waits until the entry after this one is given up.
    pub(crate) async fn given_up(&self, previous: Option<LogId>) {
        let is_given_up = |kept_from: &u64| {
            previous.next_index() < *kept_from && !mutant::is("waits-for-a-full-follower")
        };
        // The sender is a part of this, so it is never closed.
        let _ = self.kept_from.subscribe().wait_for(is_given_up).await;
    }
}
