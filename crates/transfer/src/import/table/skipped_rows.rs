//! Recognizes and reports the rows of a CSV file that do not contain data: titles, repeated headers
//! and the row of dashes that underlines a header.

use std::collections::BTreeMap;

use anyhow::{Context, bail};

use super::{
    header::{CsvHeader, CsvKind},
    records::{CsvReader, CsvRecord},
};
use crate::import::{
    batcher::{Batcher, losses::Occurrences},
    input::NOT_UTF_8,
    record::{ParsedLine, SourceRecord},
};

/// The number of rows that were skipped for each reason, and the first few row numbers.
pub(super) struct SkippedRows<'a> {
    header: &'a CsvHeader,
    /// The column names, normalized by [`normalized_names`].
    names: Vec<String>,
    reasons: BTreeMap<&'static str, Occurrences>,
}

impl<'a> SkippedRows<'a> {
    pub(super) fn new(header: &'a CsvHeader) -> Self {
        Self { header, names: normalized_names(&header.names), reasons: BTreeMap::new() }
    }

    /// Checks the text above the header. A row there that looks like data is reported as invalid
    /// instead of being skipped as a title. The user may have sorted the header in among the data
    /// rows, or the detected header may really be a data row. `cells_min` is the number of cells
    /// that a row needs to reach the key column and all other required columns.
    pub(super) fn check_preamble(
        &mut self,
        preamble: &[u8],
        cells_min: usize,
        batcher: &mut Batcher,
    ) -> anyhow::Result<()> {
        let text = str::from_utf8(preamble).ok().context(NOT_UTF_8)?.replace("\r\n", "\n");
        let header_row = self.header.rows_before + 1;

        for (line, row) in text.split(['\r', '\n']).zip(1..) {
            let cells = self.preamble_cells(line)?;
            let is_comment = line.starts_with("# ");
            if self.looks_like_data(&cells, cells_min) && !is_comment {
                batcher.continue_at_row(row);
                let reason =
                    format!("it looks like data, but it is above the header in row {header_row}");
                batcher.push(SourceRecord::from_entry(ParsedLine::Invalid(reason)))?;
            } else if filled_count(&cells) > 0 && !is_directive(line) {
                self.add("above the header", row);
            }
        }

        batcher.continue_at_row(self.header.first_data_row());
        Ok(())
    }

    /// Splits a line above the header. A line that is not valid CSV counts as a single cell.
    fn preamble_cells(&self, line: &str) -> anyhow::Result<Vec<String>> {
        let mut bytes = line.as_bytes();
        let mut reader = CsvReader::new(&mut bytes, self.header.delimiter, self.header.whitespace);

        Ok(match reader.next()? {
            CsvRecord::Cells(cells) => cells,
            CsvRecord::Invalid(_) => vec![line.to_owned()],
            CsvRecord::End => Vec::new(),
        })
    }

    fn looks_like_data(&self, cells: &[String], cells_min: usize) -> bool {
        let filled_min = match self.header.kind {
            // A spreadsheet pads a title with empty cells, so data must fill most of the columns.
            CsvKind::Rows => filled_count(&self.header.names) / 2 + 1,
            // A key and a value are enough, because the optional columns are usually empty.
            CsvKind::Entries | CsvKind::Columns => 2,
        };
        cells.len() >= cells_min && filled_count(cells) >= filled_min
    }

    /// Returns whether a row below the header is to be skipped.
    ///
    /// # Errors
    /// Fails at a header with reordered columns, because all later rows would be misread.
    pub(super) fn skips(&mut self, cells: &[String], row: u64) -> anyhow::Result<bool> {
        if filled_count(cells) == 0 {
            return Ok(true);
        }
        if row == self.header.first_data_row() && cells.iter().all(|cell| is_underline(cell)) {
            self.add("underlining the header", row);
            return Ok(true);
        }

        // In a repeated header, the cell in the key column is a column name. That test rules out
        // most rows without copying their other cells.
        let key_cell = normalize(cells.get(self.header.key).map_or("", String::as_str));
        if !self.names.contains(&key_cell) {
            return Ok(false);
        }

        let names = normalized_names(cells);
        if names == self.names {
            self.add("repeating the header", row);
            return Ok(true);
        }
        if sorted(&names) == sorted(&self.names) {
            bail!(
                "row {row}: it repeats the header with the columns in a different order; import \
                 each table from its own file"
            );
        }
        Ok(false)
    }

    /// Returns one warning for each reason.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.reasons.iter().map(|(reason, rows)| {
            let count = kvstore_text::counted(rows.count, "row", "rows");
            format!("skipped {count} {reason}: {}", rows.list())
        })
    }

    fn add(&mut self, reason: &'static str, row: u64) {
        self.reasons.entry(reason).or_default().add(|| format!("row {row}"));
    }
}

fn filled_count(cells: &[String]) -> usize {
    cells.iter().filter(|cell| !cell.trim().is_empty()).count()
}

/// Returns whether a line is Excel's `sep=;` or PowerShell's `#TYPE`, which contain no user data.
fn is_directive(line: &str) -> bool {
    line.starts_with("#TYPE ")
        || line.trim_matches('"').strip_prefix("sep=").is_some_and(|rest| rest.len() == 1)
}

/// Returns whether a cell is part of the line that `sqlcmd` or Markdown puts under a header.
fn is_underline(cell: &str) -> bool {
    let dashes = cell.trim().trim_matches(':');
    cell.trim().is_empty() || (dashes.len() >= 2 && dashes.bytes().all(|byte| byte == b'-'))
}

/// Converts cells to column names for a comparison, and drops the empty ones at the end.
fn normalized_names(cells: &[String]) -> Vec<String> {
    let mut names: Vec<_> = cells.iter().map(|cell| normalize(cell)).collect();
    while names.last().is_some_and(String::is_empty) {
        names.pop();
    }
    names
}

/// Converts a cell to a lowercase column name. In concatenated files, a repeated header can start
/// with a byte order mark. The CSV parser then treats the quotes around the first name as text, so
/// this removes both the mark and the quotes.
fn normalize(cell: &str) -> String {
    cell.trim_start_matches('\u{feff}').trim().trim_matches('"').to_lowercase()
}

fn sorted(names: &[String]) -> Vec<&String> {
    let mut names: Vec<_> = names.iter().collect();
    names.sort_unstable();
    names
}
