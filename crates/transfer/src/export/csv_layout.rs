//! Writes entries as CSV rows, either with the value in one cell or with a column for each document
//! field.
//!
//! The last column, `guard`, contains the hints that an import needs to undo CSV escapes and a
//! spreadsheet's reformatting of numbers (see the `table` module).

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
        cells.extend(self.fields().iter().map(|name| {
            let lower = name.to_lowercase();
            if lower == "key" || lower.starts_with(RESERVED_PREFIX) {
                EscapedCell::with_leading_escape(name)
            } else {
                EscapedCell::from_text(name)
            }
            .text
        }));
        let prefix = if self.columns.is_some() { RESERVED_PREFIX } else { "" };
        cells.extend(LAST_COLUMNS.map(|name| format!("{prefix}{name}")));
        self.write(&cells, out);
    }

    /// Converts an exported NDJSON line to a CSV row.
    pub(super) fn write_row(&self, line: &[u8], out: &mut Vec<u8>) -> anyhow::Result<()> {
        let ExportLine { key, content, content_type, expires_at, .. } = ExportLine::parse(line)?;
        let mut guard = GuardColumn { hints: Vec::new(), lists_escapes: self.columns.is_none() };
        let mut cells = vec![guard.key_cell(&key)];
        if let Some((fields, field_hints)) = self.field_cells(&content) {
            cells.extend(fields);
            cells.extend([String::new(), String::new(), String::new()]);
            guard.hints.extend(field_hints);
        } else {
            cells.resize(1 + self.fields().len(), String::new());
            let content = spreadsheet_safe(content);
            cells.push(guard.value_cell(&content, self.decimal));
            cells.push(if matches!(content, LineContent::Base64(_)) {
                "base64".to_owned()
            } else {
                String::new()
            });
            cells.push(guard.record_escapes(
                "content_type",
                EscapedCell::from_text(&content_type.unwrap_or_default()),
            ));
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
    fn field_cells(&self, content: &LineContent) -> Option<(Vec<String>, Option<String>)> {
        let (Some(columns), LineContent::Document(document)) = (&self.columns, content) else {
            return None;
        };
        let RawFields(fields) = RawFields::parse(document).filter(|fields| !fields.0.is_empty())?;

        let mut cells = vec![None; columns.names().len()];
        let mut field_hints = Vec::new();
        for (name, member) in &fields {
            let cell = field::to_cell(member.get(), self.decimal)
                .filter(|cell| !is_too_long(&cell.text))?;
            if cell.needs_hint {
                field_hints.push((name.as_str(), member.get()));
            }
            if cells.get_mut(columns.position(name)?)?.replace(cell.text).is_some() {
                return None;
            }
        }
        let field_hints = (!field_hints.is_empty()).then(|| json::object(field_hints));
        (!field_hints.as_deref().is_some_and(is_too_long))
            .then(|| (cells.into_iter().map(Option::unwrap_or_default).collect(), field_hints))
    }

    fn write(&self, cells: &[String], out: &mut Vec<u8>) {
        let mut builder = WriterBuilder::new();
        builder
            .buffer_capacity(256)
            .delimiter(self.delimiter)
            .quote_style(QuoteStyle::Necessary)
            .terminator(Terminator::CRLF);
        let mut writer = builder.from_writer(out);

        // Writing to a `Vec` cannot fail.
        let _ = writer.write_record(cells);
        let _ = writer.flush();
    }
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
    fn key_cell(&mut self, key: &str) -> String {
        if is_number(key) && survives_spreadsheet(key) && !key.contains(['-', '.']) {
            return key.to_owned();
        }
        let cell = self.record_escapes(
            "key",
            if key.trim() == key {
                EscapedCell::from_text(key)
            } else {
                EscapedCell::with_leading_escape(key)
            },
        );
        self.hints.extend(key.contains('\r').then(|| format!("key-length:{}", utf16_length(key))));
        cell
    }

    fn value_cell(&mut self, content: &LineContent, decimal: DecimalSeparator) -> String {
        let (text, cell) = match content {
            LineContent::Document(document) if is_number(document.trim_ascii()) => {
                let number = document.trim_ascii();
                self.hints
                    .extend((!survives_spreadsheet(number)).then(|| format!("value:{number}")));
                return decimal.format_number(number);
            }
            LineContent::Text(text) if is_quantity(text) => {
                let cell = decimal.format_number(text);
                self.hints.extend(
                    (!survives_spreadsheet(text) || cell != *text).then(|| format!("value:{text}")),
                );
                return cell;
            }
            LineContent::Document(document) => (document, EscapedCell::from_json(document)),
            LineContent::Text(text) | LineContent::Base64(text) => {
                (text, EscapedCell::from_text(text))
            }
        };

        let cell = self.record_escapes("value", cell);
        self.hints
            .extend(is_too_long(&cell).then(|| format!("value-length:{}", utf16_length(text))));
        cell
    }

    fn record_escapes(&mut self, name: &str, cell: EscapedCell) -> String {
        self.hints.extend((self.lists_escapes && cell.has_leading_escape).then(|| name.to_owned()));
        self.hints.extend(
            (self.lists_escapes && cell.has_inner_escapes).then(|| format!("{name}-inner")),
        );
        cell.text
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

fn is_too_long(cell: &str) -> bool {
    cell.len() > SPREADSHEET_CELL_UNITS_MAX && utf16_length(cell) > SPREADSHEET_CELL_UNITS_MAX
}
