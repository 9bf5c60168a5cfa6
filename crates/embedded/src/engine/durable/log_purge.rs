//! Deletes (*purges*) the log files that are no longer needed.
//!
//! A file may be deleted once the storage engine has *flushed* its records, which makes them
//! durable without the log. The file is still retained for watchers within the configured limits,
//! unless its disk space is needed. The *shortfall* is the amount of such log that must go so that
//! new writes fit.

use std::sync::atomic::Ordering;

use super::database::DatabaseGeneration;
use crate::{
    disk::reserve,
    limits::{SHORT_SEGMENT_BYTES, SHORT_SEGMENT_FREE_BYTES},
    tables::StorageEngine,
};

/// Check for obsolete log files each time this many bytes have been logged.
pub(super) const PURGE_CHECK_INTERVAL_BYTES: u64 = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PurgeOutcome {
    Done,
    /// A flush would allow more files to be deleted.
    NeedsFlush,
}

impl<T: StorageEngine> DatabaseGeneration<T> {
    /// Periodically deletes obsolete log files.
    pub(crate) fn maybe_purge_log(&self) {
        let logged_bytes = self.log.stats().written_bytes();
        let unchecked_bytes =
            logged_bytes.saturating_sub(self.last_purge_check_bytes.load(Ordering::Relaxed));
        if !self.is_purge_check_due(unchecked_bytes) {
            return;
        }
        self.last_purge_check_bytes.store(logged_bytes, Ordering::Relaxed);

        if self.purge_log(self.shortfall_bytes()) == PurgeOutcome::NeedsFlush {
            self.start_flush();
        }

        // The space that is reserved for replaying the log at startup grows with the log.
        reserve::ensure(&self.root, reserve::RUNNING_BYTES);
    }

    /// Returns whether enough has been logged since the last check for obsolete log files.
    fn is_purge_check_due(&self, unchecked_bytes: u64) -> bool {
        if unchecked_bytes < SHORT_SEGMENT_BYTES {
            return false;
        }
        if unchecked_bytes >= PURGE_CHECK_INTERVAL_BYTES {
            return true;
        }

        // If disk space is low, log segments are short, so files become obsolete more often.
        self.space.free_bytes() < SHORT_SEGMENT_FREE_BYTES
    }

    /// Returns how much of the retained log must be deleted so that new writes fit.
    pub(crate) fn shortfall_bytes(&self) -> u64 {
        self.space.shortfall_bytes(self.storage.working_bytes())
    }

    /// Deletes log files whose records have all been flushed. It deletes the files outside the
    /// change retention limits, plus as many others as are needed to free `shortfall_bytes`.
    pub(super) fn purge_log(&self, shortfall_bytes: u64) -> PurgeOutcome {
        let flushed = self.last_flushed_record().map(|record| record.number);
        kvstore_storage::job_health::record("delete old log files", &flushed);

        let Ok(flushed) = flushed else { return PurgeOutcome::Done };
        let needs_flush = self.log.purge(flushed, &self.change_retention, shortfall_bytes);
        if needs_flush { PurgeOutcome::NeedsFlush } else { PurgeOutcome::Done }
    }
}
