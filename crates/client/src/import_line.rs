//! Converts an NDJSON line into a batch item. A line is either
//! `{"key", "value", "encoding"?, "content_type"?, "ttl"?}` or a complete entry as the server
//! exports it.
//!
//! Values are copied as raw JSON, without being decoded and encoded again.

use std::{borrow::Cow, str};

use kvstore_types::{Key, Timestamp, Ttl, Value, WireEntry, limits::TTL_SECONDS_MAX};
use serde_json::value::RawValue;

use crate::entry::decode_value;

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
        let parsed = WireEntry::parse(text, |name, raw| {
            match name {
                "ttl" if ttl.replace(raw).is_some() => return Err("duplicate field `ttl`".into()),
                // `paged` only says how the exporting server stored the value.
                "ttl" | "paged" => {}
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
                    for part in [if at == 0 { "{\"" } else { ",\"" }, name, "\":", text.get()] {
                        out.extend_from_slice(part.as_bytes());
                    }
                }
                out.push(b'}');
            }
            LineContents::Put { key, value, is_base64, content_type, ttl, expires_at } => {
                out.extend_from_slice(b"{\"key\":");
                out.extend_from_slice(key.get().as_bytes());
                out.extend_from_slice(b",\"value\":");
                out.extend_from_slice(value.get().as_bytes());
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
                out.push(b'}');
            }
        }
    }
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
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::from_micros(1_795_381_200_000_000);

    fn item(line: &str) -> Result<String, ImportLineError> {
        let mut out = Vec::new();
        ImportLine::parse(line.as_bytes(), Lines::Puts(NOW))?.write_to(&mut out);
        Ok(String::from_utf8(out).expect("JSON is UTF-8"))
    }

    #[test]
    fn line_is_converted_without_reencoding_its_value() {
        let plain = r#"{"key":"k","value":"/w==","encoding":"base64","ttl":60}"#;
        assert_eq!(item(plain).as_deref(), Ok(plain));
        let listed = r#" {"version":1, "key":"k\u00e9", "value":"a\nb", "revision":2,"created_at":"x","updated_at":"y"}"#;
        assert_eq!(
            item(listed).as_deref(),
            Ok(r#"{"key":"k\u00e9","value":"a\nb"}"#),
            "metadata that the server assigns should be omitted"
        );
        let document = r#"{"key":"k","value":{"a":1.10},"content_type":"application/json"}"#;
        assert_eq!(item(document).as_deref(), Ok(document));
        let parsed = ImportLine::parse(listed.as_bytes(), Lines::Puts(NOW)).expect("an item");
        assert_eq!(parsed.key.as_str(), "ké");
    }

    #[test]
    fn expiry_time_is_kept_unless_it_exceeds_the_maximum() {
        let expiring = |at: &str| format!(r#"{{"key":"k","value":"v","expires_at":"{at}"}}"#);
        assert_eq!(
            item(&expiring("2026-11-22T21:01:00.000001Z")).as_deref(),
            Ok(r#"{"key":"k","value":"v","expires_at":"2026-11-22T21:01:00.000001Z"}"#)
        );
        let expired = expiring("2026-11-22T21:00:00Z");
        assert!(
            ImportLine::parse(expired.as_bytes(), Lines::Puts(NOW)).expect("an item").has_expired
        );
        let (late, longest) = (expiring("9999-11-22T21:00:00Z"), expiring("9999-01-01T00:00:00Z"));
        assert_eq!(
            item(&late).as_deref(),
            Ok(&*longest),
            "the time should be capped at the maximum"
        );
        assert!(
            ImportLine::parse(late.as_bytes(), Lines::Puts(NOW)).expect("an item").expires_earlier
        );
        assert!(
            !ImportLine::parse(longest.as_bytes(), Lines::Puts(NOW))
                .expect("an item")
                .expires_earlier
        );
        assert!(item(&expiring("tomorrow")).is_err());
    }

    #[test]
    fn ttl_accepts_spreadsheet_number_formats() {
        for (written, seconds) in [
            ("3600", 3600),
            ("3600.0", 3600),
            ("\"3600\"", 3600),
            ("\" 3600.00 \"", 3600),
            ("3.6e3", 3600),
            ("1e99", 0),
        ] {
            let parsed = item(&format!(r#"{{"key":"k","value":"v","ttl":{written}}}"#));
            let expected = format!(r#"{{"key":"k","value":"v","ttl":{seconds}}}"#);
            assert_eq!(parsed.ok(), Some(expected).filter(|_| seconds > 0), "{written}");
        }
    }

    #[test]
    fn entry_is_restored_unchanged_or_rejected() {
        let complete = r#"{"key":"k","value":"v","version":1,"revision":2,"created_at":"2026-11-22T21:00:00.000000Z","updated_at":"2026-11-22T21:00:00.000001Z"}"#;
        let mut out = Vec::new();
        ImportLine::parse(complete.as_bytes(), Lines::Entries)
            .expect("an entry")
            .write_to(&mut out);
        assert_eq!(out, complete.as_bytes());
        for (part, replacement) in [
            ("\"version\":1,", ""),
            ("\"revision\":2,", "\"revision\":2.5,"),
            ("created_at", "createdat"),
            ("2026-11-22T21:00:00.000001Z", "y"),
        ] {
            let invalid = complete.replace(part, replacement);
            assert!(
                ImportLine::parse(invalid.as_bytes(), Lines::Entries).is_err(),
                "{invalid} was accepted"
            );
        }
    }

    #[test]
    fn unknown_fields_are_ignored_only_in_lines_with_a_revision() {
        let current_line = r#"{"key":"k","value":null,"version":1,"revision":2,"created_at":"2026-11-22T21:00:00Z","updated_at":"2026-11-22T21:00:00Z"}"#;
        let line_from_newer_version =
            current_line.replace(r#""version""#, r#""owner":{"revision":[1]},"version""#);
        for (lines, expected) in
            [(Lines::Entries, current_line), (Lines::Puts(NOW), r#"{"key":"k","value":null}"#)]
        {
            for (line, has_later_members) in
                [(current_line, false), (&line_from_newer_version, true)]
            {
                let (parsed, mut out) =
                    (ImportLine::parse(line.as_bytes(), lines).expect(line), Vec::new());
                parsed.write_to(&mut out);
                assert_eq!(
                    (&*String::from_utf8_lossy(&out), parsed.has_later_members),
                    (expected, has_later_members)
                );
            }
        }
        for replacement in ["", r#""revision":null,"#] {
            let error = item(&line_from_newer_version.replace(r#""revision":2,"#, replacement))
                .expect_err("a line without a revision");
            assert!(error.to_string().contains("unknown field `owner`"), "{error}");
        }
    }

    #[test]
    fn invalid_line_is_rejected_with_a_reason() {
        for (line, reason) in [
            ("", "EOF"),
            ("{}", "key"),
            ("[]", "item"),
            (r#"{"key":"","value":"v"}"#, "empty"),
            (r#"{"key":"k"}"#, "value"),
            (r#"{"key":1,"value":"v"}"#, "string"),
            (r#"{"key":"k","value":1,"encoding":"base64"}"#, "string"),
            (r#"{"key":"k","value":"v","ttl":0}"#, "ttl"),
            (r#"{"key":"k","value":"v","ttl":1.5}"#, "ttl must be an integer; got 1.5"),
            (r#"{"key":"k","value":"v","ttl":"soon"}"#, "ttl must be an integer; got \"soon\""),
            ("5", "it must be a JSON object"),
            (r#"{"key":"k","value":"v","tll":1}"#, "tll"),
            (r#"{"key":"k","value":"v","value":"w"}"#, "duplicate field `value`"),
            (r#"{"key":"k","value":"v","ttl":1,"ttl":2}"#, "duplicate field `ttl`"),
            (r#"{"key":"k","value":"v"} x"#, "trailing"),
            (r#"{"key":"k","value":"v","encoding":"hex"}"#, "hex"),
            (r#"{"key":"k","value":"%%","encoding":"base64"}"#, "base64"),
            (r#"{"key":"k","value":"\ud800"}"#, "hex escape"),
            (r#"{"key":"k","value":"v","ttl":1,"expires_at":"2026-11-22T21:01:00Z"}"#, "both"),
        ] {
            let error = item(line).expect_err(line).to_string();
            assert!(error.contains(reason), "{line} failed with {error}");
        }
        let error = ImportLine::parse(b"{\"key\":\"k\",\"value\":\"\xff\"}", Lines::Puts(NOW))
            .expect_err("bad bytes")
            .to_string();
        assert!(error.contains("not valid UTF-8 at byte 21"), "{error}");
    }
}
