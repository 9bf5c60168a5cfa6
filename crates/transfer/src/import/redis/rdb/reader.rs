//! Reads the numbers and strings of an RDB file, and tracks the byte offset and the checksum.

use std::io::{BufRead, ErrorKind};

use anyhow::{Context, Result, anyhow, bail};
use crc_fast::{CrcAlgorithm, Digest};

use super::lzf;
use crate::limits::IMPORT_LINE_BYTES_MAX;

// The encodings of a number, by its first byte. The two short encodings have a range of first
// bytes, whose low bits are part of the number.
const NUMBER_6: u8 = 0x00;
const NUMBER_14: u8 = 0x40;
const NUMBER_32: u8 = 0x80;
const NUMBER_64: u8 = 0x81;

// The special encodings of a string, by its first byte. Any other string starts with its length.
const STRING_INT_8: u8 = 0xc0;
const STRING_INT_16: u8 = 0xc1;
const STRING_INT_32: u8 = 0xc2;
const STRING_LZF: u8 = 0xc3;

pub(super) fn corrupt(offset: u64, cause: &str) -> anyhow::Error {
    anyhow!(
        "the RDB file is corrupt at byte {offset}: {cause}. Copy the file again, or use a backup"
    )
}

pub(super) struct RdbReader<'a> {
    input: &'a mut dyn BufRead,
    offset: u64,
    checksum: Digest,
}

/// A string that was read only if it is within the size limit.
pub(super) enum LimitedString {
    Bytes(Vec<u8>),
    /// The string was skipped.
    TooLarge {
        size: u64,
    },
}

/// The way in which a string is stored, as given by its first bytes.
enum RdbStringHeader {
    Integer(i32),
    Plain {
        size: u64,
    },
    /// `stored` is the compressed size, and `size` is the size after decompression.
    Compressed {
        stored: u64,
        size: u64,
    },
}

impl<'a> RdbReader<'a> {
    pub(super) fn new(input: &'a mut dyn BufRead) -> Self {
        Self { input, offset: 0, checksum: Digest::new(CrcAlgorithm::Crc64Redis) }
    }

    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the checksum of all bytes before the offset.
    pub(super) fn checksum(&self) -> u64 {
        self.checksum.finalize()
    }

