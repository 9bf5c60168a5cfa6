//! Retains log records on disk until they have been archived, within size limits.
//!
//! The `ARCHIVE` file stores the archive location and the last archived record, because startup
//! purges the log before it can contact the archive. The file may lag behind the archive but is
//! never ahead of it. This module treats the location as an opaque string.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;

use super::wal::{ClosedSegment, RecordId};
use crate::{
    config::EmbeddedConfig,
    disk::{
        free_space::FreeSpaceMonitor,
        small_files::{remove_if_exists, write_atomically},
    },
};

pub(crate) const FILE: &str = "ARCHIVE";
const FORMAT: &str = "kvstore archive 1\n";

pub(crate) struct ArchiveRetention {
    file: PathBuf,
    progress: Mutex<Option<ArchiveProgress>>,
    /// Records after this one are retained.
    after: AtomicU64,
    /// The maximum amount of unarchived log to retain.
    bytes_max: u64,
    space: FreeSpaceMonitor,
}

/// The contents of the `ARCHIVE` file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ArchiveProgress {
    pub(crate) location: String,
    pub(crate) archived: Option<RecordId>,
}

/// A snapshot of the current retention state.
#[derive(Debug, Clone, Copy)]
pub struct RetainedLog {
    /// Records after this one are retained.
    pub after: u64,
    /// The maximum amount of unarchived log to retain.
    pub bytes_max: u64,
}

impl RetainedLog {
    /// Returns whether to retain a log file that ends with record `last` and is followed by
    /// `later_bytes` of log. `available_bytes` is the size to which the log could grow before
    /// reaching the free-space threshold. The log may use half of that, which leaves the other half
    /// for the storage engine.
    pub fn retains(self, last: u64, later_bytes: u64, available_bytes: u64) -> bool {
        let is_unarchived = last > self.after;
        let is_within_limits = later_bytes < self.bytes_max.min(available_bytes / 2);
        is_unarchived && is_within_limits
    }
}

impl ArchiveRetention {
    /// Returns `None` if the store has no archive. If the `ARCHIVE` file is missing or unreadable,
    /// the entire log is retained.
    pub(crate) fn open(config: &EmbeddedConfig) -> Option<Self> {
        let bytes_max = config.archive_retention_bytes?;

        let progress = read(&config.data_dir);
        let archived = progress.as_ref().and_then(|progress| progress.archived);
        let after = archived.map_or(0, |archived| archived.number);

        let file = config.data_dir.join(FILE);
        let space = FreeSpaceMonitor::new(config.data_dir.clone(), config.min_free_space_bytes);
        Some(Self { file, progress: Mutex::new(progress), after: after.into(), bytes_max, space })
    }

    pub(crate) fn progress(&self) -> Option<ArchiveProgress> {
        self.progress.lock().clone()
    }

    pub(crate) fn write(&self, progress: ArchiveProgress) -> io::Result<()> {
        let record = match progress.archived {
            Some(RecordId { number, incarnation }) => format!("{number} {incarnation:016x}"),
            None => "none".to_owned(),
        };
        let text = format!("{FORMAT}record {record}\nplace {}\n", progress.location);

        *self.progress.lock() = Some(progress);
        write_atomically(&self.file, &text)
    }

    pub(crate) fn retain_after(&self, record: u64) {
        self.after.store(record, Ordering::Relaxed);
    }

    pub(crate) fn retained(&self) -> RetainedLog {
        RetainedLog { after: self.after.load(Ordering::Relaxed), bytes_max: self.bytes_max }
    }

    /// Returns the last record of a standalone node's log that may be purged, given that
    /// `shortfall_bytes` of disk space must be freed.
    pub(crate) fn purgeable_until(&self, segments: &[ClosedSegment], shortfall_bytes: u64) -> u64 {
        let retained = self.retained();
        let all_bytes: u64 = segments.iter().map(|segment| segment.bytes).sum();
        let free_bytes_without_log = self.space.free_bytes().saturating_add(all_bytes);
        let available_bytes = free_bytes_without_log.saturating_sub(self.space.floor_bytes());

        // Archived records may always be purged. Later files are purged too, oldest first, until
        // the shortfall is covered and the remaining log is within its limits.
        let mut purgeable_until = retained.after;
        let mut earlier_bytes = 0;
        for segment in segments {
            let must_free = earlier_bytes < shortfall_bytes;
            earlier_bytes += segment.bytes;

            let later_bytes = all_bytes - earlier_bytes;
            if !must_free && retained.retains(segment.last, later_bytes, available_bytes) {
                break;
            }
            purgeable_until = purgeable_until.max(segment.last);
        }
        purgeable_until
    }
}

/// Deletes the `ARCHIVE` file of a store that was opened without an archive. If archiving is
/// enabled again later, the progress is then read from the archive instead of from an outdated
/// file.
pub(crate) fn remove_progress_file(root: &Path) {
    // A leftover file has no effect while archiving is disabled.
    let _ = remove_if_exists(&root.join(FILE));
}

/// Reads the `ARCHIVE` file. Returns `None` if it is missing or unreadable.
pub(crate) fn read(root: &Path) -> Option<ArchiveProgress> {
    let text = fs::read_to_string(root.join(FILE)).ok()?;
    let fields = text.strip_prefix(FORMAT)?.strip_suffix('\n')?;
    let (record, location) = fields.strip_prefix("record ")?.split_once("\nplace ")?;

    let archived = match record.split_once(' ') {
        Some((number, incarnation)) => Some(RecordId {
            number: number.parse().ok()?,
            incarnation: u64::from_str_radix(incarnation, 16).ok()?,
        }),
        // The field is `none` until the first record has been archived.
        None => None,
    };
    Some(ArchiveProgress { location: location.to_owned(), archived })
}
