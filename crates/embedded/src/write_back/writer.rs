//! Write-back moves *dirty* data, which is logged and held in memory, into the storage engine. This
//! module has the thread that does so, and the calls that write back on the caller's thread.
//!
//! If write-back falls behind, bulk writes wait first (`commit/bulk_gate.rs`). The committer waits
//! only if the dirty data still reaches its hard limit.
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
    thread::JoinHandle,
    time::Duration,
};

use arc_swap::ArcSwap;
use kvstore_storage::EngineError;
use parking_lot::MutexGuard;

use crate::{
    engine::{durable::database::DatabaseGeneration, write_pressure::WritePressure},
    limits::UNFLUSHED_LOG_BYTES_MAX,
    tables::{StorageEngine, layout::AppliedLogTip},
    write_back::{
        replay_window::ReplayWindow,
        signal::{Urgency, WriteBackSignal},
        write_set::{DirtyQueue, FillLevel, WriteSet},
    },
};

/// How long a reader waits for a write-back that is in progress.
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
        let mut replay = self.lock_write_back(when_full)?;
        let Some(dirty) = choose(&mut self.dirty.lock()) else { return Ok(()) };
        // A set without a tip is empty.
        let Some(AppliedLogTip { record, .. }) = dirty.tip else { return Ok(()) };

        let logged_bytes = self.log.stats().written_bytes();
        self.put_dirty(&dirty, when_full)?;
        self.mark_written(&dirty, record.number);

        // `replay` measures the log that a restart would replay. A flush keeps that amount bounded.
        let needs_flush =
            replay.extend(record.number, logged_bytes, UNFLUSHED_LOG_BYTES_MAX, || {
                // If the flushed position is unreadable, assume that nothing has been flushed.
                self.last_flushed_record().map_or(0, |record| record.number)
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

    /// Writes a set of dirty data. The storage engine can reject data that is already logged,
    /// because a concurrent flush may have run out of disk space.
    fn put_dirty(&self, dirty: &WriteSet, when_full: WhenFull) -> Result<(), EngineError> {
        let mut is_waiting = false;
        loop {
            let written = self.storage.write(dirty);
            let reason = match written {
                Err(EngineError::NoSpace(reason)) if when_full == WhenFull::Wait => reason,
                final_result => {
                    if is_waiting {
                        self.full_disk.end_wait();
                    }
                    return final_result;
                }
            };

            // After the first failure, release the reserved space and tell the operator.
            if !is_waiting {
                is_waiting = true;
                self.free_disk_space();
                tracing::error!(
                    reason,
                    "a logged write is waiting for disk space; other writes are rejected until it \
                     has been applied"
                );
            }

            let may_retry = self.full_disk.wait(&reason);
            if !may_retry || self.is_stuck() {
                return Err(EngineError::NoSpace(format!(
                    "{reason}; the write will be applied at the next startup"
                )));
            }
        }
    }
}

pub(crate) struct WriteBack {
    signal: Arc<WriteBackSignal>,
    thread: Option<JoinHandle<()>>,
}

impl WriteBack {
    pub(crate) fn start<T: StorageEngine>(
        database: &Arc<ArcSwap<DatabaseGeneration<T>>>,
        signal: &Arc<WriteBackSignal>,
    ) -> std::io::Result<Self> {
        let database = Arc::clone(database);
        let thread_signal = Arc::clone(signal);

        let thread = std::thread::Builder::new()
            .name("write-back".into())
            .spawn(move || write_back_until_stopped(&database, &thread_signal))?;
        Ok(Self { signal: Arc::clone(signal), thread: Some(thread) })
    }
}

impl Drop for WriteBack {
    fn drop(&mut self) {
        self.signal.stop();

        let Some(thread) = self.thread.take() else { return };
        if thread.join().is_err() {
            tracing::error!("the write-back thread panicked");
        }
    }
}

fn write_back_until_stopped<T: StorageEngine>(
    database: &ArcSwap<DatabaseGeneration<T>>,
    signal: &WriteBackSignal,
) {
    while signal.wait() {
        let written = database.load_full().write_back(WhenFull::Wait);
        kvstore_storage::job_health::record("move logged writes to the storage engine", &written);
    }
}
