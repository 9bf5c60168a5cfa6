//! Decodes listpacks, ziplists and intsets, which pack many elements into one RDB string.

use std::borrow::Cow;

use anyhow::Result;

use super::reader::{RdbReader, corrupt};

const END: u8 = 0xff;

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
    /// The size of each integer in an intset.
    width: usize,
    rest: &'a [u8],
}

enum PackedEntry<'a> {
    Bytes(&'a [u8]),
    Integer(i64),
}

impl PackedString {
    pub(super) fn read(reader: &mut RdbReader<'_>, format: PackedFormat) -> Result<Self> {
        Ok(Self { format, offset: reader.offset(), bytes: reader.string()? })
    }

    pub(super) fn entries(&self) -> Result<PackedEntries<'_>> {
        let (width, rest) = self.split_header().ok_or_else(|| self.invalid())?;
        Ok(PackedEntries { string: self, width, rest })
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

    fn split_header(&self) -> Option<(usize, &[u8])> {
        let mut rest = self.bytes.as_slice();
        let first = u32::from_le_bytes(take(&mut rest)?) as usize;
        let unused = match self.format {
            PackedFormat::Listpack => 2,
            PackedFormat::Ziplist => 6,
            PackedFormat::Intset => {
                let count = u32::from_le_bytes(take(&mut rest)?) as usize;
                let is_valid =
                    matches!(first, 2 | 4 | 8) && count.checked_mul(first)? == rest.len();
                return is_valid.then_some((first, rest));
            }
        };
        (first == self.bytes.len()).then_some((0, rest.get(unused..)?.strip_suffix(&[END])?))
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
        let entry = match self.string.format {
            PackedFormat::Listpack => listpack_entry(&mut self.rest),
            PackedFormat::Ziplist => ziplist_entry(&mut self.rest),
            PackedFormat::Intset => integer(&mut self.rest, self.width),
        };
        entry.ok_or_else(|| self.string.invalid())
    }
}

fn listpack_entry<'a>(rest: &mut &'a [u8]) -> Option<PackedEntry<'a>> {
    let before = rest.len();
    let [first] = take(rest)?;
    let entry = match first {
        0x00..=0x7f => PackedEntry::Integer(first.into()),
        0x80..=0xbf => string(rest, (first & 0x3f).into())?,
        0xc0..=0xdf => {
            // The shifts extend the sign of the 13-bit integer.
            let bits = i16::from_be_bytes([first, *rest.split_off_first()?]);
            PackedEntry::Integer((bits << 3 >> 3).into())
        }
        0xe0..=0xef => {
            let size = u16::from_be_bytes([first & 0x0f, *rest.split_off_first()?]);
            string(rest, size.into())?
        }
        0xf0 => take(rest).and_then(|size| string(rest, u32::from_le_bytes(size)))?,
        0xf1 => integer(rest, 2)?,
        0xf2 => integer(rest, 3)?,
        0xf3 => integer(rest, 4)?,
        0xf4 => integer(rest, 8)?,
        _ => return None,
    };
    // The entry ends with its own size in groups of seven bits. For a few sizes, such as 16,383,
    // some server versions add a leading group of zero.
    let groups = (before - rest.len()).ilog2() as usize / 7 + 1;
    rest.split_off(..groups + usize::from(rest.first() == Some(&0)))?;
    Some(entry)
}

fn ziplist_entry<'a>(rest: &mut &'a [u8]) -> Option<PackedEntry<'a>> {
    // The entry starts with the size of the previous entry, in one or five bytes.
    match take(rest)? {
        [END] => return None,
        [0xfe] => *rest = rest.get(4..)?,
        _ => {}
    }
    let [first] = take(rest)?;
    match first {
        0x00..=0x3f => string(rest, first.into()),
        0x40..=0x7f => {
            let size = u16::from_be_bytes([first & 0x3f, *rest.split_off_first()?]);
            string(rest, size.into())
        }
        0x80 => take(rest).and_then(|size| string(rest, u32::from_be_bytes(size))),
        0xfe => integer(rest, 1),
        0xc0 => integer(rest, 2),
        0xf0 => integer(rest, 3),
        0xd0 => integer(rest, 4),
        0xe0 => integer(rest, 8),
        0xf1..=0xfd => Some(PackedEntry::Integer((first - 0xf1).into())),
        _ => None,
    }
}

fn string<'a>(rest: &mut &'a [u8], size: u32) -> Option<PackedEntry<'a>> {
    rest.split_off(..size as usize).map(PackedEntry::Bytes)
}

/// Reads a signed little-endian integer of at most eight bytes.
fn integer<'a>(rest: &mut &'a [u8], width: usize) -> Option<PackedEntry<'a>> {
    let (high, low) = rest.split_off(..width)?.split_last()?;
    let high = i64::from(high.cast_signed());
    Some(PackedEntry::Integer(low.iter().rfold(high, |value, byte| value << 8 | i64::from(*byte))))
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    rest.split_off(..N)?.try_into().ok()
}
