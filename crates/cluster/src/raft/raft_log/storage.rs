//! Implements openraft's log storage traits for [`RaftLog`].

use std::{
    fmt::Debug,
    io,
    ops::{Bound, Range, RangeBounds},
};

use futures_util::{
    TryStreamExt as _,
    stream::{self, Stream},
};
use kvstore_embedded::replication::mutant;
use openraft::{
    LogIdOptionExt as _, OptionalSend, RaftLogReader,
    storage::{IOFlushed, LogState, RaftLogStorage},
    type_config::TypeConfigExt as _,
};

use super::{RaftLog, contents::LogContents, update::LogUpdate};
use crate::raft::raft_types::{LogId, RaftLogEntry, RaftVote, Types};

/// Converts any range of indexes to a half-open one.
fn bounds(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(first) => *first,
        Bound::Excluded(before) => before + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end.max(start)
}

/// Returns whether a read failed because it started before the first entry of the log.
pub(crate) fn is_purged(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|error| error.is::<EntryPurgedError>())
}

#[derive(Debug, thiserror::Error)]
#[error("entry {wanted} is needed, but the log starts at entry {first}")]
struct EntryPurgedError {
    first: u64,
    wanted: u64,
}

/// Fails if `range` asks for entries before the start of the log.
fn check_start(contents: &LogContents, range: &Range<u64>) -> io::Result<()> {
    let first = contents.first();
    if range.start < first && !range.is_empty() {
        Err(io::Error::other(EntryPurgedError { first, wanted: range.start }))
    } else {
        Ok(())
    }
}

impl RaftLog {
    /// Reads the existing entries in `range` from memory and from the files. Blocks if it has to
    /// read the files.
    ///
    /// # Errors
    /// Fails if the range starts before the log ([`is_purged`]) or the files cannot be read.
    fn read(&self, range: &Range<u64>) -> io::Result<Vec<RaftLogEntry>> {
        let contents = self.contents();
        check_start(&contents, range)?;

        let (in_files, recent) = contents.read_recent(range);
        if in_files.is_empty() {
            return Ok(recent);
        }

        let span = contents.locate(&in_files);
        drop(contents);
        let Some(span) = span else { return Err(self.missing_entries_error(range, &in_files)) };

        let mut entries = self.0.files.read(&in_files, span)?;
        if entries.len() as u64 != in_files.end - in_files.start {
            return Err(self.missing_entries_error(range, &in_files));
        }

        entries.extend(recent);
        Ok(entries)
    }

    /// Returns the error for a read of `range` that did not find all entries of `in_files`. The
    /// caller must not hold the lock.
    fn missing_entries_error(&self, range: &Range<u64>, in_files: &Range<u64>) -> io::Error {
        // A file may have been deleted while the lock was released.
        if let Err(purged) = check_start(&self.contents(), range) {
            return purged;
        }

        io::Error::other(format!(
            "entries {} to {} are missing from the log files",
            in_files.start,
            in_files.end - 1
        ))
    }

    /// Reads one chunk of entries from the start of `range`.
    ///
    /// # Errors
    /// Fails if the range starts before the log ([`is_purged`]) or the files cannot be read.
    pub(crate) fn read_chunk(&self, range: Range<u64>) -> io::Result<Vec<RaftLogEntry>> {
        let contents = self.contents();
        let start = if mutant::is_enabled("starts-with-a-hole") {
            range.start.max(contents.first())
        } else {
            range.start
        };
        let end = range.end.min(contents.chunk_end(start));
        drop(contents);

        self.read(&(start..end))
    }

    /// Modifies the log's contents and wakes the writer thread to persist the change.
    fn change(&self, change: impl FnOnce(&mut LogContents)) -> io::Result<()> {
        let mut contents = self.contents();
        if let Some(failure) = &contents.failure {
            return Err(io::Error::other(failure.clone()));
        }

        change(&mut contents);
        self.0.state.changed.notify_all();
        Ok(())
    }
}

impl RaftLogReader<Types> for RaftLog {
    /// Returns the existing entries in `range`. openraft only calls this during startup.
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<RaftLogEntry>> {
        let range = bounds(&range);
        let first = self.contents().first();
        tokio::task::block_in_place(|| self.read(&(range.start.max(first)..range.end)))
    }

    /// Reads entries for a replication task.
    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<RaftLogEntry>> {
        tokio::task::block_in_place(|| self.read_chunk(start..end))
    }

    /// Reads entries for the state machine. Unlike the default method, this never skips purged
    /// ones.
    async fn entries_stream<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = io::Result<RaftLogEntry>> + OptionalSend {
        let log = self.clone();
        let range = bounds(&range);

        let chunks = stream::try_unfold(range.start, move |from| {
            let log = log.clone();
            async move {
                if from >= range.end {
                    return Ok(None);
                }

                let chunk = tokio::task::block_in_place(|| log.read_chunk(from..range.end))?;
                // The chunk is empty if the range extends beyond the log, which ends the stream.
                let next = chunk.last().map_or(range.end, |entry| entry.log_id.index + 1);
                Ok::<_, io::Error>(Some((stream::iter(chunk.into_iter().map(Ok)), next)))
            }
        });
        Box::pin(chunks.try_flatten())
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        Ok(self.contents().vote)
    }
}

impl RaftLogStorage<Types> for RaftLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let contents = self.contents();
        Ok(LogState { last_purged_log_id: contents.purged, last_log_id: contents.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        let (sender, synced) = Types::oneshot();
        self.change(|contents| {
            contents.vote = Some(*vote);
            contents.append(Vec::new(), Some(IOFlushed::signal(sender)));
        })?;

        self.0.state.vote.send_replace(Some(*vote));
        self.0.state.progress.send_replace(());

        synced.await.map_err(io::Error::other)?
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        // The commit index is written with the next record, so it needs no extra sync.
        self.contents().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let contents = self.contents();
        Ok(contents.committed.min(contents.last))
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftLogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().collect();
        self.change(|contents| contents.append(entries, Some(flushed)))
    }

    /// Waits for the disk, because Raft may install a snapshot next. After a crash, the removed
    /// entries would contradict that snapshot.
    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        if last.next_index() >= self.last().next_index() {
            return Ok(());
        }

        let (sender, synced) = Types::oneshot();
        self.change(|contents| {
            contents.continue_after(last);
            let flushed = Some(IOFlushed::signal(sender));
            contents.queue.push(LogUpdate { previous: last, entries: Vec::new(), flushed });
        })?;
        synced.await.map_err(io::Error::other)?
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.change(|contents| {
            let is_empty = contents.purge(upto);
            if is_empty {
                // An update without entries stores the new end of the log, which a snapshot may
                // have moved past the last entry in the files.
                contents.queue.push(LogUpdate {
                    previous: contents.last,
                    entries: Vec::new(),
                    flushed: None,
                });
            }
        })
    }
}
