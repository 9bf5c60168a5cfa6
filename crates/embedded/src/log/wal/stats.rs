//! Log statistics that can be read without the log's lock, which an append may hold during a slow
//! sync.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, SystemTime},
};

/// The value of `LogStats::retained_since` if the time is not known.
const UNKNOWN_TIME: u64 = 0;

#[derive(Default)]
pub struct LogStats {
    bytes: AtomicU64,
    written_bytes: AtomicU64,
    syncs: AtomicU64,
    /// The time from which all records are retained, in milliseconds since the epoch, or
    /// [`UNKNOWN_TIME`].
    retained_since: AtomicU64,
}

impl LogStats {
    /// Returns the approximate total size of the log files.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the bytes appended since the log was opened.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of syncs since the log was opened, which is one per record.
    pub(crate) fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }

    /// Returns how far back in time the log is known to be complete. Older records may also exist.
    pub(crate) fn retained_duration(&self) -> Duration {
        let since_ms = self.retained_since.load(Ordering::Relaxed);
        if since_ms == UNKNOWN_TIME {
            return Duration::ZERO;
        }

        // The time is in the future if the system clock was set back.
        let retained_since = SystemTime::UNIX_EPOCH + Duration::from_millis(since_ms);
        retained_since.elapsed().unwrap_or_default()
    }

    pub(super) fn record_append(&self, bytes: u64) {
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.syncs.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn record_size(&self, bytes: u64, retained_since: Option<SystemTime>) {
        let since_ms = retained_since.and_then(millis_since_epoch).unwrap_or(UNKNOWN_TIME);
        self.bytes.store(bytes, Ordering::Relaxed);
        self.retained_since.store(since_ms, Ordering::Relaxed);
    }
}

fn millis_since_epoch(time: SystemTime) -> Option<u64> {
    let elapsed = time.duration_since(SystemTime::UNIX_EPOCH).ok()?;
    u64::try_from(elapsed.as_millis()).ok()
}
