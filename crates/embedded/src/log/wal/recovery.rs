//! Log recovery. Before anything is modified, this module determines where the log ends and whether
//! it ends in a torn write or in corruption.
//!
//! Each group is durable before the next one is appended. So if an unreadable record is followed by
//! a readable one, the unreadable record was once complete, and acknowledged writes have been
//! corrupted. If no record follows, the unreadable record is assumed to be a torn write that was
//! never acknowledged. Corruption of an acknowledged final record looks the same, and only the
//! high-water mark (`mark.rs`) can detect it.
//!
//! The scan may begin with records that the state already contains. Corruption in those records is
//! skipped, because they are not replayed.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read as _, Seek as _, SeekFrom},
    ops::Range,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use kvstore_storage::create_private_dir;

use super::{
    reader::{RawWalRecord, RecordError, SegmentReader, first_header, first_number},
    record::{ALIGNMENT, HEADER_BYTES, RecordHeader, RecordId},
    segment::{self, FIRST_RECORD, SegmentName},
};

/// The result of scanning the log for records that the state does not contain yet.
#[derive(Debug)]
pub struct WalRecovery {
    /// The last record that the state contains.
    applied: RecordId,
    /// The last complete record in sequence, or `applied` if the log has no later record.
    last: RecordId,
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
    /// The offset at which the last record starts. The record ends at `end`.
    last: u64,
    end: u64,
}

/// The unreadable tail of a log.
#[derive(Debug, Clone)]
pub struct CorruptTail {
    pub(crate) file: PathBuf,
    pub(crate) offset: u64,
    /// The length of the tail, up to its last nonzero byte.
    pub(crate) bytes: u64,
    pub(crate) reason: String,
    /// Whether valid records follow, which means that the corrupt data had been acknowledged.
    pub has_later_records: bool,
    /// The segments after the corrupt one.
    later: Vec<SegmentName>,
}

impl std::fmt::Display for CorruptTail {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let after = if self.has_later_records { ", and valid records follow" } else { "" };
        write!(f, "{} from offset {}: {}{after}", self.file.display(), self.offset, self.reason)
    }
}

