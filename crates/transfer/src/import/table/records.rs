//! `CsvReader`: the rows of CSV (RFC 4180), each of bounded size.
//!
//! The `csv` crate reads every input as some table. A stray quote would join rows or drop out of a
//! cell unnoticed; here it is a fault.

use std::io::{self, BufRead};

use crate::limits::{IMPORT_CELLS_MAX, IMPORT_LINE_BYTES_MAX};

/// What is said of text in another encoding.
pub(super) const NOT_UTF_8: &str = "it is not UTF-8, but probably in an encoding of Windows: save it as \"CSV UTF-8\", or convert it with iconv -f WINDOWS-1252 -t UTF-8";

/// The cells of a row, or why they are not known.
pub(super) type CsvRecord = Result<Vec<String>, &'static str>;

/// What blanks around a cell are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WhitespaceMode {
    Text,
    Padding,
}

pub(super) struct CsvReader<'r> {
    reader: &'r mut dyn BufRead,
    delimiter: u8,
    whitespace: WhitespaceMode,
    /// The last row ended in CR: an LF belongs to it.
    is_after_cr: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum ParserState {
    #[default]
    BeforeCell,
    InBareCell,
    InQuotes,
    /// The closing quote, or the first of two.
    AfterQuote,
    InPaddingAfterQuote,
}

/// A row that is being read.
#[derive(Default)]
struct PartialRow {
    cells: Vec<String>,
    cell: Vec<u8>,
    state: ParserState,
    error: Option<&'static str>,
}

impl<'r> CsvReader<'r> {
    pub(super) const fn new(
        reader: &'r mut dyn BufRead,
        delimiter: u8,
        whitespace: WhitespaceMode,
    ) -> Self {
        Self { reader, delimiter, whitespace, is_after_cr: false }
    }

    /// The next row; `None` at the end.
    pub(super) fn next(&mut self) -> io::Result<Option<CsvRecord>> {
        if std::mem::take(&mut self.is_after_cr) && self.reader.fill_buf()?.starts_with(b"\n") {
            self.reader.consume(1);
        }
        let (mut row, mut bytes) = (PartialRow::default(), 0);
        loop {
            let chunk = self.reader.fill_buf()?;
            if chunk.is_empty() {
                return Ok((bytes > 0).then(|| row.end(self.whitespace)));
            }
            let end =
                chunk.iter().position(|byte| row.push_byte(*byte, self.delimiter, self.whitespace));
            self.is_after_cr = end.and_then(|at| chunk.get(at)) == Some(&b'\r');
            let consumed = end.map_or(chunk.len(), |at| at + 1);
            self.reader.consume(consumed);
            bytes += consumed;
            if bytes > IMPORT_LINE_BYTES_MAX {
                return Err(io::Error::other(format!(
                    "a row is longer than {IMPORT_LINE_BYTES_MAX} bytes; is a quote missing?"
                )));
            }
            if end.is_some() {
                return Ok(Some(row.end(self.whitespace)));
            }
        }
    }
}

impl PartialRow {
    /// Takes the next byte, and says whether it ends the row.
    fn push_byte(&mut self, byte: u8, delimiter: u8, whitespace: WhitespaceMode) -> bool {
        let is_padding = whitespace == WhitespaceMode::Padding && matches!(byte, b' ' | b'\t');
        match (self.state, byte) {
            (ParserState::InQuotes, b'"') => self.state = ParserState::AfterQuote,
            (ParserState::InQuotes, _) | (ParserState::AfterQuote, b'"') => {
                self.cell.push(byte);
                self.state = ParserState::InQuotes;
            }
            (_, b'\r' | b'\n') => return true,
            _ if byte == delimiter => self.end_cell(whitespace),
            (ParserState::BeforeCell, b'"') => self.state = ParserState::InQuotes,
            (ParserState::BeforeCell, _) if is_padding => {}
            (ParserState::BeforeCell | ParserState::InBareCell, _) => {
                self.cell.push(byte);
                self.state = ParserState::InBareCell;
            }
            _ if is_padding => self.state = ParserState::InPaddingAfterQuote,
            _ => {
                self.error = Some(
                    "text follows a closing quote; a cell with quotes needs quotes around it, and each of its own twice",
                );
                self.state = ParserState::InBareCell;
            }
        }
        false
    }

    fn end_cell(&mut self, whitespace: WhitespaceMode) {
        let mut cell = std::mem::take(&mut self.cell);
        if std::mem::take(&mut self.state) == ParserState::InBareCell
            && whitespace == WhitespaceMode::Padding
        {
            cell.truncate(cell.trim_ascii_end().len());
        }
        match String::from_utf8(cell) {
            Ok(cell) if self.cells.len() < IMPORT_CELLS_MAX => self.cells.push(cell),
            Ok(_) => self.error = Some("it has more cells than a spreadsheet has columns"),
            Err(_) => self.error = Some(NOT_UTF_8),
        }
    }

    fn end(mut self, whitespace: WhitespaceMode) -> CsvRecord {
        if self.state == ParserState::InQuotes {
            return Err("a quote is not closed, so the cell goes on to the end of the input");
        }
        self.end_cell(whitespace);
        self.error.map_or(Ok(self.cells), Err)
    }
}
