//! Splits the first lines of a CSV file into possible column names, and looks up a column by name.

use super::records::{CsvReader, CsvRecord, WhitespaceMode};
use crate::limits::IMPORT_HEADER_LINES_MAX;

const DELIMITERS: [u8; 4] = *b",;\t|";

/// One way to read a line as a header.
pub(super) struct HeaderCandidate {
    pub(super) delimiter: u8,
    pub(super) names: Vec<String>,
}

/// Returns the offsets of the first lines. A line ends with CR, LF or CRLF.
pub(super) fn line_starts(beginning: &[u8]) -> impl Iterator<Item = usize> {
    // The CR of a CRLF is left out, so that the pair ends only one line.
    let ends = memchr::memchr2_iter(b'\r', b'\n', beginning)
        .filter(|at| beginning.get(*at..at + 2) != Some(b"\r\n"));
    std::iter::once(0).chain(ends.map(|at| at + 1)).take(IMPORT_HEADER_LINES_MAX)
}

/// Splits a line with each possible delimiter, and returns the results that have at least two
/// column names.
pub(super) fn candidates(line: &[u8], configured_delimiter: Option<u8>) -> Vec<HeaderCandidate> {
    let delimiters = match configured_delimiter {
        Some(delimiter) => vec![delimiter],
        None => DELIMITERS.to_vec(),
    };

    let mut candidates = Vec::new();
    for delimiter in delimiters {
        let Some(cells) = cells(line, delimiter, WhitespaceMode::Padding) else { continue };
        let names: Vec<_> = cells.iter().map(|name| name.trim().to_owned()).collect();
        if non_empty(&names).count() >= 2 {
            candidates.push(HeaderCandidate { delimiter, names });
        }
    }
    candidates
}

/// Returns the cells of the first row, or `None` if it is missing or invalid.
pub(super) fn cells(
    mut line: &[u8],
    delimiter: u8,
    whitespace: WhitespaceMode,
) -> Option<Vec<String>> {
    match CsvReader::new(&mut line, delimiter, whitespace).next() {
        Ok(CsvRecord::Cells(cells)) => Some(cells),
        _ => None,
    }
}

pub(super) fn non_empty(names: &[String]) -> impl Iterator<Item = &String> {
    names.iter().filter(|name| !name.is_empty())
}

/// Finds the closest match for a name. Case and word separators may differ, as in `Expires At`.
pub(super) fn position(names: &[String], wanted: &str) -> Option<usize> {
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
