//! `RaftLog`: the log that the nodes of a cluster share, in the form of the write-ahead log (`crates/embedded/src/log/wal/`).
//!
//! All that is appended while a sync runs becomes one record with one sync of its own. So one record at most is not on disk yet, and recovery
//! is that of a single node.
//!
//! ```text
//! heads   format (3), vote, commit index; then steps
//! step    log id of the entry before, count, index of the first, entries
//! values  those of all entries, one after the other
//! ```
//!
//! A step says: the log is what it was up to the entry before, then these. Appending, truncating, a vote (no entries) and going on after a
//! snapshot (the entry before lies past the end) are all that. Vote and commit index are in each record, so deleting old files never loses them.

mod backlog;
mod contents;
mod files;
mod log_state;
mod storage;
mod sync_times;
#[cfg(test)]
mod tests;
mod update;
mod writer;

use std::{
    io,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_embedded::replication::{
    AppliedPosition, HighWaterMark, LogReader, LogStats, Recovery, StoredHighWaterMark,
    WriteAheadLog, mutant,
};
use kvstore_storage::MemoryPlan;
use openraft::{LogIdOptionExt as _, impls::leader_id_std::LeaderId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

pub(crate) use self::{backlog::Backlog, contents::LogFile, storage::is_purged};
use self::{
    contents::LogContents, files::LogFiles, log_state::LogState, update::LogUpdate,
    writer::LogWriter,
};
use super::{
    followers::Followers,
    raft_types::{LogId, Vote},
};

/// The most memory for entries that are on disk, however large the budget.
const RECENT_BYTES_MAX: u64 = 16 << 20;

/// A node's copy of the log.
#[derive(Clone)]
pub(crate) struct RaftLog(Arc<OpenLog>);

/// The log's thread ends with it.
struct OpenLog {
    state: Arc<LogState>,
    files: LogFiles,
    stats: Arc<LogStats>,
    followers: Followers,
}

impl Drop for OpenLog {
    fn drop(&mut self) {
        self.state.contents.lock().is_stopping = true;
        self.state.changed.notify_all();
    }
}

/// Finds out whether a log is whole, and where it ends. A node that has forgotten an entry or its vote would break what the others rest on: unlike
/// a single node, it must not start.
fn verify_and_find_end(dir: &Path, identity: &str) -> io::Result<(Recovery, AppliedPosition)> {
    let recovery = Recovery::read_all(dir, identity)?;
    let corrupt = |reason: String| io::Error::new(io::ErrorKind::InvalidData, reason);
    if let Some(corruption) =
        recovery.corruption().filter(|corruption| corruption.has_later_records)
    {
        return Err(corrupt(corruption.to_string()));
    }
    let (last, _) = recovery.last();
    let reached = AppliedPosition { record: last.number, ..AppliedPosition::default() };
    match StoredHighWaterMark::read(dir, identity, dir) {
        Ok(stored) if stored.lost_until(reached).is_some() => Err(corrupt(
            "it ends before what this node has told the others that it keeps".to_owned(),
        )),
        Err(reason) if last.number > 0 => Err(corrupt(reason)),
        _ => Ok((recovery, reached)),
    }
}

/// Reads the log in a directory that no process uses, and changes nothing. Gives the number of its entries. `applied` is the last entry that is in
/// tables.
///
/// # Errors
/// It is damaged, can't be read, or begins after what is in tables.
pub(crate) fn check(dir: &Path, identity: &str, applied: Option<&LogId>) -> io::Result<u64> {
    verify_and_find_end(dir, identity)?;
    let contents = LogContents::read(&LogFiles::new(LogReader::new(dir, identity)), None, 0)?;
    let (first, end) = contents.range();
    if first > applied.copied().next_index() {
        let reason = format!(
            "it begins with entry {first}, and the data end before entry {}",
            applied.copied().next_index()
        );
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(end - first)
}

impl RaftLog {
    /// Opens the log in a directory. Entries up to `applied` are not read into memory.
    ///
    /// # Errors
    /// It is damaged, or can't be read.
    pub(crate) fn open(
        dir: &Path,
        identity: &str,
        applied: Option<&LogId>,
        memory: MemoryPlan,
    ) -> io::Result<Self> {
        let (recovery, reached) = verify_and_find_end(dir, identity)?;
        recovery.truncate(&dir.join("damaged"))?;
        let wal = WriteAheadLog::open(dir, identity, &recovery)?;
        let high_water_mark = HighWaterMark::create(dir, identity, dir, reached)?;
        let files = LogFiles::new(wal.reader());
        let mut contents =
            LogContents::read(&files, applied, RECENT_BYTES_MAX.min(memory.in_flight / 2))?;
        if mutant::is("resumes-without-its-vote") {
            contents.vote = None;
        }
        contents.closed = wal.closed_segments();
        let (state, stats) = (
            Arc::new(LogState { contents: Mutex::new(contents), ..LogState::default() }),
            wal.stats(),
        );
        let writer = LogWriter::new(Arc::clone(&state), wal, high_water_mark);
        std::thread::Builder::new().name("raft-log".into()).spawn(move || writer.run())?;
        Ok(Self(Arc::new(OpenLog { state, files, stats, followers: Followers::default() })))
    }

    fn contents(&self) -> MutexGuard<'_, LogContents> {
        self.0.state.contents.lock()
    }

    /// Whether nothing was ever written to it.
    pub(crate) fn is_new(&self) -> bool {
        let contents = self.contents();
        contents.vote.is_none() && contents.last.is_none()
    }

    /// Has the log go on after what a state has already, with this node as the leader.
    pub(crate) fn start_after(&self, last: LogId, node: u64) {
        let mut contents = self.contents();
        contents.vote = Some(Vote {
            leader_id: LeaderId { term: last.leader_id.term, voted_for: node },
            committed: true,
        });
        contents.continue_after(Some(last));
        contents.queue.push(LogUpdate { previous: Some(last), entries: Vec::new(), flushed: None });
        self.0.state.changed.notify_all();
    }

    /// The index after the last entry that was known to be committed.
    pub(crate) fn committed_end(&self) -> u64 {
        let contents = self.contents();
        contents.committed.min(contents.last).next_index()
    }

    /// Its figures, without a wait for an append.
    pub(crate) fn stats(&self) -> &LogStats {
        &self.0.stats
    }

    /// Whether the disk had no room for the last append.
    pub(crate) fn is_full(&self) -> bool {
        self.contents().is_full
    }

    /// Why it can't be written, once that is so. Only another start mends it.
    pub(crate) fn failure(&self) -> Option<String> {
        self.contents().failure.clone()
    }

    /// How long an append waits for the disk: the longer of the running sync's age and a typical sync of the last seconds.
    pub(crate) fn sync_delay(&self) -> Duration {
        self.contents().syncs.delay(Instant::now())
    }

    /// The term of this node's vote, which may not be on disk yet.
    pub(crate) fn term(&self) -> u64 {
        self.contents().vote.map_or(0, |vote| vote.leader_id.term)
    }

    /// Changes with each vote since the log was opened, before that vote is synced.
    pub(crate) fn watch_vote(&self) -> watch::Receiver<Option<Vote>> {
        self.0.state.vote.subscribe()
    }

    pub(crate) fn last(&self) -> Option<LogId> {
        self.contents().last
    }

    /// The last entry that is not in the log any more.
    pub(crate) fn purged(&self) -> Option<LogId> {
        self.contents().purged
    }

    /// The last of the oldest closed files of which all meet a condition. It is asked with the log locked.
    pub(crate) fn oldest_files_while(
        &self,
        condition: impl FnMut(&LogFile) -> bool,
    ) -> Option<LogFile> {
        self.contents().files().take_while(condition).last()
    }

    /// Whether a closed file has entries from this index on.
    pub(crate) fn has_closed_file_from(&self, index: u64) -> bool {
        self.contents().files().any(|file| file.end > index)
    }

    /// The nodes that it is sent to.
    pub(crate) fn followers(&self) -> &Followers {
        &self.0.followers
    }

    /// Writes wait while this is held, and fail with the error in it.
    #[cfg(test)]
    pub(crate) async fn disk_fault(&self) -> tokio::sync::MutexGuard<'_, Option<io::ErrorKind>> {
        self.0.state.disk_fault.lock().await
    }
}
