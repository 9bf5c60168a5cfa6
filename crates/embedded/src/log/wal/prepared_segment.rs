//! Creates a segment and fills it with zeros ahead of its records.
//!
//! When a file grows or one of its blocks is written for the first time, the file system updates
//! its journal, and a sync must wait for that update too. Overwriting zeros that are already on
//! disk avoids this cost. PostgreSQL uses the same technique (`wal_init_zero`). Copy-on-write file
//! systems do not benefit, so segments are not zero-filled on them.

use std::{fs::File, io, os::unix::fs::FileExt as _};

use super::segment::{FIRST_RECORD, SegmentName};

/// Zeros are written and synced in chunks of this size. A log sync may have to wait for one chunk.
const CHUNK_BYTES: u64 = 1 << 20;
/// The size of each write. Linux may cache a larger write as one unit (a folio), all of which every
/// later append and sync would have to process.
const WRITE_BYTES: usize = 16 << 10;
static ZEROS: [u8; WRITE_BYTES] = [0; WRITE_BYTES];

/// A segment file that is ready for appending.
pub(super) struct PreparedSegment {
    pub(super) name: SegmentName,
    pub(super) file: File,
    /// The end of the region that is zero-filled or already allocated to records. Zero-filling
    /// continues from here.
    pub(super) zeros_until: u64,
}

impl PreparedSegment {
    /// Creates the file, which has no zeros yet.
    pub(super) fn create(name: SegmentName, store: &str) -> io::Result<Self> {
        let file = name.create(store)?;
        Ok(Self { name, file, zeros_until: FIRST_RECORD })
    }

    /// Extends the zero-filled region to the next chunk boundary.
    pub(super) fn add_zeros(&mut self) -> io::Result<()> {
        let until = (self.zeros_until + 1).next_multiple_of(CHUNK_BYTES);
        while self.zeros_until < until {
            // Each write ends at a multiple of `WRITE_BYTES`, so the first one may be shorter.
            let (_, zeros) = ZEROS.split_at(self.zeros_until as usize % WRITE_BYTES);
            self.file.write_all_at(zeros, self.zeros_until)?;
            self.zeros_until += zeros.len() as u64;
        }
        Ok(())
    }
}
