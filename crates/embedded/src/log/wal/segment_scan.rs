//! Reads the records of one segment during recovery, and examines what follows the last valid one.
//!
//! Records that the storage engine already contains (the *applied* ones) are not replayed, so
//! corruption among them is skipped. For example, if record 10 is applied and the log ends at 13:
//!
//! - A corrupt record 8 is skipped if the scan finds record 9, 10 or 11 after it in the segment.
//! - A corrupt record 13 with nothing after it is a torn write.
//! - A corrupt record 11 is corruption with later records (`has_later_records`).

use std::{
    fs::File,
    io::{self, Read as _},
};

use super::{
    corrupt_tail::CorruptTail,
    reader::{RecordError, SegmentReader},
    record_sequence::RecordSequence,
    segment::{FIRST_RECORD, SegmentName},
    tail::TailScan,
};

/// How far past the last valid record the number of a record behind a corrupt one may be. Random
/// data can pass the header checksum by chance, so only plausible record numbers are accepted.
const PLAUSIBLE_RECORDS_MAX: u64 = (1 << 32) - 1;

/// The result of reading the records of one segment for as long as they are valid.
pub(super) struct SegmentScan {
    /// The offset of the first record that must be replayed, if any.
    pub(super) replayed_from: Option<u64>,
    /// The offset at which the last valid record starts, if there is one.
    pub(super) last_offset: Option<u64>,
    /// The offset at which reading stopped.
    pub(super) end: u64,
    stop: StopReason,
}

/// The reason why the scan of a segment stopped.
enum StopReason {
    /// No record could be read. This includes the normal end of a segment and a torn write.
    Unreadable(RecordError),
    /// A record is intact but does not follow the previous one, for the given reason.
    OutOfSequence(String),
}

impl SegmentScan {
    /// Adds the records of a segment to `sequence` until one is unreadable or out of sequence.
    pub(super) fn read(name: &SegmentName, sequence: &mut RecordSequence) -> io::Result<Self> {
        let applied = sequence.applied.number;
        let mut reader = SegmentReader::open(name)?;
        let mut replayed_from = None;
        let mut last_offset = None;
        // Record numbers start at 1.
        let mut last_number = 0;

        loop {
            let offset = reader.offset();
            let record = match reader.next()? {
                Ok(record) => record,
                Err(error) => {
                    if let Some(next) = skip_applied_corruption(name, offset, last_number, applied)?
                    {
                        reader = SegmentReader::open_at(name, next)?;
                        continue;
                    }
                    let stop = StopReason::Unreadable(error);
                    return Ok(Self { replayed_from, last_offset, end: offset, stop });
                }
            };

            last_number = record.id.number;
            if let Err(reason) = sequence.accept(record) {
                let stop = StopReason::OutOfSequence(reason);
                return Ok(Self { replayed_from, last_offset, end: offset, stop });
            }

            last_offset = Some(offset);
            if last_number > applied && replayed_from.is_none() {
                replayed_from = Some(offset);
            }
        }
    }

    /// Examines the bytes after the last valid record of a segment. Returns `None` if there are
    /// none or if all of them are zeros. `last` is the number of the last valid record of the log.
    pub(super) fn find_corrupt_tail(
        &self,
        name: &SegmentName,
        last: u64,
    ) -> io::Result<Option<CorruptTail>> {
        let plausible_numbers = last.saturating_add(1)..=last.saturating_add(PLAUSIBLE_RECORDS_MAX);
        let tail = TailScan::search(name, self.end, plausible_numbers)?;
        let bytes = tail.written_until - self.end;
        if bytes == 0 {
            return Ok(None);
        }

        let has_valid_record = self.last_offset.is_some();
        let header_problem = if has_valid_record { None } else { segment_header_problem(name)? };

        // A torn write can explain neither an intact record that is out of sequence nor a wrong
        // file header, so both count like valid records after the corruption.
        let is_out_of_sequence = matches!(self.stop, StopReason::OutOfSequence(_));
        let has_later_records =
            tail.next_record.is_some() || is_out_of_sequence || header_problem.is_some();

        let reason = match &self.stop {
            StopReason::OutOfSequence(reason) => reason.clone(),
            StopReason::Unreadable(error) => header_problem.unwrap_or_else(|| error.to_string()),
        };
        Ok(Some(CorruptTail {
            file: name.path.clone(),
            offset: self.end,
            bytes,
            reason,
            has_later_records,
            later: Vec::new(),
        }))
    }
}

/// Returns the offset of the next valid record after corruption at `from`, provided that only
/// records up to number `applied` are skipped. `last_read` is the record before the corruption.
fn skip_applied_corruption(
    name: &SegmentName,
    from: u64,
    last_read: u64,
    applied: u64,
) -> io::Result<Option<u64>> {
    if last_read >= applied {
        return Ok(None);
    }

    let first_unread = last_read + 1;
    let first_replayed = applied.saturating_add(1);
    Ok(TailScan::search(name, from, first_unread..=first_replayed)?.next_record)
}

/// Checks the file header of a segment whose first record is unreadable. Returns the problem if the
/// header is corrupt or belongs to another segment or store.
fn segment_header_problem(name: &SegmentName) -> io::Result<Option<String>> {
    let mut header = Vec::new();
    File::open(&name.path)?.take(FIRST_RECORD).read_to_end(&mut header)?;

    let is_written = header.iter().any(|byte| *byte != 0);
    Ok(if is_written { name.header_problem(&header) } else { None })
}
