//! Converts between document fields and CSV cells. If a cell cannot represent a field exactly, the
//! row's `guard` column contains a hint with the original JSON.

use serde_json::value::RawValue;

use super::{
    csv_escape::{EscapedCell, is_convertible, unescape},
    number::{DecimalSeparator, is_number, is_quantity, is_reformatted, survives_spreadsheet},
    number_reader::NumberReader,
    parse_boolean,
};
use crate::json;

const IMPORT_AS_STRING_HINT: &str = "start the cell with an apostrophe to import it as a string";

/// The cell of a document field.
pub(crate) struct FieldCell {
    pub(crate) text: String,
    pub(crate) needs_hint: bool,
}

/// Converts a field's JSON value to a cell. Returns `None` if a spreadsheet would not preserve the
/// value.
pub(crate) fn to_cell(value: &str, decimal: DecimalSeparator) -> Option<FieldCell> {
    let (text, needs_hint) = match value {
        "null" | "\"\"" => (String::new(), true),
        _ if is_number(value) => (decimal.format_number(value), !survives_spreadsheet(value)),
        _ if value.starts_with('"') => match serde_json::from_str::<String>(value).ok()? {
            text if text.contains(['\r', '\0']) => return None,
            text if is_quantity(&text) => (decimal.format_number(&text), true),
            text if text.trim_start().starts_with(['{', '[']) => {
                (EscapedCell::with_leading_escape(&text).text, false)
            }
            text => (EscapedCell::from_text(&text).text, false),
        },
        _ => (EscapedCell::from_json(&json::on_one_line(value)).text, false),
    };
    Some(FieldCell { text, needs_hint })
}

/// Converts a cell to a JSON value. Returns `None` if the document does not have this field.
///
/// # Errors
/// Returns a message if the cell is invalid or ambiguous.
pub(crate) fn from_cell(
    cell: &str,
    hint: Option<&str>,
    numbers: &NumberReader,
) -> Result<Option<String>, String> {
    if let Some(hint) = hint
        && matches_hint(cell, hint, numbers.default)
    {
        return Ok(Some(hint.to_owned()));
    }
    if cell.is_empty() {
        return Ok(None);
    }

    let text = unescape(cell);
    let is_string = cell.starts_with('\'') || hint.is_some_and(|hint| hint.starts_with('"'));
    if is_string { Ok(Some(json::string(&text))) } else { infer_value(&text, numbers).map(Some) }
}

/// Returns whether a cell still holds the value of its hint, so that no user has edited it.
fn matches_hint(cell: &str, hint: &str, decimal: DecimalSeparator) -> bool {
    let is_unchanged = to_cell(hint, decimal).is_some_and(|written| written.text == cell);
    is_unchanged || is_reformatted(cell, hint.trim_matches('"'))
}

/// Converts unescaped text to the JSON value that it looks like.
fn infer_value(text: &str, numbers: &NumberReader) -> Result<String, String> {
    if let Some(boolean) = parse_boolean(text) {
        return Ok(boolean.to_owned());
    }

    if text.starts_with(['{', '[']) {
        let document = serde_json::from_str::<&RawValue>(text).map_err(|error| {
            format!("the cell is not valid JSON: {error}; {IMPORT_AS_STRING_HINT}")
        })?;
        return Ok(document.get().to_owned());
    }

    if let Some(number) = numbers.parse(text)? {
        return Ok(number);
    }

    if is_convertible(text) && !begins_with_date(text) {
        return Err(format!(
            "{text:?} may be a number that a spreadsheet has converted; enter the original \
             number, or {IMPORT_AS_STRING_HINT}"
        ));
    }
    Ok(json::string(text))
}

fn begins_with_date(text: &str) -> bool {
    text.get(.."YYYY-MM-DD".len())
        .is_some_and(|date| date.contains('-') && date.parse::<jiff::civil::Date>().is_ok())
}
