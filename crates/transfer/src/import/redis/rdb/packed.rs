//! Decodes listpacks, ziplists and intsets, which pack many elements into one RDB string.
//!
//! The formats have these layouts. Numbers in parentheses are sizes in bytes.
//!
//! ```text
//! listpack  total size (4), count (2), entries, END
//! ziplist   total size (4), offset of the last entry (4), count (2), entries, END
//! intset    width (4), count (4), integers of that width
//! ```

use std::borrow::Cow;

use anyhow::Result;

use super::{
    listpack::{self, listpack_entry},
    packed_entry::{END, PackedEntry, integer, take},
    reader::{RdbReader, corrupt},
    ziplist::{self, ziplist_entry},
};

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
