//! Searches the bytes after the last readable record of a segment. The result tells recovery
//! whether these bytes are unused space, a torn write, or corruption before valid records.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom},
    ops::RangeInclusive,
};

use super::{
    record::{ALIGNMENT, HEADER_BYTES, RecordHeader},
    segment::{FIRST_RECORD, SegmentName},
};

/// A tail is read in chunks of this size.
const CHUNK_BYTES: u64 = 1 << 20;

/// The result of scanning past an offset at which no record could be read.
pub(super) struct TailScan {
    /// The offset after the last nonzero byte, or the start of the scan if there is no such byte.
    pub(super) written_until: u64,
    /// The offset of the next valid record header.
    pub(super) next_record: Option<u64>,
}

impl TailScan {
    /// Scans a segment from offset `from` to its end. Also searches for the header of a record
    /// whose number is in `numbers`.
    pub(super) fn search(
        name: &SegmentName,
        from: u64,
        numbers: RangeInclusive<u64>,
    ) -> io::Result<Self> {
        Self::scan(name, from, Some(numbers))
    }

    /// Like [`Self::search`], but searches for no record if `numbers` is `None`.
    fn scan(
        name: &SegmentName,
        from: u64,
        numbers: Option<RangeInclusive<u64>>,
    ) -> io::Result<Self> {
        let mut file = File::open(&name.path)?;
        let mut scan = Self { written_until: from, next_record: None };
        let mut chunk = Vec::new();

        for start in (from..file.metadata()?.len()).step_by(CHUNK_BYTES as usize) {
            // Chunks overlap by the size of a header, so that a header on a boundary is found.
            chunk.clear();
            file.seek(SeekFrom::Start(start))?;
            file.by_ref().take(CHUNK_BYTES + HEADER_BYTES as u64).read_to_end(&mut chunk)?;

            let written = len_without_trailing_zeros(&chunk);
            if written == 0 {
                continue;
            }
            scan.written_until = start + written as u64;

            if scan.next_record.is_none()
                && let Some(numbers) = &numbers
            {
                // Skip the header at `from`, because it may be valid although the rest of its
                // record is corrupt.
                scan.next_record = valid_headers(name, &chunk, start)
                    .find(|(offset, header)| *offset > from && numbers.contains(&header.id.number))
                    .map(|(offset, _)| offset);
            }
        }
        Ok(scan)
    }
}

pub(super) fn has_only_zeros_after_header(name: &SegmentName) -> io::Result<bool> {
    Ok(TailScan::scan(name, FIRST_RECORD, None)?.written_until == FIRST_RECORD)
}

/// Returns the length without trailing zeros. Compares 4 KiB at a time, because this affects
/// startup time.
pub(super) fn len_without_trailing_zeros(bytes: &[u8]) -> usize {
    let mut written = bytes;
    while let Some((before, last_block)) = written.split_last_chunk()
        && *last_block == [0_u8; 4096]
    {
        written = before;
    }

    written.iter().rposition(|byte| *byte != 0).map_or(0, |last_nonzero| last_nonzero + 1)
}

/// Returns the valid record headers in a chunk that was read at offset `start` of a segment, each
/// with its offset in the segment.
fn valid_headers(
    name: &SegmentName,
    chunk: &[u8],
    start: u64,
) -> impl Iterator<Item = (u64, RecordHeader)> {
    // Records start only at multiples of `ALIGNMENT`, so `start` must be such a multiple.
    let candidates = (start..).zip(chunk.array_windows()).step_by(ALIGNMENT as usize);
    candidates.filter_map(|(offset, bytes)| {
        let header = RecordHeader::decode(bytes, name.seed(offset))?;
        Some((offset, header))
    })
}
