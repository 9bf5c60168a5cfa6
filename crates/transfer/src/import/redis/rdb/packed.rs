//! Decodes listpacks, ziplists and intsets, which pack many elements into one RDB string.
//!
//! The formats have these layouts. Numbers in parentheses are sizes in bytes.
//!
//! ```text
//! listpack  total size (4), count (2), entries, END
//!   entry   encoding, data, size of the encoding and the data
//! ziplist   total size (4), offset of the last entry (4), count (2), entries, END
//!   entry   size of the previous entry (1 or 5), encoding, data
//! intset    width (4), count (4), integers of that width
//! ```
//!
//! The entry sizes let Redis walk backward. This decoder only walks forward, so it skips them.

use std::borrow::Cow;

use anyhow::Result;

use super::reader::{RdbReader, corrupt};

/// The last byte of a listpack or ziplist.
const END: u8 = 0xff;

/// The encodings of a listpack entry, by its first byte. If an encoding has a range of first bytes,
/// the low bits of that byte are part of the integer or of the string's length.
mod listpack {
    /// The size of the entry count, which follows the total size in the header.
    pub(super) const HEADER_REST_BYTES: usize = 2;

    pub(super) const UINT_7: u8 = 0x00;
    pub(super) const STRING_6: u8 = 0x80;
    pub(super) const INT_13: u8 = 0xc0;
    pub(super) const STRING_12: u8 = 0xe0;
    pub(super) const STRING_32: u8 = 0xf0;
    pub(super) const INT_16: u8 = 0xf1;
    pub(super) const INT_24: u8 = 0xf2;
    pub(super) const INT_32: u8 = 0xf3;
    pub(super) const INT_64: u8 = 0xf4;
}

/// The encodings of a ziplist entry, by the byte that follows the size of the previous entry.
mod ziplist {
    /// The size of the last entry's offset and the entry count, which follow the total size in the
    /// header.
    pub(super) const HEADER_REST_BYTES: usize = 6;
    /// Announces that the size of the previous entry is in the next four bytes.
    pub(super) const LONG_PREVIOUS_SIZE: u8 = 0xfe;

    pub(super) const STRING_6: u8 = 0x00;
    pub(super) const STRING_14: u8 = 0x40;
    pub(super) const STRING_32: u8 = 0x80;
    pub(super) const INT_8: u8 = 0xfe;
    pub(super) const INT_16: u8 = 0xc0;
    pub(super) const INT_24: u8 = 0xf0;
    pub(super) const INT_32: u8 = 0xd0;
    pub(super) const INT_64: u8 = 0xe0;
    /// The integers from 0 to 12 are stored in the encoding byte itself.
    pub(super) const IMMEDIATE_MIN: u8 = 0xf1;
    pub(super) const IMMEDIATE_MAX: u8 = 0xfd;
}

#[derive(Clone, Copy)]
pub(super) enum PackedFormat {
    Listpack,
    Ziplist,
    Intset,
}

/// A string of packed entries.
pub(super) struct PackedString {
    format: PackedFormat,
    bytes: Vec<u8>,
    offset: u64,
}

/// A cursor over the entries of a [`PackedString`].
#[derive(Clone)]
pub(super) struct PackedEntries<'a> {
    string: &'a PackedString,
    encoding: EntryEncoding,
    rest: &'a [u8],
}

#[derive(Clone, Copy)]
enum EntryEncoding {
    Listpack,
    Ziplist,
    /// The entries of an intset, which all have `width` bytes.
    Integers {
        width: usize,
    },
}

enum PackedEntry<'a> {
    Bytes(&'a [u8]),
    Integer(i64),
}

impl PackedString {
    pub(super) fn read(reader: &mut RdbReader<'_>, format: PackedFormat) -> Result<Self> {
        let offset = reader.offset();
        let bytes = reader.string()?;
        Ok(Self { format, bytes, offset })
    }

    /// Validates the header, and returns a cursor at the first entry.
    pub(super) fn entries(&self) -> Result<PackedEntries<'_>> {
        let entries = match self.format {
            PackedFormat::Listpack => {
                self.list_entries(EntryEncoding::Listpack, listpack::HEADER_REST_BYTES)
            }
            PackedFormat::Ziplist => {
                self.list_entries(EntryEncoding::Ziplist, ziplist::HEADER_REST_BYTES)
            }
            PackedFormat::Intset => self.intset_entries(),
        };
        entries.ok_or_else(|| self.invalid())
    }

    /// Returns an error with the offset of the whole string, because the entries of a compressed
    /// string have no position in the file.
    pub(super) fn invalid(&self) -> anyhow::Error {
        let cause = match self.format {
            PackedFormat::Listpack => "a listpack is invalid",
            PackedFormat::Ziplist => "a ziplist is invalid",
            PackedFormat::Intset => "an intset is invalid",
        };
        corrupt(self.offset, cause)
    }

    /// Returns the entries between the header and the end byte of a listpack or ziplist.
    fn list_entries(
        &self,
        encoding: EntryEncoding,
        header_rest_bytes: usize,
    ) -> Option<PackedEntries<'_>> {
        let mut rest = self.bytes.as_slice();
        let total_size = u32::from_le_bytes(take(&mut rest)?) as usize;
        if total_size != self.bytes.len() {
            return None;
        }

        let rest = rest.get(header_rest_bytes..)?.strip_suffix(&[END])?;
        Some(PackedEntries { string: self, encoding, rest })
    }

    fn intset_entries(&self) -> Option<PackedEntries<'_>> {
        let mut rest = self.bytes.as_slice();
        let width = u32::from_le_bytes(take(&mut rest)?) as usize;
        let count = u32::from_le_bytes(take(&mut rest)?) as usize;
        if !matches!(width, 2 | 4 | 8) || count.checked_mul(width)? != rest.len() {
            return None;
        }

        Some(PackedEntries { string: self, encoding: EntryEncoding::Integers { width }, rest })
    }
}

