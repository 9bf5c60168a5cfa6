//! A CSV (RFC 4180) parser that limits the size of each row.
//!
//! The `csv` crate is not used, because it accepts any input. A stray quote would silently merge
//! rows or disappear from a cell, whereas this parser reports an error.

use std::io::{self, BufRead};

use crate::{
    import::input::{
        NOT_UTF_8,
        binary::{UTF_16_PART, resembles_utf_16},
    },
    limits::{IMPORT_CELLS_MAX, IMPORT_LINE_BYTES_MAX},
};

pub(super) const UNCLOSED_QUOTE: &str = "a quoted cell is not closed before the end of the input";
pub(super) const TEXT_AFTER_QUOTE: &str = "unexpected text after a closing quote; enclose a cell that \
    contains quotes in quotes, and double each quote inside it";

/// The result of reading one row.
pub(super) enum CsvRecord {
    Cells(Vec<String>),
    /// The row is invalid for this reason.
    Invalid(&'static str),
    /// The input has no more rows.
    End,
}

/// Whether whitespace around a cell is part of its text or is padding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WhitespaceMode {
    Text,
    Padding,
}

pub(super) struct CsvReader<'r> {
    reader: &'r mut dyn BufRead,
    delimiter: u8,
    whitespace: WhitespaceMode,
    /// Whether the last row ended with CR, in which case a following LF must be skipped.
    is_after_cr: bool,
    /// Whether the input has ended without a line break after the last row.
    pub(super) is_unterminated: bool,
    /// Whether the last row continues on a later line, inside quotes.
    pub(super) spans_lines: bool,
    /// The indexes of the quoted cells in the last row.
    quoted: Vec<usize>,
    /// The bytes of the last row, if they are kept.
    raw_row: Option<Vec<u8>>,
    /// The total size of the rows that have been read.
    pub(super) bytes_read: u64,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum CsvParserState {
    #[default]
    BeforeCell,
    InBareCell,
    InQuotes,
    /// After a quote inside a quoted cell, which either closes the cell or starts an escaped quote.
    AfterQuote,
    InPaddingAfterQuote,
}

/// A partially parsed row.
#[derive(Default)]
struct PartialRow {
    cells: Vec<String>,
    quoted: Vec<usize>,
    spans_lines: bool,
    cell: Vec<u8>,
    state: CsvParserState,
    error: Option<&'static str>,
}

impl<'r> CsvReader<'r> {
    pub(super) const fn new(
        reader: &'r mut dyn BufRead,
        delimiter: u8,
        whitespace: WhitespaceMode,
    ) -> Self {
        Self {
            reader,
            delimiter,
            whitespace,
            is_after_cr: false,
            is_unterminated: false,
            spans_lines: false,
            quoted: Vec::new(),
            raw_row: None,
            bytes_read: 0,
        }
    }

    pub(super) fn keep_raw_rows(&mut self) {
        self.raw_row = Some(Vec::new());
    }

    /// Returns the last row up to the first byte of its line break, if rows are kept.
    pub(super) fn raw_row(&self) -> Option<&[u8]> {
        self.raw_row.as_deref()
    }

    /// Returns whether a cell of the last row was in quotes.
    pub(super) fn is_quoted(&self, column: usize) -> bool {
        self.quoted.contains(&column)
    }

    pub(super) fn next(&mut self) -> io::Result<CsvRecord> {
        let is_after_cr = std::mem::take(&mut self.is_after_cr);
        if is_after_cr && self.reader.fill_buf()?.starts_with(b"\n") {
            self.reader.consume(1);
        }

        if let Some(raw_row) = &mut self.raw_row {
            raw_row.clear();
        }

        self.quoted.clear();
        let mut row = PartialRow { quoted: std::mem::take(&mut self.quoted), ..Default::default() };
        let mut row_bytes = 0;
        loop {
            let chunk = self.reader.fill_buf()?;
            if chunk.is_empty() {
                self.is_unterminated = row_bytes > 0;
                return Ok(if row_bytes == 0 { CsvRecord::End } else { self.end_row(row) });
            }

            let line_break = row.push_chunk(chunk, self.delimiter, self.whitespace);
            let mut consumed = chunk.len();
            if let Some(offset) = line_break {
                self.is_after_cr = chunk.get(offset) == Some(&b'\r');
                consumed = offset + 1;
            }

            if let Some(raw_row) = &mut self.raw_row {
                raw_row.extend_from_slice(chunk.get(..consumed).unwrap_or_default());
            }
            self.reader.consume(consumed);
            row_bytes += consumed;
            self.bytes_read += consumed as u64;

            if row_bytes > IMPORT_LINE_BYTES_MAX {
                return Err(io::Error::other(format!(
                    "a row is longer than {IMPORT_LINE_BYTES_MAX} bytes; check for a missing \
                     closing quote"
                )));
            }
            if line_break.is_some() {
                return Ok(self.end_row(row));
            }
        }
    }

