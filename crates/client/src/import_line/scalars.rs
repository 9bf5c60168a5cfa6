//! Parses the strings, integers and timestamps in the fields of a line.

use std::borrow::Cow;

use kvstore_types::Timestamp;
use serde_json::value::RawValue;

use super::error::{ImportLineError, line_error};

/// Returns the contents of a JSON string, borrowed if it has no escapes.
pub(super) fn parse_string(raw: &RawValue) -> Result<Cow<'_, str>, String> {
    let text = raw.get();
    let Some(contents) = text.strip_prefix('"').and_then(|text| text.strip_suffix('"')) else {
        return Err("it must be a string".into());
    };
    if !contents.contains('\\') {
        return Ok(contents.into());
    }
    serde_json::from_str::<String>(text).map(Cow::Owned).map_err(|error| error.to_string())
}

/// Parses an integer in any form that spreadsheets produce, such as `3600`, `3600.0` or `"3600"`.
pub(super) fn parse_integer(name: &str, raw: &RawValue) -> Result<u64, ImportLineError> {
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

pub(super) fn parse_timestamp(name: &str, raw: &RawValue) -> Result<Timestamp, ImportLineError> {
    let text = parse_string(raw).map_err(|reason| line_error(format!("{name}: {reason}")))?;
    let parsed: jiff::Timestamp = text.parse().map_err(|_| {
        line_error(format!("{name} must be a timestamp such as 2026-11-22T21:00:00.000000Z"))
    })?;
    Ok(Timestamp::from_micros(parsed.as_microsecond()))
}
