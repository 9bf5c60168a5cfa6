//! Converts an NDJSON line into a batch item. A line is either
//! `{"key", "value", "encoding"?, "content_type"?, "ttl"?}` or a complete entry as the server
//! exports it.
//!
//! `ImportLine::parse` validates a line, and `ImportLine::write_to` then writes the item. Values
//! are copied as raw JSON, without being decoded and encoded again. The exception is an exported
//! JSON document whose exact bytes the server would not preserve, which is sent as base64.
//!
//! An exported line may also have a `redis_name`. The key is then the shortened form of a Redis key
//! name, and that field holds the original name.

use std::{borrow::Cow, str};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use kvstore_types::{
    Key, Timestamp, Ttl, Value, WireEntry, escape, limits::TTL_SECONDS_MAX,
    redis_names::is_original_name,
};
use serde_json::value::RawValue;

use crate::{
    entry::decode_value,
    raw_pages::{ValueSplit, split_around_value},
};

const MICROS_PER_SECOND: u64 = 1_000_000;

/// A line is not a valid item.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ImportLineError(String);

/// How to import lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lines {
    /// As puts, which get new versions, revisions and timestamps. The timestamp is the current
    /// time, which determines whether an `expires_at` has passed.
    Puts(Timestamp),
    /// As complete entries, which are restored with all their metadata. An entry without a
    /// revision gets its version as its revision.
    Entries,
}

/// A parsed line that can be written as a batch item.
#[derive(Debug, Clone)]
pub struct ImportLine<'a> {
    /// The item's key.
    pub key: Key,
    /// Whether the entry had already expired at the time given in [`Lines::Puts`]. Such an entry
    /// should be skipped.
    pub has_expired: bool,
    /// Whether the expiry time was after the start of the year 9999 and was reduced to it.
    pub expires_earlier: bool,
    /// Whether unknown fields from a newer version were ignored. They are allowed only in a line
    /// that has a `revision`, as exported lines do.
    pub has_later_members: bool,
    redis_name: Option<&'a RawValue>,
    /// The document as base64, followed by an `encoding` field. This is sent in place of a document
    /// that the server would otherwise normalize.
    exact_value: Option<String>,
    contents: LineContents<'a>,
}

#[derive(Debug, Clone)]
enum LineContents<'a> {
    Put {
        key: &'a RawValue,
        value: &'a RawValue,
        is_base64: bool,
        content_type: Option<&'a RawValue>,
        ttl: Option<Ttl>,
        /// If this is set, it is sent instead of `ttl`.
        expires_at: Option<jiff::Timestamp>,
    },
    Entry(WireEntry<'a>),
}

impl<'a> ImportLine<'a> {
    /// Parses a line without its line break.
    ///
    /// # Errors
    /// Returns a description of why the line is invalid.
    pub fn parse(line: &'a [u8], lines: Lines) -> Result<Self, ImportLineError> {
        let text = line_text(line)?;
        let LineFields { entry, ttl, redis_name, has_later_members } = LineFields::parse(text)?;
        let raw_key = entry.key.ok_or_else(|| invalid_item("missing field `key`"))?;
        let value = entry.value.ok_or_else(|| invalid_item("missing field `value`"))?;

        let key = parse_key(raw_key, redis_name)?;
        let encoding = entry.encoding.map(parse_encoding).transpose()?;
        check_value(value, encoding.as_deref())
            .map_err(|reason| line_error(format!("the value: {reason}")))?;
        let exact_value = if encoding.is_none() { exact_document(text, value) } else { None };
        let expires_at =
            entry.expires_at.map(|raw| parse_timestamp("expires_at", raw)).transpose()?;

        let mut expiry = PutExpiry::default();
        let contents = match lines {
            Lines::Puts(now) => {
                expiry = PutExpiry::resolve(ttl, expires_at, now)?;
                LineContents::Put {
                    key: raw_key,
                    value,
                    is_base64: encoding.is_some(),
                    content_type: entry.content_type,
                    ttl: expiry.ttl,
                    expires_at: expiry.expires_at,
                }
            }
            Lines::Entries => LineContents::Entry(entry_to_restore(entry, ttl)?),
        };

        Ok(Self {
            key,
            has_expired: expiry.has_expired,
            expires_earlier: expiry.expires_earlier,
            has_later_members,
            redis_name,
            exact_value,
            contents,
        })
    }

