//! `LogWriter`: the log's thread. It writes what was queued with one sync, and deletes purged files, also while the disk is full.
//!
//! It does not know what is purged, nor why.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_embedded::{
    ChangesKept,
    replication::{AppendError, AppliedPosition, HighWaterMark, WriteAheadLog, mutant},
};
use kvstore_storage::RecordId;
use kvstore_types::encoding::Writer as _;

use super::{
    log_state::LogState,
    step::{FORMAT, Step},
};
use crate::raft::codec;

/// While the disk is full, an append is tried again after so long.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(250);
/// What is kept was decided before the entries were purged.
const NOTHING: ChangesKept = ChangesKept { bytes: 0, age: Duration::ZERO };

pub(super) struct LogWriter {
    state: Arc<LogState>,
    wal: WriteAheadLog,
    mark: HighWaterMark,
    /// The record up to which files were deleted.
    deleted: u64,
    /// The heads of the record that is written next.
    heads: Vec<u8>,
}

impl LogWriter {
    pub(super) const fn new(state: Arc<LogState>, wal: WriteAheadLog, mark: HighWaterMark) -> Self {
        Self { state, wal, mark, deleted: 0, heads: Vec::new() }
    }

    /// Works until the log is closed, or can't be written.
    pub(super) fn run(mut self) {
        while let Some(steps) = self.next_steps() {
            if !steps.is_empty() && !self.write(steps) {
                return;
            }
            self.delete_files();
        }
    }

    /// Waits for something to write or to delete, and encodes the record.
    fn next_steps(&mut self) -> Option<Vec<Step>> {
        let mut contents = self.state.contents.lock();
        while contents.queue.is_empty() && self.deletable(contents.deletable) <= self.deleted {
            if contents.is_stopping {
                return None;
            }
            self.state.changed.wait(&mut contents);
        }
        let (steps, heads) = (std::mem::take(&mut contents.queue), &mut self.heads);
        heads.clear();
        heads.push(FORMAT);
        codec::put_vote(heads, contents.vote.as_ref());
        codec::put_log_id(heads, contents.committed.as_ref());
        drop(contents);
        for step in &steps {
            codec::put_log_id(heads, step.previous.as_ref());
            heads.put_varint(step.entries.len() as u64);
            heads.put_varint(step.entries.first().map_or(0, |entry| entry.log_id.index));
            step.entries.iter().for_each(|entry| codec::put_entry(heads, entry));
        }
        Some(steps)
    }

    /// `false` where nothing can be written any more.
    fn write(&mut self, mut steps: Vec<Step>) -> bool {
        let place = self.wal.end();
        if mutant::is("acknowledges-before-sync") {
            steps
                .iter_mut()
                .filter_map(|step| step.flushed.take())
                .for_each(|flushed| flushed.io_completed(Ok(())));
            std::thread::park_timeout(Duration::from_millis(20));
        }
        let appended = self.append(&steps);
        match &appended {
            Ok(id) => {
                self.mark.note(AppliedPosition { record: id.number, ..AppliedPosition::default() });
                let mut contents = self.state.contents.lock();
                contents.written(&steps, place, id.number);
                contents.open_bytes = self.wal.end().offset;
                if self.wal.end().segment != place.segment {
                    contents.closed = self.wal.closed_segments();
                }
            }
            Err(error) => {
                tracing::error!(%error, "the cluster's log can't be written");
                // No step may wait for a thread that has ended: those that are queued fail with these, and later ones at once.
                let mut contents = self.state.contents.lock();
                contents.failure = Some(format!("the cluster's log can't be written: {error}"));
                steps.append(&mut contents.queue);
            }
        }
        self.state.progress.send_replace(());
        let outcome =
            || appended.as_ref().map(drop).map_err(|error| io::Error::other(error.to_string()));
        steps
            .into_iter()
            .filter_map(|step| step.flushed)
            .for_each(|flushed| flushed.io_completed(outcome()));
        appended.is_ok()
    }

    fn append(&mut self, steps: &[Step]) -> Result<RecordId, AppendError> {
        loop {
            self.state.contents.lock().syncs.begin(Instant::now());
            let appended = self.append_once(steps);
            self.state.contents.lock().syncs.end(Instant::now());
            match appended {
                // An error would end this node's part in the cluster for good; and deletes need the log too.
                Err(AppendError::NoRoom(error)) if self.waits_for_room(&error) => {
                    self.delete_files()
                }
                appended => return appended,
            }
        }
    }

    fn append_once(&mut self, steps: &[Step]) -> Result<RecordId, AppendError> {
        #[cfg(test)]
        match *self.state.disk_fault.blocking_lock() {
            Some(full @ io::ErrorKind::StorageFull) => {
                return Err(AppendError::NoRoom(full.into()));
            }
            Some(other) => return Err(AppendError::Failed(other.into())),
            None => {}
        }
        self.wal.append(
            &self.heads,
            steps.iter().flat_map(|step| step.entries.iter().flat_map(codec::values)),
        )
    }

    /// `false` once the log is closed.
    fn waits_for_room(&self, error: &io::Error) -> bool {
        let mut contents = self.state.contents.lock();
        if !contents.is_stopping && !std::mem::replace(&mut contents.is_full, true) {
            tracing::error!(%error, "the disk has no room for the cluster's log: this node takes nothing until there is some");
            self.state.progress.send_replace(());
        }
        if !contents.is_stopping {
            self.state.changed.wait_for(&mut contents, FULL_DISK_PAUSE);
        }
        !contents.is_stopping
    }

    /// The last record stays, whatever was purged: it has the vote.
    fn deletable(&self, purged: u64) -> u64 {
        purged.min(self.wal.last().number.saturating_sub(1))
    }

    fn delete_files(&mut self) {
        let deletable = self.deletable(self.state.contents.lock().deletable);
        if deletable > self.deleted {
            self.deleted = deletable;
            self.wal.purge(deletable, &NOTHING, 0);
            self.state.contents.lock().closed = self.wal.closed_segments();
        }
    }
}
