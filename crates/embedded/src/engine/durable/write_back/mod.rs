//! A change is *dirty* while it is durable in the log and served from memory, but not in the
//! storage engine yet. *Write-back* moves the dirty changes of many records into the storage engine
//! together. It normally runs on its own thread (`thread.rs`), and on other threads that cannot
//! wait for it.
//!
//! Dirty data is written in [write sets](WriteSet), which wait in the [`DirtyQueue`]. If write-back
//! falls behind, bulk writes wait first (`commit/bulk_gate/mod.rs`), and the committer waits last.
//! The limit `bytes_max` has three effects:
//!
//! - Once the next set reaches the limit, write-back starts immediately.
//! - Bulk writes wait if they would take the dirty data past two and a half times the limit, unless
//!   the dirty data is still below the limit.
//! - At three times the limit (the *hard limit*), the committer waits for the set in flight.

pub(super) mod dirty_queue;
mod replay_window;
pub(super) mod signal;
pub(super) mod thread;

use std::{
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use kvstore_storage::EngineError;
use parking_lot::{Mutex, MutexGuard};

use self::{
    dirty_queue::{DirtyQueue, FillLevel},
    replay_window::ReplayWindow,
    signal::{Urgency, WriteBackSignal},
};
use super::disk_upkeep::DiskUpkeep;
use crate::{
    entry_cache::{EntryCache, key_state::CachedKeyState},
    limits::{DIRTY_BYTES_MAX, UNFLUSHED_LOG_BYTES_MAX},
    log::{
        CommitLog,
        commit_record::{CommitRecord, KeyChange},
    },
    tables::{
        StorageEngine, applied_tip::AppliedLogTip, start_flush, stored_meta::last_flushed_record,
        write_pressure::WritePressure, write_set::WriteSet,
    },
};

/// How long a caller with `WhenFull::Fail` waits for a write-back that is in progress.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);

/// What write-back does if the disk is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WhenFull {
    /// Wait until the storage engine accepts writes again.
    Wait,
    /// Return an error, and leave it to the write-back thread to wait for space. If the error
    /// occurs during startup, the engine releases the disk space reserve and opens the database
    /// again.
    Fail,
}

/// The dirty changes of one database, and the progress of their write-back.
pub(super) struct DirtyData {
    /// The number of the last record that was written back to the storage engine.
    written_back: AtomicU64,
    queue: Mutex<DirtyQueue>,
    /// The size of `queue`, for readers that must not wait for its lock.
    bytes: AtomicU64,
    /// Held during write-back. The window inside measures the log that a restart would replay.
    write_back_lock: Mutex<ReplayWindow>,
    signal: Arc<WriteBackSignal>,
    /// The amount of dirty data that triggers an immediate write-back.
    bytes_max: usize,
}

/// Read access to the queue. While it exists, no record is applied and none leaves the queue.
pub(super) struct LockedQueue<'a>(MutexGuard<'a, DirtyQueue>);

/// The storage engine that receives the dirty data, and the other parts that write-back affects.
pub(super) struct WriteBackTarget<'a, T> {
    pub(super) storage: &'a T,
    pub(super) cache: &'a EntryCache,
    pub(super) log: &'a dyn CommitLog,
    pub(super) disk: &'a DiskUpkeep,
}

impl DirtyData {
    /// Starts without dirty changes, for a storage engine whose last log record is `written_back`.
    pub(super) fn new(
        written_back: u64,
        entry_cache_bytes: u64,
        signal: Arc<WriteBackSignal>,
    ) -> Self {
        let bytes_max = (entry_cache_bytes / 8).min(DIRTY_BYTES_MAX);
        Self {
            written_back: AtomicU64::new(written_back),
            queue: Mutex::default(),
            bytes: AtomicU64::new(0),
            write_back_lock: Mutex::default(),
            signal,
            bytes_max: usize::try_from(bytes_max).unwrap_or(usize::MAX),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn written_back(&self) -> u64 {
        self.written_back.load(Ordering::Acquire)
    }

    pub(super) fn fill_level(&self) -> FillLevel {
        self.queue.lock().fill_level(self.bytes_max)
    }

    pub(super) fn lock(&self) -> LockedQueue<'_> {
        LockedQueue(self.queue.lock())
    }

    pub(super) fn try_lock_for(&self, timeout: Duration) -> Option<LockedQueue<'_>> {
        self.queue.try_lock_for(timeout).map(LockedQueue)
    }