    /// Appends the item as JSON.
    pub fn write_to(&self, out: &mut Vec<u8>) {
        match &self.contents {
            LineContents::Entry(entry) => self.write_entry_fields(entry, out),
            LineContents::Put { key, value, is_base64, content_type, ttl, expires_at } => {
                out.extend_from_slice(b"{\"key\":");
                out.extend_from_slice(key.get().as_bytes());
                out.extend_from_slice(b",\"value\":");
                out.extend_from_slice(self.value_text(value).as_bytes());

                if *is_base64 {
                    out.extend_from_slice(b",\"encoding\":\"base64\"");
                }
                if let Some(content_type) = content_type {
                    out.extend_from_slice(b",\"content_type\":");
                    out.extend_from_slice(content_type.get().as_bytes());
                }

                if let Some(at) = expires_at {
                    out.extend_from_slice(format!(",\"expires_at\":\"{at}\"").as_bytes());
                } else if let Some(ttl) = ttl {
                    out.extend_from_slice(b",\"ttl\":");
                    out.extend_from_slice(ttl.as_seconds().to_string().as_bytes());
                }
            }
        }

        if let Some(name) = self.redis_name {
            out.extend_from_slice(b",\"redis_name\":");
            out.extend_from_slice(name.get().as_bytes());
        }
        out.push(b'}');
    }

    /// Appends the opening brace and the fields of a complete entry.
    fn write_entry_fields(&self, entry: &WireEntry<'_>, out: &mut Vec<u8>) {
        for (index, (name, raw)) in entry.fields().enumerate() {
            let text = if name == "value" { self.value_text(raw) } else { raw.get() };

            out.extend_from_slice(if index == 0 { b"{\"" } else { b",\"" });
            out.extend_from_slice(name.as_bytes());
            out.extend_from_slice(b"\":");
            out.extend_from_slice(text.as_bytes());
        }
    }

    /// Returns the text to send after `"value":`.
    fn value_text<'b>(&'b self, value: &'b RawValue) -> &'b str {
        self.exact_value.as_deref().unwrap_or(value.get())
    }
}

/// The fields of a line, as raw JSON.
struct LineFields<'a> {
    entry: WireEntry<'a>,
    ttl: Option<&'a RawValue>,
    redis_name: Option<&'a RawValue>,
    /// See [`ImportLine::has_later_members`].
    has_later_members: bool,
}

impl<'a> LineFields<'a> {
    fn parse(text: &'a str) -> Result<Self, ImportLineError> {
        let mut ttl = None;
        let mut redis_name = None;
        let mut first_unknown = None;
        let parsed = WireEntry::parse(text, |name, raw| {
            match name {
                "ttl" if ttl.is_some() => return Err("duplicate field `ttl`".into()),
                "ttl" => ttl = Some(raw),
                "redis_name" => redis_name = non_null(raw),
                // `paged` and `large` only describe how the value was stored and exported.
                "paged" | "large" => {}
                _ => {
                    first_unknown.get_or_insert_with(|| name.to_owned());
                }
            }
            Ok(())
        });
        let entry = parsed.map_err(|error| invalid_item(&describe_json_error(&error)))?;

        // A line with a `revision` comes from an export, possibly of a newer version that has more
        // fields. Any other line must contain only known fields.
        if entry.revision.is_none()
            && let Some(name) = &first_unknown
        {
            return Err(invalid_item(&format!(
                "unknown field `{name}`, expected one of `{}`, `ttl`",
                WireEntry::NAMES.join("`, `")
            )));
        }

        Ok(Self {
            entry,
            ttl: ttl.and_then(non_null),
            redis_name,
            has_later_members: first_unknown.is_some(),
        })
    }
}

/// The expiry of a line that is imported as a put.
#[derive(Default)]
struct PutExpiry {
    ttl: Option<Ttl>,
    expires_at: Option<jiff::Timestamp>,
    /// See [`ImportLine::has_expired`].
    has_expired: bool,
    /// See [`ImportLine::expires_earlier`].
    expires_earlier: bool,
}

impl PutExpiry {
    /// Converts the `ttl` and `expires_at` of a line into an expiry that the server accepts.
    fn resolve(
        ttl: Option<&RawValue>,
        expires_at: Option<Timestamp>,
        now: Timestamp,
    ) -> Result<Self, ImportLineError> {
        let seconds = ttl.map(|raw| parse_integer("ttl", raw)).transpose()?;
        let has_expired = expires_at.is_some_and(|at| at <= now);
        let future_expiry = if has_expired { None } else { expires_at };

        let expiry = match (seconds, future_expiry) {
            (Some(_), Some(_)) => {
                Err(line_error("it has both ttl and expires_at; specify only one".into()))
            }
            (Some(seconds), None) => Self::after(seconds, now),
            (None, Some(time)) => Ok(Self::at(time)),
            (None, None) => Ok(Self::default()),
        };
        Ok(Self { has_expired, ..expiry? })
    }

