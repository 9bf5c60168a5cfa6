//! Write-back. Once a write is durable in the log, it is served from the entry cache. Shortly
//! afterward it is written to the storage engine, together with many other records.
//!
//! A snapshot for arbitrary reads needs all data to be in the storage engine, so it triggers a
//! write-back first. For a short time after a range scan, each record is written through
//! immediately, which keeps scans as fast as they would be without write-back. If the storage
//! engine rejects writes, for example because of a full disk or corruption, readers get an overlay
//! of the dirty data instead.

use std::{
    sync::{Arc, atomic::Ordering},
    thread::JoinHandle,
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use kvstore_storage::EngineError;

use super::database::DatabaseGeneration;
use crate::{
    engine::ReadTier,
    limits::UNFLUSHED_LOG_BYTES_MAX,
    storage_engine::{StorageEngine, layout::AppliedLogTip},
    write_back::{
        signal::WriteBackSignal,
        write_set::{DirtyKeyOverlay, DirtyQueue, FillLevel, WriteSet},
    },
};

/// How long after a scan further scans are expected.
const SCAN_WINDOW: Duration = Duration::from_millis(500);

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
        self.storage.corruption().is_none()
            && self.full_disk.blocking_reason().is_none()
            && self.write_back(WhenFull::Fail).is_ok()
    }

    /// Wakes the write-back thread. If that thread has fallen behind, the caller first waits until
    /// the write set in flight has been written, which slows down new writes.
    pub(crate) fn write_back_later(&self) -> Result<(), EngineError> {
        let fill = self.dirty.lock().fill_level(self.dirty_bytes_max);
        if fill == FillLevel::Behind {
            self.write_next(WhenFull::Wait, DirtyQueue::in_flight)?;
        }
        self.signal.notify(fill != FillLevel::BelowLimit);
        Ok(())
    }

    fn write_next(
        &self,
        when_full: WhenFull,
        choose: fn(&mut DirtyQueue) -> Option<Arc<WriteSet>>,
    ) -> Result<(), EngineError> {
        let guard = match when_full {
            WhenFull::Wait => Some(self.write_back_lock.lock()),
            WhenFull::Fail => self.write_back_lock.try_lock_for(LOCK_TIMEOUT),
        };
        let Some(mut replay) = guard else {
            return Err(EngineError::NoSpace(
                "earlier writes are still waiting to be applied".into(),
            ));
        };
        let Some(dirty) = choose(&mut self.dirty.lock()) else { return Ok(()) };
        let Some(AppliedLogTip { record, .. }) = dirty.tip else { return Ok(()) };
        let logged_bytes = self.log.stats().written_bytes();
        self.put_dirty(&dirty, when_full)?;
        self.written_back.store(record.number, Ordering::Release);
        self.dirty.lock().mark_written();
        for change in dirty.changes() {
            self.cache.mark_written(&change.key, &change.state);
        }
        let flushed = || self.last_flushed_record().map_or(0, |record| record.number);
        if replay.extend(record.number, logged_bytes, UNFLUSHED_LOG_BYTES_MAX, flushed) {
            drop(replay);
            self.start_flush();
        }
        Ok(())
    }

    /// Writes a set of dirty data. The storage engine can reject data that is already logged,
    /// because a concurrent flush may have run out of disk space.
    fn put_dirty(&self, dirty: &WriteSet, when_full: WhenFull) -> Result<(), EngineError> {
        let mut is_waiting = false;
        loop {
            let reason = match self.storage.write(dirty) {
                Err(EngineError::NoSpace(reason)) if when_full == WhenFull::Wait => reason,
                applied => {
                    if is_waiting {
                        self.full_disk.end_wait();
                    }
                    return applied;
                }
            };
            if !is_waiting {
                is_waiting = true;
                self.free_disk_space();
                tracing::error!(
                    reason,
                    "a logged write is waiting for disk space; other writes are rejected until it \
                     has been applied"
                );
            }
            if !self.full_disk.wait(&reason) || self.is_stuck() {
                return Err(EngineError::NoSpace(format!(
                    "{reason}; the write will be applied at the next startup"
                )));
            }
        }
    }

    /// Returns a snapshot of all applied writes. If the storage engine rejects writes, the overlay
    /// contains the dirty data that the snapshot lacks.
    pub(crate) fn snapshot(
        &self,
        tier: ReadTier,
    ) -> Result<(T::Snapshot<'_>, DirtyKeyOverlay), EngineError> {
        if self.written_back.load(Ordering::Acquire) >= self.tip().record.number {
            return Ok((self.storage.snapshot(), DirtyKeyOverlay::new()));
        }
        if tier != ReadTier::Disk {
            return Err(EngineError::WouldBlock);
        }
        if self.try_write_back() {
            return Ok((self.storage.snapshot(), DirtyKeyOverlay::new()));
        }
        // Holding the lock prevents data from leaving the dirty queue between taking the snapshot
        // and building the overlay.
        let dirty = self.dirty.lock();
        Ok((self.storage.snapshot(), dirty.overlay()))
    }

    pub(super) fn record_scan(&self) {
        *self.last_scan_at.lock() = Some(Instant::now());
    }

    pub(crate) fn expects_scans(&self) -> bool {
        self.last_scan_at.lock().is_some_and(|at| at.elapsed() < SCAN_WINDOW)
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
        let (database, thread_signal) = (Arc::clone(database), Arc::clone(signal));
        let work = move || {
            while thread_signal.wait() {
                let written = database.load_full().write_back(WhenFull::Wait);
                kvstore_storage::job_health::record(
                    "move logged writes to the storage engine",
                    &written,
                );
            }
        };
        let thread = std::thread::Builder::new().name("write-back".into()).spawn(work)?;
        Ok(Self { signal: Arc::clone(signal), thread: Some(thread) })
    }
}

impl Drop for WriteBack {
    fn drop(&mut self) {
        self.signal.stop();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the write-back thread panicked");
        }
    }
}
