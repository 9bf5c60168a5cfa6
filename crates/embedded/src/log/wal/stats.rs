//! Log statistics that can be read without the log's lock, which an append may hold during a slow
//! sync.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, SystemTime},
};

#[derive(Default)]
pub struct LogStats {
    bytes: AtomicU64,
    written_bytes: AtomicU64,
    syncs: AtomicU64,
    /// The time from which all records are retained, in milliseconds since the epoch, or 0 if
    /// unknown.
    oldest: AtomicU64,
}

impl LogStats {
    /// Returns the approximate total size of the log files.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the bytes appended since the log was opened.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of syncs since the log was opened, which is one per record.
    pub(crate) fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }

    /// Returns how far back in time the log is known to be complete. Older records may also exist.
    pub(crate) fn retained_duration(&self) -> Duration {
        match self.oldest.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            oldest => (SystemTime::UNIX_EPOCH + Duration::from_millis(oldest))
                .elapsed()
                .unwrap_or_default(),
        }
    }

    pub(super) fn record_append(&self, bytes: u64) {
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.syncs.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn record_size(&self, bytes: u64, oldest: Option<SystemTime>) {
        let oldest = oldest.and_then(|oldest| oldest.duration_since(SystemTime::UNIX_EPOCH).ok());
        self.bytes.store(bytes, Ordering::Relaxed);
        self.oldest.store(
            oldest.map_or(0, |oldest| u64::try_from(oldest.as_millis()).unwrap_or(0)),
            Ordering::Relaxed,
        );
    }
}
