//! Writes entries as CSV rows, either with the value in one cell or with a column for each document
//! field.
//!
//! The last column, `guard`, contains the hints that an import needs to undo CSV escapes and a
//! spreadsheet's reformatting of numbers (see the `table` module). An escape is an apostrophe that
//! keeps a spreadsheet from interpreting text. The hints are separated by spaces:
//!
//! - `key`, `value` or `content_type`: that cell starts with an escape.
//! - The same names with `-inner`: that cell has escapes after its start.
//! - `value:12.50`: the exact text of a number that its cell may not preserve.
//! - `key-length:3` or `value-length:40000`: the original length in UTF-16 units.
//! - A JSON object: the exact values of the document fields that their cells cannot represent.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use csv::{QuoteStyle, Terminator, WriterBuilder};

use super::{
    columns::ExportColumns,
    line::{ExportLine, LineContent},
};
use crate::{
    json::{self, RawFields},
    limits::SPREADSHEET_CELL_UNITS_MAX,
    table::{
        RESERVED_PREFIX,
        csv_escape::EscapedCell,
        field,
        number::{DecimalSeparator, is_number, is_quantity, survives_spreadsheet},
        utf16_length,
    },
};

/// The columns that follow the key and the document fields.
const LAST_COLUMNS: [&str; 5] = ["value", "encoding", "content_type", "expires_at", "guard"];
/// The buffer size of the CSV writer, which is created anew for each row.
const WRITER_BUFFER_BYTES: usize = 256;

/// The CSV dialect and column layout of an export.
pub(super) struct CsvLayout {
    pub(super) delimiter: u8,
    pub(super) decimal: DecimalSeparator,
    /// Whether the file starts with a byte order mark.
    pub(super) has_bom: bool,
    pub(super) columns: Option<ExportColumns>,
}

impl CsvLayout {
    /// Appends the header.
    pub(super) fn write_header(&self, out: &mut Vec<u8>) {
        if self.has_bom {
            out.extend_from_slice("\u{feff}".as_bytes());
        }

        let mut cells = vec!["key".to_owned()];
        cells.extend(self.fields().iter().map(|name| header_cell(name)));
        let prefix = if self.columns.is_some() { RESERVED_PREFIX } else { "" };
        cells.extend(LAST_COLUMNS.map(|name| format!("{prefix}{name}")));
        self.write(&cells, out);
    }

    /// Converts an exported NDJSON line to a CSV row.
    pub(super) fn write_row(&self, line: &[u8], out: &mut Vec<u8>) -> anyhow::Result<()> {
        let ExportLine { key, content, content_type, expires_at, .. } = ExportLine::parse(line)?;
        let mut guard = GuardColumn { hints: Vec::new(), lists_escapes: self.columns.is_none() };
        let mut cells = vec![guard.key_cell(&key)];

        if let Some(fields) = self.field_cells(&content) {
            cells.extend(fields.cells);
            // The columns `value`, `encoding` and `content_type` stay empty.
            cells.extend([String::new(), String::new(), String::new()]);
            guard.hints.extend(fields.hints);
        } else {
            let content = spreadsheet_safe(content);
            let encoding = if matches!(content, LineContent::Base64(_)) { "base64" } else { "" };
            let content_type = EscapedCell::from_text(&content_type.unwrap_or_default());

            // The columns of the document fields stay empty.
            let key_and_field_columns = 1 + self.fields().len();
            cells.resize(key_and_field_columns, String::new());
            cells.push(guard.value_cell(&content, self.decimal));
            cells.push(encoding.to_owned());
            cells.push(guard.record_escapes("content_type", content_type));
        }

        cells.push(expires_at.unwrap_or_default());
        cells.push(EscapedCell::from_json(&guard.hints.join(" ")).text);
        self.write(&cells, out);
        Ok(())
    }

    fn fields(&self) -> &[String] {
        self.columns.as_ref().map_or(&[], ExportColumns::names)
    }

