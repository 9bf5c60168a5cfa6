//! The log as the Raft library uses it.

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
    OptionalSend, RaftLogReader,
    storage::{IOFlushed, LogState, RaftLogStorage},
    type_config::TypeConfigExt as _,
};

use super::{
    RaftLog,
    contents::Contents,
    step::{Step, after},
};
use crate::{
    cluster::raft_types::{Entry, LogId, Types, Vote},
    log::wal::SEGMENT_BYTES,
    mutant,
};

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

impl RaftLog {
    /// Entries of a range, from memory and from the files. Blocks where they are needed.
    pub(crate) fn read(&self, range: &Range<u64>) -> io::Result<Vec<Entry>> {
        let contents = self.shared.contents.lock();
        let (in_files, recent) = contents.read_recent(range);
        if in_files.is_empty() {
            return Ok(recent);
        }
        let places = contents.places_of(&in_files);
        drop(contents);
        let missing = || io::Error::other(format!("entries {} to {} are not in the log's files", in_files.start, in_files.end - 1));
        let mut entries = self.shared.files.read(&in_files, places.ok_or_else(missing)?)?;
        if entries.len() as u64 != in_files.end - in_files.start {
            return Err(missing());
        }
        entries.extend(recent);
        Ok(entries)
    }

    /// The last entry that neither a restart nor a listener needs, where the log has grown beyond what is kept.
    pub(crate) fn needless(&self, persisted: u64) -> Option<u64> {
        let (figures, kept) = (&self.shared.figures, &self.shared.changes_kept);
        if figures.bytes() <= kept.bytes.saturating_add(SEGMENT_BYTES) && figures.reaches_back() <= kept.age {
            return None;
        }
        let last = self.shared.contents.lock().last_of_first_file()?;
        (last < persisted || mutant::is("purges-what-is-in-no-table")).then_some(last)
    }

    /// Entries from one on, as many as are read at once.
    pub(crate) fn read_piece(&self, from: u64) -> io::Result<Vec<Entry>> {
        let end = self.shared.contents.lock().piece_end(from);
        self.read(&(from..end))
    }

    /// Changes what is in the log, and has its thread write what was queued, if anything was.
    fn change(&self, change: impl FnOnce(&mut Contents)) {
        let mut contents = self.shared.contents.lock();
        change(&mut contents);
        if !contents.queue.is_empty() {
            self.shared.changed.notify_all();
        }
    }
}

impl RaftLogReader<Types> for RaftLog {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(&mut self, range: R) -> io::Result<Vec<Entry>> {
        tokio::task::block_in_place(|| self.read(&bounds(&range)))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let piece_end = self.shared.contents.lock().piece_end(start);
        tokio::task::block_in_place(|| self.read(&(start..end.min(piece_end))))
    }

    /// Piece by piece: all that is committed and not applied may be much.
    async fn entries_stream<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend {
        let (log, range) = (self.clone(), bounds(&range));
        let pieces = stream::try_unfold(range.start, move |from| {
            let mut log = log.clone();
            async move {
                if from >= range.end {
                    return Ok(None);
                }
                let piece = log.limited_get_log_entries(from, range.end).await?;
                let next = piece.last().map_or(range.end, |entry| entry.log_id.index + 1);
                Ok::<_, io::Error>(Some((stream::iter(piece.into_iter().map(Ok)), next)))
            }
        });
        Box::pin(pieces.try_flatten())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.contents.lock().vote)
    }
}

impl RaftLogStorage<Types> for RaftLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let contents = self.shared.contents.lock();
        Ok(LogState { last_purged_log_id: contents.purged, last_log_id: contents.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let (tell, told) = Types::oneshot();
        self.change(|contents| {
            contents.vote = Some(*vote);
            contents.append(Vec::new(), Some(IOFlushed::signal(tell)));
        });
        told.await.map_err(io::Error::other)?
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        // It is written with the next record, and costs no sync of its own.
        self.shared.contents.lock().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let contents = self.shared.contents.lock();
        Ok(contents.committed.min(contents.last))
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().collect();
        self.change(|contents| contents.append(entries, Some(flushed)));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.change(|contents| {
            if after(last.as_ref()) < after(contents.last.as_ref()) {
                contents.begin_after(last);
                contents.queue.push(Step { previous: last, entries: Vec::new(), flushed: None });
            }
        });
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.change(|contents| {
            if contents.purge(upto) {
                contents.queue.push(Step { previous: contents.last, entries: Vec::new(), flushed: None });
            }
        });
        Ok(())
    }
}
