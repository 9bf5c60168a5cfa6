//! The writer thread of the Raft log. It writes all queued updates with a single sync and deletes
//! purged files, even while the disk is full.
//!
//! Each iteration takes the queued updates, writes them as one [record](super), and notifies the
//! callers that wait for the sync.
//!
//! The thread does not decide which entries are purged. It follows `LogContents::deletable`, the
//! number of the last record that is no longer needed.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_embedded::{
    ChangeRetention,
    replication::{
        AppendError, AppliedPosition, HighWaterMark, LogOffset, WriteAheadLog, deliberate_bug,
    },
};
use kvstore_storage::RecordId;
use kvstore_types::encoding::Writer as _;

use super::{
    contents::LogContents,
    log_state::LogState,
    update::{FORMAT, LogUpdate},
};
use crate::raft_types::codec;

/// The delay before an append is retried while the disk is full.
const FULL_DISK_RETRY_DELAY: Duration = Duration::from_millis(250);
/// Retention was already applied when the entries were purged, so nothing more is retained here.
const NO_RETENTION: ChangeRetention = ChangeRetention { bytes: 0, age: Duration::ZERO };
/// Entries were also already purged to free disk space, so no further space is requested here.
const NO_SHORTFALL_BYTES: u64 = 0;

pub(super) struct RaftLogWriter {
    state: Arc<LogState>,
    wal: WriteAheadLog,
    /// Records in a separate file how far the log has reached, so that startup detects a lost tail.
    high_water_mark: HighWaterMark,
    /// The record number up to which files have been deleted.
    deleted: u64,
    /// The encoded headers of the next record.
    headers: Vec<u8>,
}

impl RaftLogWriter {
    pub(super) const fn new(
        state: Arc<LogState>,
        wal: WriteAheadLog,
        high_water_mark: HighWaterMark,
    ) -> Self {
        Self { state, wal, high_water_mark, deleted: 0, headers: Vec::new() }
    }

    /// Runs until the log is closed or a write fails.
    pub(super) fn run(mut self) {
        while let Some(updates) = self.next_updates() {
            if !updates.is_empty() && self.write(updates).is_err() {
                return;
            }
            self.delete_files();
        }
    }

    /// Waits until there are updates to write or files to delete, and encodes the record headers.
    /// Returns `None` once the log is closed and no work is left.
    fn next_updates(&mut self) -> Option<Vec<LogUpdate>> {
        let mut contents = self.state.contents.lock();
        while contents.queue.is_empty() && self.deletable(&contents) <= self.deleted {
            if contents.is_stopping {
                return None;
            }
            self.state.changed.wait(&mut contents);
        }

        let updates = std::mem::take(&mut contents.queue);
        let headers = &mut self.headers;
        headers.clear();
        headers.push(FORMAT);
        codec::put_vote(headers, contents.vote.as_ref());
        codec::put_log_id(headers, contents.committed.as_ref());
        drop(contents);

        for update in &updates {
            put_update(headers, update);
        }
        Some(updates)
    }

    /// Writes the updates as one record. After an error, the log is unwritable.
    fn write(&mut self, mut updates: Vec<LogUpdate>) -> Result<RecordId, AppendError> {
        let start = self.wal.end();
        // This is a deliberate bug that only tests switch on.
        if deliberate_bug::is_enabled("acknowledges-before-sync") {
            acknowledge_before_sync(&mut updates);
        }

        let appended = self.append(&updates);
        match &appended {
            Ok(id) => self.record_success(&updates, start, id.number),
            Err(error) => self.record_failure(&mut updates, error),
        }

        self.state.progress.send_replace(());
        notify_waiters(updates, &appended);
        appended
    }

    /// Records that `updates` are on disk, in the record `number`, which begins at `start`.
    fn record_success(&mut self, updates: &[LogUpdate], start: LogOffset, number: u64) {
        self.high_water_mark
            .advance(AppliedPosition { record: number, ..AppliedPosition::default() });

        let mut contents = self.state.contents.lock();
        contents.mark_written(updates, start, number);
        contents.open_bytes = self.wal.end().offset;
        if self.wal.end().segment != start.segment {
            contents.closed = self.wal.closed_segments();
        }
    }

