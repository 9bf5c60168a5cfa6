//! Tracks closed segments, their total size, and which of them may be deleted.
//!
//! A segment's age is measured from when it was closed or when the log was opened, whichever is
//! later. It uses the monotonic clock, so that a wrong system date cannot cause retained changes to
//! be deleted.

use std::{
    collections::VecDeque,
    fs, io,
    path::{Path, PathBuf},
    time::{Instant, SystemTime},
};

use super::{
    reader::first_number,
    segment::{self, SegmentName},
};
use crate::config::ChangeRetention;

/// A segment that is no longer appended to.
#[derive(Clone)]
pub struct ClosedSegment {
    path: PathBuf,
    /// The number of its last record.
    pub last: u64,
    pub bytes: u64,
    pub closed_at: Instant,
}

/// The closed segments of a log, oldest first.
pub(super) struct ClosedSegments {
    segments: VecDeque<ClosedSegment>,
    bytes: u64,
    /// All records written after this time are still in the log. `None` if no such time is known.
    retained_since: Option<SystemTime>,
}

impl ClosedSegments {
    /// Lists all segments in `dir`, for a log that ends with record `last`.
    pub(super) fn read(dir: &Path, store: &str, mut last: u64) -> io::Result<Self> {
        let mut closed = Self { segments: VecDeque::new(), bytes: 0, retained_since: None };

        // Iterate backward, because each segment ends just before the first record of the next one.
        for name in segment::list(dir, store)?.into_iter().rev() {
            let file = fs::metadata(&name.path)?;
            let first = first_number(&name)?;

            closed.segments.push_front(ClosedSegment {
                path: name.path,
                last,
                bytes: file.len(),
                closed_at: Instant::now(),
            });
            closed.bytes += file.len();
            // The last iteration leaves the time of the oldest segment here.
            closed.retained_since = file.modified().ok();

            // A segment without a readable first record does not move the end of the previous one.
            if let Some(first) = first {
                last = first.saturating_sub(1);
            }
        }
        Ok(closed)
    }

    /// Adds a newly closed segment that ends with record `last`.
    pub(super) fn push(&mut self, name: &SegmentName, last: u64, bytes: u64) {
        self.segments.push_back(ClosedSegment {
            path: name.path.clone(),
            last,
            bytes,
            closed_at: Instant::now(),
        });
        self.bytes += bytes;
    }

    pub(super) fn to_vec(&self) -> Vec<ClosedSegment> {
        self.segments.iter().cloned().collect()
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the time from which all records are known to be retained.
    pub(super) const fn retained_since(&self) -> Option<SystemTime> {
        self.retained_since
    }

    /// Finds the first segment with records after `flushed_until`, and returns the total size of
    /// the segments that follow it. Returns `None` if there is no such segment.
    pub(super) fn bytes_after_first_unflushed(&self, flushed_until: u64) -> Option<u64> {
        let mut unflushed = self.segments.iter().filter(|segment| segment.last > flushed_until);
        let _first_unflushed = unflushed.next()?;
        Some(unflushed.map(|segment| segment.bytes).sum())
    }

    /// Selects segments for deletion, oldest first, and returns their paths. Only segments that end
    /// at or before record `purgeable_until` are eligible. Enough of them are selected to free
    /// `shortfall_bytes`, together with all that are outside the `retention` limits.
    pub(super) fn purge(
        &mut self,
        purgeable_until: u64,
        retention: &ChangeRetention,
        shortfall_bytes: u64,
    ) -> Vec<PathBuf> {
        let bytes_max = self.bytes.saturating_sub(shortfall_bytes);

        let mut purged = Vec::new();
        while let Some(oldest) = self.segments.front() {
            let is_eligible = oldest.last <= purgeable_until;
            let must_free_space = self.bytes > bytes_max;
            let is_obsolete = must_free_space || self.is_outside_retention(oldest, retention);
            if !is_eligible || !is_obsolete {
                break;
            }

            let Some(oldest) = self.segments.pop_front() else { break };
            self.bytes = self.bytes.saturating_sub(oldest.bytes);
            // Every record that was written after this segment's last write is in a later segment.
            self.retained_since = fs::metadata(&oldest.path).and_then(|file| file.modified()).ok();
            purged.push(oldest.path);
        }
        purged
    }

    /// Returns whether the oldest segment is followed by enough log, or is old enough, to be
    /// deleted.
    fn is_outside_retention(&self, oldest: &ClosedSegment, retention: &ChangeRetention) -> bool {
        let later_bytes = self.bytes - oldest.bytes;
        later_bytes >= retention.bytes || oldest.closed_at.elapsed() > retention.age
    }
}
