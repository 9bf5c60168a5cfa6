//! Splits an input into lines, or into the items of a JSON array, and limits the length of each
//! record.
//!
//! After `next` has returned a record, `text` is the part to parse. `raw` also has the bytes around
//! that part, such as an opening bracket or a comma. The batcher needs those bytes, because a
//! resumed import relies on the offset and the hash of the input. Bytes that are too many to keep in
//! `raw` are passed to `Batcher::advance` directly.

use std::io::{self, BufRead};

use super::large_line_limit::LargeLineLimit;
use crate::{
    import::{
        batcher::Batcher,
        json_reader::array::{self, ArrayScanner, ScanResult},
    },
    limits::IMPORT_LINE_BYTES_MAX,
};

/// If a long record grows the buffer beyond this size, the buffer is released afterwards.
const BUFFER_RETAINED_BYTES: usize = 1 << 20;
/// Above this size, the buffer grows directly to the maximum record length, because repeated
/// doubling would hold two large copies in memory.
const BUFFER_LARGE_BYTES: usize = 1 << 20;

/// Reads an input one record at a time.
pub(super) struct RecordSplitter<'r> {
    reader: &'r mut dyn BufRead,
    large_lines: &'r LargeLineLimit,
    mode: SplitMode,
    /// The bytes of the current record, including its line break or, in an array, the preceding
    /// separator.
    raw: Vec<u8>,
    /// The offset in `raw` at which the record's content starts.
    content_start: usize,
}

enum SplitMode {
    /// At the start of the input or after an array, where lines or an array may follow.
    Undetected,
    Lines,
    Items(ArrayScanner),
}

pub(super) enum SplitResult {
    /// A complete line or item.
    Record,
    /// A final line without a line break.
    LastLine,
    /// A record that exceeds the length limit, with the message for it. The splitter has read past
    /// this record, unless the import stops at invalid lines.
    TooLong(String),
    /// The input ended inside an array.
    Truncated,
    End,
}

impl<'r> RecordSplitter<'r> {
    pub(super) const fn new(reader: &'r mut dyn BufRead, large_lines: &'r LargeLineLimit) -> Self {
        Self { reader, large_lines, mode: SplitMode::Undetected, raw: Vec::new(), content_start: 0 }
    }

    /// Returns all bytes of the most recently read record.
    pub(super) fn raw(&self) -> &[u8] {
        &self.raw
    }

    /// Returns the content of the most recently read record.
    pub(super) fn text(&self) -> &[u8] {
        let text = self.raw.get(self.content_start..).unwrap_or_default();
        if matches!(self.mode, SplitMode::Items(_)) { array::without_separator(text) } else { text }
    }

    /// Reads the next record.
    pub(super) fn next(&mut self, batcher: &mut Batcher) -> io::Result<SplitResult> {
        if self.raw.capacity() > BUFFER_RETAINED_BYTES {
            self.raw = Vec::new();
        }
        self.raw.clear();
        self.content_start = 0;

        loop {
            let chunk = self.reader.fill_buf()?;
            if chunk.is_empty() {
                return Ok(self.at_end());
            }

            if matches!(self.mode, SplitMode::Undetected) {
                self.detect_mode(batcher)?;
                continue;
            }

            // The bytes that close an array stay in `raw`, as part of the record that follows.
            let scanned = self.mode.scan(chunk);
            if let ScanResult::ArrayEnd(bytes) = scanned {
                self.buffer_bytes(bytes)?;
                self.close_array(batcher)?;
                continue;
            }

            // A line that an export has marked as large has a higher limit than other records.
            let record_bytes = self.raw.len() + scanned.bytes();
            if record_bytes > self.large_lines.bytes_max(self.text()) {
                return self.skip_record(scanned, batcher);
            }

            self.buffer_bytes(scanned.bytes())?;
            if scanned.is_complete() {
                return Ok(SplitResult::Record);
            }
        }
    }

