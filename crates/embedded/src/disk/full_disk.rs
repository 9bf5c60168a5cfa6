//! Tracks whether the last write failed because the disk was full, and lets a write that is already
//! logged wait for space.
//!
//! The amount of free space is not a reliable signal, because quotas, inodes and file system
//! overhead can make writes fail earlier. The disk is therefore considered full from a failed write
//! until the next successful one.
//!
//! The three flags describe increasingly severe conditions:
//!
//! - *Rejecting* lasts from `record_failure` to `record_success`. New writes may still be
//!   attempted.
//! - *Waiting* lasts from `wait` to `end_wait`. A logged write can no longer be rejected, so it is
//!   retried, and no other write is accepted in the meantime.
//! - *Stuck* means that the storage engine keeps failing although the disk has space again. This
//!   flag is never cleared, because the engine must be reopened.

use std::{
    io,
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::util::stop_signal::StopSignal;

/// The delay between attempts to apply a write that is waiting for space.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The longest time that RocksDB should need to recover from a full disk. It checks for space every
/// 5 seconds and flushes before it resumes.
const RECOVERY_MAX: Duration = Duration::from_secs(8);
/// How often to probe the disk for free space.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The latest of the free-space probes that run while writes are failing.
#[derive(Clone, Copy)]
struct Probe {
    at: Instant,
    /// The time since which every probe has found free space, or `None` if this one found none.
    has_space_since: Option<Instant>,
}

impl Probe {
    fn following(previous: Option<Self>, has_space: bool, now: Instant) -> Self {
        if !has_space {
            return Self { at: now, has_space_since: None };
        }
        match previous {
            Some(Self { has_space_since: Some(since), .. }) => {
                Self { at: now, has_space_since: Some(since) }
            }
            _ => Self { at: now, has_space_since: Some(now) },
        }
    }
}

/// Tracks whether the last write failed for lack of disk space.
#[derive(Default)]
pub(crate) struct FullDisk {
    /// Whether the last write failed for lack of space.
    is_rejecting: AtomicBool,
    /// Whether a write that is already logged is waiting for space.
    is_waiting: AtomicBool,
    /// The error message of the failed write.
    reason: Mutex<String>,
    signal: StopSignal,
    last_probe: Mutex<Option<Probe>>,
    /// See [`Self::detect_stuck`].
    is_stuck: AtomicBool,
}

impl FullDisk {
    /// Records that a write failed for lack of space.
    pub(crate) fn record_failure(&self, reason: &str) {
        reason.clone_into(&mut self.reason.lock());
        self.is_rejecting.store(true, Ordering::Release);
    }

    /// Records that a write succeeded.
    pub(crate) fn record_success(&self) {
        if self.is_rejecting.load(Ordering::Relaxed) {
            self.is_rejecting.store(false, Ordering::Release);
            *self.last_probe.lock() = None;
        }
    }

    /// Returns whether the storage engine still rejects writes although the disk has had space for
    /// long enough to recover. After some errors, such as an exceeded quota, RocksDB never recovers
    /// and must be reopened.
    pub(crate) fn detect_stuck(&self, has_space: impl FnOnce() -> bool) -> bool {
        let mut last_probe = self.last_probe.lock();
        let now = Instant::now();

        let probe = match *last_probe {
            Some(recent) if now - recent.at < PROBE_INTERVAL => recent,
            previous => Probe::following(previous, has_space(), now),
        };
        *last_probe = Some(probe);

        let is_stuck = probe.has_space_since.is_some_and(|since| now - since >= RECOVERY_MAX);
        if is_stuck {
            self.is_stuck.store(true, Ordering::Release);
        }
        is_stuck
    }

    pub(crate) fn is_stuck(&self) -> bool {
        self.is_stuck.load(Ordering::Acquire)
    }

    /// Returns the error message if the last write failed for lack of space.
    pub(crate) fn rejection_reason(&self) -> Option<String> {
        self.is_rejecting.load(Ordering::Acquire).then(|| self.reason.lock().clone())
    }

    /// Returns the error message while a logged write is waiting for space. No other write can be
    /// applied until that write is.
    pub(crate) fn blocking_reason(&self) -> Option<String> {
        self.is_waiting.load(Ordering::Acquire).then(|| self.reason.lock().clone())
    }

    /// Waits before the next attempt to apply a logged write. Returns `false` if the store is
    /// shutting down.
    pub(crate) fn wait(&self, reason: &str) -> bool {
        self.record_failure(reason);
        self.is_waiting.store(true, Ordering::Release);
        self.signal.wait(RETRY_INTERVAL)
    }

    pub(crate) fn end_wait(&self) {
        self.is_waiting.store(false, Ordering::Release);
    }

    /// Cancels any wait because the store is shutting down.
    pub(crate) fn stop(&self) {
        self.signal.stop();
    }
}

/// Returns whether an error means that the disk is out of blocks or inodes, or that a quota is
/// exceeded.
pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
