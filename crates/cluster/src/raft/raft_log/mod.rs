//! The Raft log of a cluster node, stored in the format of the write-ahead log (`log::wal` in
//! `kvstore-embedded`).
//!
//! An *update* is one append, truncation or vote, and a *record* is one numbered write to the
//! files. Updates that arrive while a sync is in progress are queued, and are then written together
//! as the next record. At most one record is therefore unsynced at any time, and recovery works as
//! it does on a single node.
//!
//! ```text
//! headers  format (3), vote, commit index, then the updates
//! update   log ID of the previous entry, entry count, index of the first entry, entries
//! values   the values of all entries, concatenated
//! ```
//!
//! Each update names a previous entry. It discards everything after that entry and then appends the
//! new entries. This one operation represents an append, a truncation, a vote (no entries) and
//! resuming after a snapshot (the previous entry is beyond the end of the log). Every record
//! contains the vote and the commit index, so deleting old files never loses them.

mod backlog;
mod contents;
mod files;
mod log_state;
mod reads;
mod storage;
mod sync_times;
#[cfg(test)]
mod tests;
mod update;
mod verify;
mod writer;

use std::{
    io,
    path::Path,
    sync::Arc,
    thread::{Builder, JoinHandle},
    time::{Duration, Instant},
};

use kvstore_embedded::replication::{HighWaterMark, LogStats, WriteAheadLog, deliberate_bug};
use kvstore_storage::MemoryPlan;
use openraft::{LogIdOptionExt as _, impls::leader_id_std::LeaderId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

pub(crate) use self::{backlog::BacklogCause, contents::LogFile, reads::is_purged, verify::check};
use self::{
    contents::LogContents, files::LogFiles, log_state::LogState, update::LogUpdate,
    verify::verify_and_find_end, writer::RaftLogWriter,
};
use super::followers::FollowerTracker;
use crate::raft_types::{LogId, RaftVote};

/// The maximum memory used to cache synced entries, regardless of the memory budget.
const RECENT_BYTES_MAX: u64 = 16 << 20;

/// A handle to this node's Raft log.
#[derive(Clone)]
pub(crate) struct RaftLog(Arc<RaftLogGuard>);

/// Dropping this stops the writer thread.
struct RaftLogGuard {
    state: Arc<LogState>,
    files: LogFiles,
    stats: Arc<LogStats>,
    followers: FollowerTracker,
    /// Only tests join the thread, because a stalled disk would block a node's shutdown.
    #[cfg_attr(not(test), expect(dead_code))]
    writer: Mutex<Option<JoinHandle<()>>>,
}

impl Drop for RaftLogGuard {
    fn drop(&mut self) {
        self.state.contents.lock().is_stopping = true;
        self.state.changed.notify_all();
    }
}

impl RaftLog {
    /// Opens the log in a directory. Entries up to `applied` are not loaded into memory.
    ///
    /// # Errors
    /// Fails if the log is corrupt or unreadable.
    pub(crate) fn open(
        dir: &Path,
        identity: &str,
        applied: Option<&LogId>,
        memory: MemoryPlan,
    ) -> io::Result<Self> {
        let (recovery, log_end) = verify_and_find_end(dir, identity)?;
        recovery.truncate(&dir.join("damaged"))?;
        let wal = WriteAheadLog::open(dir, identity, &recovery)?;
        let high_water_mark = HighWaterMark::create(dir, identity, dir, log_end)?;

        let files = LogFiles::new(wal.reader());
        let recent_bytes_max = RECENT_BYTES_MAX.min(memory.in_flight / 2);
        let mut contents = LogContents::read(&files, applied, recent_bytes_max)?;
        if deliberate_bug::is_enabled("resumes-without-its-vote") {
            contents.vote = None;
        }
        contents.closed = wal.closed_segments();

        let state = Arc::new(LogState { contents: Mutex::new(contents), ..LogState::default() });
        let stats = wal.stats();
        let writer = RaftLogWriter::new(Arc::clone(&state), wal, high_water_mark);
        let thread = Builder::new().name("raft-log".into()).spawn(move || writer.run())?;

        Ok(Self(Arc::new(RaftLogGuard {
            state,
            files,
            stats,
            followers: FollowerTracker::default(),
            writer: Mutex::new(Some(thread)),
        })))
    }

    fn contents(&self) -> MutexGuard<'_, LogContents> {
        self.0.state.contents.lock()
    }

    /// Returns whether nothing has ever been written to the log.
    pub(crate) fn is_new(&self) -> bool {
        let contents = self.contents();
        contents.vote.is_none() && contents.last.is_none()
    }

    /// Starts a new log after `last`, the last entry that the storage engine already contains, with
    /// `node` as the leader.
    pub(crate) fn start_after(&self, last: LogId, node: u64) {
        let mut contents = self.contents();
        contents.vote = Some(RaftVote {
            leader_id: LeaderId { term: last.leader_id.term, voted_for: node },
            committed: true,
        });
        contents.continue_after(Some(last));

        contents.queue.push(LogUpdate { previous: Some(last), entries: Vec::new(), flushed: None });
        self.0.state.changed.notify_all();
    }

    /// Returns the index after the last entry that is in this log and known to be committed.
    pub(crate) fn committed_end(&self) -> u64 {
        let contents = self.contents();
        contents.committed.min(contents.last).next_index()
    }

    /// Returns the log's statistics without waiting for an append.
    pub(crate) fn stats(&self) -> &LogStats {
        &self.0.stats
    }

    /// Returns whether the last append failed because the disk was full.
    pub(crate) fn is_full(&self) -> bool {
        self.contents().is_full
    }

    /// Returns the error that made the log unwritable, if any. Only a restart clears it.
    pub(crate) fn failure(&self) -> Option<String> {
        self.contents().failure.clone()
    }

    /// Returns how long an append waits for the disk. This is the age of the sync in progress or
    /// the median duration of recent syncs, whichever is longer.
    pub(crate) fn sync_delay(&self) -> Duration {
        self.contents().syncs.delay(Instant::now())
    }

    /// Returns this node's vote, which may not be on disk yet.
    pub(crate) fn vote(&self) -> Option<RaftVote> {
        self.contents().vote
    }

    /// Returns the term of [`Self::vote`].
    pub(crate) fn term(&self) -> u64 {
        self.vote().map_or(0, |vote| vote.leader_id.term)
    }

    /// Returns a receiver that is notified of each vote since the log was opened, before that vote
    /// is synced.
    pub(crate) fn watch_vote(&self) -> watch::Receiver<Option<RaftVote>> {
        self.0.state.vote.subscribe()
    }

    pub(crate) fn last(&self) -> Option<LogId> {
        self.contents().last
    }

    /// Returns the last entry that was purged from the log.
    pub(crate) fn purged(&self) -> Option<LogId> {
        self.contents().purged
    }

    /// Scans the closed files, oldest first, for as long as they satisfy `condition`, and returns
    /// the last one that does. `condition` is called with the log locked.
    pub(crate) fn oldest_files_while(
        &self,
        condition: impl FnMut(&LogFile) -> bool,
    ) -> Option<LogFile> {
        self.contents().files().take_while(condition).last()
    }

    /// Returns the followers to which the log is replicated.
    pub(crate) fn followers(&self) -> &FollowerTracker {
        &self.0.followers
    }

    /// Blocks writes while the returned guard is held. If the guard contains an error, writes fail
    /// with that error.
    #[cfg(test)]
    pub(crate) async fn disk_fault(&self) -> tokio::sync::MutexGuard<'_, Option<io::ErrorKind>> {
        self.0.state.disk_fault.lock().await
    }
}
