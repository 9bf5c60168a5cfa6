//! Finds the header of a CSV file and detects the delimiter and the layout from it.

use std::collections::HashSet;

use anyhow::{bail, ensure};

use super::records::{CsvReader, NOT_UTF_8, WhitespaceMode};
use crate::{limits::IMPORT_HEADER_LINES_MAX, text_encoding::strip_bom};

const DELIMITERS: [u8; 3] = [b',', b';', b'\t'];
/// The maximum number of column names that an error message lists.
const COLUMNS_SHOWN_MAX: usize = 10;

pub(crate) struct CsvHeader {
    /// The number of bytes before the header, such as a byte order mark, titles and empty lines.
    pub(super) bytes_before: usize,
    pub(super) rows_before: u64,
    pub(super) delimiter: u8,
    pub(super) whitespace: WhitespaceMode,
    /// The column names, with surrounding whitespace removed.
    pub(super) names: Vec<String>,
    pub(super) kind: CsvKind,
    /// The index of the key column.
    pub(super) key: usize,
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
    pub(crate) fn find(beginning: &[u8], key: Option<&str>, delimiter: Option<u8>) -> Option<Self> {
        line_starts(beginning).zip(0..).find_map(|(bytes_before, rows_before)| {
            let line = beginning.get(bytes_before..)?;
            let interpretations = candidates(line, delimiter).filter_map(|(delimiter, names)| {
                let (kind, key) = detect_kind(&names, key)?;
                let whitespace = detect_whitespace(line, delimiter, &names);
                Some(Self { bytes_before, rows_before, delimiter, whitespace, names, kind, key })
            });

            // `max_by_key` returns the last maximum, so `rev` lets the first delimiter win a tie.
            interpretations.rev().max_by_key(|header| header.names.len())
        })
    }

    /// Returns an error that explains why no usable header was found, unless the input does not
    /// look like CSV at all.
    pub(crate) fn explain_missing(
        beginning: &[u8],
        key: Option<&str>,
        delimiter: Option<u8>,
    ) -> anyhow::Result<()> {
        // An error without a length only means that `beginning` ends in the middle of a character.
        if str::from_utf8(beginning).is_err_and(|error| error.error_len().is_some()) {
            bail!("cannot read the input: {NOT_UTF_8}");
        }

        let lines = line_starts(beginning).filter_map(|start| beginning.get(start..));
        let interpretations: Vec<_> =
            lines.flat_map(|line| candidates(line, delimiter)).map(|(_, names)| names).collect();
        // Describe the first line with the most names, which is the most likely header.
        let widest = interpretations.into_iter().rev().max_by_key(|names| non_empty(names).count());
        let Some(names) = widest else { return Ok(()) };

        let listed = non_empty(&names)
            .take(COLUMNS_SHOWN_MAX)
            .map(|name| format!("{name:?}"))
            .collect::<Vec<_>>()
            .join(", ");
        if let Some(key) = key {
            bail!(
                "the header has no column {key:?}; its columns are {listed}; specify one of them \
                 with --key"
            );
        }

        let missing = if position(&names, "key").is_some() { "value" } else { "key" };
        bail!(
            "the header has no column `{missing}`; its columns are {listed}; to store each row as \
             a document, specify the key column with --key"
        );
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

/// Finds the closest match for a name. Case and word separators may differ, as in `Expires At`.
fn position(names: &[String], wanted: &str) -> Option<usize> {
    let forms: [fn(&str) -> String; 3] = [str::to_owned, str::to_lowercase, without_separators];
    forms.iter().find_map(|form| names.iter().position(|name| form(name) == form(wanted)))
}

/// Converts a name to lowercase and joins its words.
fn without_separators(name: &str) -> String {
    // `_key` and `key` are different columns.
    if name.starts_with('_') || name.ends_with('_') {
        return name.to_owned();
    }
    name.to_lowercase().replace([' ', '-', '_'], "")
}

fn non_empty(names: &[String]) -> impl Iterator<Item = &String> {
    names.iter().filter(|name| !name.is_empty())
}

/// Splits a line with each candidate delimiter, and returns the results that have at least two
/// column names.
fn candidates(
    line: &[u8],
    configured: Option<u8>,
) -> impl DoubleEndedIterator<Item = (u8, Vec<String>)> {
    let delimiters = configured.map_or(DELIMITERS.to_vec(), |configured| vec![configured]);

    delimiters.into_iter().filter_map(move |delimiter| {
        let cells = cells(line, delimiter, WhitespaceMode::Padding)?;
        let names: Vec<_> = cells.iter().map(|name| name.trim().to_owned()).collect();
        (non_empty(&names).count() >= 2).then_some((delimiter, names))
    })
}

/// Returns the cells of the first row, or `None` if it is missing or invalid.
fn cells(mut line: &[u8], delimiter: u8, whitespace: WhitespaceMode) -> Option<Vec<String>> {
    match CsvReader::new(&mut line, delimiter, whitespace).next() {
        Ok(Some(Ok(cells))) => Some(cells),
        _ => None,
    }
}

/// Returns the offsets of the first lines. A line ends with CR, LF or CRLF.
fn line_starts(beginning: &[u8]) -> impl Iterator<Item = usize> {
    // The CR of a CRLF is left out, so that the pair ends only one line.
    let ends = memchr::memchr2_iter(b'\r', b'\n', beginning)
        .filter(|at| beginning.get(*at..at + 2) != Some(b"\r\n"));
    let first = beginning.len() - strip_bom(beginning).len();
    std::iter::once(first).chain(ends.map(|at| at + 1)).take(IMPORT_HEADER_LINES_MAX)
}
