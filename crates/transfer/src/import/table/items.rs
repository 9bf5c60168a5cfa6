//! Assigns a meaning to each CSV column and converts rows to items.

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
    value: Option<usize>,
    encoding: Option<usize>,
    content_type: Option<usize>,
    ttl: Option<usize>,
    expires_at: Option<usize>,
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
    at: usize,
    name: String,
    has_numbers: bool,
}

/// The fields of an item, as names and JSON-encoded values.
type ItemFields = Vec<(&'static str, String)>;

impl<'a> ColumnLayout<'a> {
    pub(super) fn new(header: &'a CsvHeader, options: &RowOptions) -> anyhow::Result<Self> {
        header.check()?;
        let (numbers, keeps_key) = (&options.numbers, options.keeps_key_field == Some(true));
        ensure!(
            !keeps_key || header.kind == CsvKind::Rows,
            "--key-field does not apply to an export, whose documents are complete; omit it"
        );
        ensure!(
            numbers.is_empty() || header.kind == CsvKind::Rows,
            "--numbers is not needed for an export, which already preserves number types; omit it"
        );
        let find_number_column = |name: &String| {
            header
                .position(name.trim())
                .with_context(|| format!("the column {name:?} in --numbers is not in the header"))
        };
        let numbers = numbers.iter().map(find_number_column).collect::<anyhow::Result<Vec<_>>>()?;
        let reserved =
            ["value", "encoding", "content_type", "ttl", "expires_at", "guard"].map(|name| {
                match header.kind {
                    CsvKind::Entries => header.position(name),
                    CsvKind::Columns => header.position(&format!("{RESERVED_PREFIX}{name}")),
                    CsvKind::Rows => None,
                }
            });
        let [value, encoding, content_type, ttl, expires_at, guard] = reserved;
        let (mut fields, mut ignored) = (Vec::new(), Vec::new());
        for (at, name) in
            header.names.iter().enumerate().filter(|(at, _)| {
                (keeps_key || *at != header.key) && !reserved.contains(&Some(*at))
            })
        {
            match header.kind {
                CsvKind::Rows if !name.is_empty() => {
                    fields.push(FieldColumn {
                        at,
                        name: name.clone(),
                        has_numbers: numbers.contains(&at),
                    });
                }
                CsvKind::Columns if !name.is_empty() => {
                    fields.push(FieldColumn { at, name: unescape(name), has_numbers: false })
                }
                _ => ignored.push(at),
            }
        }

        let last_named = header.names.iter().rposition(|name| !name.is_empty());
        let last = if header.kind == CsvKind::Entries { value } else { last_named };
        let cells_min = 1 + last.unwrap_or_default().max(header.key);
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
        let (count, columns) = (cells.len(), self.header.names.len());
        if cells.iter().skip(columns).any(|cell| !cell.trim().is_empty()) {
            return Err(format!(
                "the row has {count} cells but the header has {columns} columns; a cell that \
                 contains the delimiter must be quoted"
            ));
        }

        if count < self.cells_min {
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
        let row = CsvRow::new(self.header, cells, self.guard);
        let mut item = vec![("key", json::string(&self.key(&row)?))];
        match self.document(&row)? {
            Some(document) => item.push(("value", document)),
            None => item.extend(self.single_cell_value(&row)?),
        }
        let mut warnings = Vec::new();
        warnings.extend(
            self.ignored
                .iter()
                .any(|at| !row.cell(Some(*at)).trim().is_empty())
                .then_some(IGNORED_COLUMNS_WARNING),
        );
        let label = row.cell(Some(self.header.key)).trim().trim_end_matches(':');
        let is_sum = (self.header.kind != CsvKind::Entries || self.guard.is_none())
            && SUM_LABELS.iter().any(|sum| label.eq_ignore_ascii_case(sum));
        warnings.extend(is_sum.then_some(TOTALS_ROW_WARNING));
        let is_key_name = |name: &String| name.eq_ignore_ascii_case(label);
        let is_header = self.header.kind == CsvKind::Rows
            && self.header.names.get(self.header.key).is_some_and(is_key_name);
        warnings.extend(is_header.then_some(OTHER_HEADER_WARNING));
        // A file with a `guard` column comes from a kvstore export, which does not alter keys.
        warnings.extend(key_warning(label).filter(|_| self.guard.is_none()));
        warnings.extend((count < self.width).then_some(SHORT_ROW_WARNING));
        warnings.extend((count > columns).then_some(LONG_ROW_WARNING));
        let (ttl, time) = (row.cell(self.ttl).trim(), row.cell(self.expires_at).trim());
        item.extend((!ttl.is_empty()).then(|| ("ttl", json::string(ttl))));
        if let Some(at) = self.expires_at.filter(|_| !time.is_empty()) {
            let (time, warning) =
                expiry(time).map_err(|reason| self.header.cell_error(at, &reason))?;
            item.push(("expires_at", json::string(&time.to_string())));
            warnings.extend(warning);
        }
        Ok(RowItem { json: json::object(item), warnings })
    }

    fn key(&self, row: &CsvRow<'_>) -> Result<String, String> {
        let cell = row.text("key", Some(self.header.key))?;
        // In an export, surrounding whitespace is part of the key.
        let key = if self.guard.is_some() { &cell } else { cell.trim() };
        let invalid = |reason: &str| Err(self.header.cell_error(self.header.key, reason));
        if key.is_empty() {
            return invalid("the key is empty");
        }
        if self.header.kind == CsvKind::Rows && is_rounded_integer(key) {
            return invalid(&format!(
                "{key} looks like a number that a spreadsheet has rounded; format the column as \
                 text and save the file again"
            ));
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
        for FieldColumn { at, name, has_numbers } in &self.fields {
            let cell = row.cell(Some(*at));
            let field = match self.header.kind {
                CsvKind::Columns => {
                    field::from_cell(cell, hints.get(name.as_str()).copied(), &self.numbers)
                }
                _ if !has_numbers => Ok(Some(json::string(cell))),
                _ if cell.trim().is_empty() => Ok(Some("null".to_owned())),
                _ => self.numbers.parse(cell).and_then(|number| {
                    number.map(Some).ok_or_else(|| format!("{cell:?} is not a number"))
                }),
            };
            fields.extend(
                field
                    .map_err(|reason| self.header.cell_error(*at, &reason))?
                    .map(|field| (name.as_str(), field)),
            );
        }

        match self.value {
            Some(_) if fields.is_empty() && hints.is_empty() => Ok(None),
            Some(at) if !row.cell(self.value).is_empty() => Err(self.header.cell_error(
                at,
                "the row has both a value and document fields; clear one or the other",
            )),
            _ => Ok(Some(json::object(fields))),
        }
    }

    fn single_cell_value(&self, row: &CsvRow<'_>) -> Result<ItemFields, String> {
        let mut value = row.text("value", self.value)?;
        let exported =
            row.hint("value").filter(|number| !number.is_empty() && is_reformatted(&value, number));
        if let Some(number) = exported {
            value = number.to_owned();
        }
        let (mut encoding, content_type) =
            (row.cell(self.encoding).trim(), row.text("content_type", self.content_type)?);
        let content_type = content_type.trim();
        let is_json = MediaType::new(content_type).is_ok_and(|kind| kind.is_json());

        let value = match serde_json::from_str::<&RawValue>(&value).map(RawValue::get) {
            _ if !is_json => json::string(&value),
            // Older exports put quotes around a base64-encoded document.
            _ if !encoding.is_empty() => json::string(value.trim_matches('"')),
            // Use base64, because embedding the document in the item's JSON would lose its
            // surrounding whitespace.
            Ok(document) if document != value && value.contains('\n') => {
                encoding = "base64";
                json::string(&STANDARD.encode(&value))
            }
            Ok(document) => {
                // A cell such as `1.250` is valid JSON even if the point marks thousands, so check
                // the number against the file's decimal separator.
                if exported.is_none() && is_number(document) {
                    self.numbers.parse(document).map_err(|reason| {
                        self.header.cell_error(self.value.unwrap_or_default(), &reason)
                    })?;
                }
                document.to_owned()
            }
            Err(error) => {
                let normalized = parse_boolean(&value).map_or_else(
                    || self.numbers.parse(&value),
                    |boolean| Ok(Some(boolean.to_owned())),
                );
                let normalized = normalized.and_then(|json| {
                    json.ok_or_else(|| format!("the value is not valid JSON: {error}"))
                });
                normalized.map_err(|reason| {
                    self.header.cell_error(self.value.unwrap_or_default(), &reason)
                })?
            }
        };
        let optional_fields = [("encoding", encoding), ("content_type", content_type)]
            .into_iter()
            .filter(|(_, text)| !text.is_empty());
        Ok(std::iter::once(("value", value))
            .chain(optional_fields.map(|(name, text)| (name, json::string(text))))
            .collect())
    }
}

/// Parses an expiry time. Also returns a warning if the time zone had to be assumed.
fn expiry(cell: &str) -> Result<(Timestamp, Option<&'static str>), String> {
    if let Ok(time) = cell.parse() {
        return Ok((time, None));
    }
    let time = cell
        .parse::<DateTime>()
        .ok()
        .filter(|_| cell.contains('-'))
        .and_then(|time| TimeZone::UTC.to_timestamp(time).ok());
    time.map(|time| (time, Some(NO_TIME_ZONE_WARNING))).ok_or_else(|| {
        format!("{cell:?} is not a valid time, such as 2026-11-22T21:00:00Z or 2026-11-22 21:00")
    })
}