    /// Marks the log as unwritable, and moves the queued updates to `failed`.
    fn record_failure(&self, failed: &mut Vec<LogUpdate>, error: &AppendError) {
        tracing::error!(%error, "cannot write to the Raft log; check the disk (dmesg), \
            and then restart the node");

        // This thread is about to exit, so no update may keep waiting for it. Queued updates fail
        // together with this batch, and later updates fail immediately.
        let mut contents = self.state.contents.lock();
        contents.failure = Some(format!("cannot write to the Raft log: {error}"));
        failed.append(&mut contents.queue);
    }

    /// Appends the updates as one record, and retries for as long as the disk is full.
    fn append(&mut self, updates: &[LogUpdate]) -> Result<RecordId, AppendError> {
        loop {
            self.state.contents.lock().syncs.begin(Instant::now());
            let appended = self.append_once(updates);
            self.state.contents.lock().syncs.end(Instant::now());

            let Err(AppendError::NoSpace(error)) = &appended else { return appended };

            // Wait instead of failing, because an error would permanently stop Raft on this node.
            // The deletes that free up space also need the log.
            let is_still_open = self.wait_for_space(error);
            if !is_still_open {
                return appended;
            }
            self.delete_files();
        }
    }

    fn append_once(&mut self, updates: &[LogUpdate]) -> Result<RecordId, AppendError> {
        #[cfg(test)]
        match *self.state.disk_fault.blocking_lock() {
            Some(full @ io::ErrorKind::StorageFull) => {
                return Err(AppendError::NoSpace(full.into()));
            }
            Some(other) => return Err(AppendError::Failed(other.into())),
            None => {}
        }

        self.wal.append(
            &self.headers,
            updates.iter().flat_map(|update| update.entries.iter().flat_map(codec::values)),
        )
    }

    /// Pauses before retrying an append on a full disk. Returns `false` if the log was closed.
    fn wait_for_space(&self, error: &io::Error) -> bool {
        let mut contents = self.state.contents.lock();
        if contents.is_stopping {
            return false;
        }

        if !contents.is_full {
            contents.is_full = true;
            tracing::error!(%error, "no disk space for the Raft log; this node accepts no entries \
                until space is freed");
            self.state.progress.send_replace(());
        }

        self.state.changed.wait_for(&mut contents, FULL_DISK_RETRY_DELAY);
        !contents.is_stopping
    }

    /// Returns the record number up to which files may be deleted. The last record is always kept,
    /// because it contains the vote.
    fn deletable(&self, contents: &LogContents) -> u64 {
        contents.deletable().min(self.wal.last().number.saturating_sub(1))
    }

    fn delete_files(&mut self) {
        let deletable = self.deletable(&self.state.contents.lock());
        if deletable > self.deleted {
            self.deleted = deletable;
            self.wal.purge(deletable, &NO_RETENTION, NO_SHORTFALL_BYTES);
            self.state.contents.lock().closed = self.wal.closed_segments();
        }
    }
}

/// Appends an update, without its values, to the headers of a record.
fn put_update(headers: &mut Vec<u8>, update: &LogUpdate) {
    // The index is never used if the update has no entries.
    let first_index = update.entries.first().map_or(0, |entry| entry.log_id.index);
    codec::put_log_id(headers, update.previous.as_ref());
    headers.put_varint(update.entries.len() as u64);
    headers.put_varint(first_index);

    for entry in &update.entries {
        codec::put_entry(headers, entry);
    }
}

/// Reports the result of an append to everyone who waits for one of its updates.
fn notify_waiters(updates: Vec<LogUpdate>, appended: &Result<RecordId, AppendError>) {
    for flushed in updates.into_iter().filter_map(|update| update.flushed) {
        flushed.io_completed(match appended {
            Ok(_) => Ok(()),
            Err(error) => Err(io::Error::other(error.to_string())),
        });
    }
}

/// The deliberate bug `acknowledges-before-sync`.
fn acknowledge_before_sync(updates: &mut [LogUpdate]) {
    for update in updates {
        if let Some(flushed) = update.flushed.take() {
            flushed.io_completed(Ok(()));
        }
    }
    std::thread::park_timeout(Duration::from_millis(20));
}
