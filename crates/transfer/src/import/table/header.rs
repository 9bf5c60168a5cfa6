//! Finds the header of a CSV file and detects the delimiter and the layout from it.

use std::collections::HashSet;

use anyhow::{bail, ensure};

use super::records::{CsvReader, NOT_UTF_8, WhitespaceMode};
use crate::{limits::IMPORT_HEADER_LINES_MAX, text_encoding::strip_bom};

const DELIMITERS: [u8; 3] = [b',', b';', b'\t'];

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
                let whitespace =
                    if cells(line, delimiter, WhitespaceMode::Text).as_ref() == Some(&names) {
                        WhitespaceMode::Text
                    } else {
                        WhitespaceMode::Padding
                    };
                Some(Self { bytes_before, rows_before, delimiter, whitespace, names, kind, key })
            });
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
        let lines = line_starts(beginning).filter_map(|start| beginning.get(start..));
        let interpretations: Vec<_> =
            lines.flat_map(|line| candidates(line, delimiter)).map(|(_, names)| names).collect();
        let widest = interpretations.into_iter().rev().max_by_key(|names| non_empty(names).count());
        if str::from_utf8(beginning).is_err_and(|error| error.error_len().is_some()) {
            bail!("cannot read the input: {NOT_UTF_8}");
        }
        let Some(names) = widest else { return Ok(()) };

        let listed = non_empty(&names)
            .take(10)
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

    pub(super) fn position(&self, name: &str) -> Option<usize> {
        position(&self.names, name)
    }

    /// Formats an error in a cell, prefixed with the column name.
    pub(super) fn cell_error(&self, column: usize, reason: &str) -> String {
        format!("column {:?}: {reason}", self.names.get(column).map_or("", String::as_str))
    }
}

fn detect_kind(names: &[String], key: Option<&str>) -> Option<(CsvKind, usize)> {
    let has = |name| position(names, name).is_some();
    let kind = match key {
        None | Some("key") if has("kv:guard") => CsvKind::Columns,
        None => has("value").then_some(CsvKind::Entries)?,
        Some(_) => CsvKind::Rows,
    };
    Some((kind, position(names, key.unwrap_or("key").trim())?))
}

/// Finds the closest match for a name. Case and word separators may differ, as in `Expires At`.
fn position(names: &[String], wanted: &str) -> Option<usize> {
    let forms: [fn(&str) -> String; 3] =
        [str::to_owned, str::to_lowercase, |name| match name.trim_matches('_') {
            // `_key` and `key` are different columns.
            words if words == name => name.to_lowercase().replace([' ', '-', '_'], ""),
            _ => name.to_owned(),
        }];
    forms.iter().find_map(|form| names.iter().position(|name| form(name) == form(wanted)))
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
    configured.map_or(DELIMITERS.to_vec(), |configured| vec![configured]).into_iter().filter_map(
        move |delimiter| {
            let names: Vec<_> = cells(line, delimiter, WhitespaceMode::Padding)?
                .iter()
                .map(|name| name.trim().to_owned())
                .collect();
            (non_empty(&names).count() >= 2).then_some((delimiter, names))
        },
    )
}

fn cells(mut line: &[u8], delimiter: u8, whitespace: WhitespaceMode) -> Option<Vec<String>> {
    CsvReader::new(&mut line, delimiter, whitespace).next().ok()??.ok()
}

fn line_starts(beginning: &[u8]) -> impl Iterator<Item = usize> {
    let ends = memchr::memchr2_iter(b'\r', b'\n', beginning)
        .filter(|at| beginning.get(*at..at + 2) != Some(b"\r\n"));
    let first = beginning.len() - strip_bom(beginning).len();
    std::iter::once(first).chain(ends.map(|at| at + 1)).take(IMPORT_HEADER_LINES_MAX)
}
