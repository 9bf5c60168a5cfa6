//! Writes entries as CSV rows, either with the value in one cell or with a column for each document
//! field. The last column, `guard`, has the hints that an import needs to restore the exact values.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use csv::{QuoteStyle, Terminator, WriterBuilder};

use super::{
    columns::ExportColumns,
    guard_column::{GuardColumn, is_too_long},
    line::{ExportLine, LineContent},
};
use crate::{
    json::{self, RawFields},
    table::{RESERVED_PREFIX, csv_escape::EscapedCell, field, number::DecimalSeparator},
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
        let mut guard = GuardColumn::new(self.columns.as_ref());
        let mut cells = vec![guard.key_cell(&key)];

        if let Some(fields) = self.field_cells(&content) {
            cells.extend(fields.cells);
            // The columns `value`, `encoding` and `content_type` stay empty.
            cells.extend([String::new(), String::new(), String::new()]);
            if let Some(hints) = fields.hints {
                guard.add_field_hints(hints);
            }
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
        cells.push(guard.into_cell());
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

        let mut hints = None;
        if !hinted_fields.is_empty() {
            let object = json::object(hinted_fields);
            if is_too_long(&object) {
                return None;
            }
            hints = Some(object);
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