    fn end_row(&mut self, mut row: PartialRow) -> CsvRecord {
        self.quoted = std::mem::take(&mut row.quoted);
        self.spans_lines = row.spans_lines;
        row.end(self.whitespace)
    }
}

impl PartialRow {
    /// Processes bytes up to the end of the row. Returns the offset of the line break that ends
    /// the row, or `None` if the row continues in the next chunk.
    fn push_chunk(
        &mut self,
        chunk: &[u8],
        delimiter: u8,
        whitespace: WhitespaceMode,
    ) -> Option<usize> {
        for (at, &byte) in chunk.iter().enumerate() {
            if self.state == CsvParserState::InQuotes {
                self.push_quoted_byte(byte);
            } else if self.state == CsvParserState::AfterQuote && byte == b'"' {
                // Two quotes inside a quoted cell stand for one quote.
                self.cell.push(byte);
                self.state = CsvParserState::InQuotes;
            } else if matches!(byte, b'\r' | b'\n') {
                return Some(at);
            } else if byte == delimiter {
                self.end_cell(whitespace);
            } else {
                self.push_unquoted_byte(byte, whitespace);
            }
        }

        None
    }

    fn push_quoted_byte(&mut self, byte: u8) {
        // A line break only joins two lines if text follows it.
        let is_line_break = |byte: &u8| matches!(byte, b'\r' | b'\n');
        self.spans_lines |= self.cell.last().is_some_and(is_line_break) && !is_line_break(&byte);

        if byte == b'"' {
            self.state = CsvParserState::AfterQuote;
        } else {
            self.cell.push(byte);
        }
    }

    /// Processes a byte outside quotes that is neither a delimiter nor a line break.
    fn push_unquoted_byte(&mut self, byte: u8, whitespace: WhitespaceMode) {
        use CsvParserState::{AfterQuote, BeforeCell, InBareCell, InPaddingAfterQuote, InQuotes};

        let is_padding = whitespace == WhitespaceMode::Padding && matches!(byte, b' ' | b'\t');
        match self.state {
            BeforeCell => {
                if byte == b'"' {
                    self.state = InQuotes;
                    if self.quoted.len() < IMPORT_CELLS_MAX {
                        self.quoted.push(self.cells.len());
                    }
                } else if !is_padding {
                    self.cell.push(byte);
                    self.state = InBareCell;
                }
            }
            InBareCell | InQuotes => self.cell.push(byte),
            AfterQuote | InPaddingAfterQuote => {
                if is_padding {
                    self.state = InPaddingAfterQuote;
                } else {
                    self.error = Some(TEXT_AFTER_QUOTE);
                    self.state = InBareCell;
                }
            }
        }
    }

    fn end_cell(&mut self, whitespace: WhitespaceMode) {
        let mut cell = std::mem::take(&mut self.cell);
        if self.state == CsvParserState::InBareCell && whitespace == WhitespaceMode::Padding {
            cell.truncate(cell.trim_ascii_end().len());
        }
        self.state = CsvParserState::BeforeCell;

        match String::from_utf8(cell) {
            Ok(cell) if self.cells.len() < IMPORT_CELLS_MAX => self.cells.push(cell),
            Ok(_) => self.error = Some("the row has more cells than a spreadsheet supports"),
            Err(error) if resembles_utf_16(error.as_bytes()) => self.error = Some(UTF_16_PART),
            Err(_) => self.error = self.error.or(Some(NOT_UTF_8)),
        }
    }

    fn end(mut self, whitespace: WhitespaceMode) -> CsvRecord {
        if self.state == CsvParserState::InQuotes {
            return CsvRecord::Invalid(UNCLOSED_QUOTE);
        }
        self.end_cell(whitespace);
        match self.error {
            Some(_) if self.cells.iter().any(|cell| cell.contains('\0')) => {
                CsvRecord::Invalid(UTF_16_PART)
            }
            Some(reason) => CsvRecord::Invalid(reason),
            None => CsvRecord::Cells(self.cells),
        }
    }
}

pub(super) fn read_error(row: u64) -> String {
    format!("row {row}: cannot read the CSV input")
}
