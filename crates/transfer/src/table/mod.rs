//! The conventions of CSV that export and import share, so that entries survive a spreadsheet: guards, numbers, and the cells of members.
//!
//! `docs/guides/import-export.md` describes them. The data browser follows them too, and `crates/kvstore/tests/tables.json` holds both to the same cases.

pub(crate) mod csv_escape;
pub(crate) mod field;
pub(crate) mod number;

use self::number::DecimalSeparator;

/// What the columns of a table with a column for each member begin with, if they are not members.
pub(crate) const RESERVED_PREFIX: &str = "kv:";

/// The delimiter and decimal separator of a CSV file. `None` selects the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Dialect {
    pub delimiter: Option<u8>,
    pub decimal: Option<DecimalSeparator>,
}

impl Dialect {
    /// The decimal sign of a table with this delimiter.
    pub(crate) fn decimal(self, delimiter: u8) -> DecimalSeparator {
        self.decimal.unwrap_or(if delimiter == b';' {
            DecimalSeparator::Comma
        } else {
            DecimalSeparator::Point
        })
    }
}

/// The length of a cell, as spreadsheets count it.
pub(crate) fn length(cell: &str) -> usize {
    cell.encode_utf16().count()
}

/// The boolean that a spreadsheet writes like this, in one of the languages of western Europe.
pub(crate) fn boolean(cell: &str) -> Option<&'static str> {
    let is_among = |words: &[&str]| words.iter().any(|word| cell.trim().eq_ignore_ascii_case(word));
    if is_among(&["true", "wahr", "vrai", "verdadero", "vero", "waar"]) {
        return Some("true");
    }
    is_among(&["false", "falsch", "faux", "falso", "onwaar"]).then_some("false")
}
