//! Write-back: what is durable in the log is served from the entry cache, and written to the tables a moment later, many records at once.
//!
//! Pages and reads of several keys need all of it in the tables. So such a reader has it written first, and for a while after that each
//! record is written as it comes: pages are as fast as without write-back. Where the tables take no writes, as on a full disk or after
//! damage, readers get an overlay of what they lack.

use std::{
    sync::{Arc, atomic::Ordering},
    thread::JoinHandle,
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use kvstore_storage::EngineError;

use super::database::Database;
use crate::{
    engine::ReadTier,
    storage_engine::StorageEngine,
    write_back::{
        signal::WriteBackSignal,
        write_set::{DirtyQueue, FillLevel, Overlay, WriteSet},
    },
};

/// For how long after a page the next ones are expected.
const SCAN_WINDOW: Duration = Duration::from_millis(500);

/// How long a reader waits for a write that is under way.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);

/// Of the thread that writes back, above that of the others.
const NICENESS: i32 = 5;

/// What to do with records that a full disk has no room for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WhenFull {
    /// Wait until the tables take writes again.
    Wait,
    /// Fail: the write-back thread does the waiting, or a start makes room and begins again.
    Fail,
}

impl<T: StorageEngine> Database<T> {
    /// Writes all to the tables that they lack.
    pub(crate) fn write_back(&self, when_full: WhenFull) -> Result<(), EngineError> {
        let until = self.tip().record.number;
        while self.written_back.load(Ordering::Acquire) < until {
            self.write_next(when_full, DirtyQueue::take)?;
        }
        Ok(())
    }

    /// The same without a wait for a full disk. `false` where the tables still lack something.
    pub(crate) fn try_write_back(&self) -> bool {
        self.storage.corruption().is_none()
            && self.full_disk.blocking_reason().is_none()
            && self.write_back(WhenFull::Fail).is_ok()
    }

    /// Has the thread write what waits, and lets it get on where it is behind.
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
        let Some(_guard) = guard else {
            return Err(EngineError::NoSpace("earlier writes still wait to be applied".into()));
        };
        let Some(dirty) = choose(&mut self.dirty.lock()) else { return Ok(()) };
        self.put_dirty(&dirty, when_full)?;
        if let Some(tip) = dirty.tip {
            self.written_back.store(tip.record.number, Ordering::Release);
        }
        self.dirty.lock().mark_written();
        dirty.transient().for_each(|(key, state)| self.cache.release(key, state));
        Ok(())
    }

    /// The tables may refuse what is in the log: a flush that began meanwhile may have met a full disk.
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
                    "a write is in the log, and waits for room on the disk; until it is applied, others are refused"
                );
            }
            if !self.full_disk.wait(&reason) || self.is_stuck() {
                return Err(EngineError::NoSpace(format!("{reason}; the next start applies it")));
            }
        }
    }

    /// A snapshot of all that was applied, and what the tables lack of it where they take no writes.
    pub(crate) fn snapshot(
        &self,
        tier: ReadTier,
    ) -> Result<(T::Snapshot<'_>, Overlay), EngineError> {
        *self.last_scan_at.lock() = Some(Instant::now());
        if self.written_back.load(Ordering::Acquire) >= self.tip().record.number {
            return Ok((self.storage.snapshot(), Overlay::new()));
        }
        if tier != ReadTier::Disk {
            return Err(EngineError::WouldBlock);
        }
        if self.try_write_back() {
            return Ok((self.storage.snapshot(), Overlay::new()));
        }
        // Nothing can be written and forgotten between the two.
        let dirty = self.dirty.lock();
        Ok((self.storage.snapshot(), dirty.overlay()))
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
        database: &Arc<ArcSwap<Database<T>>>,
        signal: &Arc<WriteBackSignal>,
    ) -> std::io::Result<Self> {
        let (database, thread_signal) = (Arc::clone(database), Arc::clone(signal));
        let work = move || {
            // Requests come first. Where it falls behind, writers lend a hand.
            let _ = rustix::process::nice(NICENESS);
            let mut is_logged = false;
            while thread_signal.wait() {
                let written = database.load_full().write_back(WhenFull::Wait);
                if let Err(error) = &written
                    && !is_logged
                {
                    tracing::warn!(%error, "writes that are in the log could not be put into tables; they are served from memory");
                }
                is_logged = written.is_err();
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
            tracing::error!("the write-back panicked");
        }
    }
}
