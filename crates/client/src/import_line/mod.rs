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

mod error;
mod expiry;
mod fields;
mod metadata;
mod scalars;
mod value;

use std::borrow::Cow;

use kvstore_types::{Key, Timestamp, Ttl, WireEntry, escape, redis_names::is_original_name};
use serde_json::value::RawValue;

pub use self::error::ImportLineError;
use self::{
    error::{invalid_item, line_error},
    expiry::{PutExpiry, parse_expiry_field},
    fields::{LineFields, line_text},
    metadata::entry_to_restore,
    scalars::{parse_string, parse_timestamp},
    value::{check_value, exact_document},
};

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
    /// The name of the first unknown field that is not null. Such fields are not part of the item.
    pub unknown_field: Option<String>,
    /// Whether the line has a `revision`, as the lines of an export with metadata do.
    pub is_exported: bool,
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
        let LineFields { entry, ttl, redis_name, unknown_field } = LineFields::parse(text)?;
        let is_exported = entry.revision.is_some();
        let raw_key = entry.key.ok_or_else(|| invalid_item("missing field `key`"))?;
        let value = entry.value.ok_or_else(|| invalid_item("missing field `value`"))?;

        let key = parse_key(raw_key, redis_name)?;
        let encoding = entry.encoding.map(|raw| parse_encoding(raw, lines)).transpose()?;
        check_value(value, encoding.as_deref())
            .map_err(|reason| line_error(format!("the value: {reason}")))?;
        let exact_value = if encoding.is_none() { exact_document(text, value) } else { None };

        let mut expiry = PutExpiry::default();
        let contents = match lines {
            Lines::Puts(now) => {
                let expires_at = entry.expires_at.map(parse_expiry_field).transpose()?;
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
            Lines::Entries => {
                // The field is sent unchanged, so it must also be in the server's own notation.
                if let Some(raw) = entry.expires_at {
                    parse_timestamp("expires_at", raw)?;
                    parse_expiry_field(raw)?;
                }
                LineContents::Entry(entry_to_restore(entry, ttl)?)
            }
        };

        Ok(Self {
            key,
            has_expired: expiry.has_expired,
            expires_earlier: expiry.expires_earlier,
            unknown_field,
            is_exported,
            redis_name,
            exact_value,
            contents,
        })
    }

    /// Parses a time in any notation that `expires_at` accepts: RFC 3339, the same with a space
    /// before its offset or before `UTC`, or an HTTP date.
    #[must_use]
    pub fn parse_time(text: &str) -> Option<jiff::Timestamp> {
        expiry::parse_time(text)
    }

    /// Parses the text of an `expires_at` field.
    ///
    /// # Errors
    /// Fails if the text is not a time, or is what some languages write for an unset time.
    pub fn parse_expiry_time(text: &str) -> Result<Timestamp, ImportLineError> {
        expiry::parse_expiry_time(text)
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

fn parse_encoding(raw: &RawValue, lines: Lines) -> Result<Cow<'_, str>, ImportLineError> {
    let name = parse_string(raw).map_err(|reason| line_error(format!("encoding: {reason}")))?;

    // Only a put is written again, whereas the fields of a complete entry are sent unchanged.
    if lines != Lines::Entries && name.eq_ignore_ascii_case("base64") {
        return Ok("base64".into());
    }
    Ok(name)
}

#[cfg(test)]
mod tests;
