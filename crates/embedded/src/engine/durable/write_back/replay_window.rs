//! Measures the log that a restart would replay, so that write-back can start a flush before those
//! records outgrow the disk space that is reserved for recovery.
//!
//! The storage engine flushes when its write buffers are full. Write-back merges the changes of a
//! key, so updates of a few keys can log far more than they add to those buffers.

use std::collections::VecDeque;

/// The precision of the measurement.
const STEP_BYTES: u64 = 1 << 20;

#[derive(Default)]
pub(crate) struct ReplayWindow {
    /// The total of logged bytes up to which the records are flushed or being flushed.
    start_bytes: u64,
    /// Samples of the later records, oldest first and at least [`STEP_BYTES`] apart.
    marks: VecDeque<LogMark>,
}

struct LogMark {
    record: u64,
    /// The total of logged bytes at the end of the record.
    logged_bytes: u64,
}

impl ReplayWindow {
    /// Adds the records up to `record`, which have been written back. Returns `true` if at least
    /// `bytes_max` of the log are not flushed, in which case the caller must start a flush.
    pub(crate) fn extend(
        &mut self,
        record: u64,
        logged_bytes: u64,
        bytes_max: u64,
        last_flushed_record: impl FnOnce() -> u64,
    ) -> bool {
        let is_near_last_mark =
            self.marks.back().is_some_and(|last| logged_bytes < last.logged_bytes + STEP_BYTES);
        if is_near_last_mark {
            return false;
        }
        self.marks.push_back(LogMark { record, logged_bytes });

        // The storage engine also flushes on its own, which moves the start of the window.
        let flushed = last_flushed_record();
        while let Some(mark) = self.marks.pop_front_if(|mark| mark.record <= flushed) {
            self.start_bytes = mark.logged_bytes;
        }

        let needs_flush = logged_bytes >= self.start_bytes + bytes_max;
        if needs_flush {
            self.start_bytes = logged_bytes;
            self.marks.clear();
        }
        needs_flush
    }
}