impl WalRecovery {
    /// Scans the log from the record after `applied`, without modifying any file.
    pub(crate) fn read(dir: &Path, store: &str, applied: RecordId) -> io::Result<Self> {
        let mut names = segment::list(dir, store)?;
        let next_segment = names.last().map_or(1, |last| last.number + 1);
        // Find the segment that contains the first record to replay. Earlier segments are retained
        // only for readers.
        let mut from = names.len();
        while let Some(before) = from.checked_sub(1) {
            from = before;
            let first = names.get(from).map_or(Ok(None), first_number)?;
            if first.is_some_and(|first| first <= applied.number + 1) {
                break;
            }
        }
        let (segments, unused) = Default::default();
        let mut recovery = Self {
            applied,
            last: applied,
            last_entry_headers: None,
            segments,
            unused,
            corruption: None,
            next_segment,
        };
        for name in names.drain(from..) {
            match &mut recovery.corruption {
                None => recovery.read_segment(name)?,
                Some(corruption) => {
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
        let mut headers = segment::list(dir, store)?
            .into_iter()
            .filter_map(|name| first_header(&name).transpose());
        let before = |first: RecordHeader| RecordId {
            number: first.id.number.saturating_sub(1),
            incarnation: first.predecessor_incarnation,
        };
        Self::read(dir, store, headers.next().transpose()?.map(before).unwrap_or_default())
    }

    fn read_segment(&mut self, name: SegmentName) -> io::Result<()> {
        let mut reader = SegmentReader::open(&name)?;
        let (mut last, mut replayed_from, mut seen) = (None, None, 0);
        let (offset, sequence_error, error) = loop {
            let at = reader.offset();
            match reader.next()?.map(|record| (record.id.number, self.accept_record(record))) {
                Ok((number, Ok(()))) => {
                    (last, seen) = (Some(at), number);
                    if number > self.applied.number {
                        replayed_from.get_or_insert(at);
                    }
                }
                Ok((_, Err(sequence_error))) => {
                    break (at, Some(sequence_error), RecordError::NoRecord);
                }
                Err(error) => match self.skip_applied_corruption(&name, at, seen)? {
                    Some(next) => reader = SegmentReader::open_at(&name, next)?,
                    None => break (at, None, error),
                },
            }
        };
        // Random data can pass the header checksum by chance, so accept only plausible record
        // numbers.
        let scan = TailScan::search(
            &name,
            offset,
            self.last.number.saturating_add(1)..self.last.number.saturating_add(1 << 32),
        )?;
        let bytes = scan.written_until - offset;
        if bytes > 0 {
            let header_problem = if last.is_none() { segment_header_problem(&name)? } else { None };
            let has_later_records =
                scan.next_record.is_some() || sequence_error.is_some() || header_problem.is_some();
            let reason = sequence_error.or(header_problem).unwrap_or_else(|| error.to_string());
            self.corruption = Some(CorruptTail {
                file: name.path.clone(),
                offset,
                bytes,
                reason,
                has_later_records,
                later: Vec::new(),
            });
        }
        match last {
            Some(last) => {
                self.segments.push(RecoveredSegment { name, replayed_from, last, end: offset })
            }
            None => self.unused.push(name),
        }
        Ok(())
    }

    /// Skips corruption among records that the state already contains. Returns the offset of the
    /// next valid record, which must be no later than the first one to replay. `seen` is the last
    /// record before the corruption.
    fn skip_applied_corruption(
        &self,
        name: &SegmentName,
        from: u64,
        seen: u64,
    ) -> io::Result<Option<u64>> {
        if seen >= self.applied.number {
            return Ok(None);
        }
        Ok(TailScan::search(name, from, seen + 1..self.applied.number.saturating_add(2))?
            .next_record)
    }

    /// Accepts the next record if it is the successor of the previous one.
    fn accept_record(&mut self, record: RawWalRecord) -> Result<(), String> {
        let RawWalRecord { id, predecessor_incarnation, entry_headers: headers, .. } = record;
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
        (self.last, self.last_entry_headers) = (id, Some(headers));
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
            let Some(from) = segment.replayed_from else { continue };

            let mut reader = SegmentReader::open_at(&segment.name, from)?;
            while reader.offset() < segment.end {
                apply(
                    reader
                        .next()?
                        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?,
                )?;
            }
        }
        Ok(())
    }

    /// Durably truncates the log after its last complete record. Any remainder is moved to
    /// `quarantine_dir`, and its new path is returned.
    pub fn truncate(&self, quarantine_dir: &Path) -> io::Result<Option<PathBuf>> {
        let quarantined = self
            .corruption
            .as_ref()
            .map(|corruption| quarantine(corruption, quarantine_dir))
            .transpose()?;
        for name in &self.unused {
            fs::remove_file(&name.path)?;
        }
        let Some(RecoveredSegment { name, last, end, .. }) = self.segments.last() else {
            return Ok(quarantined);
        };
        let file = OpenOptions::new().read(true).write(true).open(&name.path)?;
        file.set_len(*end)?;
        // Rewrite the last record before syncing. If the process was killed, the record may exist
        // only in the page cache. If an earlier sync failed, the kernel may have marked those pages
        // as clean, so another sync would skip them unless they are written again.
        let mut record = vec![0; usize::try_from(end - last).map_err(io::Error::other)?];
        file.read_exact_at(&mut record, *last)?;
        file.write_all_at(&record, *last)?;
        file.sync_all()?;
        segment::sync_parent(&name.path)?;
        Ok(quarantined)
    }
}

/// Copies the unreadable tail to `quarantine_dir` and moves the later segments there.
fn quarantine(corruption: &CorruptTail, quarantine_dir: &Path) -> io::Result<PathBuf> {
    create_private_dir(quarantine_dir)?;
    let target = |path: &Path, offset| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let free = |number: &u32| {
            let path = quarantine_dir.join(format!("{name}-from-{offset}-{number}"));
            (!path.exists()).then_some(path)
        };
        (1_u32..).find_map(|number| free(&number)).unwrap_or_default()
    };
    let quarantined = target(&corruption.file, corruption.offset);
    let mut from = File::open(&corruption.file)?;
    from.seek(SeekFrom::Start(corruption.offset))?;
    let mut to = File::create_new(&quarantined)?;
    io::copy(&mut from.take(corruption.bytes), &mut to)?;
    to.sync_all()?;
    for name in &corruption.later {
        let path = &name.path;
        // A preallocated segment that was never used contains only zeros.
        let is_empty = TailScan::search(name, FIRST_RECORD, 0..0)?.written_until == FIRST_RECORD;
        if is_empty { fs::remove_file(path)? } else { fs::rename(path, target(path, 0))? }
    }
    segment::sync_parent(&quarantined)?;
    segment::sync_parent(&corruption.file)?;
    Ok(quarantined)
}

/// Checks the file header of a segment whose first record is unreadable. Returns the problem if the
/// header is corrupt or belongs to another segment or store.
fn segment_header_problem(name: &SegmentName) -> io::Result<Option<String>> {
    let mut header = Vec::new();
    File::open(&name.path)?.take(FIRST_RECORD).read_to_end(&mut header)?;
    Ok(name.header_problem(&header).filter(|_| header.iter().any(|byte| *byte != 0)))
}

/// Returns the length without trailing zeros. Compares 4 KiB at a time, because this affects
/// startup time.
pub(super) fn len_without_trailing_zeros(bytes: &[u8]) -> usize {
    let mut written = bytes;
    while let Some((rest, last)) = written.split_last_chunk()
        && *last == [0_u8; 4096]
    {
        written = rest;
    }
    written.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

/// The result of scanning past an offset at which no record could be read.
struct TailScan {
    written_until: u64,
    /// The offset of the next valid record header.
    next_record: Option<u64>,
}

impl TailScan {
    /// Searches for the header of a record whose number is in `numbers`.
    fn search(name: &SegmentName, from: u64, numbers: Range<u64>) -> io::Result<Self> {
        const CHUNK_BYTES: u64 = 1 << 20;
        let mut file = File::open(&name.path)?;
        let mut scan = Self { written_until: from, next_record: None };
        let mut chunk = Vec::new();
        for at in (from..file.metadata()?.len()).step_by(CHUNK_BYTES as usize) {
            chunk.clear();
            file.seek(SeekFrom::Start(at))?;
            // Chunks overlap by the size of a header.
            file.by_ref().take(CHUNK_BYTES + HEADER_BYTES as u64).read_to_end(&mut chunk)?;
            let written = len_without_trailing_zeros(&chunk);
            if written == 0 {
                continue;
            }
            scan.written_until = at + written as u64;
            let header_at = |index: usize| {
                RecordHeader::decode(
                    chunk.get(index..)?.first_chunk()?,
                    name.seed(at + index as u64),
                )
            };
            if scan.next_record.is_none() && !numbers.is_empty() {
                // Skip the header at `from`, because it may be valid although the rest of its
                // record is corrupt.
                let mut indexes = (0..chunk.len())
                    .step_by(ALIGNMENT as usize)
                    .filter(|index| at + *index as u64 > from);
                let found = indexes.find(|index| {
                    header_at(*index).is_some_and(|header| numbers.contains(&header.id.number))
                });
                scan.next_record = found.map(|index| at + index as u64);
            }
        }
        Ok(scan)
    }
}