    pub(super) fn is_at_end(&mut self) -> Result<bool> {
        loop {
            match self.input.fill_buf().map(<[u8]>::is_empty) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                result => {
                    let offset = self.offset;
                    return result
                        .with_context(|| format!("cannot read the RDB file at byte {offset}"));
                }
            }
        }
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let mut array = [0; N];
        // The bytes may arrive in several chunks, each of which fills the next slots.
        let mut slots = array.iter_mut();
        self.consume(N as u64, |chunk| {
            for (byte, slot) in chunk.iter().zip(&mut slots) {
                *slot = *byte;
            }
        })?;
        Ok(array)
    }

    pub(super) fn byte(&mut self) -> Result<u8> {
        self.array().map(u8::from_le_bytes)
    }

    /// Reads bytes that have no header. The caller must limit the count.
    pub(super) fn bytes(&mut self, count: u64) -> Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(usize::try_from(count)?);
        self.consume(count, |chunk| bytes.extend_from_slice(chunk))?;
        Ok(bytes)
    }

    /// Reads an unsigned integer in the variable-length encoding.
    pub(super) fn number(&mut self) -> Result<u64> {
        let first = self.byte()?;
        self.finish_number(first)
    }

    /// Reads a string, and fails if it exceeds the limit.
    pub(super) fn string(&mut self) -> Result<Vec<u8>> {
        let offset = self.offset;
        match self.string_within_limit()? {
            LimitedString::Bytes(bytes) => Ok(bytes),
            LimitedString::TooLarge { size } => bail!(
                "the RDB file has a key name or collection data of {size} bytes at byte {offset}, \
                 which exceeds the limit of {IMPORT_LINE_BYTES_MAX} bytes. Remove that data in \
                 Redis, and save the file again"
            ),
        }
    }

    /// Reads a string. If the string exceeds the limit, skips it and returns its size instead.
    pub(super) fn string_within_limit(&mut self) -> Result<LimitedString> {
        const LIMIT: u64 = IMPORT_LINE_BYTES_MAX as u64;
        let offset = self.offset;

        let bytes = match self.string_header()? {
            RdbStringHeader::Plain { size } if size > LIMIT => {
                self.skip(size)?;
                return Ok(LimitedString::TooLarge { size });
            }
            RdbStringHeader::Compressed { stored, size } if size.max(stored) > LIMIT => {
                self.skip(stored)?;
                return Ok(LimitedString::TooLarge { size: size.max(stored) });
            }
            RdbStringHeader::Integer(value) => value.to_string().into_bytes(),
            RdbStringHeader::Plain { size } => self.bytes(size)?,
            RdbStringHeader::Compressed { stored, size } => {
                let compressed = self.bytes(stored)?;
                lzf::decompress(&compressed, usize::try_from(size)?)
                    .ok_or_else(|| corrupt(offset, "a compressed string is invalid"))?
            }
        };

        Ok(LimitedString::Bytes(bytes))
    }

    pub(super) fn skip(&mut self, count: u64) -> Result<()> {
        self.consume(count, |_| {})
    }

    pub(super) fn skip_numbers(&mut self, count: u8) -> Result<()> {
        for _ in 0..count {
            self.number()?;
        }
        Ok(())
    }

    pub(super) fn skip_string(&mut self) -> Result<()> {
        match self.string_header()? {
            RdbStringHeader::Integer(_) => Ok(()),
            RdbStringHeader::Plain { size } => self.skip(size),
            RdbStringHeader::Compressed { stored, .. } => self.skip(stored),
        }
    }

    /// Reads a count, and calls `item` that many times. Each call must consume input, so that the
    /// loop stops at the end of the file even if a corrupt count is huge.
    pub(super) fn repeat(&mut self, mut item: impl FnMut(&mut Self) -> Result<()>) -> Result<()> {
        let count = self.number()?;
        for _ in 0..count {
            item(self)?;
        }
        Ok(())
    }

    fn string_header(&mut self) -> Result<RdbStringHeader> {
        Ok(match self.byte()? {
            STRING_INT_8 => RdbStringHeader::Integer(i8::from_le_bytes(self.array()?).into()),
            STRING_INT_16 => RdbStringHeader::Integer(i16::from_le_bytes(self.array()?).into()),
            STRING_INT_32 => RdbStringHeader::Integer(i32::from_le_bytes(self.array()?)),
            STRING_LZF => {
                let stored = self.number()?;
                let size = self.number()?;
                RdbStringHeader::Compressed { stored, size }
            }
            first => RdbStringHeader::Plain { size: self.finish_number(first)? },
        })
    }

    /// Reads the rest of a number whose first byte has already been read.
    fn finish_number(&mut self, first: u8) -> Result<u64> {
        Ok(match first {
            NUMBER_6..NUMBER_14 => first.into(),
            NUMBER_14..NUMBER_32 => u16::from_be_bytes([first - NUMBER_14, self.byte()?]).into(),
            NUMBER_32 => u32::from_be_bytes(self.array()?).into(),
            NUMBER_64 => u64::from_be_bytes(self.array()?),
            _ => {
                let first_byte_offset = self.offset - 1;
                return Err(corrupt(first_byte_offset, "a length is invalid"));
            }
        })
    }

    /// Passes the next `count` bytes to `receive` in one or more chunks.
    fn consume(&mut self, mut count: u64, mut receive: impl FnMut(&[u8])) -> Result<()> {
        while count > 0 {
            if self.is_at_end()? {
                bail!(
                    "the RDB file ends unexpectedly at byte {}, so it is truncated or corrupt. \
                     Copy the file again, or use a backup",
                    self.offset
                );
            }

            // If the buffer has fewer bytes than are wanted, the next round reads the rest.
            let buffer = self.input.fill_buf()?;
            let wanted = usize::try_from(count).unwrap_or(usize::MAX);
            let chunk = buffer.get(..wanted).unwrap_or(buffer);

            self.checksum.update(chunk);
            receive(chunk);

            let size = chunk.len();
            self.input.consume(size);
            self.offset += size as u64;
            count -= size as u64;
        }
        Ok(())
    }
}