    /// Queues the changes of a logged record. `cache_change` adds a change to the entry cache, and
    /// returns the new state, which the queue shares. Scans see the changes once the returned guard
    /// is dropped.
    pub(super) fn add_record(
        &self,
        record: &CommitRecord,
        tip: AppliedLogTip,
        cache_change: impl Fn(&KeyChange) -> Arc<CachedKeyState>,
    ) -> LockedQueue<'_> {
        let mut queue = self.queue.lock();

        queue.next.add_record(record, tip);
        for change in &record.keys {
            let state = cache_change(change);
            queue.next.add_key(change, state);
        }

        self.bytes.store(queue.bytes() as u64, Ordering::Relaxed);
        LockedQueue(queue)
    }

    /// Has the write-back thread start without waiting for more records.
    pub(super) fn request_write_back(&self) {
        self.signal.notify(Urgency::Immediate);
    }

    /// Writes the dirty data to the storage engine, at least up to the log record `until`.
    pub(super) fn write_back(
        &self,
        target: &WriteBackTarget<'_, impl StorageEngine>,
        until: u64,
        when_full: WhenFull,
    ) -> Result<(), EngineError> {
        while self.written_back() < until {
            self.write_next(target, when_full, DirtyQueue::next_to_write)?;
        }
        Ok(())
    }

    /// Wakes the write-back thread. If that thread has fallen behind, the caller first waits until
    /// the write set in flight has been written, which slows down new writes.
    pub(super) fn write_back_later(
        &self,
        target: &WriteBackTarget<'_, impl StorageEngine>,
    ) -> Result<(), EngineError> {
        let fill = self.fill_level();
        if fill == FillLevel::Behind {
            self.write_next(target, WhenFull::Wait, DirtyQueue::in_flight)?;
        }

        let urgency = match fill {
            FillLevel::BelowLimit => Urgency::Batched,
            FillLevel::Full | FillLevel::Behind => Urgency::Immediate,
        };
        self.signal.notify(urgency);
        Ok(())
    }

    /// Returns whether there is room for a bulk write of `bytes`.
    pub(super) fn write_pressure(&self, storage: &impl StorageEngine, bytes: u64) -> WritePressure {
        let dirty = self.bytes();
        let limit = self.bytes_max as u64;

        // The committer waits at three times the limit. Bulk writes stop at two and a half times
        // the limit, which leaves room for small writes.
        let exceeds_bulk_limit = dirty + bytes > limit * 5 / 2;
        // Below the limit, no immediate write-back starts, so waiting would not free memory soon.
        let is_write_back_urgent = dirty >= limit;
        if is_write_back_urgent && exceeds_bulk_limit {
            return WritePressure::Full;
        }
        storage.write_pressure(dirty + bytes)
    }

    /// Writes the set that `choose` selects, if there is one.
    fn write_next(
        &self,
        target: &WriteBackTarget<'_, impl StorageEngine>,
        when_full: WhenFull,
        choose: fn(&mut DirtyQueue) -> Option<Arc<WriteSet>>,
    ) -> Result<(), EngineError> {
        // The lock that serializes write-backs also guards the replay window.
        let mut replay = self.lock_write_back(when_full)?;
        let Some(dirty) = choose(&mut self.queue.lock()) else { return Ok(()) };
        // A set without a tip is empty.
        let Some(AppliedLogTip { record, .. }) = dirty.tip else { return Ok(()) };

        let logged_bytes = target.log.stats().written_bytes();
        target.write(&dirty, when_full)?;
        self.mark_written(target.cache, &dirty, record.number);

        // `replay` measures the log that a restart would replay. A flush keeps that amount bounded.
        let needs_flush =
            replay.extend(record.number, logged_bytes, UNFLUSHED_LOG_BYTES_MAX, || {
                target.flushed_record_number()
            });
        if needs_flush {
            drop(replay);
            start_flush(target.storage);
        }
        Ok(())
    }

    fn lock_write_back(
        &self,
        when_full: WhenFull,
    ) -> Result<MutexGuard<'_, ReplayWindow>, EngineError> {
        match when_full {
            WhenFull::Wait => Ok(self.write_back_lock.lock()),
            WhenFull::Fail => self.write_back_lock.try_lock_for(LOCK_TIMEOUT).ok_or_else(|| {
                EngineError::NoSpace("earlier writes are still waiting to be applied".into())
            }),
        }
    }

    /// Removes a set that has been written from the queue and from the dirty index.
    fn mark_written(&self, cache: &EntryCache, written: &WriteSet, last_record: u64) {
        self.written_back.store(last_record, Ordering::Release);

        let mut queue = self.queue.lock();
        queue.mark_written();
        self.bytes.store(queue.bytes() as u64, Ordering::Relaxed);
        drop(queue);

        for change in written.changes() {
            cache.mark_written(&change.key, &change.state);
        }
    }

    /// Blocks write-back until the returned guard is dropped.
    #[cfg(test)]
    pub(super) fn block_write_back(&self) -> MutexGuard<'_, ReplayWindow> {
        self.write_back_lock.lock()
    }

    /// Puts the next set in flight without writing it.
    #[cfg(test)]
    pub(super) fn put_next_set_in_flight(&self) {
        self.queue.lock().next_to_write();
    }
}

