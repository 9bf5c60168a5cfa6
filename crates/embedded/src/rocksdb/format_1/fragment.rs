//! Parses one fragment of RocksDB's write-ahead log (see `db/log_format.h` in RocksDB). A fragment
//! has a checksum, a length and a type, followed by its data.

use crate::rocksdb::corruption::blob_checksums::masked;

/// The size of a fragment header: checksum, length and type.
const HEADER_BYTES: u64 = 7;

/// Fragment types, for a complete record and for the first and last part of one.
const FULL: u8 = 1;
const FIRST: u8 = 2;
const LAST: u8 = 4;

/// A record, or the part of a record that lies in one block.
pub(super) struct Fragment<'a> {
    kind: u8,
    pub(super) data: &'a [u8],
}

impl<'a> Fragment<'a> {
    /// Parses the fragment at the start of `block`, and returns it with the remaining bytes.
    pub(super) fn parse(block: &'a [u8]) -> Option<(Self, &'a [u8])> {
        const KIND_BYTES: usize = 1;

        let (checksum, after_checksum) = block.split_first_chunk::<4>()?;
        let (length, after_length) = after_checksum.split_first_chunk::<2>()?;
        let data_len = usize::from(u16::from_le_bytes(*length));

        // The checksum also covers the type byte.
        let (covered, remaining) = after_length.split_at_checked(KIND_BYTES + data_len)?;
        let (&kind, data) = covered.split_first()?;

        let is_valid =
            (FULL..=LAST).contains(&kind) && *checksum == masked(crc32c::crc32c(covered));
        is_valid.then_some((Self { kind, data }, remaining))
    }

    /// Returns the size of the fragment in the file.
    pub(super) const fn file_bytes(&self) -> u64 {
        HEADER_BYTES + self.data.len() as u64
    }

    pub(super) const fn starts_record(&self) -> bool {
        matches!(self.kind, FULL | FIRST)
    }

    pub(super) const fn ends_record(&self) -> bool {
        matches!(self.kind, FULL | LAST)
    }
}
