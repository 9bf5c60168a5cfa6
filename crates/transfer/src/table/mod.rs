//! The CSV conventions that export and import share so that entries survive editing in a
//! spreadsheet. They cover escapes, numbers and the cells of document fields.
//!
//! An *escape* is an apostrophe that keeps a spreadsheet from interpreting text. An export ends each
//! row with a `guard` cell, which holds *hints*. A hint tells an import how to undo an escape or a
//! spreadsheet's reformatting of another cell in that row. The hints are separated by spaces:
//!
//! - `key`, `value` or `content_type`: that cell starts with an escape.
//! - The same names with `-inner`: that cell has escapes after separators.
//! - `value:12.50`: the exact text of a number that its cell may not preserve.
//! - `key-length:3` or `value-length:40000`: the length of the unescaped text in UTF-16 units.
//! - A JSON object at the end: the exact values of the document fields that their cells cannot
//!   represent (`field.rs`).
//!
//! The submodules describe the conventions. The data browser implements them too, and both
//! implementations are tested against the cases in `crates/kvstore/tests/tables.json`.

mod convertible;
pub(crate) mod csv_escape;
pub(crate) mod field;
pub(crate) mod number;
pub(crate) mod number_reader;
pub(crate) mod reformatting;

use self::number::DecimalSeparator;

/// The prefix of the columns that are not document fields, in an export with `--columns`.
pub(crate) const RESERVED_PREFIX: &str = "kv:";

const TRUE_WORDS: &[&str] = &["true", "wahr", "vrai", "verdadero", "vero", "waar"];
const FALSE_WORDS: &[&str] = &["false", "falsch", "faux", "falso", "onwaar"];

/// The delimiter and decimal separator of a CSV file. `None` selects the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CsvDialect {
    pub delimiter: Option<u8>,
    pub decimal: Option<DecimalSeparator>,
}

impl CsvDialect {
    /// Returns the configured decimal separator, or the default one for this delimiter.
    pub(crate) fn decimal(self, delimiter: u8) -> DecimalSeparator {
        self.decimal.unwrap_or(if delimiter == b';' {
            DecimalSeparator::Comma
        } else {
            DecimalSeparator::Point
        })
    }
}

/// Returns the length of a cell in UTF-16 code units, as spreadsheets count it.
pub(crate) fn utf16_length(cell: &str) -> usize {
    cell.encode_utf16().count()
}

/// Converts a spreadsheet boolean in one of several Western European languages to JSON.
pub(crate) fn parse_boolean(cell: &str) -> Option<&'static str> {
    let cell = cell.trim();
    if TRUE_WORDS.iter().any(|word| cell.eq_ignore_ascii_case(word)) {
        Some("true")
    } else if FALSE_WORDS.iter().any(|word| cell.eq_ignore_ascii_case(word)) {
        Some("false")
    } else {
        None
    }
}