impl LockedQueue<'_> {
    /// Releases the lock while `action` runs.
    pub(super) fn unlocked<R>(&mut self, action: impl FnOnce() -> R) -> R {
        MutexGuard::unlocked(&mut self.0, action)
    }
}

impl Deref for LockedQueue<'_> {
    type Target = DirtyQueue;

    fn deref(&self) -> &DirtyQueue {
        &self.0
    }
}

impl<T: StorageEngine> WriteBackTarget<'_, T> {
    /// Writes a set of dirty data. The storage engine can reject data that is already logged,
    /// because a concurrent flush may have run out of disk space.
    fn write(&self, dirty: &WriteSet, when_full: WhenFull) -> Result<(), EngineError> {
        match self.storage.write(dirty) {
            Err(EngineError::NoSpace(reason)) if when_full == WhenFull::Wait => {
                self.retry_on_full_disk(dirty, reason)
            }
            result => result,
        }
    }

    /// Releases the reserved disk space, and repeats a write until it no longer fails for lack of
    /// space. Gives up at shutdown, or if the storage engine must be reopened.
    fn retry_on_full_disk(&self, dirty: &WriteSet, mut reason: String) -> Result<(), EngineError> {
        self.disk.free_disk_space(self.storage);
        tracing::error!(
            reason,
            "a logged write is waiting for disk space; other writes are rejected until it has been \
             applied"
        );

        while self.disk.full_disk().wait(&reason) && !self.disk.is_stuck() {
            match self.storage.write(dirty) {
                Err(EngineError::NoSpace(new_reason)) => reason = new_reason,
                result => {
                    self.disk.full_disk().end_wait();
                    return result;
                }
            }
        }
        Err(EngineError::NoSpace(format!(
            "{reason}; the write will be applied at the next startup"
        )))
    }

    /// If the flushed position is unreadable, this assumes that nothing has been flushed.
    fn flushed_record_number(&self) -> u64 {
        last_flushed_record(self.storage).map_or(0, |record| record.number)
    }
}
