//! Closed segments: the disk space that they take, and which of them may be deleted.
//!
//! How long one is kept is counted from when it was closed, or from the opening of the log, by a clock that nobody can set: a wrong date must not
//! delete the history.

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
    /// Its last record.
    pub last: u64,
    pub bytes: u64,
    pub closed_at: Instant,
}

/// The closed segments of a log, oldest first.
pub(super) struct ClosedSegments {
    segments: VecDeque<ClosedSegment>,
    bytes: u64,
    /// When the last record before the oldest segment was written, or a later time, where that is known.
    oldest: Option<SystemTime>,
}

impl ClosedSegments {
    /// All segments in a directory, of a log that ends with record `last`.
    pub(super) fn read(dir: &Path, store: &str, mut last: u64) -> io::Result<Self> {
        let mut closed = Self { segments: VecDeque::new(), bytes: 0, oldest: None };
        // From the end: a segment goes up to the first record of the one after it.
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
            closed.oldest = file.modified().ok();
            last = first.map_or(last, |first| first.saturating_sub(1));
        }
        Ok(closed)
    }

    /// Notes that a segment was closed that ends with record `last`.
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

    /// When the last record was written that may be missing.
    pub(super) const fn oldest(&self) -> Option<SystemTime> {
        self.oldest
    }

    /// Takes out the oldest segments with nothing but records up to this one, until those that are left of them are within the limits, and as
    /// many bytes as the disk is missing are free.
    pub(super) fn purge(
        &mut self,
        number: u64,
        retention: &ChangeRetention,
        missing_bytes: u64,
    ) -> Vec<PathBuf> {
        let mut bytes: u64 = self
            .segments
            .iter()
            .take_while(|segment| segment.last <= number)
            .map(|segment| segment.bytes)
            .sum();
        let (bytes_max, mut purged) =
            (retention.bytes.min(bytes.saturating_sub(missing_bytes)), Vec::new());
        while let Some(oldest) = self.segments.pop_front_if(|oldest| {
            let is_obsolete = bytes > bytes_max || oldest.closed_at.elapsed() > retention.age;
            oldest.last <= number && is_obsolete
        }) {
            bytes = bytes.saturating_sub(oldest.bytes);
            self.bytes = self.bytes.saturating_sub(oldest.bytes);
            self.oldest = fs::metadata(&oldest.path).and_then(|file| file.modified()).ok();
            purged.push(oldest.path);
        }
        purged
    }
}
