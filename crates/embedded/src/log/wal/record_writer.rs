//! Writes the bytes of one log record to a file. Small parts are collected in a buffer to save
//! system calls, and large parts are written directly.

use std::{fs::File, io, os::unix::fs::FileExt as _};

use bytes::Bytes;

use super::record::RecordHeader;

/// Larger parts of a record are written directly instead of being copied into the buffer.
const COPIED_BYTES_MAX: usize = 64 << 10;
/// The buffer shrinks back to this size after each record.
const BUFFER_BYTES_MAX: usize = 1 << 20;

pub(super) struct RecordWriter<'a> {
    file: &'a File,
    /// The file offset of the first buffered byte.
    offset: u64,
    buffer: &'a mut Vec<u8>,
}

impl<'a> RecordWriter<'a> {
    /// Starts a record at `offset`. The caller reuses `buffer` for each record.
    pub(super) fn new(file: &'a File, offset: u64, buffer: &'a mut Vec<u8>) -> Self {
        buffer.clear();
        Self { file, offset, buffer }
    }

    /// Writes the record header, whose checksum starts from `checksum_seed`, and then the entry
    /// headers, the values and the zero padding.
    pub(super) fn write<'v>(
        mut self,
        header: &RecordHeader,
        checksum_seed: u32,
        entry_headers: &[u8],
        values: impl Iterator<Item = &'v Bytes>,
    ) -> io::Result<()> {
        let end = self.offset + header.record_bytes();
        self.buffer.extend_from_slice(&header.encode(checksum_seed));
        self.add_part(entry_headers)?;
        for value in values {
            self.add_part(value)?;
        }

        let unpadded_end = self.offset + self.buffer.len() as u64;
        self.buffer.extend((unpadded_end..end).map(|_| 0));
        self.file.write_all_at(self.buffer, self.offset)?;

        self.buffer.shrink_to(BUFFER_BYTES_MAX);
        Ok(())
    }

    fn add_part(&mut self, part: &[u8]) -> io::Result<()> {
        if part.len() > COPIED_BYTES_MAX {
            self.write_buffer()?;
            self.file.write_all_at(part, self.offset)?;
            self.offset += part.len() as u64;
            return Ok(());
        }

        self.buffer.extend_from_slice(part);
        if self.buffer.len() > BUFFER_BYTES_MAX {
            self.write_buffer()?;
        }
        Ok(())
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        self.file.write_all_at(self.buffer, self.offset)?;
        self.offset += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}
