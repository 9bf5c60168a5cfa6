//! `LogStats`: what can be asked of a log while an append holds it, which may wait for the disk for
//! long.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, SystemTime},
};

/// Figures of a log.
#[derive(Default)]
pub struct LogStats {
    bytes: AtomicU64,
    written_bytes: AtomicU64,
    syncs: AtomicU64,
    /// In milliseconds since the epoch; 0 where it is not known.
    oldest: AtomicU64,
}

impl LogStats {
    /// What its files take, about.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// What was appended since it was opened.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    /// How many records that was: each is synced by itself.
    pub(crate) fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }

    /// The records of this time are there still, and perhaps earlier ones.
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
