//! Assigns a meaning to each CSV column and converts rows to items.
//!
//! The kind of the header determines where a row's value comes from:
//!
//! - `Entries`: the `value` cell holds the whole value.
//! - `Rows`: the named columns are *field columns*, whose cells become the fields of a document.
//! - `Columns`: the file comes from `export --columns`. A row uses either its field columns or its
//!   `kv:value` cell.
//!
//! A *reserved* column, such as `ttl`, describes the item instead of holding a document field. An
//! export writes *hints* to the reserved column `guard`. They record the escapes and the exact
//! values that the other cells cannot show, such as `value:12.50` for a cell saved as `12.5`.

use anyhow::{Context, ensure};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use foldhash::HashMap;
use jiff::{Timestamp, civil::DateTime, tz::TimeZone};
use kvstore_text::StrayText;
use kvstore_types::MediaType;
use serde_json::value::RawValue;

use super::{
    header::{CsvHeader, CsvKind},
    row::CsvRow,
};
use crate::{
    import::{row_options::RowOptions, suspect_keys::key_warning},
    json::{self, RawFields},
    table::{
        RESERVED_PREFIX,
        csv_escape::unescape,
        field,
        number::{is_number, is_reformatted, is_rounded_integer},
        number_reader::NumberReader,
        parse_boolean,
    },
};

const IGNORED_COLUMNS_WARNING: &str = "had cells in unrecognized columns, which were not kept";
const TOTALS_ROW_WARNING: &str = "came from a row that looks like a totals row";
const OTHER_HEADER_WARNING: &str = "came from a row that looks like the header of another table";
const SHORT_ROW_WARNING: &str = "came from a row with fewer cells than the header";
const LONG_ROW_WARNING: &str = "came from a row with empty cells beyond the last column";
const SUM_LABELS: [&str; 7] =
    ["total", "totals", "subtotal", "grand total", "sum", "summe", "gesamt"];
const NO_TIME_ZONE_WARNING: &str =
    "had an expiry time without a time zone, which was interpreted as UTC";

/// An item as JSON, and the warnings about its row.
pub(super) struct RowItem {
    pub(super) json: String,
    pub(super) warnings: Vec<&'static str>,
}

pub(super) struct ColumnLayout<'a> {
    header: &'a CsvHeader,
    pub(super) numbers: NumberReader,
    /// The index of this reserved column, if the file has it. The same applies to the next five.
    value: Option<usize>,
    encoding: Option<usize>,
    content_type: Option<usize>,
    ttl: Option<usize>,
    expires_at: Option<usize>,
    /// The column in which an export writes its hints for undoing escapes and number formatting.
    guard: Option<usize>,
    fields: Vec<FieldColumn>,
    /// The columns that are ignored.
    ignored: Vec<usize>,
    /// The minimum number of cells in a valid row.
    pub(super) cells_min: usize,
    /// The number of columns up to the last one that has a name.
    width: usize,
}

struct FieldColumn {
    /// The index of the column.
    at: usize,
    name: String,
    /// Whether `--numbers` names the column, so that its cells become numbers instead of strings.
    has_numbers: bool,
}

