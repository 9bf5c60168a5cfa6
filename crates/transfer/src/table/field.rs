//! A member of a document as a cell, and back. Where the cell does not give the member exactly, the row has a note with its JSON.

use serde_json::value::RawValue;

use super::{
    boolean,
    csv_escape::{EscapedCell, is_convertible, unescape},
    number::{DecimalSeparator, is_number, is_plain, is_quantity, is_reformatted},
};
use crate::json;

/// A member as it is written.
pub(crate) struct FieldCell {
    pub(crate) text: String,
    pub(crate) needs_hint: bool,
}

/// The cell of a member's JSON; `None` where a spreadsheet would not keep it.
pub(crate) fn write(value: &str, decimal: DecimalSeparator) -> Option<FieldCell> {
    let (text, needs_hint) = match value {
        "null" | "\"\"" => (String::new(), true),
        _ if is_number(value) => (decimal.write(value), !is_plain(value)),
        _ if value.starts_with('"') => match serde_json::from_str::<String>(value).ok()? {
            text if text.contains(['\r', '\0']) => return None,
            text if is_quantity(&text) => (decimal.write(&text), true),
            text if text.trim_start().starts_with(['{', '[']) => {
                (EscapedCell::from_literal(&text).text, false)
            }
            text => (EscapedCell::from_text(&text).text, false),
        },
        _ => (EscapedCell::from_json(&json::on_one_line(value)).text, false),
    };
    Some(FieldCell { text, needs_hint })
}

/// The JSON of a cell; `None` where the document has no such member.
///
/// # Errors
/// Says why the cell has no certain meaning.
pub(crate) fn read(
    cell: &str,
    hint: Option<&str>,
    decimal: DecimalSeparator,
) -> Result<Option<String>, String> {
    if let Some(hint) = hint {
        let is_unchanged = write(hint, decimal).is_some_and(|written| written.text == cell);
        if is_unchanged || is_reformatted(cell, hint.trim_matches('"')) {
            return Ok(Some(hint.to_owned()));
        }
    }
    let text = unescape(cell);
    if cell.is_empty() {
        return Ok(None);
    }
    if cell.starts_with('\'') || hint.is_some_and(|hint| hint.starts_with('"')) {
        return Ok(Some(json::string(&text)));
    }
    if let Some(boolean) = boolean(&text) {
        return Ok(Some(boolean.to_owned()));
    }
    if text.starts_with(['{', '[']) {
        let document = serde_json::from_str::<&RawValue>(&text)
            .map_err(|error| format!("it is not JSON: {error}; {IMPORT_AS_STRING_HINT}"))?;
        return Ok(Some(document.get().to_owned()));
    }
    if let Some(number) = decimal.read(&text)? {
        return Ok(Some(number));
    }
    if is_convertible(&text) && !begins_with_date(&text) {
        return Err(format!(
            "{text:?} may be a number that a spreadsheet has converted; write the number, or {IMPORT_AS_STRING_HINT}"
        ));
    }
    Ok(Some(json::string(&text)))
}

const IMPORT_AS_STRING_HINT: &str = "put an apostrophe before a text";

fn begins_with_date(text: &str) -> bool {
    text.get(..10)
        .is_some_and(|date| date.contains('-') && date.parse::<jiff::civil::Date>().is_ok())
}
