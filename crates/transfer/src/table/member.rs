//! A member of a document as a cell, and back. Where the cell does not give the member exactly, the row has a note with its JSON.

use serde_json::value::RawValue;

use super::{
    boolean,
    guard::{GuardedCell, is_convertible, unguarded},
    number::{Decimal, is_amount, is_number, is_plain, is_respelling},
};
use crate::json;

/// A member as it is written.
pub(crate) struct MemberCell {
    pub(crate) text: String,
    pub(crate) needs_note: bool,
}

/// The cell of a member's JSON; `None` where a spreadsheet would not keep it.
pub(crate) fn write(member: &str, decimal: Decimal) -> Option<MemberCell> {
    let (text, needs_note) = match member {
        "null" | "\"\"" => (String::new(), true),
        _ if is_number(member) => (decimal.write(member), !is_plain(member)),
        _ if member.starts_with('"') => match serde_json::from_str::<String>(member).ok()? {
            text if text.contains(['\r', '\0']) => return None,
            text if is_amount(&text) => (decimal.write(&text), true),
            text if text.trim_start().starts_with(['{', '[']) => {
                (GuardedCell::of_literal(&text).text, false)
            }
            text => (GuardedCell::of_text(&text).text, false),
        },
        _ => (GuardedCell::of_json(&json::on_one_line(member)).text, false),
    };
    Some(MemberCell { text, needs_note })
}

/// The JSON of a cell; `None` where the document has no such member.
///
/// # Errors
/// Says why the cell has no certain meaning.
pub(crate) fn read(
    cell: &str,
    note: Option<&str>,
    decimal: Decimal,
) -> Result<Option<String>, String> {
    if let Some(note) = note {
        let is_as_written = write(note, decimal).is_some_and(|written| written.text == cell);
        if is_as_written || is_respelling(cell, note.trim_matches('"')) {
            return Ok(Some(note.to_owned()));
        }
    }
    let text = unguarded(cell);
    if cell.is_empty() {
        return Ok(None);
    }
    if cell.starts_with('\'') || note.is_some_and(|note| note.starts_with('"')) {
        return Ok(Some(json::string(&text)));
    }
    if let Some(boolean) = boolean(&text) {
        return Ok(Some(boolean.to_owned()));
    }
    if text.starts_with(['{', '[']) {
        let document = serde_json::from_str::<&RawValue>(&text)
            .map_err(|error| format!("it is not JSON: {error}; {AS_TEXT}"))?;
        return Ok(Some(document.get().to_owned()));
    }
    if let Some(number) = decimal.read(&text)? {
        return Ok(Some(number));
    }
    if is_convertible(&text) && !begins_with_date(&text) {
        return Err(format!(
            "{text:?} may be a number that a spreadsheet has converted; write the number, or {AS_TEXT}"
        ));
    }
    Ok(Some(json::string(&text)))
}

const AS_TEXT: &str = "put an apostrophe before a text";

fn begins_with_date(text: &str) -> bool {
    text.get(..10)
        .is_some_and(|date| date.contains('-') && date.parse::<jiff::civil::Date>().is_ok())
}