    /// Returns an expiry that is `seconds` after `now`.
    fn after(seconds: u64, now: Timestamp) -> Result<Self, ImportLineError> {
        // The server limits a TTL to ten years, but accepts a later expiry time.
        if seconds > TTL_SECONDS_MAX {
            let micros = seconds.saturating_mul(MICROS_PER_SECOND);
            let deadline = Timestamp::from_micros(now.as_micros().saturating_add_unsigned(micros));
            return Ok(Self::at(deadline));
        }

        let ttl = Ttl::from_seconds(seconds).map_err(|error| line_error(error.to_string()))?;
        Ok(Self { ttl: Some(ttl), ..Self::default() })
    }

    /// Returns an expiry at `wanted`, clamped to the range that a [`Ttl`] supports.
    fn at(wanted: Timestamp) -> Self {
        let deadline = Ttl::until(wanted).deadline();
        Self {
            expires_at: deadline
                .and_then(|at| jiff::Timestamp::from_microsecond(at.as_micros()).ok()),
            expires_earlier: deadline.is_none_or(|deadline| deadline < wanted),
            ..Self::default()
        }
    }
}

/// Returns a line as text, unless it is invalid UTF-8 or starts a JSON array.
fn line_text(line: &[u8]) -> Result<&str, ImportLineError> {
    let text = str::from_utf8(line).map_err(|error| {
        line_error(format!("it is not valid UTF-8 at byte {}", error.valid_up_to() + 1))
    })?;

    if text.trim_start().starts_with('[') {
        let reason = "it is an array instead of an item; an array is accepted only if it is the \
                      entire input";
        return Err(line_error(reason.into()));
    }
    Ok(text)
}

fn non_null(raw: &RawValue) -> Option<&RawValue> {
    (raw.get() != "null").then_some(raw)
}

/// Parses a key. If the line has a `redis_name`, the key must be the shortened form of that name.
fn parse_key(raw_key: &RawValue, redis_name: Option<&RawValue>) -> Result<Key, ImportLineError> {
    let name = parse_string(raw_key).map_err(|reason| line_error(format!("the key: {reason}")))?;
    let key = Key::new(&name).map_err(|error| line_error(error.to_string()))?;

    if let Some(raw) = redis_name
        && !parse_string(raw).is_ok_and(|text| is_original_name(&name, &escape::to_bytes(&text)))
    {
        return Err(line_error("the key is not the shortened form of its redis_name".into()));
    }
    Ok(key)
}

fn parse_encoding(raw: &RawValue) -> Result<Cow<'_, str>, ImportLineError> {
    parse_string(raw).map_err(|reason| line_error(format!("encoding: {reason}")))
}

/// Encodes an exported document as base64 if embedding it in a request would change its bytes. That
/// is the case if it has spaces around it, or if it is a string with optional escapes. An export
/// adds no spaces, so they belong to the value. Returns `None` if the value can be sent unchanged,
/// and otherwise the quoted base64 text followed by an `encoding` field.
fn exact_document(line: &str, value: &RawValue) -> Option<String> {
    let ValueSplit { before, value: document, after } = split_around_value(line, value)?;
    // An export writes the key, the value and the content type in this order, without spaces.
    let is_exported = before.ends_with("\",\"value\":")
        && after.starts_with(",\"content_type\":\"application/json\"");
    if !is_exported {
        return None;
    }

    let has_spaces = document.len() > value.get().len();
    (has_spaces || is_string_with_optional_escapes(document))
        .then(|| format!("\"{}\",\"encoding\":\"base64\"", STANDARD.encode(document)))
}

/// Returns whether a document is a string that JSON can also spell differently, such as `"\u0041"`
/// for `"A"`.
fn is_string_with_optional_escapes(document: &str) -> bool {
    document.starts_with('"') && (document.contains("\\u") || document.contains("\\/"))
}

