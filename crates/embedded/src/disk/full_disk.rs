//! `FullDisk`: whether the last write was refused for want of room, and the wait of a write that is in the log for it.
//!
//! Free space does not tell all: quotas, inodes and what a file system needs for itself end it earlier. So what was said of the last write counts,
//! until one succeeds.

use std::{
    io,
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::stop_signal::StopSignal;

/// Between two attempts of a write that waits.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// RocksDB looks every 5 seconds whether it can go on after a full disk, and flushes before it does.
const RECOVERY_MAX: Duration = Duration::from_secs(8);
/// How often it is tried whether the disk has room.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Since when the disk has had room, though writes are refused.
struct ProbeState {
    last: Instant,
    has_space_since: Option<Instant>,
}

/// Whether the disk took the last write.
#[derive(Default)]
pub(crate) struct FullDisk {
    is_rejecting: AtomicBool,
    is_waiting: AtomicBool,
    /// What the system said.
    reason: Mutex<String>,
    signal: StopSignal,
    probes: Mutex<Option<ProbeState>>,
    is_stuck: AtomicBool,
}

impl FullDisk {
    /// Notes that there was no room for a write.
    pub(crate) fn record_failure(&self, reason: &str) {
        reason.clone_into(&mut self.reason.lock());
        self.is_rejecting.store(true, Ordering::Release);
    }

    /// Notes that a write succeeded.
    pub(crate) fn record_success(&self) {
        if self.is_rejecting.load(Ordering::Relaxed) {
            self.is_rejecting.store(false, Ordering::Release);
            *self.probes.lock() = None;
        }
    }

    /// Whether the engine refuses writes though the disk has had room for so long that it would have recovered. After some errors, such as that
    /// of a quota, RocksDB never does: it has to be opened again.
    pub(crate) fn detect_stuck(&self, has_space: impl FnOnce() -> bool) -> bool {
        let mut probes = self.probes.lock();
        let now = Instant::now();
        if probes.as_ref().is_none_or(|probes| now - probes.last >= PROBE_INTERVAL) {
            let since = probes.as_ref().and_then(|probes| probes.has_space_since);
            *probes = Some(ProbeState {
                last: now,
                has_space_since: has_space().then(|| since.unwrap_or(now)),
            });
        }
        let since = probes.as_ref().and_then(|probes| probes.has_space_since);
        let is_stuck = since.is_some_and(|since| now - since >= RECOVERY_MAX);
        if is_stuck {
            self.is_stuck.store(true, Ordering::Release);
        }
        is_stuck
    }

    pub(crate) fn is_stuck(&self) -> bool {
        self.is_stuck.load(Ordering::Acquire)
    }

    /// What the system said, if the last write was refused.
    pub(crate) fn rejection_reason(&self) -> Option<String> {
        self.is_rejecting.load(Ordering::Acquire).then(|| self.reason.lock().clone())
    }

    /// The same while a write that is in the log waits: until it is applied, no other can be.
    pub(crate) fn blocking_reason(&self) -> Option<String> {
        self.is_waiting.load(Ordering::Acquire).then(|| self.reason.lock().clone())
    }

    /// Waits before the next attempt of a write that is in the log. `false` once the store is to stop.
    pub(crate) fn wait(&self, reason: &str) -> bool {
        self.record_failure(reason);
        self.is_waiting.store(true, Ordering::Release);
        self.signal.wait(RETRY_INTERVAL)
    }

    pub(crate) fn end_wait(&self) {
        self.is_waiting.store(false, Ordering::Release);
    }

    /// Ends the wait: the store is to stop.
    pub(crate) fn stop(&self) {
        self.signal.stop();
    }
}

/// Whether an error says that there is no room: no free blocks or inodes, or a quota.
pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
