//! Converts the `ttl` and `expires_at` of a line into an expiry that the server accepts for a put.

use kvstore_types::{Timestamp, Ttl, limits::TTL_SECONDS_MAX};
use serde_json::value::RawValue;

use super::{
    error::{ImportLineError, line_error},
    scalars::parse_integer,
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
}

impl PutExpiry {
    pub(super) fn resolve(
        ttl: Option<&RawValue>,
        expires_at: Option<Timestamp>,
        now: Timestamp,
    ) -> Result<Self, ImportLineError> {
        let seconds = ttl.map(|raw| parse_integer("ttl", raw)).transpose()?;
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
