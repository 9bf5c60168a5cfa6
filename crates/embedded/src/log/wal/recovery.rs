//! Log recovery. Startup calls `read`, which scans the segments without modifying them. It then
//! decides from `corruption` whether it may continue, and calls `truncate` and `replay`. The
//! *state* is the data in the storage engine, which contains the records up to `applied`.
//!
//! Each record is durable before the next one is appended. So if an unreadable record is followed
//! by a readable one, the unreadable record was once complete, and acknowledged writes have been
//! corrupted. If no record follows, the unreadable record is assumed to be a torn write that was
//! never acknowledged. Corruption of an acknowledged final record looks the same, and only the
//! high-water mark (`mark.rs`) can detect it.

use std::{
    fs::{self, OpenOptions},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;

use super::{
    corrupt_tail::CorruptTail,
    reader::{RawWalRecord, SegmentReader, first_header, first_number},
    record::RecordId,
    record_sequence::RecordSequence,
    segment::{self, SegmentName},
    segment_scan::SegmentScan,
};

/// The result of scanning the log for records that the state does not contain yet.
#[derive(Debug)]
pub struct WalRecovery {
    sequence: RecordSequence,
    /// The segments that contain valid records, oldest first.
    segments: Vec<RecoveredSegment>,
    /// The segments that contain no records.
    unused: Vec<SegmentName>,
    corruption: Option<CorruptTail>,
    /// The number for the next new segment.
    next_segment: u64,
}

#[derive(Debug)]
struct RecoveredSegment {
    name: SegmentName,
    /// The offset of the first record that must be replayed, if any.
    replayed_from: Option<u64>,
    /// The offset at which the last record starts.
    last_offset: u64,
    /// The offset at which the last record ends.
    end: u64,
}

impl WalRecovery {
    /// Scans the log from the record after `applied`, without modifying any file.
    pub(crate) fn read(dir: &Path, store: &str, applied: RecordId) -> io::Result<Self> {
        let names = segment::list(dir, store)?;
        let mut recovery = Self {
            sequence: RecordSequence::after(applied),
            segments: Vec::new(),
            unused: Vec::new(),
            corruption: None,
            next_segment: names.last().map_or(1, |last| last.number + 1),
        };

        // Earlier segments are retained only for readers.
        let first_replayed = find_first_replayed_segment(&names, applied)?;
        for name in names.into_iter().skip(first_replayed) {
            match &mut recovery.corruption {
                None => recovery.read_segment(name)?,
                Some(corruption) => {
                    // Nothing after the corruption is replayed, so the segment belongs to the tail.
                    corruption.has_later_records |= first_number(&name)?.is_some();
                    corruption.later.push(name);
                }
            }
        }
        Ok(recovery)
    }

    /// Scans the log from its oldest existing record. Use this if the ID of the last applied record
    /// is not known.
    pub fn read_all(dir: &Path, store: &str) -> io::Result<Self> {
        Self::read(dir, store, predecessor_of_oldest_record(dir, store)?)
    }

    fn read_segment(&mut self, name: SegmentName) -> io::Result<()> {
        let scan = SegmentScan::read(&name, &mut self.sequence)?;
        self.corruption = scan.find_corrupt_tail(&name, self.sequence.last.number)?;

        let SegmentScan { replayed_from, last_offset, end, .. } = scan;
        match last_offset {
            Some(last_offset) => {
                self.segments.push(RecoveredSegment { name, replayed_from, last_offset, end });
            }
            None => self.unused.push(name),
        }
        Ok(())
    }

    /// Returns the ID of the last record. If that record has not been applied yet, also returns its
    /// entry headers.
    pub fn last(&self) -> (RecordId, Option<&Bytes>) {
        (self.sequence.last, self.sequence.last_entry_headers.as_ref())
    }

    /// Returns the unreadable tail of the log, if there is one.
    pub const fn corruption(&self) -> Option<&CorruptTail> {
        self.corruption.as_ref()
    }

    /// Returns whether the log is intact and has a segment with a complete header.
    pub(crate) fn has_segment(&self) -> bool {
        self.created_segments().next().is_some()
    }

    /// Like [`Self::has_segment`], but only for the first segment that the log has ever had.
    pub(crate) fn has_first_segment(&self) -> bool {
        self.created_segments().any(|name| name.number == 1)
    }

    fn created_segments(&self) -> impl Iterator<Item = &SegmentName> {
        let names = self.segments.iter().map(|segment| &segment.name).chain(&self.unused);
        names.filter(|name| {
            let bytes = fs::metadata(&name.path).map_or(0, |file| file.len());
            self.corruption.is_none() && bytes >= segment::FIRST_RECORD
        })
    }

    pub(super) const fn next_segment(&self) -> u64 {
        self.next_segment
    }

    /// Calls `apply` for each record that the state does not contain, in order.
    pub(crate) fn replay<E: From<io::Error>>(
        &self,
        mut apply: impl FnMut(RawWalRecord) -> Result<(), E>,
    ) -> Result<(), E> {
        for segment in &self.segments {
            // The state already contains all records of a segment without this offset.
            let Some(from) = segment.replayed_from else { continue };

            let mut reader = SegmentReader::open_at(&segment.name, from)?;
            while reader.offset() < segment.end {
                let record = reader
                    .next()?
                    .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
                apply(record)?;
            }
        }
        Ok(())
    }

    /// Durably truncates the log after its last complete record. Any remainder is moved to
    /// `quarantine_dir`, and its new path is returned.
    pub fn truncate(&self, quarantine_dir: &Path) -> io::Result<Option<PathBuf>> {
        let quarantined = match &self.corruption {
            Some(corruption) => Some(corruption.quarantine(quarantine_dir)?),
            None => None,
        };

        for name in &self.unused {
            fs::remove_file(&name.path)?;
        }
        if let Some(last_segment) = self.segments.last() {
            last_segment.truncate()?;
        }
        Ok(quarantined)
    }
}

impl RecoveredSegment {
    /// Removes everything after the last record, and makes that record durable.
    fn truncate(&self) -> io::Result<()> {
        let file = OpenOptions::new().read(true).write(true).open(&self.name.path)?;
        file.set_len(self.end)?;

        // Rewrite the last record before syncing. If the process was killed, the record may exist
        // only in the page cache. If an earlier sync failed, the kernel may have marked those pages
        // as clean, so another sync would skip them unless they are written again.
        let record_bytes =
            usize::try_from(self.end - self.last_offset).map_err(io::Error::other)?;
        let mut record = vec![0; record_bytes];
        file.read_exact_at(&mut record, self.last_offset)?;
        file.write_all_at(&record, self.last_offset)?;

        file.sync_all()?;
        segment::sync_parent(&self.name.path)
    }
}

/// Returns the index of the segment that contains the record after `applied`, or 0 if no segment
/// starts that early.
fn find_first_replayed_segment(names: &[SegmentName], applied: RecordId) -> io::Result<usize> {
    let first_replayed = applied.number + 1;
    for (index, name) in names.iter().enumerate().rev() {
        if first_number(name)?.is_some_and(|first| first <= first_replayed) {
            return Ok(index);
        }
    }
    Ok(0)
}

/// Returns the ID of the record that preceded the oldest record in the log. Segments whose first
/// record is unreadable are ignored.
fn predecessor_of_oldest_record(dir: &Path, store: &str) -> io::Result<RecordId> {
    for name in segment::list(dir, store)? {
        if let Some(first) = first_header(&name)? {
            let number = first.id.number.saturating_sub(1);
            return Ok(RecordId { number, incarnation: first.predecessor_incarnation });
        }
    }

    // A new log has no records yet.
    Ok(RecordId::default())
}