impl<'a> PackedEntries<'a> {
    pub(super) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Reads the next entry, and converts an integer to decimal text.
    pub(super) fn bytes(&mut self) -> Result<Cow<'a, [u8]>> {
        Ok(match self.entry()? {
            PackedEntry::Bytes(bytes) => bytes.into(),
            PackedEntry::Integer(value) => value.to_string().into_bytes().into(),
        })
    }

    pub(super) fn integer(&mut self) -> Result<i64> {
        match self.entry()? {
            PackedEntry::Bytes(_) => Err(self.string.invalid()),
            PackedEntry::Integer(value) => Ok(value),
        }
    }

    fn entry(&mut self) -> Result<PackedEntry<'a>> {
        let entry = match self.encoding {
            EntryEncoding::Listpack => listpack_entry(&mut self.rest),
            EntryEncoding::Ziplist => ziplist_entry(&mut self.rest),
            EntryEncoding::Integers { width } => integer(&mut self.rest, width),
        };
        entry.ok_or_else(|| self.string.invalid())
    }
}

fn listpack_entry<'a>(rest: &mut &'a [u8]) -> Option<PackedEntry<'a>> {
    let size_before = rest.len();
    let entry = listpack_value(rest)?;
    let entry_size = size_before - rest.len();

    // The entry ends with its own size in groups of seven bits. For a few sizes, such as 16,383,
    // some server versions add a leading group of zero.
    let significant_bits = entry_size.ilog2() as usize + 1;
    let groups = significant_bits.div_ceil(7);
    let zero_groups = if rest.first() == Some(&0) { 1 } else { 0 };
    rest.split_off(..zero_groups + groups)?;

    Some(entry)
}

fn listpack_value<'a>(rest: &mut &'a [u8]) -> Option<PackedEntry<'a>> {
    use listpack::{
        INT_13, INT_16, INT_24, INT_32, INT_64, STRING_6, STRING_12, STRING_32, UINT_7,
    };

    let [first] = take(rest)?;
    match first {
        UINT_7..STRING_6 => Some(PackedEntry::Integer(first.into())),
        STRING_6..INT_13 => string(rest, (first - STRING_6).into()),
        INT_13..STRING_12 => {
            let [second] = take(rest)?;
            let bits = i16::from_be_bytes([first, second]);
            // The shifts extend the sign of the 13-bit integer.
            Some(PackedEntry::Integer((bits << 3 >> 3).into()))
        }
        STRING_12..STRING_32 => {
            let [second] = take(rest)?;
            let size = u16::from_be_bytes([first - STRING_12, second]);
            string(rest, size.into())
        }
        STRING_32 => {
            let size = u32::from_le_bytes(take(rest)?);
            string(rest, size)
        }
        INT_16 => integer(rest, 2),
        INT_24 => integer(rest, 3),
        INT_32 => integer(rest, 4),
        INT_64 => integer(rest, 8),
        _ => None,
    }
}

fn ziplist_entry<'a>(rest: &mut &'a [u8]) -> Option<PackedEntry<'a>> {
    // The entry starts with the size of the previous entry, in one or five bytes.
    match take(rest)? {
        [END] => return None,
        [ziplist::LONG_PREVIOUS_SIZE] => *rest = rest.get(size_of::<u32>()..)?,
        _ => {}
    }

    ziplist_value(rest)
}

fn ziplist_value<'a>(rest: &mut &'a [u8]) -> Option<PackedEntry<'a>> {
    use ziplist::{
        IMMEDIATE_MAX, IMMEDIATE_MIN, INT_8, INT_16, INT_24, INT_32, INT_64, STRING_6, STRING_14,
        STRING_32,
    };

    let [first] = take(rest)?;
    match first {
        STRING_6..STRING_14 => string(rest, first.into()),
        STRING_14..STRING_32 => {
            let [second] = take(rest)?;
            let size = u16::from_be_bytes([first - STRING_14, second]);
            string(rest, size.into())
        }
        STRING_32 => {
            let size = u32::from_be_bytes(take(rest)?);
            string(rest, size)
        }
        INT_8 => integer(rest, 1),
        INT_16 => integer(rest, 2),
        INT_24 => integer(rest, 3),
        INT_32 => integer(rest, 4),
        INT_64 => integer(rest, 8),
        IMMEDIATE_MIN..=IMMEDIATE_MAX => Some(PackedEntry::Integer((first - IMMEDIATE_MIN).into())),
        _ => None,
    }
}

fn string<'a>(rest: &mut &'a [u8], size: u32) -> Option<PackedEntry<'a>> {
    rest.split_off(..size as usize).map(PackedEntry::Bytes)
}

/// Reads a signed little-endian integer of at most eight bytes.
fn integer<'a>(rest: &mut &'a [u8], width: usize) -> Option<PackedEntry<'a>> {
    let (high, low) = rest.split_off(..width)?.split_last()?;

    // Only the most significant byte has a sign.
    let mut value = i64::from(high.cast_signed());
    for byte in low.iter().rev() {
        value = (value << u8::BITS) | i64::from(*byte);
    }
    Some(PackedEntry::Integer(value))
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, remaining) = rest.split_first_chunk()?;
    *rest = remaining;
    Some(*taken)
}
