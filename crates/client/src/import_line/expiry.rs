//! Converts the `ttl` and `expires_at` of a line into an expiry that the server accepts for a put.

use jiff::fmt::temporal::Pieces;
use kvstore_types::{Timestamp, Ttl, limits::TTL_SECONDS_MAX};
use serde_json::value::RawValue;

use super::{
    error::{ImportLineError, line_error},
    scalars::{parse_integer, parse_string, parse_timestamp},
};

const MICROS_PER_SECOND: u64 = 1_000_000;

/// The expiry of a line that is imported as a put.
#[derive(Default)]
pub(super) struct PutExpiry {
    pub(super) ttl: Option<Ttl>,
    pub(super) expires_at: Option<jiff::Timestamp>,
    /// Whether the expiry time has already passed.
    pub(super) has_expired: bool,
    /// Whether the expiry time was reduced to the latest one that the server supports.
    pub(super) expires_earlier: bool,
    /// Whether the line has a `ttl` of more than ten years.
    pub(super) has_long_ttl: bool,
}

impl PutExpiry {
    pub(super) fn resolve(
        ttl: Option<&RawValue>,
        expires_at: Option<Timestamp>,
        now: Timestamp,
    ) -> Result<Self, ImportLineError> {
        let seconds = ttl.map(parse_ttl).transpose()?;
        let has_expired = expires_at.is_some_and(|at| at <= now);
        let future_expiry = if has_expired { None } else { expires_at };

        let mut expiry = match (seconds, future_expiry) {
            (Some(_), Some(_)) => {
                return Err(line_error("it has both ttl and expires_at; specify only one".into()));
            }
            (Some(seconds), None) => Self::after(seconds, now)?,
            (None, Some(time)) => Self::at(time),
            (None, None) => Self::default(),
        };
        expiry.has_expired = has_expired;
        Ok(expiry)
    }

    /// Returns an expiry that is `seconds` after `now`.
    fn after(seconds: u64, now: Timestamp) -> Result<Self, ImportLineError> {
        // The server limits a TTL to ten years, but accepts a later expiry time.
        if seconds > TTL_SECONDS_MAX {
            let micros = seconds.saturating_mul(MICROS_PER_SECOND);
            let deadline = Timestamp::from_micros(now.as_micros().saturating_add_unsigned(micros));
            return Ok(Self { has_long_ttl: true, ..Self::at(deadline) });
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

fn parse_ttl(raw: &RawValue) -> Result<u64, ImportLineError> {
    // Redis reports -1 for a key without an expiry, and other systems use 0.
    let number = raw.get().trim_matches('"').trim().parse::<f64>();
    if number.is_ok_and(|seconds| seconds <= 0.0) {
        return Err(line_error(format!(
            "ttl must be a positive number of seconds, or be empty for no expiry; got {}",
            raw.get()
        )));
    }
    parse_integer("ttl", raw)
}

/// Parses the `expires_at` of a put. SQL tables use the end of the year 9999 for "never", which is
/// beyond the range of a timestamp.
pub(super) fn parse_expiry_time(raw: &RawValue) -> Result<Timestamp, ImportLineError> {
    parse_timestamp("expires_at", raw).or_else(|error| {
        let text = parse_string(raw).unwrap_or_default();
        let is_in_last_year = Pieces::parse(&*text).is_ok_and(|time| {
            time.date().year() == jiff::civil::Date::MAX.year() && time.offset().is_some()
        });
        let latest = Timestamp::from_micros(jiff::Timestamp::MAX.as_microsecond());
        if is_in_last_year { Ok(latest) } else { Err(error) }
    })
}
