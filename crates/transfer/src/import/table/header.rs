//! Finds the header of a CSV file and detects the delimiter and the layout from it.

use std::{
    cmp::Reverse,
    collections::HashSet,
    io::{BufRead, Read},
};

use anyhow::ensure;

use super::{
    column_names::{HeaderCandidate, candidates, cells, line_starts, non_empty, position},
    database_rows::{cell_text, split_cells},
    records::{CsvReader, WhitespaceMode},
};

#[derive(Clone)]
pub(crate) struct CsvHeader {
    /// The number of bytes before the header, such as titles and empty lines.
    pub(super) bytes_before: usize,
    pub(super) rows_before: u64,
    pub(super) delimiter: u8,
    pub(super) whitespace: WhitespaceMode,
    pub(super) syntax: TableSyntax,
    /// The column names, with surrounding whitespace removed.
    pub(super) names: Vec<String>,
    pub(super) kind: CsvKind,
    /// The index of the key column.
    pub(super) key: usize,
}

/// How the cells of a table contain special characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TableSyntax {
    /// In quotes.
    Csv,
    /// In quotes, as long as no row [suggests otherwise](super::syntax_check).
    AssumedCsv,
    /// As [backslash escapes](super::database_rows).
    Postgres,
    /// Like `Postgres`, but the word `NULL` can also stand for a null.
    Mysql,
    /// Not at all, so every character other than a delimiter or a line break is text.
    Literal,
}

impl TableSyntax {
    /// Returns whether every row is data and every cell is exact, unlike in a spreadsheet.
    pub(crate) const fn is_from_database(self) -> bool {
        matches!(self, Self::Postgres | Self::Mysql | Self::Literal)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CsvKind {
    /// Each row has a key and a value.
    Entries,
    /// The output of `export --columns`.
    Columns,
    /// Arbitrary columns. Each row becomes a document.
    Rows,
}

impl CsvHeader {
    /// Searches the first lines for a header. If rows are imported as documents, `key` is the name
    /// of the key column.
    pub(crate) fn find(
        beginning: &[u8],
        key: Option<&str>,
        delimiter: Option<u8>,
        syntax: TableSyntax,
    ) -> Option<Self> {
        for (bytes_before, rows_before) in line_starts(beginning).zip(0..) {
            let Some(line) = beginning.get(bytes_before..) else { continue };

            let mut candidates = candidates(line, delimiter);
            // Prefer the delimiter that yields the most columns.
            candidates.sort_by_key(|candidate| Reverse(candidate.names.len()));

            for HeaderCandidate { delimiter, names } in candidates {
                if let Some((kind, key)) = detect_kind(&names, key) {
                    let whitespace = detect_whitespace(line, delimiter, &names);
                    return Some(Self {
                        bytes_before,
                        rows_before,
                        delimiter,
                        whitespace,
                        syntax,
                        names,
                        kind,
                        key,
                    });
                }
            }
        }
        None
    }

    /// Reads the header of a database's export, which must be its first line.
    pub(crate) fn of_database(
        beginning: &[u8],
        key: Option<&str>,
        delimiter: u8,
        syntax: TableSyntax,
    ) -> Option<Self> {
        let line = beginning.split(|byte| *byte == b'\n').next()?;
        let mut names = Vec::new();
        for cell in split_cells(line, delimiter, syntax) {
            names.push(cell_text(cell, delimiter, syntax).ok()?.trim().to_owned());
        }

        let (kind, key) = detect_kind(&names, key)?;
        let whitespace = WhitespaceMode::Text;
        Some(Self {
            bytes_before: 0,
            rows_before: 0,
            delimiter,
            whitespace,
            syntax,
            names,
            kind,
            key,
        })
    }

    pub(super) const fn is_from_database(&self) -> bool {
        self.syntax.is_from_database()
    }

    /// Reads past the header. Returns the text above the header, and a reader for the rows below
    /// it.
    pub(super) fn open<'r>(
        &self,
        reader: &'r mut dyn BufRead,
    ) -> anyhow::Result<(Vec<u8>, CsvReader<'r>)> {
        let mut preamble = Vec::new();
        reader.take(self.bytes_before as u64).read_to_end(&mut preamble)?;

        let mut records = CsvReader::new(reader, self.delimiter, self.whitespace);
        // A database separates cells with tabs or bars, because they are rare in its data.
        if self.syntax == TableSyntax::AssumedCsv && matches!(self.delimiter, b'\t' | b'|') {
            records.keep_raw_rows();
        }
        let _header_row = records.next()?;
        Ok((preamble, records))
    }

    /// Rejects duplicate column names, because one of the cells would be lost.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        let mut seen = HashSet::new();
        for name in non_empty(&self.names) {
            ensure!(
                seen.insert(name),
                "the header contains the column {name:?} twice; rename one of them"
            );
        }
        Ok(())
    }

    /// Returns the number of the row below the header. The first row of the file has number 1.
    pub(super) const fn first_data_row(&self) -> u64 {
        let header_row = self.rows_before + 1;
        header_row + 1
    }

    pub(super) fn position(&self, name: &str) -> Option<usize> {
        position(&self.names, name)
    }

    /// Formats an error in a cell, prefixed with the column name.
    pub(super) fn cell_error(&self, column: usize, reason: &str) -> String {
        format!("column {:?}: {reason}", self.names.get(column).map_or("", String::as_str))
    }
}

/// Returns the layout and the index of the key column, or `None` if a required column is missing.
fn detect_kind(names: &[String], key: Option<&str>) -> Option<(CsvKind, usize)> {
    // Only `export --columns` writes the column `kv:guard`, and it names its key column `key`.
    let may_be_export = matches!(key, None | Some("key"));
    let kind = if may_be_export && position(names, "kv:guard").is_some() {
        CsvKind::Columns
    } else if key.is_some() {
        CsvKind::Rows
    } else if position(names, "value").is_some() {
        CsvKind::Entries
    } else {
        return None;
    };

    let key_column = position(names, key.unwrap_or("key").trim())?;
    Some((kind, key_column))
}

/// Treats whitespace as padding in the whole file if the column names are padded.
fn detect_whitespace(line: &[u8], delimiter: u8, names: &[String]) -> WhitespaceMode {
    if cells(line, delimiter, WhitespaceMode::Text).as_deref() == Some(names) {
        WhitespaceMode::Text
    } else {
        WhitespaceMode::Padding
    }
}
