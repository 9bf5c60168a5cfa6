//! Reads the records of one segment sequentially.

use std::{
    fs::File,
    io::{self, BufReader, Read, Seek as _, SeekFrom},
};

use bytes::Bytes;

use super::{
    record::{HEADER_BYTES, RecordHeader, RecordId},
    segment::{FIRST_RECORD, SegmentName},
};
use crate::util::mapped;

const BUFFER_BYTES: usize = 64 << 10;

/// A raw log record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawWalRecord {
    pub id: RecordId,
    /// The incarnation of the previous record, which is the random ID of the run that wrote it.
    pub predecessor_incarnation: u64,
    /// The encoded commit record without its values.
    pub entry_headers: Bytes,
    /// Empty if the values were not requested.
    pub values: Bytes,
    pub values_len: u64,
}

/// The reason why no record could be read at an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum RecordError {
    /// The file ends here, or the header consists of zeros.
    #[error("there is no record")]
    NoRecord,
    #[error("a record header is corrupt")]
    CorruptHeader,
    #[error("a record extends past the end of the file")]
    Truncated,
    #[error("a record does not match its checksum")]
    ChecksumMismatch,
}

pub(super) struct SegmentReader {
    name: SegmentName,
    file: BufReader<File>,
    length: u64,
    /// The offset of the next record.
    offset: u64,
}

impl SegmentReader {
    pub(super) fn open(name: &SegmentName) -> io::Result<Self> {
        Self::open_at(name, FIRST_RECORD)
    }

    pub(super) fn open_at(name: &SegmentName, offset: u64) -> io::Result<Self> {
        let mut file = File::open(&name.path)?;
        let length = file.metadata()?.len();

        // An offset past the end of the file yields no record.
        let offset = offset.min(length);
        file.seek(SeekFrom::Start(offset))?;

        Ok(Self {
            name: name.clone(),
            file: BufReader::with_capacity(BUFFER_BYTES, file),
            length,
            offset,
        })
    }

    /// Returns the offset of the next record.
    pub(super) const fn offset(&self) -> u64 {
        self.offset
    }

    /// Reads the next record. The outer error is a failed read, and the inner error says why the
    /// bytes are not a record. After a `RecordError`, the reader cannot be used again.
    pub(super) fn next(&mut self) -> io::Result<Result<RawWalRecord, RecordError>> {
        self.next_with(&mut |_| true)
    }

    /// Like [`Self::next`], but neither loads nor verifies the values.
    pub(super) fn next_without_values(&mut self) -> io::Result<Result<RawWalRecord, RecordError>> {
        self.next_with(&mut |_| false)
    }

    /// Moves to the given offset and keeps any buffered data. Must not be called after a
    /// `RecordError`.
    pub(super) fn seek(&mut self, offset: u64) -> io::Result<()> {
        let offset = offset.min(self.length);
        let distance = i128::from(offset) - i128::from(self.offset);
        self.file.seek_relative(i64::try_from(distance).map_err(io::Error::other)?)?;
        self.offset = offset;
        Ok(())
    }

    /// Reads the next record. The values are loaded only if `wants_values` returns `true` for it.
    pub(super) fn next_with(
        &mut self,
        wants_values: &mut dyn FnMut(&RawWalRecord) -> bool,
    ) -> io::Result<Result<RawWalRecord, RecordError>> {
        let header = match self.header()? {
            Ok(header) => header,
            Err(error) => return Ok(Err(error)),
        };
        let end = self.offset.saturating_add(header.record_bytes());
        if end > self.length {
            return Ok(Err(RecordError::Truncated));
        }

        let entry_headers = self.read_part(u64::from(header.entry_headers_len))?;
        if crc32c::crc32c(&entry_headers) != header.entry_headers_checksum {
            return Ok(Err(RecordError::ChecksumMismatch));
        }

        let RecordHeader { id, predecessor_incarnation, values_len, .. } = header;
        let mut record = RawWalRecord {
            id,
            predecessor_incarnation,
            entry_headers,
            values: Bytes::new(),
            values_len,
        };

        if wants_values(&record) {
            record.values = self.read_part(values_len)?;
            if crc32c::crc32c(&record.values) != header.values_checksum {
                return Ok(Err(RecordError::ChecksumMismatch));
            }
        }

        // Skip the padding, and the values if they were not read.
        let read_bytes = HEADER_BYTES + record.entry_headers.len() + record.values.len();
        let unread_bytes = end - (self.offset + read_bytes as u64);
        self.file.seek_relative(i64::try_from(unread_bytes).map_err(io::Error::other)?)?;
        self.offset = end;
        Ok(Ok(record))
    }

    fn read_part(&mut self, length: u64) -> io::Result<Bytes> {
        mapped::read(usize::try_from(length).map_err(io::Error::other)?, &mut self.file)
    }

    fn header(&mut self) -> io::Result<Result<RecordHeader, RecordError>> {
        // The file may end inside a header after a crash. The missing bytes then count as zeros.
        let mut bytes = [0; HEADER_BYTES];
        let remaining =
            usize::try_from(self.length.saturating_sub(self.offset)).unwrap_or(usize::MAX);
        let (available, _) = bytes.split_at_mut(remaining.min(HEADER_BYTES));
        self.file.read_exact(available)?;

        if bytes == [0; HEADER_BYTES] {
            return Ok(Err(RecordError::NoRecord));
        }
        let seed = self.name.seed(self.offset);
        Ok(RecordHeader::decode(&bytes, seed).ok_or(RecordError::CorruptHeader))
    }
}

/// Returns the number of a segment's first record, if its header is readable.
pub(super) fn first_number(name: &SegmentName) -> io::Result<Option<u64>> {
    Ok(first_header(name)?.map(|header| header.id.number))
}

/// Returns the header of a segment's first record, if it is readable.
pub(super) fn first_header(name: &SegmentName) -> io::Result<Option<RecordHeader>> {
    Ok(SegmentReader::open(name)?.header()?.ok())
}
