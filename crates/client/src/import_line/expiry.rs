//! Converts the `ttl` and `expires_at` of a line into an expiry that the server accepts for a put.

use jiff::fmt::{rfc2822, temporal::Pieces};
use kvstore_types::{Timestamp, Ttl, limits::TTL_SECONDS_MAX};
use serde_json::value::RawValue;

use super::{
    error::{ImportLineError, line_error},
    scalars::{parse_integer, parse_string},
};

/// Some languages write an unset time as the year 1, or as the start of 1970 in any time zone.
const UNSET_TIMES_END_SECONDS: i64 = 24 * 60 * 60;

/// The expiry of a line that is imported as a put.
#[derive(Default)]
pub(super) struct PutExpiry {
    pub(super) ttl: Option<Ttl>,
    pub(super) expires_at: Option<jiff::Timestamp>,
    /// Whether the expiry time has already passed.
    pub(super) has_expired: bool,
    /// Whether the expiry time was reduced to the latest one that the server supports.
    pub(super) expires_earlier: bool,
}

impl PutExpiry {
    pub(super) fn resolve(
        ttl: Option<&RawValue>,
        expires_at: Option<Timestamp>,
        now: Timestamp,
    ) -> Result<Self, ImportLineError> {
        match (ttl.map(parse_ttl).transpose()?, expires_at) {
            (Some(_), Some(_)) => {
                Err(line_error("it has both ttl and expires_at; specify only one".into()))
            }
            (None, Some(time)) if time <= now => Ok(Self { has_expired: true, ..Self::default() }),
            (None, Some(time)) => Ok(Self::at(time)),
            (ttl, None) => Ok(Self { ttl, ..Self::default() }),
        }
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

fn parse_ttl(raw: &RawValue) -> Result<Ttl, ImportLineError> {
    // Redis reports -1 for a key without an expiry, and other systems use 0.
    let number = raw.get().trim_matches('"').trim().parse::<f64>();
    if number.is_ok_and(|seconds| seconds <= 0.0) {
        return Err(line_error(format!(
            "ttl must be a positive number of seconds, or be empty for no expiry; got {}",
            raw.get()
        )));
    }

    let seconds = parse_integer("ttl", raw)?;
    if seconds > TTL_SECONDS_MAX {
        return Err(line_error(format!(
            "ttl can be at most {TTL_SECONDS_MAX} seconds (ten years), but is {seconds}; if it is \
             a Unix time, convert it to a date in expires_at, and if the value should not expire, \
             leave it empty"
        )));
    }
    Ttl::from_seconds(seconds).map_err(|error| line_error(error.to_string()))
}

/// Parses the `expires_at` field of a line.
pub(super) fn parse_expiry_field(raw: &RawValue) -> Result<Timestamp, ImportLineError> {
    let text = parse_string(raw).map_err(|reason| line_error(format!("expires_at: {reason}")))?;
    parse_expiry_time(&text)
}

pub(super) fn parse_expiry_time(text: &str) -> Result<Timestamp, ImportLineError> {
    let time = parse_time(text).ok_or_else(|| {
        line_error(
            "expires_at must be a timestamp such as 2026-11-22T21:00:00.000000Z, with a time zone"
                .into(),
        )
    })?;

    if time.as_second() < UNSET_TIMES_END_SECONDS {
        return Err(line_error(
            "expires_at must be later than 1970-01-01; omit it or leave it empty or null if the \
             value should not expire"
                .into(),
        ));
    }
    Ok(Timestamp::from_micros(time.as_microsecond()))
}

/// Parses a time that states its offset from UTC.
pub(super) fn parse_time(text: &str) -> Option<jiff::Timestamp> {
    if let Ok(time) = text.parse() {
        return Some(time);
    }

    // Other zone names are ambiguous, but the parser for HTTP dates would read them as UTC.
    let text = text.trim();
    let (local_time, zone) = text.rsplit_once(' ').unwrap_or((text, ""));
    let offset = match zone {
        "UTC" | "GMT" | "Z" => "+0000",
        _ if zone.starts_with(['+', '-']) => zone,
        _ => return parse_rfc_3339(text),
    };

    // Go writes both an offset and a name, as in `+0000 UTC`.
    let local_time = local_time.strip_suffix(" +0000").unwrap_or(local_time);
    parse_rfc_3339(&format!("{local_time}{offset}")).or_else(|| {
        rfc2822::DateTimeParser::new().parse_timestamp(format!("{local_time} {offset}")).ok()
    })
}

/// SQL tables use the end of the year 9999 for "never", which is beyond the range of a timestamp.
fn parse_rfc_3339(text: &str) -> Option<jiff::Timestamp> {
    let is_in_last_year = Pieces::parse(text).is_ok_and(|time| {
        time.date().year() == jiff::civil::Date::MAX.year() && time.offset().is_some()
    });
    let is_never = is_in_last_year || text.eq_ignore_ascii_case("infinity");
    text.parse().ok().or(is_never.then_some(jiff::Timestamp::MAX))
}