    /// Returns one cell per document field, plus any hints for the `guard` column. Returns `None`
    /// if the document could not be reconstructed from the cells.
    fn field_cells(&self, content: &LineContent) -> Option<FieldCells> {
        let columns = self.columns.as_ref()?;
        let LineContent::Document(document) = content else { return None };
        let RawFields(fields) = RawFields::parse(document)?;
        // A row with only empty field cells is imported from its `value` cell instead.
        if fields.is_empty() {
            return None;
        }

        let mut cells = vec![None; columns.names().len()];
        let mut hinted_fields = Vec::new();
        for (name, member) in &fields {
            let cell = field::to_cell(member.get(), self.decimal)?;
            if is_too_long(&cell.text) {
                return None;
            }
            if cell.needs_hint {
                hinted_fields.push((name.as_str(), member.get()));
            }

            let slot = cells.get_mut(columns.position(name)?)?;
            // One cell cannot hold both values of a repeated field.
            if slot.is_some() {
                return None;
            }
            *slot = Some(cell.text);
        }

        let hints = (!hinted_fields.is_empty()).then(|| json::object(hinted_fields));
        if hints.as_deref().is_some_and(is_too_long) {
            return None;
        }

        // A field that this document lacks gets an empty cell.
        let cells = cells.into_iter().map(Option::unwrap_or_default).collect();
        Some(FieldCells { cells, hints })
    }

    fn write(&self, cells: &[String], out: &mut Vec<u8>) {
        let mut builder = WriterBuilder::new();
        builder
            .buffer_capacity(WRITER_BUFFER_BYTES)
            .delimiter(self.delimiter)
            .quote_style(QuoteStyle::Necessary)
            .terminator(Terminator::CRLF);
        let mut writer = builder.from_writer(out);

        // Writing to a `Vec` cannot fail.
        let _ = writer.write_record(cells);
        let _ = writer.flush();
    }
}

/// A document that is spread over the columns of its fields.
struct FieldCells {
    cells: Vec<String>,
    /// A JSON object with the fields that their cells cannot represent exactly.
    hints: Option<String>,
}

/// Builds the `guard` cell of a row from space-separated hints.
struct GuardColumn {
    hints: Vec<String>,
    /// Whether the hints name the cells that were escaped with an apostrophe. This is unnecessary
    /// with `--columns`, because an import of that layout removes every apostrophe that could be an
    /// escape, without consulting the hints.
    lists_escapes: bool,
}

impl GuardColumn {
    /// Returns the cell for a key, and records the hints that it needs.
    fn key_cell(&mut self, key: &str) -> String {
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
    fn value_cell(&mut self, content: &LineContent, decimal: DecimalSeparator) -> String {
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
    fn record_escapes(&mut self, name: &str, cell: EscapedCell) -> String {
        if self.lists_escapes && cell.has_leading_escape {
            self.hints.push(name.to_owned());
        }
        if self.lists_escapes && cell.has_inner_escapes {
            self.hints.push(format!("{name}-inner"));
        }
        cell.text
    }
}

/// Returns the header of a document field. A name that looks like one of the export's own columns
/// is escaped.
fn header_cell(name: &str) -> String {
    let lowercase = name.to_lowercase();
    if lowercase == "key" || lowercase.starts_with(RESERVED_PREFIX) {
        EscapedCell::with_leading_escape(name).text
    } else {
        EscapedCell::from_text(name).text
    }
}

/// Encodes content that contains CR or NUL as base64, because spreadsheets drop those characters.
fn spreadsheet_safe(content: LineContent) -> LineContent {
    match content {
        LineContent::Document(text) | LineContent::Text(text) if text.contains(['\r', '\0']) => {
            LineContent::Base64(STANDARD.encode(text))
        }
        content => content,
    }
}

/// Returns whether a key consists only of digits that every spreadsheet saves unchanged. A minus
/// sign is excluded because it can start a formula, and a point because it can become a comma.
fn is_plain_integer(key: &str) -> bool {
    is_number(key) && survives_spreadsheet(key) && !key.contains(['-', '.'])
}

/// Returns whether a cell exceeds the length that a spreadsheet can hold.
fn is_too_long(cell: &str) -> bool {
    // Text never has more UTF-16 units than UTF-8 bytes, so a short cell need not be counted.
    cell.len() > SPREADSHEET_CELL_UNITS_MAX && utf16_length(cell) > SPREADSHEET_CELL_UNITS_MAX
}
