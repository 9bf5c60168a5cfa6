//! Reads items from NDJSON or from a JSON array.
//!
//! Each line is tried in three forms, in this order:
//!
//! 1. A kvstore item with `key` and `value`. An item that an export marked as a paged hash can
//!    become an append, so that the server stores its fields in pages again.
//! 2. An append line, which adds elements to a collection.
//! 3. An item of another program, which is translated to a kvstore item.
//!
//! The parse mode is `Lines::Entries` if the import restores metadata. Otherwise, it is
//! `Lines::Puts` with the current time, which determines whether an entry has expired.

use std::{fmt::Display, sync::LazyLock};

use anyhow::Context;
use kvstore_client::{ImportLine, Lines};
use kvstore_storage::{Clock, SystemClock};
use kvstore_types::{Key, MediaType};
use memchr::memmem::Finder;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::value::RawValue;

use super::{
    append::{is_append_line, parse_append_line, parse_paged_hash},
    batcher::{Batcher, ParsedLine, SourceRecord},
    input::ImportInput,
    losses::{TTL_CLAMPED, UNKNOWN_FIELDS},
    other_items::{ConsulItem, TranslateError, TranslatedItem, translate},
    record_splitter::{RecordSplitter, SplitResult},
};
use crate::{
    json::{self, RawFields},
    limits::IMPORT_LINE_BYTES_MAX,
};

/// The warning for an ordinary item in an input that starts with a Consul entry. The item may be a
/// Consul entry that lacks `flags`, in which case its value is still encoded as base64.
const NOT_CONSUL_WARNING: &str =
    "did not have the Consul format of the first entry, so the value was not decoded";
const TRUNCATED_ARRAY: &str = "the input ends inside the array and may be truncated";

/// If a long item grows the buffer beyond this size, the buffer is shrunk afterwards.
const JSON_BUFFER_RETAINED_BYTES: usize = 1 << 20;

/// Passes every line or item to the batcher.
///
/// `parse_mode` is called for each line, because it contains the current time.
pub(super) fn read(
    input: &mut ImportInput,
    parse_mode: impl Fn() -> Lines,
    batcher: &mut Batcher,
) -> anyhow::Result<()> {
    let mut json = Vec::new();
    let mut splitter = RecordSplitter::new(input.reader());
    let mut consul_check = ConsulCheck::default();

    loop {
        json.clear();
        json.shrink_to(JSON_BUFFER_RETAINED_BYTES);

        let split = splitter.next(batcher).with_context(|| {
            format!("{} {}: cannot read the input", batcher.unit(), batcher.next_line())
        });
        let (parsed, data_loss) = match split {
            Ok(SplitResult::End) => return Ok(()),
            Ok(SplitResult::Record) => parse_line(splitter.text(), parse_mode(), &mut json),
            Ok(SplitResult::LastLine) => parse_last_line(splitter.text(), parse_mode(), &mut json),
            Ok(SplitResult::TooLong) => (ParsedLine::Invalid(too_long()), None),
            Ok(SplitResult::Truncated) => (ParsedLine::Invalid(TRUNCATED_ARRAY.into()), None),
            Err(error) => {
                // The entries before the error are valid, so store them.
                batcher.flush()?;
                return Err(error);
            }
        };

        if let ParsedLine::Item { key, .. } = &parsed {
            consul_check.check_item(splitter.text(), key, batcher);
        }
        batcher.push(SourceRecord { raw: splitter.raw(), parsed, data_loss })?;
    }
}

/// Warns about ordinary items in an input whose first item is a Consul entry.
#[derive(Default)]
struct ConsulCheck {
    /// `None` until the first valid item has been read.
    starts_with_consul: Option<bool>,
}

impl ConsulCheck {
    fn check_item(&mut self, text: &[u8], key: &Key, batcher: &mut Batcher) {
        let expects_consul = *self.starts_with_consul.get_or_insert_with(|| is_consul(text));
        if expects_consul && !is_consul(text) {
            batcher.report_data_loss(NOT_CONSUL_WARNING, key);
        }
    }
}

