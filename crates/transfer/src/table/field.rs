//! Converts between document fields and CSV cells. If a cell cannot represent a field exactly, the
//! row's `guard` column contains a hint with the original JSON.
//!
//! ```text
//! field    cell     hint     reason for the hint
//! 12.5     12.5     none
//! 12.50    12.50    12.50    a spreadsheet may save the cell as 12.5
//! "12.5"   12.5     "12.5"   the cell would be imported as a number
//! null     (empty)  null     an empty cell means that the field is absent
//! ```
//!
//! An import uses a hint's value only if the cell still matches it, so a user's edits are kept.

use serde_json::value::RawValue;

use super::{
    convertible::is_convertible,
    csv_escape::{EscapedCell, unescape},
    number::{DecimalSeparator, is_number, is_quantity, survives_spreadsheet},
    number_reader::NumberReader,
    parse_boolean,
    reformatting::is_reformatted,
};
use crate::json;

const IMPORT_AS_STRING_HINT: &str = "start the cell with an apostrophe to import it as a string";

/// The cell of a document field.
pub(crate) struct FieldCell {
    pub(crate) text: String,
    /// Whether the row's `guard` column must contain the field's original JSON.
    pub(crate) needs_hint: bool,
}

/// Converts a field's JSON value to a cell. Returns `None` if a spreadsheet would not preserve the
/// value.
pub(crate) fn to_cell(value: &str, decimal: DecimalSeparator) -> Option<FieldCell> {
    // Without a hint, an empty cell means that the document lacks the field.
    if matches!(value, "null" | "\"\"") {
        return Some(FieldCell { text: String::new(), needs_hint: true });
    }
    if is_number(value) {
        let needs_hint = !survives_spreadsheet(value);
        return Some(FieldCell { text: decimal.format_number(value), needs_hint });
    }
    if value.starts_with('"') {
        let string: String = serde_json::from_str(value).ok()?;
        return string_to_cell(&string, decimal);
    }

    let text = EscapedCell::from_json(&json::on_one_line(value)).text;
    Some(FieldCell { text, needs_hint: false })
}

fn string_to_cell(string: &str, decimal: DecimalSeparator) -> Option<FieldCell> {
    // Spreadsheets drop these characters.
    if string.contains(['\r', '\0']) {
        return None;
    }
    // A string such as `12.5` is written as a number, so that users can calculate with it. The hint
    // makes an import turn it into a string again.
    if is_quantity(string) {
        return Some(FieldCell { text: decimal.format_number(string), needs_hint: true });
    }

    // Without an apostrophe, an import would parse a string such as `[1]` as JSON.
    let looks_like_json = string.trim_start().starts_with(['{', '[']);
    let escaped = if looks_like_json {
        EscapedCell::with_leading_escape(string)
    } else {
        EscapedCell::from_text(string)
    };
    Some(FieldCell { text: escaped.text, needs_hint: false })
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
    // A field that was exported as a string stays a string even if a user has edited its cell.
    let was_string = hint.is_some_and(|hint| hint.starts_with('"'));
    let is_marked_as_string = cell.starts_with('\'');
    if was_string || is_marked_as_string {
        return Ok(Some(json::string(&text)));
    }
    Ok(Some(infer_value(&text, numbers)?))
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

    // A cell such as `12%` or `1/2` may have been a number. An ISO date is accepted as a string.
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