    /// Detects whether the input continues with lines or with an array.
    fn detect_mode(&mut self, batcher: &mut Batcher) -> io::Result<()> {
        let is_resuming = batcher.is_resumed() && self.raw.is_empty();
        let beginning = self.reader.fill_buf()?;

        if is_resuming && array::continues_array(beginning) {
            // The interrupted run has already read the opening bracket.
            self.start_array(batcher);
        } else if !is_resuming && let Some(opening_len) = array::opening_len(beginning) {
            self.buffer_bytes(opening_len)?;
            self.start_array(batcher);
        } else {
            self.mode = SplitMode::Lines;
        }

        self.content_start = self.raw.len();
        Ok(())
    }

    fn start_array(&mut self, batcher: &mut Batcher) {
        batcher.count_as_items();
        self.mode = SplitMode::Items(ArrayScanner::default());
    }

    /// Consumes the whitespace after an array, and the closing brace if the array was wrapped as in
    /// `{"items": [...]}`. Any further data is treated as a new input.
    fn close_array(&mut self, batcher: &mut Batcher) -> io::Result<()> {
        self.mode = SplitMode::Undetected;

        loop {
            let chunk = self.reader.fill_buf()?;
            let available = chunk.len();
            let bytes = array::closing_len(chunk);
            if bytes == 0 {
                return Ok(());
            }

            // Do not buffer an unlimited amount of whitespace.
            if self.raw.len() + bytes > IMPORT_LINE_BYTES_MAX {
                batcher.advance(&self.raw);
                self.raw.clear();
            }
            self.buffer_bytes(bytes)?;
            if bytes < available {
                return Ok(());
            }
        }
    }

    /// Classifies the end of the input.
    fn at_end(&mut self) -> SplitResult {
        // Leave the array, so that a truncation is reported once and the next call returns `End`.
        let mode = std::mem::replace(&mut self.mode, SplitMode::Lines);
        match mode {
            SplitMode::Items(_) => SplitResult::Truncated,
            SplitMode::Lines if !self.raw.is_empty() => SplitResult::LastLine,
            _ => SplitResult::End,
        }
    }

    /// Moves bytes from the reader's buffer to the current record.
    fn buffer_bytes(&mut self, bytes: usize) -> io::Result<()> {
        let must_grow = self.raw.capacity() - self.raw.len() < bytes;
        if must_grow && self.raw.len() > BUFFER_LARGE_BYTES {
            let bytes_max = self.large_lines.bytes_max(self.text());
            self.raw.reserve_exact(bytes_max.saturating_sub(self.raw.len()));
        }

        self.raw.extend_from_slice(self.reader.fill_buf()?.get(..bytes).unwrap_or_default());
        self.reader.consume(bytes);
        Ok(())
    }

    /// Skips the rest of an oversized record without buffering it. Does not read further if an
    /// invalid line stops the import.
    fn skip_record(
        &mut self,
        mut scanned: ScanResult,
        batcher: &mut Batcher,
    ) -> io::Result<SplitResult> {
        let too_long = SplitResult::TooLong(self.large_lines.explain(self.text()));
        let raw = std::mem::take(&mut self.raw);
        if batcher.stops_on_invalid() {
            return Ok(too_long);
        }
        batcher.advance(&raw);
        drop(raw);

        loop {
            let bytes = scanned.bytes();
            batcher.advance(self.reader.fill_buf()?.get(..bytes).unwrap_or_default());
            self.reader.consume(bytes);

            let chunk = self.reader.fill_buf()?;
            if scanned.is_complete() || chunk.is_empty() {
                return Ok(too_long);
            }
            scanned = self.mode.scan(chunk);
        }
    }
}

impl SplitMode {
    /// Returns how many of these bytes belong to the current record, and whether the record ends
    /// there.
    fn scan(&mut self, chunk: &[u8]) -> ScanResult {
        match self {
            Self::Undetected | Self::Lines => match memchr::memchr(b'\n', chunk) {
                Some(line_break) => ScanResult::Item(line_break + 1),
                None => ScanResult::Incomplete(chunk.len()),
            },
            Self::Items(scanner) => scanner.scan(chunk),
        }
    }
}
