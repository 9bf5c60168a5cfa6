//! Converts an NDJSON line into a batch item. A line is either
//! `{"key", "value", "encoding"?, "content_type"?, "ttl"?}` or a complete entry as the server
//! exports it.
//!
//! Values are copied as raw JSON, without being decoded and encoded again.

use std::{borrow::Cow, str};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use kvstore_types::{
    Key, Timestamp, Ttl, Value, WireEntry, escape, limits::TTL_SECONDS_MAX,
    redis_names::is_original_name,
};
use serde_json::value::RawValue;

use crate::{entry::decode_value, raw_pages::split_around_value};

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
    /// The fields to send in place of a document that the server would otherwise normalize.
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
        let text = str::from_utf8(line).map_err(|error| {
            line_error(format!("it is not valid UTF-8 at byte {}", error.valid_up_to() + 1))
        })?;
        if text.trim_start().starts_with('[') {
            return Err(line_error(
                "it is an array instead of an item; an array is accepted only if it is the entire \
                 input"
                    .into(),
            ));
        }
        let invalid_item = |reason: String| line_error(format!("it is not a valid item: {reason}"));
        let (mut ttl, mut unknown) = (None, None);
        let mut redis_name = None;
        let parsed = WireEntry::parse(text, |name, raw| {
            match name {
                "ttl" if ttl.replace(raw).is_some() => return Err("duplicate field `ttl`".into()),
                "redis_name" => redis_name = Some(raw).filter(|raw| raw.get() != "null"),
                // `paged` and `large` only describe how the value was stored and exported.
                "ttl" | "paged" | "large" => {}
                _ => _ = unknown.get_or_insert_with(|| name.to_owned()),
            }
            Ok(())
        });
        let (parsed, ttl) = (
            parsed.map_err(|error| invalid_item(describe_json_error(&error)))?,
            ttl.filter(|raw| raw.get() != "null"),
        );
        let has_later_members = unknown.is_some();
        if let Some(name) = unknown.filter(|_| parsed.revision.is_none()) {
            return Err(invalid_item(format!(
                "unknown field `{name}`, expected one of `{}`, `ttl`",
                WireEntry::NAMES.join("`, `")
            )));
        }
        let raw_key = parsed.key.ok_or_else(|| invalid_item("missing field `key`".into()))?;
        let value = parsed.value.ok_or_else(|| invalid_item("missing field `value`".into()))?;
        let name: Cow<'_, str> =
            parse_string(raw_key).map_err(|reason| line_error(format!("the key: {reason}")))?;
        let key = Key::new(&name).map_err(|error| line_error(error.to_string()))?;
        if let Some(raw) = redis_name
            && !parse_string(raw)
                .is_ok_and(|text| is_original_name(&name, &escape::to_bytes(&text)))
        {
            return Err(line_error("the key is not the shortened form of its redis_name".into()));
        }
        let exact_value = exact_document(text, value).filter(|_| parsed.encoding.is_none());
        let encoding = parsed
            .encoding
            .map(parse_string)
            .transpose()
            .map_err(|reason| line_error(format!("encoding: {reason}")))?;
        check_value(value, encoding.as_deref())
            .map_err(|reason| line_error(format!("the value: {reason}")))?;
        let expires_at =
            parsed.expires_at.map(|raw| parse_timestamp("expires_at", raw)).transpose()?;
        match lines {
            Lines::Puts(now) => {
                let seconds = ttl.map(|raw| parse_integer("ttl", raw)).transpose()?;
                let has_expired = expires_at.is_some_and(|at| at <= now);
                let expires_at = expires_at.filter(|_| !has_expired);
                if expires_at.is_some() && seconds.is_some() {
                    return Err(line_error(
                        "it has both ttl and expires_at; specify only one".into(),
                    ));
                }
                // The server limits a TTL to ten years, but accepts a later expiry time.
                let long_ttl = seconds.filter(|seconds| *seconds > TTL_SECONDS_MAX);
                let wanted = expires_at.or(long_ttl.map(|seconds| {
                    let micros = seconds.saturating_mul(1_000_000);
                    Timestamp::from_micros(now.as_micros().saturating_add_unsigned(micros))
                }));
                let expires_at = wanted.and_then(|at| Ttl::until(at).deadline());
                let expires_earlier = expires_at < wanted;
                let ttl = seconds.filter(|_| long_ttl.is_none()).map(Ttl::from_seconds).transpose();
                let ttl = ttl.map_err(|error| line_error(error.to_string()))?;
                let is_base64 = parsed.encoding.is_some();
                Ok(Self {
                    key,
                    has_expired,
                    expires_earlier,
                    has_later_members,
                    redis_name,
                    exact_value,
                    contents: LineContents::Put {
                        key: raw_key,
                        value,
                        is_base64,
                        content_type: parsed.content_type,
                        ttl,
                        expires_at: expires_at
                            .and_then(|at| jiff::Timestamp::from_microsecond(at.as_micros()).ok()),
                    },
                })
            }
            Lines::Entries if ttl.is_some() => {
                Err(line_error("it has a ttl, but a restored entry must use expires_at".into()))
            }
            Lines::Entries => {
                // Other programs have no revisions, so the version is used instead. The version
                // comes from the line itself, so a resumed or repeated import restores the same
                // entry.
                let entry = WireEntry { revision: parsed.revision.or(parsed.version), ..parsed };
                check_metadata(&entry)?;
                Ok(Self {
                    key,
                    has_expired: false,
                    expires_earlier: false,
                    has_later_members,
                    redis_name,
                    exact_value,
                    contents: LineContents::Entry(entry),
                })
            }
        }
    }

    /// Appends the item as JSON.
    pub fn write_to(&self, out: &mut Vec<u8>) {
        match &self.contents {
            LineContents::Entry(entry) => {
                for (at, (name, text)) in entry.fields().enumerate() {
                    let exact = self.exact_value.as_deref().filter(|_| name == "value");
                    for part in [
                        if at == 0 { "{\"" } else { ",\"" },
                        name,
                        "\":",
                        exact.unwrap_or(text.get()),
                    ] {
                        out.extend_from_slice(part.as_bytes());
                    }
                }
            }
            LineContents::Put { key, value, is_base64, content_type, ttl, expires_at } => {
                out.extend_from_slice(b"{\"key\":");
                out.extend_from_slice(key.get().as_bytes());
                out.extend_from_slice(b",\"value\":");
                out.extend_from_slice(
                    self.exact_value.as_deref().unwrap_or(value.get()).as_bytes(),
                );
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
}

/// Encodes an exported document as base64 if it has spaces around it, or if it is a string with
/// optional escapes. An export adds no spaces, so they belong to the value.
fn exact_document(line: &str, value: &RawValue) -> Option<String> {
    let (before, document, after) = split_around_value(line, value)?;
    let is_exported = before.ends_with("\",\"value\":")
        && after.starts_with(",\"content_type\":\"application/json\"");
    let has_escapes =
        || document.starts_with('"') && (document.contains("\\u") || document.contains("\\/"));
    (is_exported && (document.len() > value.get().len() || has_escapes()))
        .then(|| format!("\"{}\",\"encoding\":\"base64\"", STANDARD.encode(document)))
}

fn check_metadata(entry: &WireEntry<'_>) -> Result<(), ImportLineError> {
    let missing = |name: &str| {
        line_error(format!(
            "it has no {name}, but --with-metadata needs version, created_at and updated_at; \
             export the entries with these fields, or import them without --with-metadata"
        ))
    };
    for (name, raw) in [("version", entry.version), ("revision", entry.revision)] {
        let text = raw.ok_or_else(|| missing(name))?.get();
        // The field is sent unchanged, so it must be a plain integer.
        text.parse::<u64>()
            .map_err(|_| line_error(format!("{name} must be an integer; got {text}")))?;
    }
    for (name, raw) in [("created_at", entry.created_at), ("updated_at", entry.updated_at)] {
        parse_timestamp(name, raw.ok_or_else(|| missing(name))?)?;
    }
    Ok(())
}

/// Returns the contents of a JSON string, borrowed if it has no escapes.
fn parse_string(raw: &RawValue) -> Result<Cow<'_, str>, String> {
    let text = raw.get();
    match text.strip_prefix('"').and_then(|text| text.strip_suffix('"')) {
        None => Err("it must be a string".into()),
        Some(plain) if !plain.contains('\\') => Ok(plain.into()),
        Some(_) => {
            serde_json::from_str::<String>(text).map(Cow::Owned).map_err(|error| error.to_string())
        }
    }
}

/// Validates a value locally, because the server's error would not identify the line.
fn check_value(value: &RawValue, encoding: Option<&str>) -> Result<(), String> {
    if !value.get().starts_with('"') {
        return if encoding.is_some() {
            Err("only a string can have an encoding".into())
        } else {
            Value::json(value.get()).map(drop)
        };
    }

    let text = parse_string(value)?;
    if encoding.is_some() { decode_value(text.into_owned(), encoding).map(drop) } else { Ok(()) }
}

/// Parses an integer in any form that spreadsheets produce, such as `3600`, `3600.0` or `"3600"`.
fn parse_integer(name: &str, raw: &RawValue) -> Result<u64, ImportLineError> {
    /// Above this, `f64` cannot represent every integer.
    const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

    let text = raw.get().trim_matches('"').trim();
    let number = text
        .parse::<f64>()
        .ok()
        .filter(|number| number.fract() == 0.0 && (0.0..EXACT_MAX).contains(number));
    let found = text.parse().ok().or_else(|| number.map(|number| number as u64));
    found.ok_or_else(|| line_error(format!("{name} must be an integer; got {}", raw.get())))
}

/// Formats a parser error without Rust type names or the line number, which is always 1 within an
/// item.
fn describe_json_error(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let text = text.split(" at line ").next().unwrap_or_default();
    if text.contains("expected a JSON object") {
        return "it must be a JSON object with a key and a value".into();
    }

    if error.column() == 0 {
        text.to_owned()
    } else {
        format!("{text} at character {}", error.column())
    }
}

fn parse_timestamp(name: &str, raw: &RawValue) -> Result<Timestamp, ImportLineError> {
    let text = parse_string(raw).map_err(|reason| line_error(format!("{name}: {reason}")))?;
    let parsed: jiff::Timestamp = text.parse().map_err(|_| {
        line_error(format!("{name} must be a timestamp such as 2026-11-22T21:00:00.000000Z"))
    })?;
    Ok(Timestamp::from_micros(parsed.as_microsecond()))
}

const fn line_error(reason: String) -> ImportLineError {
    ImportLineError(reason)
}

#[cfg(test)]
mod tests;
