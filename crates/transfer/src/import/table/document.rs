//! Builds a JSON document from the field columns of a CSV row. In an export, the row's `guard` cell
//! has a *hint* with the exact JSON of each field that its cell cannot represent.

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
    let mut hints = RawFields::default();
    if let Some(json) = row.field_hints()
        && let Some(guard_column) = layout.reserved.guard
    {
        hints = RawFields::parse(json).ok_or_else(|| {
            layout.header.cell_error(guard_column, "the hints are not a valid JSON object")
        })?;
    }
    let hints: HashMap<_, _> =
        hints.0.iter().map(|(name, hint)| (name.as_str(), hint.get())).collect();

    let mut fields = Vec::new();
    for column in &layout.fields {
        let hint = hints.get(column.name.as_str()).copied();
        let field = field_json(layout, column, row.cell(Some(column.at)), hint)
            .map_err(|reason| layout.header.cell_error(column.at, &reason))?;
        if let Some(field) = field {
            fields.push((column.name.as_str(), field));
        }
    }

    // In a file that has both kinds of columns, a row without any field or field hint takes its
    // value from the `value` cell.
    if let Some(value_column) = layout.reserved.value {
        if fields.is_empty() && hints.is_empty() {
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
