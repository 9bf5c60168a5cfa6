//! Builds a JSON document from the field columns of a CSV row.
//!
//! A cell alone does not always determine its field. For example, `12.5` may be a number or a
//! string, and an empty cell may be `null` or an absent field. For such fields, `export --columns`
//! writes the exact JSON to the row's `guard` cell as a [hint](crate::table):
//!
//! ```text
//! name   price   note   kv:guard                       document
//! tea    12.5           {"price":12.50,"note":null}    {"name":"tea","price":12.50,"note":null}
//! ```
//!
//! A hint's value is used only while the cell still matches it, so a user's edits are kept. Files
//! from other programs have no hints.

use foldhash::HashMap;

use super::{
    header::CsvKind,
    layout::{ColumnLayout, FieldColumn},
    row::CsvRow,
};
use crate::{
    json::{self, RawFields},
    table::field,
};

/// Builds a document from the field columns. Returns `None` if the row has its value in a
/// single cell.
pub(super) fn document(
    layout: &ColumnLayout<'_>,
    row: &CsvRow<'_>,
) -> Result<Option<String>, String> {
    let hints = parse_field_hints(layout, row)?;
    let hint_by_field: HashMap<_, _> =
        hints.0.iter().map(|(name, hint)| (name.as_str(), hint.get())).collect();

    let mut fields = Vec::new();
    for column in &layout.fields {
        if row.is_null(Some(column.at)) {
            fields.push((column.name.as_str(), "null".to_owned()));
            continue;
        }

        let hint = hint_by_field.get(column.name.as_str()).copied();
        let field = field_json(layout, column, row.cell(Some(column.at)), hint)
            .map_err(|reason| layout.header.cell_error(column.at, &reason))?;
        if let Some(field) = field {
            fields.push((column.name.as_str(), field));
        }
    }

    // An export can also have a `value` column, for the entries that do not fit the field columns.
    // A row without any field or field hint takes its value from there.
    if let Some(value_column) = layout.reserved.value {
        if fields.is_empty() && hint_by_field.is_empty() {
            return Ok(None);
        }
        if !row.cell(layout.reserved.value).is_empty() {
            return Err(layout.header.cell_error(
                value_column,
                "the row has both a value and document fields; clear one or the other",
            ));
        }
    }

    Ok(Some(json::object(fields)))
}

/// Returns the exact JSON that the export recorded for some of the row's fields, by field name.
fn parse_field_hints<'a>(
    layout: &ColumnLayout<'_>,
    row: &'a CsvRow<'_>,
) -> Result<RawFields<'a>, String> {
    let Some(json) = row.field_hints() else { return Ok(RawFields::default()) };
    let Some(guard_column) = layout.reserved.guard else { return Ok(RawFields::default()) };

    RawFields::parse(json).ok_or_else(|| {
        layout.header.cell_error(guard_column, "the hints are not a valid JSON object")
    })
}

/// Converts a cell to the JSON of a document field. Returns `None` if the field is absent.
fn field_json(
    layout: &ColumnLayout<'_>,
    column: &FieldColumn,
    cell: &str,
    hint: Option<&str>,
) -> Result<Option<String>, String> {
    if layout.header.kind == CsvKind::Columns {
        return field::from_cell(cell, hint, &layout.numbers);
    }

    // In a file that is not from `export --columns`, a cell is a string unless `--numbers` names
    // its column.
    let json = if !column.has_numbers {
        json::string(cell)
    } else if cell.trim().is_empty() {
        "null".to_owned()
    } else {
        layout.numbers.parse(cell)?.ok_or_else(|| format!("{cell:?} is not a number"))?
    };
    Ok(Some(json))
}
