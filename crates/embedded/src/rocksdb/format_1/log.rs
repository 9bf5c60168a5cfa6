//! Parses the RocksDB write-ahead log of a format 1 database, to find the highest sequence number
//! in a file and the end of its records.
//!
//! A file consists of blocks, which contain checksummed fragments. A record consists of one or more
//! fragments (see `db/log_format.h` in RocksDB) and starts with the sequence number of its first
//! change and the number of changes. Log files were never recycled, so the last record can be
//! followed only by zeros or a torn write.
//!
//! A corrupt length hides the start of the next record, so after corruption the parser tries every
//! remaining offset in the block. A stored value that itself contains such a log could then be
//! mistaken for records, so the parser ignores records with implausible sequence numbers.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use crate::rocksdb::format_1::fragment::Fragment;

const BLOCK_BYTES: u64 = 32 << 10;
/// The size of the sequence number and count at the start of a record.
const BATCH_HEADER_BYTES: usize = 12;

/// Returns the non-empty log files of a database in order. In format 2, all of them are empty.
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
    /// The highest sequence number in a complete record, or 0 if there is none.
    pub(super) last: u64,
    /// The end offset of the last complete record.
    pub(super) end: u64,
    /// The offset after the last nonzero byte.
    pub(super) written_until: u64,
}

/// Reads a log file. `recovered` is the last sequence number that RocksDB recovers before any
/// corruption.
pub(super) fn read(file: &Path, recovered: u64) -> io::Result<LogFileSummary> {
    let mut file = File::open(file)?;
    // Each change takes more than one byte, which bounds the plausible sequence numbers.
    let max_plausible_sequence = recovered.saturating_add(file.metadata()?.len());
    let mut scan = LogScanner {
        summary: LogFileSummary::default(),
        offset: 0,
        batch_header: None,
        is_after_corruption: false,
        recovered,
        max_plausible_sequence,
    };

    let mut block = Vec::new();
    while file.by_ref().take(BLOCK_BYTES).read_to_end(&mut block)? > 0 {
        scan.scan_block(&block);
        block.clear();
    }
    Ok(scan.summary)
}

struct LogScanner {
    summary: LogFileSummary,
    offset: u64,
    /// The first bytes of the record that is being parsed.
    batch_header: Option<Vec<u8>>,
    /// Whether a corrupt byte has been found in the current block.
    is_after_corruption: bool,
    recovered: u64,
    max_plausible_sequence: u64,
}

impl LogScanner {
    fn scan_block(&mut self, mut block: &[u8]) {
        self.is_after_corruption = false;
        while let [first, after_first @ ..] = block {
            if let Some((fragment, rest)) = Fragment::parse(block) {
                self.add_fragment(&fragment);
                block = rest;
            } else {
                self.skip_byte(*first);
                block = after_first;
            }
        }
    }

    /// Skips a byte at which no valid fragment starts. Padding and torn writes contain such bytes
    /// too, so the caller of [`read`] decides from the summary whether data was lost.
    fn skip_byte(&mut self, byte: u8) {
        self.offset += 1;
        if byte != 0 {
            self.summary.written_until = self.offset;
        }

        self.batch_header = None;
        self.is_after_corruption = true;
    }

    fn add_fragment(&mut self, fragment: &Fragment<'_>) {
        self.offset += fragment.file_bytes();
        self.summary.written_until = self.offset;

        if fragment.starts_record() {
            self.batch_header = Some(Vec::new());
        }
        if let Some(batch_header) = &mut self.batch_header {
            let missing_bytes = BATCH_HEADER_BYTES - batch_header.len();
            batch_header.extend(fragment.data.iter().take(missing_bytes));
        }
        if fragment.ends_record() {
            self.finish_record();
        }
    }

    fn finish_record(&mut self) {
        // There is no batch header if an earlier fragment of the record was unreadable.
        let Some(batch_header) = self.batch_header.take() else { return };
        let Some(last) = last_sequence(&batch_header) else { return };

        // After a corrupt byte, this record may really be part of a stored value. A real record
        // there follows everything that RocksDB recovers, because recovery stops at corruption.
        let is_plausible = self.recovered < last && last <= self.max_plausible_sequence;
        if self.is_after_corruption && !is_plausible {
            return;
        }
        self.summary.last = self.summary.last.max(last);
        self.summary.end = self.offset;
    }
}

/// Returns the sequence number of a record's last change. An empty record has the sequence number
/// of the preceding change.
fn last_sequence(batch_header: &[u8]) -> Option<u64> {
    let (first, rest) = batch_header.split_first_chunk::<8>()?;
    let count = u32::from_le_bytes(*rest.first_chunk::<4>()?);
    let next_sequence = u64::from_le_bytes(*first).checked_add(u64::from(count))?;
    next_sequence.checked_sub(1)
}
