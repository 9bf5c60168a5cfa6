//! `SegmentReader`: the records of one segment, one after the other.

use std::{
    fs::File,
    io::{self, BufReader, Read, Seek as _, SeekFrom},
};

use bytes::Bytes;

use super::{
    record::{HEADER_BYTES, Header, RecordId},
    segment::{FIRST_RECORD, Name},
};
use crate::mapped;

const BUFFER_BYTES: usize = 64 << 10;

/// A record as it was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    pub id: RecordId,
    pub predecessor_run: u64,
    pub heads: Bytes,
    /// Empty where they were left out.
    pub values: Bytes,
    pub values_len: u64,
}

/// Why there is no record at a place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Fault {
    /// The file ends, or has zeros for a header.
    #[error("there is no record")]
    Nothing,
    #[error("the header of a record is damaged")]
    Header,
    #[error("a record goes on past the end of the file")]
    Short,
    #[error("a record does not have the checksum that it was written with")]
    Checksum,
}

pub(super) struct SegmentReader {
    name: Name,
    file: BufReader<File>,
    length: u64,
    /// Where the next record begins, if there is one.
    at: u64,
}

impl SegmentReader {
    pub(super) fn open(name: &Name) -> io::Result<Self> {
        Self::open_at(name, FIRST_RECORD)
    }

    pub(super) fn open_at(name: &Name, at: u64) -> io::Result<Self> {
        let mut file = File::open(&name.path)?;
        let length = file.metadata()?.len();
        // Whoever names a place behind the end finds nothing there.
        let at = at.min(length);
        file.seek(SeekFrom::Start(at))?;
        Ok(Self {
            name: name.clone(),
            file: BufReader::with_capacity(BUFFER_BYTES, file),
            length,
            at,
        })
    }

    /// Where the record that comes next begins.
    pub(super) const fn at(&self) -> u64 {
        self.at
    }

    /// The next record. After a fault there is none that this reader finds.
    pub(super) fn next(&mut self) -> io::Result<Result<Record, Fault>> {
        self.next_with(&mut |_| true)
    }

    /// Goes to a place where a record begins, or would, unless there was a fault. What is in memory is not read again.
    pub(super) fn go_to(&mut self, at: u64) -> io::Result<()> {
        let at = at.min(self.length);
        self.file.seek_relative(
            i64::try_from(i128::from(at) - i128::from(self.at)).map_err(io::Error::other)?,
        )?;
        self.at = at;
        Ok(())
    }

    /// The next record, with its values only where they are wanted by who sees the rest of it.
    pub(super) fn next_with(
        &mut self,
        wants_values: &mut dyn FnMut(&Record) -> bool,
    ) -> io::Result<Result<Record, Fault>> {
        let header = match self.header()? {
            Ok(header) => header,
            Err(fault) => return Ok(Err(fault)),
        };
        let end = self.at.saturating_add(header.record_bytes());
        if end > self.length {
            return Ok(Err(Fault::Short));
        }
        let heads = self.part(u64::from(header.heads_len))?;
        let Header { id, predecessor_run, values_len, .. } = header;
        let mut record = Record { id, predecessor_run, heads, values: Bytes::new(), values_len };
        if crc32c::crc32c(&record.heads) != header.heads_sum {
            return Ok(Err(Fault::Checksum));
        }
        if wants_values(&record) {
            record.values = self.part(values_len)?;
            if crc32c::crc32c(&record.values) != header.values_sum {
                return Ok(Err(Fault::Checksum));
            }
        }
        let read = self.at + (HEADER_BYTES + record.heads.len() + record.values.len()) as u64;
        self.file.seek_relative(i64::try_from(end - read).map_err(io::Error::other)?)?;
        self.at = end;
        Ok(Ok(record))
    }

    fn part(&mut self, length: u64) -> io::Result<Bytes> {
        mapped::read(usize::try_from(length).map_err(io::Error::other)?, &mut self.file)
    }

    fn header(&mut self) -> io::Result<Result<Header, Fault>> {
        let mut bytes = [0; HEADER_BYTES];
        let left = usize::try_from(self.length.saturating_sub(self.at)).unwrap_or(usize::MAX);
        let there = bytes.len().min(left);
        self.file.read_exact(bytes.get_mut(..there).unwrap_or_default())?;
        if bytes == [0; HEADER_BYTES] {
            return Ok(Err(Fault::Nothing));
        }
        Ok(Header::decode(&bytes, self.name.seed(self.at)).ok_or(Fault::Header))
    }
}

/// The number of a segment's first record, if it has one that can be read.
pub(super) fn first_number(name: &Name) -> io::Result<Option<u64>> {
    Ok(first_header(name)?.map(|header| header.id.number))
}

/// The header of a segment's first record, if it has one that can be read.
pub(super) fn first_header(name: &Name) -> io::Result<Option<Header>> {
    Ok(SegmentReader::open(name)?.header()?.ok())
}