/// Parses a line as a kvstore item, or else as an item of another supported program. Also returns a
/// description of any data that is lost. The JSON of a returned item is stored in `json`.
pub(super) fn parse_line<'a>(
    line: &[u8],
    parse_mode: Lines,
    json: &'a mut Vec<u8>,
) -> (ParsedLine<'a>, Option<&'static str>) {
    json.clear();
    let text = line.trim_ascii();
    if text.is_empty() {
        return (ParsedLine::Blank, None);
    }

    let item = match ImportLine::parse(text, parse_mode) {
        Ok(item) => item,
        Err(_) if is_append_line(text) => return (parse_append(text, parse_mode), None),
        Err(error) => return parse_foreign_line(text, &error, parse_mode, json),
    };
    if item.has_expired {
        return (ParsedLine::Expired { key: item.key }, None);
    }

    if let Lines::Puts(now) = parse_mode
        && let Some(request) = parse_paged_hash(text, now)
    {
        return (ParsedLine::Append(Box::new(request)), None);
    }

    item.write_to(json);
    if let Err(reason) = check_content_type(json) {
        return (ParsedLine::Invalid(reason), None);
    }

    let data_loss = if item.expires_earlier {
        Some(TTL_CLAMPED)
    } else {
        item.has_later_members.then_some(UNKNOWN_FIELDS)
    };
    (ParsedLine::Item { key: item.key, json }, data_loss)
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

/// Parses a final line that has no line break, which is a likely reason for an error.
fn parse_last_line<'a>(
    line: &[u8],
    parse_mode: Lines,
    json: &'a mut Vec<u8>,
) -> (ParsedLine<'a>, Option<&'static str>) {
    match parse_line(line, parse_mode, json) {
        (ParsedLine::Invalid(reason), _) if syntax_error_cause(line).is_none() => {
            let reason = format!(
                "{reason}; this is the last line and it has no line break, so the input may be \
                 truncated"
            );
            (ParsedLine::Invalid(reason), None)
        }
        other => other,
    }
}

/// Parses a line as an item of another program. `item_error` is the reason why the line is not a
/// kvstore item.
fn parse_foreign_line<'a>(
    text: &[u8],
    item_error: &dyn Display,
    parse_mode: Lines,
    json: &'a mut Vec<u8>,
) -> (ParsedLine<'a>, Option<&'static str>) {
    let translated =
        str::from_utf8(text).map_err(|_| TranslateError::UnknownFormat).and_then(translate);
    let TranslatedItem { item, data_loss } = match translated {
        Ok(translated) => translated,
        Err(TranslateError::UnknownFormat) => {
            return (ParsedLine::Invalid(explain_unknown_line(text, item_error)), None);
        }
        Err(TranslateError::Unsupported(reason)) => return (ParsedLine::Unsupported(reason), None),
        Err(TranslateError::Invalid(reason)) => return (ParsedLine::Invalid(reason), None),
    };

    match ImportLine::parse(item.as_bytes(), parse_mode) {
        Ok(item) if item.has_expired => (ParsedLine::Expired { key: item.key }, None),
        Ok(item) => {
            item.write_to(json);
            let data_loss = data_loss.or(item.expires_earlier.then_some(TTL_CLAMPED));
            (ParsedLine::Item { key: item.key, json }, data_loss)
        }
        Err(error) => (ParsedLine::Invalid(error.to_string()), None),
    }
}

/// Returns the most specific reason why a line is in none of the supported formats.
fn explain_unknown_line(text: &[u8], item_error: &dyn Display) -> String {
    if resembles_consul(text) {
        "it resembles an entry from Consul, but has an unknown or invalid field; use \
         --format consul to ignore unknown fields"
            .into()
    } else if is_row(text) {
        format!(
            "{item_error}; to store each row as a document, specify the key field, for example \
             --key id"
        )
    } else {
        syntax_error_cause(text).unwrap_or_else(|| item_error.to_string())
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

/// Returns whether the line is an object that has neither a `key` nor a `value` field.
fn is_row(text: &[u8]) -> bool {
    str::from_utf8(text)
        .ok()
        .and_then(RawFields::parse)
        .is_some_and(|fields| fields.get("key").is_none() && fields.get("value").is_none())
}

fn is_consul(text: &[u8]) -> bool {
    str::from_utf8(text).ok().and_then(ConsulItem::recognize).is_some()
}

fn resembles_consul(text: &[u8]) -> bool {
    str::from_utf8(text)
        .ok()
        .and_then(RawFields::parse)
        .is_some_and(|fields| fields.get("Key").is_some() && fields.get("Flags").is_some())
}

/// Names a common cause of invalid JSON, for which the parser's message would be unclear.
fn syntax_error_cause(text: &[u8]) -> Option<String> {
    let text = str::from_utf8(text).ok()?;
    let error = serde_json::from_str::<IgnoredAny>(text).err()?;

    if text.contains("}\r{") {
        return Some("its entries are separated by CR, but NDJSON needs LF or CRLF".into());
    }

    json::explain_syntax_error(text, &error, |before| match error.line() {
        1 => format!("character {}", before.chars().count() + 1),
        line => format!("line {line} of the item"),
    })
}

fn too_long() -> String {
    format!(
        "the entry exceeds the import limit of {IMPORT_LINE_BYTES_MAX} bytes; store it with \
         `kvstore put KEY --file FILE`, and make sure that the server's --max-value-bytes and \
         --max-body-bytes allow it"
    )
}
