//! Log recovery. Before anything is modified, this module determines where the log ends and whether
//! it ends in a torn write or in corruption.
//!
//! The log consists of files called *segments*, and each record holds one group of writes. A
//! record's ID is its number and its *incarnation*, the random ID of the run that wrote it.
//!
//! Each record is durable before the next one is appended. So if an unreadable record is followed
//! by a readable one, the unreadable record was once complete, and acknowledged writes have been
//! corrupted. If no record follows, the unreadable record is assumed to be a torn write that was
//! never acknowledged. Corruption of an acknowledged final record looks the same, and only the
//! high-water mark (`mark.rs`) can detect it.
//!
//! The *state* is the data in the storage engine, which contains the records up to `applied`. The
//! scan may begin with such records. Corruption in them is skipped, because they are not replayed.
//! For example, if `applied` is record 10 and the log has records up to 13:
//!
//! - A corrupt record 8 is skipped if the scan finds record 9, 10 or 11 after it in the segment.
//! - A corrupt record 13 with nothing after it is a torn write.
//! - A corrupt record 11 is corruption with later records (`has_later_records`).
//!
//! Startup calls `read`, decides from `corruption` whether it may continue, and then calls
//! `truncate` and `replay`.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;

use super::{
    reader::{RawWalRecord, RecordError, SegmentReader, first_header, first_number},
    record::RecordId,
    segment::{self, FIRST_RECORD, SegmentName},
    tail::{CorruptTail, TailScan},
};

/// How far past the last valid record the number of a record behind a corrupt one may be. Random
/// data can pass the header checksum by chance, so only plausible record numbers are accepted.
const PLAUSIBLE_RECORDS_MAX: u64 = (1 << 32) - 1;

