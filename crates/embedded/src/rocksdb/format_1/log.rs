//! Reader of RocksDB's own write-ahead log, which databases of format 1 have: the sequence numbers in a file, and where its records end.
//!
//! A file consists of blocks, and those of fragments with checksums; a record is a fragment or several (`db/log_format.h` of RocksDB).
//! It begins with the sequence number of its first change and their count. Files were never recycled, so what lies behind the last record
//! is zeros, or a write that a crash cut off.
//!
//! A damaged length tells nothing of where the next record begins, so behind damage each byte of the block is tried. There a value that
//! is itself such a log can pass for records; their numbers give them away.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
};

const BLOCK_BYTES: u64 = 32 << 10;
/// Checksum, length, kind.
const HEADER_BYTES: u64 = 7;
/// The sequence number and the count that a record begins with.
const BATCH_HEADER_BYTES: usize = 12;

/// Kinds of fragments: a whole record, or a part of one.
const FULL: u8 = 1;
const FIRST: u8 = 2;
const LAST: u8 = 4;

/// The log files of a database that hold anything, in their order. Those of format 2 are empty.
pub(super) fn files(database: &Path) -> io::Result<Vec<PathBuf>> {
    let found = match fs::read_dir(database) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        found => found?,
    };
    let mut files = Vec::new();
    for file in found {
        let file = file?;
        if file.path().extension().is_some_and(|extension| extension == "log")
            && file.metadata()?.len() > 0
        {
            files.push(file.path());
        }
    }
    files.sort();
    Ok(files)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct LogFileSummary {
    /// The highest sequence number of a whole record; 0 without one.
    pub(super) last: u64,
    /// Where the last whole record ends.
    pub(super) end: u64,
    /// Behind the last byte that is not zero.
    pub(super) written_until: u64,
}

/// Reads a log file. `recovered` is the last sequence number that the database has without what lies behind damage.
pub(super) fn read(file: &Path, recovered: u64) -> io::Result<LogFileSummary> {
    let mut file = File::open(file)?;
    // Each change takes more than a byte.
    let max_plausible_sequence = recovered.saturating_add(file.metadata()?.len());
    let mut scan = LogScanner {
        contents: LogFileSummary::default(),
        offset: 0,
        batch_header: None,
        is_after_corruption: false,
        recovered,
        max_plausible_sequence,
    };
    let mut block = Vec::new();
    while file.by_ref().take(BLOCK_BYTES).read_to_end(&mut block)? > 0 {
        scan.block(&block);
        block.clear();
    }
    Ok(scan.contents)
}

struct LogScanner {
    contents: LogFileSummary,
    offset: u64,
    /// What the record under way begins with.
    batch_header: Option<Vec<u8>>,
    /// From damage to the end of its block.
    is_after_corruption: bool,
    recovered: u64,
    max_plausible_sequence: u64,
}

impl LogScanner {
    fn block(&mut self, mut block: &[u8]) {
        self.is_after_corruption = false;
        while let [first, after @ ..] = block {
            if let Some((kind, data, after)) = fragment(block) {
                self.fragment(kind, data);
                block = after;
                continue;
            }
            self.offset += 1;
            if *first != 0 {
                self.contents.written_until = self.offset;
            }
            (self.batch_header, self.is_after_corruption) = (None, true);
            block = after;
        }
    }

    fn fragment(&mut self, kind: u8, data: &[u8]) {
        self.offset += HEADER_BYTES + data.len() as u64;
        self.contents.written_until = self.offset;
        if matches!(kind, FULL | FIRST) {
            self.batch_header = Some(Vec::new());
        }
        if let Some(batch_header) = &mut self.batch_header {
            batch_header.extend(data.iter().take(BATCH_HEADER_BYTES - batch_header.len()));
        }
        if matches!(kind, FULL | LAST)
            && let Some(last) = self.batch_header.take().as_deref().and_then(last_sequence)
            && (!self.is_after_corruption
                || (self.recovered < last && last <= self.max_plausible_sequence))
        {
            self.contents.last = self.contents.last.max(last);
            self.contents.end = self.offset;
        }
    }
}

/// The kind and the data of the fragment that a block begins with, and what follows it.
fn fragment(block: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (sum, rest) = block.split_first_chunk::<4>()?;
    let (length, rest) = rest.split_first_chunk::<2>()?;
    // The checksum covers the kind too.
    let (covered, after) = rest.split_at_checked(usize::from(u16::from_le_bytes(*length)) + 1)?;
    let (kind, data) = covered.split_first().filter(|(kind, _)| (FULL..=LAST).contains(*kind))?;
    let masked = crc32c::crc32c(covered).rotate_right(15).wrapping_add(0xa282_ead8);
    (masked == u32::from_le_bytes(*sum)).then_some((*kind, data, after))
}

/// The sequence number of a record's last change. One without changes has that of the change before it.
fn last_sequence(batch_header: &[u8]) -> Option<u64> {
    let (first, rest) = batch_header.split_first_chunk::<8>()?;
    let count = u32::from_le_bytes(*rest.first_chunk::<4>()?);
    u64::from_le_bytes(*first).checked_add(u64::from(count))?.checked_sub(1)
}
