//! Converts the `value` cell of a CSV row, with its `encoding` and `content_type` cells, to the
//! fields of an item. A JSON document is embedded as it is, and any other value becomes a string.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use kvstore_types::MediaType;
use serde_json::value::RawValue;

use super::{layout::ColumnLayout, row::CsvRow};
use crate::{
    json,
    table::{number::is_number, parse_boolean, reformatting::is_reformatted},
};

/// The fields of an item, as names and JSON-encoded values.
pub(super) type ItemFields = Vec<(&'static str, String)>;

/// Returns the `value` field of an item, and the fields that describe it.
pub(super) fn value_fields(
    layout: &ColumnLayout<'_>,
    row: &CsvRow<'_>,
) -> Result<ItemFields, String> {
    if row.is_null(layout.reserved.value) {
        return Ok(vec![("value", "null".to_owned())]);
    }

    let cell = ValueCell::read(layout, row)?;
    let encoding = row.cell(layout.reserved.encoding).trim();
    let content_type = row.text("content_type", layout.reserved.content_type)?;
    let content_type = content_type.trim();
    let is_json = MediaType::new(content_type).is_ok_and(|kind| kind.is_json());

    let mut fields = if !is_json {
        string_fields(&cell.text, encoding)
    } else if encoding.is_empty() {
        document_fields(layout, &cell)?
    } else {
        // Older exports put quotes around a base64-encoded document.
        string_fields(cell.text.trim_matches('"'), encoding)
    };

    if !content_type.is_empty() {
        fields.push(("content_type", json::string(content_type)));
    }
    Ok(fields)
}

struct ValueCell {
    text: String,
    /// Whether `text` is the exact number that an export recorded in the row's `guard` cell.
    is_exported_number: bool,
}

impl ValueCell {
    /// Reads the cell. If a spreadsheet has only reformatted a number, this restores the number.
    fn read(layout: &ColumnLayout<'_>, row: &CsvRow<'_>) -> Result<Self, String> {
        let text = row.text("value", layout.reserved.value)?;
        if let Some(number) = row.hint("value")
            && !number.is_empty()
            && is_reformatted(&text, number)
        {
            return Ok(Self { text: number.to_owned(), is_exported_number: true });
        }
        Ok(Self { text, is_exported_number: false })
    }
}

fn string_fields(text: &str, encoding: &str) -> ItemFields {
    let mut fields = vec![("value", json::string(text))];
    if !encoding.is_empty() {
        fields.push(("encoding", json::string(encoding)));
    }
    fields
}

fn document_fields(layout: &ColumnLayout<'_>, cell: &ValueCell) -> Result<ItemFields, String> {
    let text = &cell.text;
    let document = match serde_json::from_str::<&RawValue>(text) {
        Ok(document) => document.get(),
        Err(error) => return Ok(vec![("value", scalar_as_json(layout, text, &error)?)]),
    };

    // Embedding the document in the item's JSON would lose the whitespace around it.
    let has_surrounding_whitespace = document != text;
    if has_surrounding_whitespace && text.contains('\n') {
        return Ok(string_fields(&STANDARD.encode(text), "base64"));
    }

    // A cell such as `1.250` is valid JSON even if the point marks thousands, so check the number
    // against the file's decimal separator.
    if is_number(document) && !cell.is_exported_number {
        layout.numbers.parse(document).map_err(|reason| value_error(layout, &reason))?;
    }
    Ok(vec![("value", document.to_owned())])
}

/// Converts a boolean or a number in the notation of a spreadsheet to JSON. Any other value
/// fails with `json_error`.
fn scalar_as_json(
    layout: &ColumnLayout<'_>,
    value: &str,
    json_error: &serde_json::Error,
) -> Result<String, String> {
    if let Some(boolean) = parse_boolean(value) {
        return Ok(boolean.to_owned());
    }

    let number = layout.numbers.parse(value).map_err(|reason| value_error(layout, &reason))?;
    number.ok_or_else(|| value_error(layout, &format!("the value is not valid JSON: {json_error}")))
}

fn value_error(layout: &ColumnLayout<'_>, reason: &str) -> String {
    layout.header.cell_error(layout.reserved.value.unwrap_or_default(), reason)
}