/// The fields of an item, as names and JSON-encoded values.
type ItemFields = Vec<(&'static str, String)>;

impl<'a> ColumnLayout<'a> {
    pub(super) fn new(header: &'a CsvHeader, options: &RowOptions) -> anyhow::Result<Self> {
        header.check()?;
        let keeps_key = options.keeps_key_field == Some(true);
        ensure!(
            !keeps_key || header.kind == CsvKind::Rows,
            "--key-field does not apply to an export, whose documents are complete; omit it"
        );
        let number_columns = number_columns(header, &options.numbers)?;

        let reserved = ["value", "encoding", "content_type", "ttl", "expires_at", "guard"]
            .map(|name| reserved_column(header, name));
        let [value, encoding, content_type, ttl, expires_at, guard] = reserved;

        let mut fields = Vec::new();
        let mut ignored = Vec::new();
        for (at, name) in header.names.iter().enumerate() {
            let is_only_key = at == header.key && !keeps_key;
            if is_only_key || reserved.contains(&Some(at)) {
                continue;
            }

            match header.kind {
                CsvKind::Rows if !name.is_empty() => {
                    let has_numbers = number_columns.contains(&at);
                    fields.push(FieldColumn { at, name: name.clone(), has_numbers });
                }
                CsvKind::Columns if !name.is_empty() => {
                    fields.push(FieldColumn { at, name: unescape(name), has_numbers: false })
                }
                _ => ignored.push(at),
            }
        }

        // A row must reach the key column. It must also reach the `value` column in a file of
        // entries, and the last named column in any other file.
        let last_named = header.names.iter().rposition(|name| !name.is_empty());
        let last_required = if header.kind == CsvKind::Entries { value } else { last_named };
        let cells_min = 1 + last_required.unwrap_or_default().max(header.key);

        Ok(Self {
            header,
            numbers: NumberReader::new(options.dialect, header.delimiter),
            value,
            encoding,
            content_type,
            ttl,
            expires_at,
            guard,
            fields,
            ignored,
            cells_min,
            width: 1 + last_named.unwrap_or_default(),
        })
    }

    /// Returns whether any cell can be read as a number.
    pub(super) fn has_numbers(&self) -> bool {
        self.content_type.is_some()
            || self.header.kind == CsvKind::Columns
            || self.fields.iter().any(|field| field.has_numbers)
    }

    /// Converts a non-empty row to an item.
    pub(super) fn item(&self, cells: &[String]) -> Result<RowItem, String> {
        self.check_cell_count(cells)?;
        let row = CsvRow::new(self.header, cells, self.guard);

        let mut item = vec![("key", json::string(&self.key(&row)?))];
        match self.document(&row)? {
            Some(document) => item.push(("value", document)),
            None => item.extend(self.single_cell_value(&row)?),
        }
        let mut warnings = self.row_warnings(&row, cells.len());

        let ttl = row.cell(self.ttl).trim();
        if !ttl.is_empty() {
            item.push(("ttl", json::string(ttl)));
        }

        let time = row.cell(self.expires_at).trim();
        if !time.is_empty()
            && let Some(at) = self.expires_at
        {
            let (time, warning) =
                expiry(time).map_err(|reason| self.header.cell_error(at, &reason))?;
            item.push(("expires_at", json::string(&time.to_string())));
            warnings.extend(warning);
        }

        Ok(RowItem { json: json::object(item), warnings })
    }

    fn check_cell_count(&self, cells: &[String]) -> Result<(), String> {
        let count = cells.len();
        let columns = self.header.names.len();
        if cells.iter().skip(columns).any(|cell| !cell.trim().is_empty()) {
            return Err(format!(
                "the row has {count} cells but the header has {columns} columns; a cell that \
                 contains the delimiter must be quoted"
            ));
        }

        if count < self.cells_min {
            // A row with a single cell may be left over from pasting, such as a Markdown fence. No
            // text precedes the cell, so the first argument of `at` is empty.
            if let [cell] = cells
                && let Some(stray @ (StrayText::MarkdownFence | StrayText::Invisible(_))) =
                    StrayText::at("", cell.trim())
            {
                return Err(stray.message("the start of the row"));
            }

            let cells = kvstore_text::counted(count as u64, "cell", "cells");
            return Err(format!(
                "the row has {cells} but the header has {columns} columns; the input may be \
                 truncated, or a cell may need quotes"
            ));
        }
        Ok(())
    }

    /// Returns the signs that a row is not the data that the user expects.
    fn row_warnings(&self, row: &CsvRow<'_>, cell_count: usize) -> Vec<&'static str> {
        let mut warnings = Vec::new();
        if self.ignored.iter().any(|at| !row.cell(Some(*at)).trim().is_empty()) {
            warnings.push(IGNORED_COLUMNS_WARNING);
        }

        let label = row.cell(Some(self.header.key)).trim().trim_end_matches(':');
        let is_entries_export = self.header.kind == CsvKind::Entries && self.guard.is_some();
        let may_have_sums = !is_entries_export;
        if may_have_sums && SUM_LABELS.iter().any(|sum| label.eq_ignore_ascii_case(sum)) {
            warnings.push(TOTALS_ROW_WARNING);
        }

        let key_name = self.header.names.get(self.header.key);
        if self.header.kind == CsvKind::Rows
            && key_name.is_some_and(|name| name.eq_ignore_ascii_case(label))
        {
            warnings.push(OTHER_HEADER_WARNING);
        }

        // A file with a `guard` column comes from a kvstore export, which does not alter keys.
        if self.guard.is_none()
            && let Some(warning) = key_warning(label)
        {
            warnings.push(warning);
        }

        if cell_count < self.width {
            warnings.push(SHORT_ROW_WARNING);
        }
        if cell_count > self.header.names.len() {
            warnings.push(LONG_ROW_WARNING);
        }
        warnings
    }

    fn key(&self, row: &CsvRow<'_>) -> Result<String, String> {
        let cell = row.text("key", Some(self.header.key))?;
        // In an export, surrounding whitespace is part of the key.
        let key = if self.guard.is_some() { &cell } else { cell.trim() };

        if key.is_empty() {
            return Err(self.header.cell_error(self.header.key, "the key is empty"));
        }
        if self.header.kind == CsvKind::Rows && is_rounded_integer(key) {
            let reason = format!(
                "{key} looks like a number that a spreadsheet has rounded; format the column as \
                 text and save the file again"
            );
            return Err(self.header.cell_error(self.header.key, &reason));
        }

        Ok(key.to_owned())
    }

    /// Builds a document from the field columns. Returns `None` if the row has its value in a
    /// single cell.
    fn document(&self, row: &CsvRow<'_>) -> Result<Option<String>, String> {
        let hints = match (row.field_hints(), self.guard) {
            (Some(hints), Some(at)) => RawFields::parse(hints).ok_or_else(|| {
                self.header.cell_error(at, "the hints are not a valid JSON object")
            })?,
            _ => RawFields::default(),
        };
        let hints: HashMap<_, _> =
            hints.0.iter().map(|(name, hint)| (name.as_str(), hint.get())).collect();

        let mut fields = Vec::new();
        for column in &self.fields {
            let hint = hints.get(column.name.as_str()).copied();
            let field = self
                .field_json(column, row.cell(Some(column.at)), hint)
                .map_err(|reason| self.header.cell_error(column.at, &reason))?;
            if let Some(field) = field {
                fields.push((column.name.as_str(), field));
            }
        }

        // In a file that has both kinds of columns, a row without any field or field hint takes its
        // value from the `value` cell.
        if let Some(value_column) = self.value {
            if fields.is_empty() && hints.is_empty() {
                return Ok(None);
            }
            if !row.cell(self.value).is_empty() {
                return Err(self.header.cell_error(
                    value_column,
                    "the row has both a value and document fields; clear one or the other",
                ));
            }
        }

        Ok(Some(json::object(fields)))
    }

    /// Converts a cell to the JSON of a document field. Returns `None` if the field is absent.
    fn field_json(
        &self,
        column: &FieldColumn,
        cell: &str,
        hint: Option<&str>,
    ) -> Result<Option<String>, String> {
        if self.header.kind == CsvKind::Columns {
            return field::from_cell(cell, hint, &self.numbers);
        }

        let json = if !column.has_numbers {
            json::string(cell)
        } else if cell.trim().is_empty() {
            "null".to_owned()
        } else {
            self.parse_number(cell)?
        };
        Ok(Some(json))
    }

    fn parse_number(&self, cell: &str) -> Result<String, String> {
        self.numbers.parse(cell)?.ok_or_else(|| format!("{cell:?} is not a number"))
    }

    /// Returns the `value` field of an item, and the fields that describe it.
    fn single_cell_value(&self, row: &CsvRow<'_>) -> Result<ItemFields, String> {
        // If a spreadsheet has only reformatted a number, use the exported form from the hint.
        let mut text = row.text("value", self.value)?;
        let exported =
            row.hint("value").filter(|number| !number.is_empty() && is_reformatted(&text, number));
        if let Some(number) = exported {
            text = number.to_owned();
        }

        let mut encoding = row.cell(self.encoding).trim();
        let content_type = row.text("content_type", self.content_type)?;
        let content_type = content_type.trim();
        let is_json = MediaType::new(content_type).is_ok_and(|kind| kind.is_json());

        // The item embeds a JSON document as it is. Any other value, and an encoded document,
        // becomes a JSON string.
        let value = if !is_json {
            json::string(&text)
        } else if !encoding.is_empty() {
            // Older exports put quotes around a base64-encoded document.
            json::string(text.trim_matches('"'))
        } else {
            match serde_json::from_str::<&RawValue>(&text).map(RawValue::get) {
                // Use base64, because embedding the document in the item's JSON would lose its
                // surrounding whitespace.
                Ok(document) if document != text && text.contains('\n') => {
                    encoding = "base64";
                    json::string(&STANDARD.encode(&text))
                }
                Ok(document) => {
                    // A cell such as `1.250` is valid JSON even if the point marks thousands, so
                    // check the number against the file's decimal separator.
                    if exported.is_none() && is_number(document) {
                        self.numbers.parse(document).map_err(|reason| self.value_error(&reason))?;
                    }
                    document.to_owned()
                }
                Err(error) => self.scalar_as_json(&text, &error)?,
            }
        };

        let mut fields = vec![("value", value)];
        if !encoding.is_empty() {
            fields.push(("encoding", json::string(encoding)));
        }
        if !content_type.is_empty() {
            fields.push(("content_type", json::string(content_type)));
        }
        Ok(fields)
    }

    /// Converts a boolean or a number in the notation of a spreadsheet to JSON. Any other value
    /// fails with `json_error`.
    fn scalar_as_json(
        &self,
        value: &str,
        json_error: &serde_json::Error,
    ) -> Result<String, String> {
        if let Some(boolean) = parse_boolean(value) {
            return Ok(boolean.to_owned());
        }

        let number = self.numbers.parse(value).map_err(|reason| self.value_error(&reason))?;
        number
            .ok_or_else(|| self.value_error(&format!("the value is not valid JSON: {json_error}")))
    }

    fn value_error(&self, reason: &str) -> String {
        self.header.cell_error(self.value.unwrap_or_default(), reason)
    }
}

/// Returns the indexes of the columns in `--numbers`.
fn number_columns(header: &CsvHeader, names: &[String]) -> anyhow::Result<Vec<usize>> {
    ensure!(
        names.is_empty() || header.kind == CsvKind::Rows,
        "--numbers is not needed for an export, which already preserves number types; omit it"
    );

    let columns = names.iter().map(|name| {
        header
            .position(name.trim())
            .with_context(|| format!("the column {name:?} in --numbers is not in the header"))
    });
    columns.collect()
}

/// Finds the column for a field of the item itself, as opposed to a field of its document.
fn reserved_column(header: &CsvHeader, name: &str) -> Option<usize> {
    match header.kind {
        CsvKind::Entries => header.position(name),
        CsvKind::Columns => header.position(&format!("{RESERVED_PREFIX}{name}")),
        CsvKind::Rows => None,
    }
}

/// Parses an expiry time. Also returns a warning if the time zone had to be assumed.
fn expiry(cell: &str) -> Result<(Timestamp, Option<&'static str>), String> {
    if let Ok(time) = cell.parse() {
        return Ok((time, None));
    }

    if cell.contains('-')
        && let Ok(civil_time) = cell.parse::<DateTime>()
        && let Ok(time) = TimeZone::UTC.to_timestamp(civil_time)
    {
        return Ok((time, Some(NO_TIME_ZONE_WARNING)));
    }

    Err(format!("{cell:?} is not a valid time, such as 2026-11-22T21:00:00Z or 2026-11-22 21:00"))
}
