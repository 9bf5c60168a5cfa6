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
use openraft::{
    LogIdOptionExt as _, OptionalSend, RaftLogReader,
    storage::{IOFlushed, LogState, RaftLogStorage},
    type_config::TypeConfigExt as _,
};

use super::{RaftLog, contents::LogContents, update::LogUpdate};
use crate::raft_types::{LogId, RaftLogEntry, RaftVote, Types};

impl RaftLog {
    /// Reads the first chunk of `unread`, and returns it with the range that remains.
    fn next_chunk(
        &self,
        unread: Range<u64>,
    ) -> io::Result<Option<(Vec<RaftLogEntry>, Range<u64>)>> {
        if unread.is_empty() {
            return Ok(None);
        }

        let chunk = tokio::task::block_in_place(|| self.read_chunk(unread.clone()))?;
        // The chunk is empty if the range extends beyond the log.
        let Some(last) = chunk.last() else { return Ok(None) };
        let remaining = last.log_id.index + 1..unread.end;
        Ok(Some((chunk, remaining)))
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

        let chunks = stream::try_unfold(range, move |unread| {
            let log = log.clone();
            async move { log.next_chunk(unread) }
        });
        Box::pin(chunks.map_ok(|chunk| stream::iter(chunk.into_iter().map(Ok))).try_flatten())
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
            // Every record contains the vote, so an update without entries is enough to store it.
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
