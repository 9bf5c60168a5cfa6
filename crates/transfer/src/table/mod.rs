//! The CSV conventions that export and import share so that entries survive editing in a
//! spreadsheet. They cover escapes, numbers and the cells of document fields.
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
