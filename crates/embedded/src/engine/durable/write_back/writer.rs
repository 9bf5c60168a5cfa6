//! Write-back moves *dirty* data, which is logged and held in memory, into the storage engine. It
//! normally runs on its own thread (`thread.rs`), and on other threads that cannot wait for it.
//!
//! If write-back falls behind, bulk writes wait first (`commit/bulk_gate/mod.rs`). The committer
//! waits only if the dirty data still reaches its hard limit.
//!
//! Dirty data is written in *write sets*. One set can be *in flight* while the next one collects
//! new records. The limit `dirty_bytes_max` has three effects:
//!
//! - Once the next set reaches the limit, write-back starts immediately.
//! - Bulk writes wait if they would take the dirty data past two and a half times the limit, unless
//!   the dirty data is still below the limit.
//! - At three times the limit (the *hard limit*), the committer waits for the set in flight.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use kvstore_storage::EngineError;
use parking_lot::MutexGuard;

use crate::{
    engine::durable::{
        database::DatabaseGeneration,
        write_back::{
            dirty_queue::{DirtyQueue, FillLevel},
            replay_window::ReplayWindow,
            signal::Urgency,
        },
    },
    limits::UNFLUSHED_LOG_BYTES_MAX,
    tables::{
        StorageEngine, applied_tip::AppliedLogTip, write_pressure::WritePressure,
        write_set::WriteSet,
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

impl<T: StorageEngine> DatabaseGeneration<T> {
    /// Writes all dirty data to the storage engine.
    pub(crate) fn write_back(&self, when_full: WhenFull) -> Result<(), EngineError> {
        let until = self.tip().record.number;
        while self.written_back.load(Ordering::Acquire) < until {
            self.write_next(when_full, DirtyQueue::next_to_write)?;
        }
        Ok(())
    }

    /// Like [`Self::write_back`], but does not wait on a full disk. Returns `false` if dirty data
    /// remains.
    pub(crate) fn try_write_back(&self) -> bool {
        if self.storage.corruption().is_some() || self.full_disk.blocking_reason().is_some() {
            return false;
        }
        self.write_back(WhenFull::Fail).is_ok()
    }

    /// Wakes the write-back thread. If that thread has fallen behind, the caller first waits until
    /// the write set in flight has been written, which slows down new writes.
    pub(crate) fn write_back_later(&self) -> Result<(), EngineError> {
        let fill = self.dirty.lock().fill_level(self.dirty_bytes_max);
        if fill == FillLevel::Behind {
            self.write_next(WhenFull::Wait, DirtyQueue::in_flight)?;
        }

        let urgency = match fill {
            FillLevel::BelowLimit => Urgency::Batched,
            FillLevel::Full | FillLevel::Behind => Urgency::Immediate,
        };
        self.signal.notify(urgency);
        Ok(())
    }

    /// Returns whether there is room for a bulk write of `bytes`.
    pub(crate) fn write_pressure(&self, bytes: u64) -> WritePressure {
        let dirty = self.dirty_bytes.load(Ordering::Relaxed);
        let limit = self.dirty_bytes_max as u64;

        // The committer waits at three times the limit. Bulk writes stop at two and a half times
        // the limit, which leaves room for small writes.
        let exceeds_bulk_limit = dirty + bytes > limit * 5 / 2;
        // Below the limit, no immediate write-back starts, so waiting would not free memory soon.
        let is_write_back_urgent = dirty >= limit;
        if is_write_back_urgent && exceeds_bulk_limit {
            return WritePressure::Full;
        }
        self.storage.write_pressure(dirty + bytes)
    }

    /// Writes the set that `choose` selects, if there is one.
    fn write_next(
        &self,
        when_full: WhenFull,
        choose: fn(&mut DirtyQueue) -> Option<Arc<WriteSet>>,
    ) -> Result<(), EngineError> {
        // The lock that serializes write-backs also guards the replay window.
        let mut replay = self.lock_write_back(when_full)?;
        let Some(dirty) = choose(&mut self.dirty.lock()) else { return Ok(()) };
        // A set without a tip is empty.
        let Some(AppliedLogTip { record, .. }) = dirty.tip else { return Ok(()) };

        let logged_bytes = self.log.stats().written_bytes();
        self.write_to_storage(&dirty, when_full)?;
        self.mark_written(&dirty, record.number);

        // `replay` measures the log that a restart would replay. A flush keeps that amount bounded.
        let needs_flush =
            replay.extend(record.number, logged_bytes, UNFLUSHED_LOG_BYTES_MAX, || {
                self.flushed_record_number()
            });
        if needs_flush {
            drop(replay);
            self.start_flush();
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

    /// Writes a set of dirty data. The storage engine can reject data that is already logged,
    /// because a concurrent flush may have run out of disk space.
    fn write_to_storage(&self, dirty: &WriteSet, when_full: WhenFull) -> Result<(), EngineError> {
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
        self.free_disk_space();
        tracing::error!(
            reason,
            "a logged write is waiting for disk space; other writes are rejected until it has been \
             applied"
        );

        while self.full_disk.wait(&reason) && !self.is_stuck() {
            match self.storage.write(dirty) {
                Err(EngineError::NoSpace(new_reason)) => reason = new_reason,
                result => {
                    self.full_disk.end_wait();
                    return result;
                }
            }
        }
        Err(EngineError::NoSpace(format!(
            "{reason}; the write will be applied at the next startup"
        )))
    }

    /// Removes a set that has been written from the queue and from the dirty index.
    fn mark_written(&self, written: &WriteSet, last_record: u64) {
        self.written_back.store(last_record, Ordering::Release);

        let mut queue = self.dirty.lock();
        queue.mark_written();
        self.dirty_bytes.store(queue.bytes() as u64, Ordering::Relaxed);
        drop(queue);

        for change in written.changes() {
            self.cache.mark_written(&change.key, &change.state);
        }
    }

    /// If the flushed position is unreadable, this assumes that nothing has been flushed.
    fn flushed_record_number(&self) -> u64 {
        self.last_flushed_record().map_or(0, |record| record.number)
    }
}