/// The result of scanning the log for records that the state does not contain yet.
#[derive(Debug)]
pub struct WalRecovery {
    /// The last record that the state contains.
    applied: RecordId,
    /// The last complete record in sequence, or `applied` if the log has no later record.
    last: RecordId,
    /// The encoded commit record of `last` without its values, unless `last` is `applied`.
    last_entry_headers: Option<Bytes>,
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

/// The result of reading the records of one segment for as long as they are valid.
struct SegmentScan {
    /// The offset of the first record that must be replayed, if any.
    replayed_from: Option<u64>,
    /// The offset at which the last valid record starts, if there is one.
    last_offset: Option<u64>,
    /// The offset at which reading stopped.
    end: u64,
    stop: StopReason,
}

/// The reason why the scan of a segment stopped.
enum StopReason {
    /// No record could be read. This includes the normal end of a segment and a torn write.
    Unreadable(RecordError),
    /// A record is intact but does not follow the previous one, for the given reason.
    OutOfSequence(String),
}

impl WalRecovery {
    /// Scans the log from the record after `applied`, without modifying any file.
    pub(crate) fn read(dir: &Path, store: &str, applied: RecordId) -> io::Result<Self> {
        let names = segment::list(dir, store)?;
        let mut recovery = Self {
            applied,
            last: applied,
            last_entry_headers: None,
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
        let scan = self.scan_records(&name)?;
        self.corruption = self.find_corrupt_tail(&name, &scan)?;

        let SegmentScan { replayed_from, last_offset, end, .. } = scan;
        match last_offset {
            Some(last_offset) => {
                self.segments.push(RecoveredSegment { name, replayed_from, last_offset, end });
            }
            None => self.unused.push(name),
        }
        Ok(())
    }

    /// Accepts the records of a segment until one is unreadable or out of sequence.
    fn scan_records(&mut self, name: &SegmentName) -> io::Result<SegmentScan> {
        let mut reader = SegmentReader::open(name)?;
        let mut replayed_from = None;
        let mut last_offset = None;
        // Record numbers start at 1.
        let mut last_number = 0;

        let (end, stop) = loop {
            let offset = reader.offset();
            let record = match reader.next()? {
                Ok(record) => record,
                Err(error) => {
                    let resume_at = self.skip_applied_corruption(name, offset, last_number)?;
                    let Some(resume_at) = resume_at else {
                        break (offset, StopReason::Unreadable(error));
                    };
                    reader = SegmentReader::open_at(name, resume_at)?;
                    continue;
                }
            };

            let number = record.id.number;
            if let Err(reason) = self.accept_record(record) {
                break (offset, StopReason::OutOfSequence(reason));
            }

            last_offset = Some(offset);
            last_number = number;
            let must_replay = number > self.applied.number;
            if must_replay && replayed_from.is_none() {
                replayed_from = Some(offset);
            }
        };
        Ok(SegmentScan { replayed_from, last_offset, end, stop })
    }

    /// Examines the bytes after the last valid record of a segment. Returns `None` if there are
    /// none or if all of them are zeros.
    fn find_corrupt_tail(
        &self,
        name: &SegmentName,
        scan: &SegmentScan,
    ) -> io::Result<Option<CorruptTail>> {
        let last = self.last.number;
        let plausible_numbers = last.saturating_add(1)..=last.saturating_add(PLAUSIBLE_RECORDS_MAX);
        let tail = TailScan::search(name, scan.end, plausible_numbers)?;
        let bytes = tail.written_until - scan.end;
        if bytes == 0 {
            return Ok(None);
        }

        let has_valid_record = scan.last_offset.is_some();
        let header_problem = if has_valid_record { None } else { segment_header_problem(name)? };

        // A torn write can explain neither an intact record that is out of sequence nor a wrong
        // file header, so both count like valid records after the corruption.
        let is_out_of_sequence = matches!(scan.stop, StopReason::OutOfSequence(_));
        let has_later_records =
            tail.next_record.is_some() || is_out_of_sequence || header_problem.is_some();

        let reason = match &scan.stop {
            StopReason::OutOfSequence(reason) => reason.clone(),
            StopReason::Unreadable(error) => header_problem.unwrap_or_else(|| error.to_string()),
        };
        Ok(Some(CorruptTail {
            file: name.path.clone(),
            offset: scan.end,
            bytes,
            reason,
            has_later_records,
            later: Vec::new(),
        }))
    }

    /// Skips corruption among records that the state already contains. Returns the offset of the
    /// next valid record, which must be no later than the first one to replay. `last_read` is the
    /// number of the last record before the corruption.
    fn skip_applied_corruption(
        &self,
        name: &SegmentName,
        from: u64,
        last_read: u64,
    ) -> io::Result<Option<u64>> {
        if last_read >= self.applied.number {
            return Ok(None);
        }

        let first_unread = last_read + 1;
        let first_replayed = self.applied.number.saturating_add(1);
        let numbers = first_unread..=first_replayed;
        Ok(TailScan::search(name, from, numbers)?.next_record)
    }

    /// Accepts the next record if it is the successor of the previous one.
    fn accept_record(&mut self, record: RawWalRecord) -> Result<(), String> {
        let RawWalRecord { id, predecessor_incarnation, entry_headers, .. } = record;
        // The state already contains these records. A record with the number of `applied` but
        // another incarnation comes from a different history, so it must fail the checks below.
        if id.number < self.applied.number || id == self.applied {
            return Ok(());
        }

        if id.number != self.last.number + 1 {
            return Err(format!(
                "record {} follows record {}, so a log file is missing or was replaced",
                id.number, self.last.number
            ));
        }
        if predecessor_incarnation != self.last.incarnation {
            return Err(format!(
                "record {} does not continue from the previous record, so a log file was replaced",
                id.number
            ));
        }

        self.last = id;
        self.last_entry_headers = Some(entry_headers);
        Ok(())
    }

    /// Returns the ID of the last record. If that record has not been applied yet, also returns its
    /// entry headers.
    pub fn last(&self) -> (RecordId, Option<&Bytes>) {
        (self.last, self.last_entry_headers.as_ref())
    }

    /// Returns the unreadable tail of the log, if there is one.
    pub const fn corruption(&self) -> Option<&CorruptTail> {
        self.corruption.as_ref()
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

/// Checks the file header of a segment whose first record is unreadable. Returns the problem if the
/// header is corrupt or belongs to another segment or store.
fn segment_header_problem(name: &SegmentName) -> io::Result<Option<String>> {
    let mut header = Vec::new();
    File::open(&name.path)?.take(FIRST_RECORD).read_to_end(&mut header)?;

    let is_written = header.iter().any(|byte| *byte != 0);
    Ok(if is_written { name.header_problem(&header) } else { None })
}
