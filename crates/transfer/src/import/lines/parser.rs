//! Parses one line or JSON item of an import.
//!
//! Each line is tried in four forms, in this order:
//!
//! 1. A kvstore item with `key` and `value`. An item that an export marked as a paged hash can
//!    become an append, so that the server stores its fields in pages again.
//! 2. An append line, which adds elements to a collection.
//! 3. A library of Redis functions.
//! 4. An item of another program, which is translated to a kvstore item. This form takes precedence
//!    over the first if it explains the fields that kvstore does not know.
//!
//! The parse mode is `Lines::Entries` if the import restores metadata. Otherwise, it is
//! `Lines::Puts` with the current time, which determines whether an entry has expired.

use std::sync::LazyLock;

use kvstore_client::{ImportLine, Lines};
use kvstore_storage::{Clock, SystemClock};
use kvstore_types::{MediaType, json_error};
use memchr::memmem::Finder;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{errors::explain_unknown_line, paged_hash::parse_paged_hash};
use crate::{
    import::{
        batcher::losses::TTL_CLAMPED,
        input::UTF_8_BOM,
        loss::DataLoss,
        other_stores::{TranslateError, TranslatedItem, translate},
        record::{
            ParsedLine,
            append::{is_append_line, parse_append_line},
        },
    },
    json::RawFields,
    library_line::{LIBRARY_FIELD, LibraryLine},
};

/// Parses a line as a kvstore item, or else as an item of another supported program. The JSON of a
/// returned item is stored in `json`.
pub(crate) fn parse_line<'a>(
    line: &[u8],
    parse_mode: Lines,
    json: &'a mut Vec<u8>,
) -> ParsedLine<'a> {
    json.clear();
    // Each of several joined files can start with a byte order mark.
    let text = line.strip_prefix(UTF_8_BOM).unwrap_or(line).trim_ascii();
    if text.is_empty() {
        return ParsedLine::Blank;
    }

    let item = match ImportLine::parse(text, parse_mode) {
        Ok(item) => item,
        Err(_) if is_append_line(text) => return parse_append(text, parse_mode),
        Err(_) if is_library_line(text) => return parse_library(text),
        Err(error) => {
            return match translate_line(text) {
                Some(translated) => parse_translated(translated, parse_mode, json),
                None => ParsedLine::Invalid(explain_unknown_line(text, &error)),
            };
        }
    };

    if item.unknown_field.is_some()
        && !item.is_exported
        && let Some(translated) = translate_line(text)
    {
        return parse_translated(translated, parse_mode, json);
    }
    if item.has_expired {
        return ParsedLine::Expired { key: item.key };
    }

    if let Lines::Puts(now) = parse_mode
        && item.unknown_field.is_none()
        && let Some(request) = parse_paged_hash(text, now)
    {
        return ParsedLine::Append(Box::new(request));
    }

    item.write_to(json);
    if let Err(reason) = check_content_type(json) {
        return ParsedLine::Invalid(reason);
    }

    let losses = Vec::from_iter(item.unknown_field.map(DataLoss::UnknownField));
    let note = item.expires_earlier.then_some(TTL_CLAMPED);
    ParsedLine::Item { key: item.key, json, losses, note }
}

/// Parses a line that appends to a collection.
fn parse_append(text: &[u8], parse_mode: Lines) -> ParsedLine<'static> {
    let now = match parse_mode {
        Lines::Puts(now) => now,
        Lines::Entries => SystemClock::default().now(),
    };

    match parse_append_line(text, now) {
        Ok(request) => ParsedLine::Append(Box::new(request)),
        Err(reason) => ParsedLine::InvalidAppend(reason),
    }
}

fn is_library_line(text: &[u8]) -> bool {
    let fields = str::from_utf8(text).ok().and_then(RawFields::parse);
    fields.is_some_and(|fields| fields.get(LIBRARY_FIELD).is_some() && fields.get("key").is_none())
}

fn parse_library(text: &[u8]) -> ParsedLine<'static> {
    match serde_json::from_slice(text) {
        Ok(LibraryLine { function_library }) => ParsedLine::Library(function_library),
        Err(error) => ParsedLine::Invalid(format!(
            "it is not a valid function library: {}",
            json_error(&error)
        )),
    }
}

fn translate_line(text: &[u8]) -> Option<Result<TranslatedItem, TranslateError>> {
    translate(str::from_utf8(text).ok()?)
}

/// Parses the translation of another program's item.
fn parse_translated<'a>(
    translated: Result<TranslatedItem, TranslateError>,
    parse_mode: Lines,
    json: &'a mut Vec<u8>,
) -> ParsedLine<'a> {
    let TranslatedItem { item, losses } = match translated {
        Ok(translated) => translated,
        Err(TranslateError::Unsupported(reason)) => return ParsedLine::Unsupported(reason),
        Err(TranslateError::Invalid(reason)) => return ParsedLine::Invalid(reason),
    };

    match ImportLine::parse(item.as_bytes(), parse_mode) {
        Ok(item) if item.has_expired => ParsedLine::Expired { key: item.key },
        Ok(item) => {
            item.write_to(json);
            let note = item.expires_earlier.then_some(TTL_CLAMPED);
            ParsedLine::Item { key: item.key, json, losses, note }
        }
        Err(error) => ParsedLine::Invalid(error.to_string()),
    }
}

/// Checks an item's media type as the server does, so that a dry run finds the same errors.
fn check_content_type(item: &[u8]) -> Result<(), String> {
    #[derive(Deserialize)]
    struct TypedItem<'a> {
        #[serde(borrow)]
        value: &'a RawValue,
        content_type: Option<String>,
    }
    static FIELD: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new(br#""content_type""#));

    // Avoid parsing the most common items a second time.
    if item.ends_with(br#","content_type":"application/json"}"#) || FIELD.find(item).is_none() {
        return Ok(());
    }

    let TypedItem { value, content_type } =
        serde_json::from_slice(item).map_err(|_| "content_type must be a string")?;
    match content_type.as_deref().map(MediaType::new) {
        Some(Err(error)) => Err(format!("invalid content_type: {error}")),
        Some(Ok(kind)) if !kind.is_json() && !value.get().starts_with('"') => {
            Err("the value must be a string unless content_type is application/json".into())
        }
        _ => Ok(()),
    }
}
