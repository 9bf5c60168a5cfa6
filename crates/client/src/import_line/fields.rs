//! Splits a line into its fields, and rejects a line that is not a JSON object.

use kvstore_types::WireEntry;
use serde_json::value::RawValue;

use super::error::{ImportLineError, invalid_item, line_error};

/// The fields of a line, as raw JSON.
pub(super) struct LineFields<'a> {
    pub(super) entry: WireEntry<'a>,
    pub(super) ttl: Option<&'a RawValue>,
    pub(super) redis_name: Option<&'a RawValue>,
    /// The name of the first unknown field that is not null.
    pub(super) unknown_field: Option<String>,
}

/// Returns a line as text, unless it is invalid UTF-8 or starts a JSON array.
pub(super) fn line_text(line: &[u8]) -> Result<&str, ImportLineError> {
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

impl<'a> LineFields<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Self, ImportLineError> {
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
                _ if non_null(raw).is_none() => {}
                _ => {
                    first_unknown.get_or_insert_with(|| name.to_owned());
                }
            }
            Ok(())
        });
        let entry = parsed.map_err(|error| invalid_item(&describe_json_error(&error)))?;

        // The unknown field may be the missing one with a typing error.
        if (entry.key.is_none() || entry.value.is_none())
            && let Some(name) = &first_unknown
        {
            return Err(invalid_item(&format!(
                "unknown field `{name}`, expected one of `{}`, `ttl`",
                WireEntry::NAMES.join("`, `")
            )));
        }

        Ok(Self { entry, ttl: ttl.and_then(non_null), redis_name, unknown_field: first_unknown })
    }
}

fn non_null(raw: &RawValue) -> Option<&RawValue> {
    (raw.get() != "null").then_some(raw)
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