/// Validates the metadata of a line for [`Lines::Entries`], and returns the entry to send.
fn entry_to_restore<'a>(
    entry: WireEntry<'a>,
    ttl: Option<&RawValue>,
) -> Result<WireEntry<'a>, ImportLineError> {
    if ttl.is_some() {
        return Err(line_error("it has a ttl, but a restored entry must use expires_at".into()));
    }

    // Other programs have no revisions, so the version is used instead. The version comes from the
    // line itself, so a resumed or repeated import restores the same entry.
    let entry = WireEntry { revision: entry.revision.or(entry.version), ..entry };

    check_metadata_integer("version", entry.version)?;
    check_metadata_integer("revision", entry.revision)?;
    check_metadata_timestamp("created_at", entry.created_at)?;
    check_metadata_timestamp("updated_at", entry.updated_at)?;
    Ok(entry)
}

fn check_metadata_integer(name: &str, raw: Option<&RawValue>) -> Result<(), ImportLineError> {
    let text = raw.ok_or_else(|| missing_metadata(name))?.get();
    // The field is sent unchanged, so it must be a plain integer.
    text.parse::<u64>()
        .map_err(|_| line_error(format!("{name} must be an integer; got {text}")))?;
    Ok(())
}

fn check_metadata_timestamp(name: &str, raw: Option<&RawValue>) -> Result<(), ImportLineError> {
    let raw = raw.ok_or_else(|| missing_metadata(name))?;
    parse_timestamp(name, raw)?;
    Ok(())
}

/// Returns the contents of a JSON string, borrowed if it has no escapes.
fn parse_string(raw: &RawValue) -> Result<Cow<'_, str>, String> {
    let text = raw.get();
    let Some(contents) = text.strip_prefix('"').and_then(|text| text.strip_suffix('"')) else {
        return Err("it must be a string".into());
    };
    if !contents.contains('\\') {
        return Ok(contents.into());
    }
    serde_json::from_str::<String>(text).map(Cow::Owned).map_err(|error| error.to_string())
}

/// Validates a value locally, because the server's error would not identify the line.
fn check_value(value: &RawValue, encoding: Option<&str>) -> Result<(), String> {
    if !value.get().starts_with('"') {
        if encoding.is_some() {
            return Err("only a string can have an encoding".into());
        }
        return Value::json(value.get()).map(drop);
    }

    let text = parse_string(value)?;
    if encoding.is_some() {
        decode_value(text.into_owned(), encoding)?;
    }
    Ok(())
}

/// Parses an integer in any form that spreadsheets produce, such as `3600`, `3600.0` or `"3600"`.
fn parse_integer(name: &str, raw: &RawValue) -> Result<u64, ImportLineError> {
    /// Above this, `f64` cannot represent every integer.
    const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

    let text = raw.get().trim_matches('"').trim();
    if let Ok(integer) = text.parse() {
        return Ok(integer);
    }

    match text.parse::<f64>() {
        Ok(number) if number.fract() == 0.0 && (0.0..EXACT_MAX).contains(&number) => {
            Ok(number as u64)
        }
        _ => Err(line_error(format!("{name} must be an integer; got {}", raw.get()))),
    }
}

/// Formats a parser error without Rust type names or the line number, which is always 1 within an
/// item.
fn describe_json_error(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let text = text.split(" at line ").next().unwrap_or_default();
    if text.contains("expected a JSON object") {
        return "it must be a JSON object with a key and a value".into();
    }

    // Columns start at 1, and `serde_json` reports 0 if it has no position within the line.
    let has_column = error.column() > 0;
    if has_column { format!("{text} at character {}", error.column()) } else { text.to_owned() }
}

fn parse_timestamp(name: &str, raw: &RawValue) -> Result<Timestamp, ImportLineError> {
    let text = parse_string(raw).map_err(|reason| line_error(format!("{name}: {reason}")))?;
    let parsed: jiff::Timestamp = text.parse().map_err(|_| {
        line_error(format!("{name} must be a timestamp such as 2026-11-22T21:00:00.000000Z"))
    })?;
    Ok(Timestamp::from_micros(parsed.as_microsecond()))
}

fn invalid_item(reason: &str) -> ImportLineError {
    line_error(format!("it is not a valid item: {reason}"))
}

fn missing_metadata(name: &str) -> ImportLineError {
    line_error(format!(
        "it has no {name}, but --with-metadata needs version, created_at and updated_at; export \
         the entries with these fields, or import them without --with-metadata"
    ))
}

const fn line_error(reason: String) -> ImportLineError {
    ImportLineError(reason)
}

#[cfg(test)]
mod tests;
