//! Encodes the key and value of a CSV row, and collects the [hints](crate::table) for its `guard`
//! column.

use super::{columns::ExportColumns, line::LineContent};
use crate::{
    limits::SPREADSHEET_CELL_UNITS_MAX,
    table::{
        csv_escape::EscapedCell,
        number::{DecimalSeparator, is_number, is_quantity, survives_spreadsheet},
        utf16_length,
    },
};

/// Builds the `guard` cell of a row from space-separated hints.
pub(super) struct GuardColumn {
    hints: Vec<String>,
    /// Whether the hints name the cells that were escaped with an apostrophe. This is unnecessary
    /// with `--columns`, because an import of that layout removes every apostrophe that could be an
    /// escape, without consulting the hints.
    lists_escapes: bool,
}

impl GuardColumn {
    /// Starts a row of an export with these document columns, if it has any.
    pub(super) const fn new(columns: Option<&ExportColumns>) -> Self {
        Self { hints: Vec::new(), lists_escapes: columns.is_none() }
    }

    /// Adds a JSON object with the exact values of document fields.
    pub(super) fn add_field_hints(&mut self, object: String) {
        self.hints.push(object);
    }

    /// Returns the `guard` cell itself.
    pub(super) fn into_cell(self) -> String {
        EscapedCell::from_json(&self.hints.join(" ")).text
    }

    /// Returns the cell for a key, and records the hints that it needs.
    pub(super) fn key_cell(&mut self, key: &str) -> String {
        // A spreadsheet reads a key such as `42` as a number, but saves the same digits again, so
        // the key needs no apostrophe.
        if is_plain_integer(key) {
            return key.to_owned();
        }

        // The whitespace in a key such as ` a ` is part of the key, so the cell is always marked as
        // literal text.
        let has_surrounding_whitespace = key.trim() != key;
        let escaped = if has_surrounding_whitespace {
            EscapedCell::with_leading_escape(key)
        } else {
            EscapedCell::from_text(key)
        };
        let cell = self.record_escapes("key", escaped);

        // A spreadsheet may save `a\rb` as `ab`, and a key has no base64 form. With the original
        // length, an import rejects the row instead of writing to a different key.
        if key.contains('\r') {
            self.hints.push(format!("key-length:{}", utf16_length(key)));
        }
        cell
    }

    /// Returns the cell for a whole value, and records the hints that it needs.
    pub(super) fn value_cell(
        &mut self,
        content: &LineContent,
        decimal: DecimalSeparator,
    ) -> String {
        match content {
            LineContent::Document(document) => {
                let trimmed = document.trim_ascii();
                if is_number(trimmed) {
                    self.json_number_cell(trimmed, decimal)
                } else {
                    self.escaped_value_cell(document, EscapedCell::from_json(document))
                }
            }
            LineContent::Text(text) if is_quantity(text) => self.quantity_cell(text, decimal),
            LineContent::Text(text) | LineContent::Base64(text) => {
                self.escaped_value_cell(text, EscapedCell::from_text(text))
            }
        }
    }

    /// Returns the cell for a JSON number. A decimal comma needs no hint, because an import parses
    /// the cell as a number.
    fn json_number_cell(&mut self, number: &str, decimal: DecimalSeparator) -> String {
        if !survives_spreadsheet(number) {
            self.hints.push(format!("value:{number}"));
        }
        decimal.format_number(number)
    }

    /// Returns the cell for a string that looks like a number. An import stores such a cell as it
    /// is, so without a hint, a decimal comma would turn the string `12.5` into `12,5`.
    fn quantity_cell(&mut self, text: &str, decimal: DecimalSeparator) -> String {
        let cell = decimal.format_number(text);
        let has_other_separator = cell != text;
        if !survives_spreadsheet(text) || has_other_separator {
            self.hints.push(format!("value:{text}"));
        }
        cell
    }

    /// Returns the cell for a value that is not a number. If a spreadsheet may truncate the cell, a
    /// hint with the original length lets an import detect that.
    fn escaped_value_cell(&mut self, original: &str, escaped: EscapedCell) -> String {
        let cell = self.record_escapes("value", escaped);
        if is_too_long(&cell) {
            self.hints.push(format!("value-length:{}", utf16_length(original)));
        }
        cell
    }

    /// Adds the hints for the escapes of the cell in the column `name`, and returns its text.
    pub(super) fn record_escapes(&mut self, name: &str, cell: EscapedCell) -> String {
        if self.lists_escapes && cell.has_leading_escape {
            self.hints.push(name.to_owned());
        }
        if self.lists_escapes && cell.has_inner_escapes {
            self.hints.push(format!("{name}-inner"));
        }
        cell.text
    }
}

/// Returns whether a key consists only of digits that every spreadsheet saves unchanged. A minus
/// sign is excluded because it can start a formula, and a point because it can become a comma.
fn is_plain_integer(key: &str) -> bool {
    is_number(key) && survives_spreadsheet(key) && !key.contains(['-', '.'])
}

/// Returns whether a cell exceeds the length that a spreadsheet can hold.
pub(super) fn is_too_long(cell: &str) -> bool {
    // Text never has more UTF-16 units than UTF-8 bytes, so a short cell need not be counted.
    cell.len() > SPREADSHEET_CELL_UNITS_MAX && utf16_length(cell) > SPREADSHEET_CELL_UNITS_MAX
}
