//! `Records`: the rows of CSV (RFC 4180), each of bounded size.
//!
//! The `csv` crate reads every input as some table. A stray quote would join rows or drop out of a cell unnoticed; here it is a fault.

use std::io::{self, BufRead};

use crate::limits::{IMPORT_CELLS_MAX, IMPORT_LINE_BYTES_MAX};

/// What is said of text in another encoding.
pub(super) const NOT_UTF_8: &str = "it is not UTF-8, but probably in an encoding of Windows: save it as \"CSV UTF-8\", or convert it with iconv -f WINDOWS-1252 -t UTF-8";

/// The cells of a row, or why they are not known.
pub(super) type Record = Result<Vec<String>, &'static str>;

/// What blanks around a cell are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Blanks {
    Text,
    Padding,
}

pub(super) struct Records<'r> {
    reader: &'r mut dyn BufRead,
    delimiter: u8,
    blanks: Blanks,
    /// The last row ended in CR: an LF belongs to it.
    is_after_cr: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Position {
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
    position: Position,
    fault: Option<&'static str>,
}

impl<'r> Records<'r> {
    pub(super) const fn new(reader: &'r mut dyn BufRead, delimiter: u8, blanks: Blanks) -> Self {
        Self { reader, delimiter, blanks, is_after_cr: false }
    }

    /// The next row; `None` at the end.
    pub(super) fn next(&mut self) -> io::Result<Option<Record>> {
        if std::mem::take(&mut self.is_after_cr) && self.reader.fill_buf()?.starts_with(b"\n") {
            self.reader.consume(1);
        }
        let (mut row, mut bytes) = (PartialRow::default(), 0);
        loop {
            let part = self.reader.fill_buf()?;
            if part.is_empty() {
                return Ok((bytes > 0).then(|| row.end(self.blanks)));
            }
            let end =
                part.iter().position(|byte| row.ends_with(*byte, self.delimiter, self.blanks));
            self.is_after_cr = end.and_then(|at| part.get(at)) == Some(&b'\r');
            let taken = end.map_or(part.len(), |at| at + 1);
            self.reader.consume(taken);
            bytes += taken;
            if bytes > IMPORT_LINE_BYTES_MAX {
                return Err(io::Error::other(format!(
                    "a row is longer than {IMPORT_LINE_BYTES_MAX} bytes; is a quote missing?"
                )));
            }
            if end.is_some() {
                return Ok(Some(row.end(self.blanks)));
            }
        }
    }
}

impl PartialRow {
    /// Takes the next byte, and says whether it ends the row.
    fn ends_with(&mut self, byte: u8, delimiter: u8, blanks: Blanks) -> bool {
        let is_padding = blanks == Blanks::Padding && matches!(byte, b' ' | b'\t');
        match (self.position, byte) {
            (Position::InQuotes, b'"') => self.position = Position::AfterQuote,
            (Position::InQuotes, _) | (Position::AfterQuote, b'"') => {
                self.cell.push(byte);
                self.position = Position::InQuotes;
            }
            (_, b'\r' | b'\n') => return true,
            _ if byte == delimiter => self.end_cell(blanks),
            (Position::BeforeCell, b'"') => self.position = Position::InQuotes,
            (Position::BeforeCell, _) if is_padding => {}
            (Position::BeforeCell | Position::InBareCell, _) => {
                self.cell.push(byte);
                self.position = Position::InBareCell;
            }
            _ if is_padding => self.position = Position::InPaddingAfterQuote,
            _ => {
                self.fault = Some(
                    "text follows a closing quote; a cell with quotes needs quotes around it, and each of its own twice",
                );
                self.position = Position::InBareCell;
            }
        }
        false
    }

    fn end_cell(&mut self, blanks: Blanks) {
        let mut cell = std::mem::take(&mut self.cell);
        if std::mem::take(&mut self.position) == Position::InBareCell && blanks == Blanks::Padding {
            cell.truncate(cell.trim_ascii_end().len());
        }
        match String::from_utf8(cell) {
            Ok(cell) if self.cells.len() < IMPORT_CELLS_MAX => self.cells.push(cell),
            Ok(_) => self.fault = Some("it has more cells than a spreadsheet has columns"),
            Err(_) => self.fault = Some(NOT_UTF_8),
        }
    }

    fn end(mut self, blanks: Blanks) -> Record {
        if self.position == Position::InQuotes {
            return Err("a quote is not closed, so the cell goes on to the end of the input");
        }
        self.end_cell(blanks);
        self.fault.map_or(Ok(self.cells), Err)
    }
}
